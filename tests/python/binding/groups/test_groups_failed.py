"""A copy of a group whose state has failed hands over, keeps its log short, and is rebuilt (rule G9)."""

from __future__ import annotations

import asyncio
import dataclasses
import functools
import pathlib
from typing import Any

import pytest

import aioraft
from aioraft.objects import Local
from aioraft.testing import TEST_CONFIG
from aioraft.testing.plugin import RaftCluster
from tests.support.machines import Adder, Kept, Stopping
from tests.support.processes import DEADLINE_S
from tests.support.rooms import groups_of, open_on_all
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

SHORT_LOG = dataclasses.replace(TEST_CONFIG, snapshot_entries=20)


class Archive(aioraft.Replicated):
    count: int = 0
    node: Local[int]

    def __init__(self, node: int) -> None:
        self.node = node

    @aioraft.command
    def add(self, fails_on: int = 0) -> int:
        if fails_on == self.node:
            raise OSError("the volume is full")
        self.count += 1
        return self.count


async def archives(cluster: Any) -> list[aioraft.Group[Archive]]:
    return await open_on_all([node.groups("g", functools.partial(Archive, node.id)) for node in cluster.nodes], "a")


async def test_a_failed_leader_hands_over(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        groups = await archives(cluster)
        leader = (await groups[0].wait_for_leader()).leader or 0
        healthy = groups[leader % 3]
        await healthy.state.add(fails_on=leader)
        await until(lambda: healthy.status().leader not in (leader, None), "a healthy copy leads")
        assert await healthy.state.add() == 2


async def test_copies_that_have_all_failed_keep_their_leader(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        first, *_ = await open_on_all(groups_of(cluster.nodes, "g", Stopping), "a")
        with pytest.raises(aioraft.FatalError):
            await first.propose(b"0")
        leaders = list[int | None]()
        for _ in range(30):
            await asyncio.sleep(TEST_CONFIG.election_timeout / 5)
            leaders += [
                it.leader for it in await cluster.nodes[0].list_groups() if it.leader not in (None, *leaders[-1:])
            ]
        assert len(leaders) <= 2


@pytest.mark.parametrize("commands", [30, pytest.param(0, marks=pytest.mark.nightly)])
async def test_a_failed_copy_is_rebuilt_when_its_log_is_long_or_after_a_pause(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path, commands: int
) -> None:
    async with raft_cluster(3, Adder, config=SHORT_LOG, data_dir=tmp_path) as cluster:
        first, _, third = await archives(cluster)
        state = third.state
        with pytest.raises(aioraft.FatalError, match="the volume is full"):
            await state.add(fails_on=3)
        await asyncio.gather(*(first.state.add() for _ in range(commands)))
        await until(lambda: third.id == 3 and third.state is not state, "node 3 has a new state")
        assert await state.add() == third.state.count == commands + 2
        await cluster.crash(3)
        again = await (await cluster.restart(3)).groups("g", functools.partial(Archive, 3)).open("a")
        assert await again.state.add() == commands + 3


async def test_a_copy_that_keeps_failing_gets_a_snapshot_whenever_its_log_is_long(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder, config=SHORT_LOG) as cluster:
        *healthy, failing = cluster.nodes
        failing.groups("g", Stopping)
        first, _ = await open_on_all(groups_of(healthy, "g", Kept), "a")
        for _ in range(3):
            installed = failing.metrics().snapshots.installed
            await first.propose_many([b"0"] * 30)
            await until(lambda before=installed: failing.metrics().snapshots.installed > before, "a snapshot comes")


async def test_a_rebuilt_copy_makes_new_claims_and_releases_those_of_the_failed_one(raft_cluster: RaftCluster) -> None:
    """Rule N1. The new copy's renewals would keep the old claim alive."""

    async def fail_under_a_lock() -> None:
        async with third.lock("old", ttl=3600):
            await first.state.add(fails_on=3)
            await asyncio.Event().wait()

    async with raft_cluster(3, Adder, config=SHORT_LOG) as cluster:
        first, _, third = await archives(cluster)
        state = third.state
        with pytest.raises(aioraft.LockLostError):
            await fail_under_a_lock()
        assert dataclasses.asdict(cluster.nodes[2].metrics().locks) == {"held": 0, "waiting": 0, "lost": 1}
        await asyncio.gather(*(first.state.add() for _ in range(30)))
        await until(lambda: third.id == 3 and third.state is not state, "node 3 has a new state")
        async with first.lock("new"):
            with pytest.raises(aioraft.LockTimeoutError, match="held by node 1"):
                await third.lock("new", timeout=0).__aenter__()
        async with first.lock("old", timeout=DEADLINE_S):
            pass


@pytest.mark.slow
async def test_small_failed_copies_count_for_the_budget_of_their_node(raft_cluster: RaftCluster) -> None:
    """Rule P5. The second batch shows that the budget has caused the snapshots, not the pause after the failure."""

    class Unfit(Kept):
        def apply(self, entry: aioraft.Entry) -> int:
            raise GeneratorExit  # not an Exception, so the copy gets no new state

    async with raft_cluster(3, Adder, config=dataclasses.replace(TEST_CONFIG, log_bytes=4 << 20)) as cluster:
        *healthy, failing = cluster.nodes
        failing.groups("g", Unfit)
        first, _ = groups_of(healthy, "g", Kept)
        groups = [await first.open(str(number)) for number in range(8)]
        for _ in range(2):
            await asyncio.gather(*(group.propose_many([b"1" + b" " * 4000] * 150) for group in groups))
            async with asyncio.timeout(DEADLINE_S):
                while sum(it.log_bytes or 0 for it in await failing.list_groups()) > 2 << 20:
                    await asyncio.sleep(0.05)
