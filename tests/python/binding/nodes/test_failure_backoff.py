"""Calls to a closed or unstarted node let the event loop run, even in a tight retry loop."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, TypeAlias

import pytest

import aioraft
from aioraft._binding._log._commits import Commits
from aioraft.coordination import DistributedLock, Election
from aioraft.objects import Counter, Queue
from aioraft.testing.plugin import RaftCluster
from tests.support.machines import Adder

pytestmark = pytest.mark.asyncio

Call: TypeAlias = Callable[[aioraft.Node[Any]], Awaitable[Any]]


async def enter(manager: Any) -> None:
    async with manager:
        pass


async def exhaust(items: AsyncIterator[Any]) -> None:
    async for _ in items:
        pass


CALLS: dict[str, Call] = {
    "lock": lambda node: enter(node.lock("one")),
    "a lock of a factory": lambda node: enter(DistributedLock("one", node)),
    "election": lambda node: enter(node.election("one")),
    "leaders": lambda node: exhaust(node.election("one").leaders()),
    "leader": lambda node: node.election("one").leader(),
    "every": lambda node: exhaust(node.every(1, name="one")),
    "cron": lambda node: exhaust(node.cron("* * * * *", name="one")),
    "propose": lambda node: node.propose(b"1"),
    "what cannot be proposed": lambda node: node.propose("1"),
    "propose_many": lambda node: node.propose_many([b"1"]),
    "query": lambda node: node.query(b""),
    "read_barrier": lambda node: node.read_barrier(),
    "ready": lambda node: node.ready(),
    "wait_for_leader": lambda node: node.wait_for_leader(),
    "commits": lambda node: exhaust(node.commits()),
    "leadership": lambda node: exhaust(node.leadership()),
    "leading": lambda node: exhaust(node.leading()),
    "snapshot": lambda node: node.snapshot(),
    "locks": lambda node: node.locks(),
    "remove": lambda node: node.remove(1),
    "start": lambda node: node.start(),
    "a command": lambda node: Counter.on(node, "hits").add(),
    "a query": lambda node: Counter.on(node, "hits").value(),
    "Queue.get": lambda node: Queue[int].on(node, "jobs").get(),
}


def make_node() -> aioraft.Node[Any]:
    return aioraft.Node(
        id=1,
        members={1: "127.0.0.1:1"},
        data_dir=None,
        objects={"hits": Counter(), "jobs": Queue[int]()},
    )


async def try_for_ever(call: Call, node: aioraft.Node[Any]) -> None:
    """Retry `call` in a tight loop, ignoring errors. Fail if the event loop never gets a turn."""
    turn = asyncio.Event()
    asyncio.get_running_loop().call_soon(turn.set)
    for _ in range(1000):
        with contextlib.suppress(Exception):
            await call(node)
        if turn.is_set():
            return
    pytest.fail("nothing else has run meanwhile")


@pytest.mark.parametrize("what", CALLS)
async def test_a_tight_retry_loop_lets_the_event_loop_run(what: str) -> None:
    if what != "start":
        await try_for_ever(CALLS[what], make_node())
    closed = make_node()
    await closed.aclose()
    await try_for_ever(CALLS[what], closed)


async def test_a_tight_retry_loop_lets_the_event_loop_run_after_a_started_node_has_closed(
    raft_cluster: RaftCluster,
) -> None:
    async with raft_cluster(1, Adder) as cluster:
        (node,) = cluster.nodes
        async with node.lock("one"):
            pass
        await node.aclose()
        for what, call in CALLS.items():
            if not what.startswith(("a ", "Queue")):
                await try_for_ever(call, node)


@pytest.mark.parametrize("kind", [aioraft.Node, aioraft.Client, aioraft.coordination.Lock, Election])
async def test_every_public_coroutine_method_is_paced(kind: type) -> None:
    calls = inspect.getmembers(kind, inspect.iscoroutinefunction)
    public = [call for name, call in calls if not name.startswith("_") or name == "__aenter__"]
    assert public
    assert [call.__name__ for call in public if not hasattr(call, "is_paced")] == []
    assert hasattr(Commits._fetch, "is_paced")
