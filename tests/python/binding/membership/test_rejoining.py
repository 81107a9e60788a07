"""A node that is removed while it runs joins anew, and what its application holds goes on working."""

from __future__ import annotations

import asyncio
import contextlib
import pathlib
from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio

import aioraft
import aioraft.asgi
from aioraft._web import _shutdown
from aioraft.objects import Dict, Queue
from aioraft.testing import advance
from tests.support.machines import Adder
from tests.support.processes import reserved_addresses
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

CONFIG = aioraft.Config(election_timeout=0.2, heartbeat_interval=0.02, propose_timeout=30, read_timeout=30)


class Pair:
    """Makes a voter, number 1, and a member that follows it."""

    def __init__(self, addresses: dict[int, str], folder: pathlib.Path) -> None:
        self.addresses, self.folder = addresses, folder

    def node(self, number: int, **settings: Any) -> aioraft.Node[Any]:
        if "state_machine" not in settings:
            settings["objects"] = {"keys": Dict[int](), "jobs": Queue[str]()}
        settings |= {"advertise": self.addresses[number], "data_dir": self.folder / str(number), "config": CONFIG}
        return aioraft.Node[Any](name=str(number), seeds=[self.addresses[1]], bootstrap_expect=1, voters=1, **settings)


@pytest_asyncio.fixture
async def pair(tmp_path: pathlib.Path) -> AsyncIterator[Pair]:
    with reserved_addresses(2) as addresses:
        yield Pair(addresses, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("where", ["node", "copy", "session"])
async def test_loops_watches_and_groups_go_on(pair: Pair, where: str) -> None:
    first, node = pair.node(1), pair.node(2)
    kinds = [it.groups("queues", Queue[str], replicas=1 if where == "session" else None) for it in (first, node)]
    seen: set[object] = set()

    async def record(what: object) -> None:
        seen.add(what)

    async def hold(grant: object) -> None:
        seen.add(type(grant).__name__)
        await asyncio.Event().wait()

    async def watch_keys() -> None:
        async for update in Dict[int].on(node, "keys").watch():
            seen.update(update.items)

    async def watch_presence() -> None:
        async for alive in calls.presence("guests").watch():
            seen.update(it.value for it in alive)

    async with asyncio.TaskGroup() as tasks, first, node:
        group = await kinds[1].open("a")
        calls: aioraft.Calls[Any] = node if where == "node" else group
        jobs, keys = Queue[str].on(node, "jobs") if where == "node" else group.state, Dict[int].on(node, "keys")
        works = [
            jobs.consume(record),
            calls.every(0.05, name="timer", ttl=1).run(lambda _: record("Tick")),
            calls.election("one", ttl=1).run(hold),
            calls.share("feeds", shards=1, run=hold, ttl=1),
            watch_keys(),
            watch_presence(),
            node.wait_stopped(),
        ]
        running = [tasks.create_task(it) for it in works]

        async def check(run: int) -> None:
            await jobs.put(f"job {run}")
            await keys.put(f"key {run}", run)
            async with calls.present("guests", f"guest {run}"):
                expected = {f"job {run}", f"key {run}", f"guest {run}", "Tick", "Grant", "Shard"}
                await until(lambda: seen >= expected, "all loops and watches")

        async with calls.present("workers", ttl=1):
            await check(0)
            token = (await anext(it async for it in calls.presence("workers").watch() if it))[-1].token
            await first.remove(2)
            seen.clear()
            await until(lambda: node._loops.rejoining.count == 1, "it has joined anew")
            await check(1)
            await anext(it async for it in calls.presence("workers").watch() if it and it[-1].token > token)
        assert (node.id, await keys.get("key 0")) == (3, 0)
        assert await kinds[1].open("a") is group
        assert not any(it.done() for it in running)


@pytest.mark.parametrize("where", ["node", "copy", "session"])
async def test_commits_and_leadership_go_on(pair: Pair, where: str) -> None:
    first, node = pair.node(1), pair.node(2)
    kinds = [it.groups("sums", Adder, replicas=1 if where == "session" else None) for it in (first, node)]

    async def propose(data: bytes) -> None:
        with contextlib.suppress(aioraft.ApplyError):  # the first group has no state machine
            await writer.propose(data)

    async with first, node:
        writer, reader = (first, node) if where == "node" else [await it.open("a") for it in kinds]
        await reader.ready()
        commits, paused, changes = reader.commits(), reader.commits(), reader.leadership()
        await propose(b"1")
        assert (await anext(commits)).data == b"1"

        async def follow() -> None:
            async for _ in changes:
                pass

        waiting, following = asyncio.ensure_future(anext(commits)), asyncio.create_task(follow())
        await first.remove(2)
        await until(lambda: node._loops.rejoining.count == 1, "it has joined anew")
        await propose(b"2")
        assert (await waiting).data == b"2"
        assert [(await anext(paused)).data for _ in range(2)] == [b"1", b"2"]
        assert not following.done()
    await following


async def test_a_task_that_the_removal_has_ended_starts_again(pair: Pair) -> None:
    node, ids = pair.node(2), list[int]()

    async def follow() -> None:
        ids.append(node.id)
        while True:
            await node.read_barrier()

    lifespan: Any = aioraft.asgi.lifespan(node, tasks=[follow])
    async with pair.node(1) as first, lifespan(None):
        await first.remove(2)
        await until(lambda: ids == [2, 3], "its second start")


@pytest.mark.parametrize("has_machine", [True, False])
async def test_a_web_server_ends_if_only_a_new_process_can_join(
    pair: Pair, monkeypatch: pytest.MonkeyPatch, *, has_machine: bool
) -> None:
    has_exited = asyncio.Event()
    monkeypatch.setattr(_shutdown, "_exit", has_exited.set)
    monkeypatch.setattr("aioraft._binding._cluster._startup.archive_files", lambda *_: 1 / 0)
    first, node = (pair.node(it, state_machine=Adder()) if has_machine else pair.node(it) for it in (1, 2))
    lifespan: Any = aioraft.asgi.lifespan(node)
    async with first, lifespan(None):
        await first.remove(2)
        await has_exited.wait()


async def test_a_node_closes_while_it_asks_for_a_new_place(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    is_asking = asyncio.Event()

    async def ask(*_: object) -> None:
        is_asking.set()

    async with asyncio.TaskGroup() as tasks, pair.node(1) as first, pair.node(2) as node:
        tasks.create_task(node.wait_stopped())
        tasks.create_task(Queue[str].on(node, "jobs").consume(ask))
        monkeypatch.setattr(node._seeds, "_ask", ask)
        await first.remove(2)
        await is_asking.wait()
    async with pair.node(1), pair.node(2) as again:
        assert again.id == 3


@pytest.mark.slow
async def test_a_node_learns_of_its_removal_while_it_starts(pair: Pair) -> None:
    async with pair.node(1) as first:
        async with pair.node(2):
            pass
        await first.remove(2)
    async with contextlib.aclosing(pair.node(2)) as node:
        starting = asyncio.create_task(node.start())
        await until(lambda: node._log.route.budget is not None, "it runs as the former member")
        async with pair.node(1):
            await starting
            assert node.id == 3
            await node.aclose()


async def test_time_is_not_moved_once_a_node_has_other_members(pair: Pair) -> None:
    async with pair.node(1) as first:
        await advance(first, 1)
        async with pair.node(2):
            with pytest.raises(aioraft.ConfigError, match="other members"):
                await advance(first, 1)
