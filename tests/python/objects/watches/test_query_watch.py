"""`watch_query` and `wait_until`, with a class of an application."""

from __future__ import annotations

import asyncio
from typing import Any, NamedTuple

import pytest

import aioraft
import aioraft.sync
from aioraft.objects import Counter, Dict, Local, Objects, wait_until, watch_query
from aioraft.testing import Cluster
from tests.support.processes import DEADLINE_S
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


class Line(NamedTuple):
    text: str


class ClosedError(Exception):
    pass


class Room(aioraft.Replicated):
    lines: list[Line]
    runs: Local[int] = 0

    @aioraft.command
    def say(self, text: str) -> None:
        self.lines.append(Line(text))

    @aioraft.query(raises=ClosedError)
    def after(self, count: int) -> list[Line]:
        self.runs += 1
        if Line("bye") in self.lines:
            raise ClosedError
        return self.lines[count:]


def make() -> Objects:
    return Objects({"room": Room(), "hits": Counter(), "keys": Dict[int]()})


def watchers(room: Room) -> int:
    home: Any = room._home
    return sum(result.watchers for it in home._aioraft_results.watched.values() for result in it.results.values())


@pytest.mark.slow
@pytest.mark.virtual(always=True)
@pytest.mark.parametrize("place", ["node", "client", "group of a node"])
async def test_wait_until_starts_from_the_current_state(place: str) -> None:
    async with Cluster(3, make, groups={"keys": Dict[int]}) as cluster, asyncio.timeout(DEADLINE_S):
        leader = await cluster.leader()
        lagging = next(node for node in cluster.nodes if node is not leader)
        client = cluster.connect([lagging.address])
        await client._start_for_stale_queries(keeps_host=True)
        writer, reader = Dict[int].on(leader, "keys"), Dict[int].on(client if place == "client" else lagging, "keys")
        if place == "group of a node":
            writer, reader = [(await cluster.groups(node.id, "keys").open("a")).state for node in (leader, lagging)]
        await writer.put("a", 1)
        assert await wait_until(reader.get, "a") == 1
        cluster.isolate(lagging.id)
        await writer.pop("a")
        assert await wait_until(reader.get, "a", timeout=0) == await wait_until(reader.get, "a", stale=True) == 1
        with pytest.raises(aioraft.ReadTimeoutError):
            await wait_until(reader.get, "a", timeout=0.1)
        waiting = asyncio.ensure_future(wait_until(reader.get, "a"))
        await writer.put("a", 2)
        cluster.heal()
        assert await waiting == 2
        await client.aclose()


@pytest.mark.parametrize("place", ["node", "client", "group of a node", "group of a client"])
async def test_results_errors_and_the_end(place: str) -> None:
    async with Cluster(1, make) as cluster, cluster.connect() as client, asyncio.timeout(DEADLINE_S):
        [node] = cluster.nodes
        caller, rooms = client if "client" in place else node, node.groups("rooms", Room)
        room, copy = Room.on(caller, "room"), Room.on(node, "room")
        if "group" in place:
            room = copy = (await rooms.open("a")).state
        if place == "group of a client":
            room = (await client.groups("rooms", Room).open("a")).state
        for timeout in (0, 0.01):
            with pytest.raises(aioraft.ReadTimeoutError, match=r"Room\.after"):
                await wait_until(room.after, 0, timeout=timeout)
        await until(lambda: watchers(copy) == 0, "the waits have ended")
        watch = watch_query(room.after, count=1)
        assert await anext(watch) == []
        waiting = asyncio.gather(anext(watch), wait_until(room.after, 1))
        await room.say("unseen")
        await room.say("hello")
        assert [lines[0].text for lines in await waiting] == ["hello", "hello"]
        assert await wait_until(room.after, 1, timeout=0) == [Line("hello")]
        failing = asyncio.ensure_future(anext(watch))
        await until(lambda: watchers(copy) == 1, "it waits")
        await room.say("bye")
        with pytest.raises(ClosedError):
            await failing
        async for _ in watch_query(Counter.on(caller, "hits").value):
            await caller.aclose()


async def test_watchers_share_a_query_which_runs_only_after_commands_of_its_object() -> None:
    async with Cluster(1, make) as cluster, cluster.connect() as client, asyncio.timeout(DEADLINE_S):
        room, hits = Room.on(cluster.nodes[0], "room"), Counter.on(client, "hits")
        await hits.add()
        waiting = asyncio.gather(*(wait_until(Room.on(client, "room").after, 0) for _ in range(100)))
        await until(lambda: watchers(room) == 100, "all wait")
        for _ in range(20):
            await hits.add()
            await client.transact(lambda t: t.write(hits.add))
        await aioraft.using(room, key="once").say("hello")
        await waiting
        assert room.runs <= 4


async def test_a_watch_sees_an_expiry_and_goes_on_at_another_node() -> None:
    async with Cluster(3, make) as cluster, cluster.connect() as client, asyncio.timeout(DEADLINE_S):
        keys = Dict[int].on(client, "keys")
        await keys.put("a", 1)
        watch = watch_query(keys.get, "a")
        assert await anext(watch) == 1
        waiting = asyncio.ensure_future(anext(watch))
        await cluster.crash((await cluster.leader()).id)
        await keys.put("a", 1, ttl=0.1, timeout=DEADLINE_S)
        assert await waiting is None


@pytest.mark.real_time
async def test_threads_and_mistakes() -> None:
    def in_a_thread() -> None:
        with aioraft.sync.connect(node.address, cluster=node.cluster) as client:
            for room in (client.object(Room, "room"), client.groups("rooms", Room).open("a").state):
                watch = aioraft.sync.watch_query(room.after, 0)
                assert next(watch) == []
                with pytest.raises(aioraft.ReadTimeoutError):
                    aioraft.sync.wait_until(room.after, 0, timeout=0.01)
                room.say("hello")
                assert aioraft.sync.wait_until(room.after, 0, stale=True) == [Line("hello")]
                assert next(watch) == aioraft.sync.wait_until(room.after, 0) == [Line("hello")]

    async with Cluster(1, make) as cluster, cluster.connect() as client:
        [node] = cluster.nodes
        node.groups("rooms", Room)
        await asyncio.to_thread(in_a_thread)
        room: Any = Room.on(client, "room")
        for method, word in [(room.say, "not a query"), (room.after, "count")]:
            with pytest.raises(TypeError, match=word):
                watch_query(method, "text")
        with pytest.raises(aioraft.ConfigError, match="no object"):
            await wait_until(Room.on(client, "nothing").after, 0)
        with pytest.raises(aioraft.NodeClosedError, match="no node"):
            await anext(watch_query(Room().after, 0))
