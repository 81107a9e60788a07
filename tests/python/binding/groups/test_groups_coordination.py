"""Node.groups: each group has its own locks, elections, timers and replicated time (the timestamps in its log)."""

from __future__ import annotations

import asyncio
import dataclasses
import pathlib
from typing import Any

import pytest

import aioraft
from aioraft.objects import Queue
from aioraft.testing import TEST_CONFIG
from aioraft.testing.plugin import RaftCluster
from tests.support.beside import for_ever
from tests.support.driver_help import DEADLINE, outcome
from tests.support.machines import Adder, Kept
from tests.support.rooms import groups_of, open_on_all

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


async def hold(copy: aioraft.Group[Any], entered: asyncio.Event) -> None:
    """Hold a lock and lead an election until they are lost."""
    async with copy.lock("it", ttl=1000.0), copy.election("head", ttl=1000.0):
        entered.set()
        await for_ever()


async def test_locks_of_a_group_are_its_own_and_end_with_the_node(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        sums = groups_of(cluster.nodes, "sums", Kept)
        one, two = await open_on_all(sums, "one"), await open_on_all(sums, "two")
        entered = asyncio.Event()
        holding = asyncio.ensure_future(hold(one[0], entered))
        await entered.wait()
        await one[1].read_barrier()
        assert {holder.name for holder in await one[1].locks()} == {"it", "head"}
        assert await two[1].locks() == []
        async with two[1].lock("it", timeout=DEADLINE), cluster.nodes[1].lock("it", timeout=DEADLINE):
            pass  # the same name in another group is a different lock
        with pytest.raises(aioraft.LockTimeoutError):
            async with one[1].lock("it", timeout=0):
                pass
        await cluster.nodes[0].aclose()
        assert isinstance(await outcome(holding), aioraft.LockLostError)
        async with one[1].lock("it", timeout=DEADLINE), one[2].election("head") as grant:
            assert grant.token > 0


async def test_a_restarted_node_frees_its_locks(raft_cluster: RaftCluster, tmp_path: pathlib.Path) -> None:
    config = dataclasses.replace(TEST_CONFIG, release_locks_on_exit=True)
    async with raft_cluster(3, Adder, data_dir=tmp_path, config=config) as cluster:
        copies = await open_on_all(groups_of(cluster.nodes, "sums", Kept), "one")
        entered = asyncio.Event()
        holding = asyncio.ensure_future(hold(copies[0], entered))
        await entered.wait()
        await cluster.crash(1)
        assert isinstance(await outcome(holding), aioraft.LockLostError)
        again = await (await cluster.restart(1)).groups("sums", Kept).open("one")
        async with again.lock("another"), copies[1].lock("it", timeout=DEADLINE):
            pass


async def test_time_passes_in_a_group(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        jobs = await open_on_all(groups_of(cluster.nodes, "jobs", Queue[str]), "one")
        await jobs[0].state.put("sweep")
        first = await jobs[1].state.get(lease=0.1)
        second = await jobs[2].state.get(lease=DEADLINE, timeout=DEADLINE)  # returns when the first lease has expired
        assert (first.item, second.item) == ("sweep", "sweep")
        assert second.lease > first.lease


async def test_timers_of_a_group(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        copies = await open_on_all(groups_of(cluster.nodes, "sums", Kept), "one")
        ticks = 0
        async for tick in copies[0].every(0.01, name="often"):
            async with tick:
                ticks += 1
                await copies[0].propose(b"1")
            if ticks == 3:
                break
        assert await copies[1].propose(b"0") == 3
