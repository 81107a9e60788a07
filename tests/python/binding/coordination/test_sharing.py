"""Presence and shards, on nodes, clients, groups and threads."""

from __future__ import annotations

import asyncio
import collections
import time
from typing import Any

import pytest

import aioraft
import aioraft.sync
from aioraft._binding._coordination._shards import _shard_of
from aioraft.testing import Cluster
from tests.support.machines import Adder
from tests.support.processes import DEADLINE_S
from tests.support.rooms import has_copy
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


class Work:
    """Records who runs which shard. Its clean-up takes some time."""

    def __init__(self, tasks: asyncio.TaskGroup) -> None:
        self._tasks = tasks
        self.running: dict[str, object] = {}
        self.begun: list[aioraft.Shard] = []
        self.overlaps = 0

    def start(self, calls: aioraft.Calls[Any], shards: int, ttl: float = 10) -> asyncio.Task[None]:
        async def run(shard: aioraft.Shard) -> None:
            self.overlaps += any(name == shard.name or not name.endswith(f"/{shards}") for name in self.running)
            self.running[shard.name] = calls
            self.begun.append(shard)
            try:
                await asyncio.Event().wait()
            finally:
                await asyncio.sleep(0.02)
                del self.running[shard.name]

        return self._tasks.create_task(calls.share("s", shards=shards, run=run, value=id(calls), ttl=ttl))

    async def until(self, *counts: int) -> None:
        await until(lambda: sorted(collections.Counter(self.running.values()).values()) == [*counts], f"{counts} run")
        assert not self.overlaps


@pytest.mark.slow
async def test_l6_only_the_part_of_a_process_that_comes_or_goes_moves() -> None:
    async with asyncio.TaskGroup() as tasks, Cluster(3, Adder) as cluster, cluster.connect() as client:
        work = Work(tasks)
        first, *_others = [work.start(node, 25) for node in cluster.nodes]
        await work.until(8, 8, 9)
        work.begun.clear()
        _ = work.start(client, 25)
        await work.until(6, 6, 6, 7)
        assert len(work.begun) == 6
        shard = work.begun[0]
        key = next(key for key in map(str, range(10_000)) if key in shard)
        assert await client.owner("s", key) == aioraft.coordination.Owner(
            client.id, id(client), shard.number, shard.token
        )
        assert await client.propose(b"1", holding=shard) == 1
        assert collections.Counter(it.kind for it in await client.locks()) == {"share": 4, "shard": 25}
        await client.aclose()
        await work.until(8, 8, 9)
        assert len(work.begun) == 12
        first.cancel()
        await work.until(12, 13)
        assert await cluster.nodes[0].owner("other", key) is None


@pytest.mark.slow
async def test_a_node_that_was_cut_off_loses_its_shards_and_its_presence_and_returns() -> None:
    async with asyncio.TaskGroup() as tasks, Cluster(3, Adder) as cluster:
        work, leader = Work(tasks), await cluster.leader()
        away = next(node for node in cluster.nodes if node is not leader)
        _ = work.start(leader, 6)
        _ = work.start(away, 6, ttl=1.5)
        async with away.present("p", {"url": "ü"}, ttl=1.5):
            [before] = await leader.presence("p").all()
            await work.until(3, 3)
            cluster.isolate(away.id)
            await cluster.wait_present("p", 0)
            await work.until(6)
            cluster.heal()
            [after] = await cluster.wait_present("p", 1)
            assert (after.id, after.value, after.token > before.token) == (away.id, {"url": "ü"}, True)
            await work.until(3, 3)
        assert await leader.presence("p").all() == []


async def test_another_count_waits_for_the_processes_with_the_former_one() -> None:
    async with asyncio.TaskGroup() as tasks, Cluster(3, Adder) as cluster:
        work = Work(tasks)
        former = work.start(cluster.nodes[0], 4)
        await work.until(4)
        _ = work.start(cluster.nodes[1], 8)
        await cluster.nodes[0]._log.wait_holders("share:s", ((await cluster.nodes[0].locks())[4].token,))
        former.cancel()
        await work.until(8)


@pytest.mark.slow
async def test_a_copy_can_leave_and_its_node_goes_on_taking_part() -> None:
    async with asyncio.TaskGroup() as tasks, Cluster(3, Adder) as cluster:
        work, kinds = Work(tasks), [node.groups("g", Adder, replicas=3) for node in cluster.nodes]
        staying, leaving = await kinds[0].open("a"), await kinds[2].open("a")
        first = work.start(staying, 4)
        _ = work.start(leaving, 4)
        async with leaving.present("p"):
            await work.until(2, 2)
            await cluster.nodes[0].demote(3)
            await until(lambda: not has_copy(kinds[2], "a"), "the copy has left node 3")
            assert len(await staying.presence("p").all()) == 1
            await work.until(2, 2)
            await cluster.nodes[0].promote(3)
            await until(lambda: leaving.id == 3, "node 3 uses a copy again")
            first.cancel()
            await work.until(4)


async def test_a_handler_that_fails_is_called_again_and_mistakes_are_refused() -> None:
    async def fail(shard: aioraft.Shard) -> None:
        tokens.append(shard.token)
        raise ConnectionError

    tokens: list[int] = []
    async with asyncio.TaskGroup() as tasks, Cluster(1, Adder) as cluster:
        [node] = cluster.nodes
        tasks.create_task(node.share("s", shards=1, run=fail))
        await until(lambda: node.metrics().tasks.failures >= 2, "it has failed twice")
        assert tokens[0] == tokens[1]
        for name, shards, value in [
            ("s", 1, 0),
            ("a#", 1, 0),
            ("a", 0, 0),
            ("a", 4097, 0),
            ("a", 1, b""),
            ("a", 1, "x" * 700),
        ]:
            with pytest.raises(aioraft.ConfigError):
                await node.share(name, shards=shards, run=fail, value=value)


@pytest.mark.real_time
async def test_threads_give_a_shard_up_when_they_see_it_lost() -> None:
    def run(shard: aioraft.Shard) -> None:
        work.running[shard.name] = "threads"
        while not shard.lost:
            time.sleep(0.01)
        del work.running[shard.name]

    def take_part() -> None:
        with client.present("p", 7):
            assert [it.value for it in next(client.presence("p").watch())] == [7]
            client.share("s", shards=4, run=run)

    async with asyncio.timeout(DEADLINE_S), asyncio.TaskGroup() as tasks, Cluster(1, Adder) as cluster:
        work, [node] = Work(tasks), cluster.nodes
        client = aioraft.sync.connect(node.address, cluster=node.cluster)
        try:
            tasks.create_task(asyncio.to_thread(take_part))
            await work.until(4)
            _ = work.start(node, 4)
            await work.until(2, 2)
        finally:
            await asyncio.to_thread(client.close)
        await work.until(4)


async def test_the_shard_of_a_key_never_changes() -> None:
    assert _shard_of("abc", 1000) == 0xBA7816BF8F01CFEA % 1000  # the first example of FIPS 180-2
