"""Handlers whose own use of asyncio cancels their task, and changes at awkward moments."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio

import aioraft
from aioraft._binding._background._handler_loops import LoopTask
from aioraft._binding._background._supervisor import Handler
from aioraft._binding._coordination._shards import Share
from aioraft.testing import Cluster
from tests.support.beside import beside
from tests.support.machines import Adder
from tests.support.processes import DEADLINE_S
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio


@pytest_asyncio.fixture
async def node() -> AsyncIterator[aioraft.Node[Any]]:
    async with Cluster(1, Adder) as cluster:
        yield cluster.nodes[0]


async def fail_in_a_task_group() -> None:
    async def fail() -> None:
        raise ConnectionError

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(fail())


async def test_a_shard_is_kept_when_a_task_group_fails(node: aioraft.Node[Any]) -> None:
    async def run(shard: aioraft.Shard) -> None:
        tokens.append(shard.token)
        await fail_in_a_task_group()

    tokens: list[int] = []
    async with beside(node.share("s", shards=1, run=run)):
        await until(lambda: len(tokens) >= 2, "it is called again")
    assert tokens[0] == tokens[1]


@pytest.mark.parametrize("resigns", [False, True])
async def test_a_loop_outlives_a_task_group_that_fails(node: aioraft.Node[Any], resigns: bool) -> None:
    async def lead() -> None:
        try:
            await fail_in_a_task_group()
        finally:
            if resigns:
                await election.resign()

    async def step(worker: LoopTask) -> None:
        counts.append(worker.task.cancelling())
        if len(counts) == 2:
            return worker.stop()
        async with election:
            await worker.call(Handler(lambda _: lead(), "nothing", None), None, lambda: False)

    election, counts = node.election("e"), list[int]()
    await node._loops.run("a loop", 0, step)
    assert counts == [0, 0]


@pytest.mark.parametrize("trap", ["task group", "wait_for"])
async def test_a_shard_is_given_up_whatever_its_handler_uses(
    node: aioraft.Node[Any], trap: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run(shard: aioraft.Shard) -> None:
        if trap == "task group":
            with contextlib.suppress(ExceptionGroup):
                await fail_in_a_task_group()
        begun.set_result(shard)
        await asyncio.wait_for(answer, 3600)
        await asyncio.Event().wait()

    def answer_and_give_up(share: Share, numbers: list[int]) -> None:
        if numbers and trap == "wait_for":  # that of Python 3.11 loses a cancellation which comes with its result
            answer.set_result(None)
        give_up(share, numbers)

    begun, answer, give_up = asyncio.Future[aioraft.Shard](), asyncio.Future[None](), Share._give_up
    monkeypatch.setattr(Share, "_give_up", answer_and_give_up)
    sharing = asyncio.create_task(node.share("s", shards=1, run=run))
    shard = await begun
    sharing.cancel()
    await until(sharing.done, "the share has ended")
    assert shard.lost  # for a thread that the handler has left behind


async def test_a_watch_sees_the_end_of_a_presence_that_began_while_it_read(
    node: aioraft.Node[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def wait_and_join(*arguments: Any) -> Any:
        monkeypatch.undo()
        holders = await node._log.wait_holders(*arguments)
        await stack.enter_async_context(node.present("p"))
        return holders

    watch = node.presence("p").watch()
    monkeypatch.setattr(node._log, "wait_holders", wait_and_join)
    async with contextlib.AsyncExitStack() as stack:
        assert len(await anext(watch)) == 1
    assert await asyncio.wait_for(anext(watch), DEADLINE_S) == []
