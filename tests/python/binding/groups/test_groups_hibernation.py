"""Idle groups when a node goes and comes (rule G3), and what a rare command costs."""

from __future__ import annotations

import asyncio
import pathlib

import pytest

from aioraft._binding._replica._checks import _state_comparison
from aioraft.testing.plugin import RaftCluster
from tests.support.leaders import STEADY
from tests.support.machines import Adder, Kept
from tests.support.rooms import Room, groups_of, open_on_all
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

MORE_THAN_TURNS = 140


@pytest.mark.slow
async def test_g3_groups_that_nobody_calls_elect_leaders_and_inform_a_node_that_returns(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    names = [str(number) for number in range(MORE_THAN_TURNS)]
    async with raft_cluster(3, Adder, data_dir=tmp_path) as cluster:
        one, _, _ = groups_of(cluster.nodes, "sums", Kept)
        opened = await asyncio.gather(*(one.open(name, timeout=30) for name in names))
        await asyncio.gather(*(group.propose(b"1", timeout=30) for group in opened))
        await cluster.crash(3)
        await until(lambda: all(group.status().leader in (1, 2) for group in opened), "all have another leader")
        await asyncio.gather(*(group.propose(b"1", timeout=30) for group in opened))
        written = [group.status().applied for group in opened]

        three = (await cluster.restart(3)).groups("sums", Kept)

        def has_caught_up() -> bool:
            pairs = zip(names, written, strict=True)
            return all(name in three and three[name].status().applied >= index for name, index in pairs)

        await until(has_caught_up, "node 3 has all entries")


async def test_a_rare_command_of_a_group_causes_no_reports_of_digests(
    raft_cluster: RaftCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_state_comparison, "PERIOD_NS", 1)  # each command comes after a long pause
    async with raft_cluster(3, Adder, config=STEADY) as cluster:
        room, *_ = await open_on_all(groups_of(cluster.nodes, "rooms", Room), "lobby")
        await room.state.say("first")
        before = await room.read_barrier()
        for _ in range(100):
            await room.state.say("again")
        assert 100 < await room.read_barrier() - before < 125
