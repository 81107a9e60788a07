"""The logs of a node's groups share one budget (rule P5)."""

from __future__ import annotations

import asyncio
import gc
import pathlib
import time
import weakref
from collections.abc import Callable
from typing import Any

import pytest

import aioraft
from aioraft._binding._replica._checks import _restart_replay_check
from aioraft.testing.plugin import RaftCluster
from tests.support.machines import Adder
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

LOG_BYTES = 4 << 20
SMALL_LOG = aioraft.Config(log_bytes=LOG_BYTES)
COMMAND = bytes(8 << 10)
BUDGET = LOG_BYTES // 2 // len(COMMAND)
"""How many commands the logs may have."""


class Unsaved(aioraft.StateMachine[int]):
    """Counts commands, without snapshots."""

    count = 0

    def apply(self, entry: aioraft.Entry) -> int:
        self.count += 1
        return self.count


class Saved(Unsaved):
    failures_left = 0

    def snapshot(self) -> bytes:
        if self.failures_left:
            self.failures_left -= 1
            raise OSError("not now")
        return str(self.count).encode()

    def restore(self, data: bytes) -> None:
        self.count = int(data)


async def open_groups(node: aioraft.Node[int], count: int) -> list[aioraft.Group[Saved]]:
    kind = node.groups("saved", Saved)
    return await asyncio.gather(*(kind.open(str(number), timeout=30) for number in range(count)))


async def write(groups: list[aioraft.Group[Any]], turns: int) -> None:
    for _ in range(turns):
        await asyncio.gather(*(group.propose(COMMAND, timeout=30) for group in groups))


def entries(groups: list[aioraft.Group[Saved]]) -> int:
    """Count the entries in the logs, without one for each group's election."""
    return sum(group.status().last_index - group.status().first_index for group in groups)


@pytest.mark.slow
async def test_p5_small_groups_keep_the_budget_and_a_node_that_was_down_catches_up(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    async with raft_cluster(3, Adder, config=SMALL_LOG, data_dir=tmp_path) as cluster:
        one, two, _ = await asyncio.gather(*(open_groups(node, 20) for node in cluster.nodes))
        await cluster.crash(3)
        await write(one, 80)
        await until(lambda: max(entries(one), entries(two)) <= BUDGET, "the logs are short")
        await until(lambda: all(it.status().log_bytes < 2 * LOG_BYTES for it in cluster.nodes), "files are deleted")
        three = await open_groups(await cluster.restart(3), 20)
        await until(lambda: all(group.state.count == 80 for group in three), "node 3 has all commands")


class SlowlySaved(Unsaved):
    def snapshot(self) -> Callable[[], bytes]:
        data = str(self.count).encode()

        def serialise() -> bytes:
            time.sleep(0.3)
            return data

        return serialise

    def restore(self, data: bytes) -> None:
        self.count = int(data)


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.nightly)])
async def test_p5_commands_that_outrun_the_snapshots_wait(raft_cluster: RaftCluster, size: int) -> None:
    config = aioraft.Config(log_bytes=LOG_BYTES, election_timeout=5)
    async with raft_cluster(size, Adder, config=config) as cluster:
        slow, *others = cluster.nodes
        kinds: list[aioraft.Groups[Any]] = [slow.groups("slow", SlowlySaved)]
        kinds += [node.groups("slow", Saved) for node in others]
        groups = await asyncio.gather(*(kinds[-1].open(str(number), timeout=30) for number in range(200)))
        for _ in range(24):
            await asyncio.gather(*(group.propose(bytes(2000), timeout=60) for group in groups))
            assert slow.status().log_bytes < 1.5 * LOG_BYTES


@pytest.mark.slow
async def test_p5_resting_groups_count_also_after_a_restart(raft_cluster: RaftCluster, tmp_path: pathlib.Path) -> None:
    async with raft_cluster(1, Adder, config=SMALL_LOG, data_dir=tmp_path) as cluster:
        groups = await open_groups(cluster.nodes[0], 40)
        await write(groups[:10], 22)
        await asyncio.gather(*(group.snapshot() for group in groups[:10]))
        await until(lambda: entries(groups[:10]) >= 220, "within the budget, each keeps its trail")
        await cluster.crash(1)
        groups = await open_groups(await cluster.restart(1), 40)
        await write(groups[10:], 6)
        await until(lambda: entries(groups[:10]) < 110, "the resting groups have made room")
        assert [group.state.count for group in groups] == [22] * 10 + [6] * 30


@pytest.mark.slow
async def test_p5_small_entries_count_by_their_number(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder, config=aioraft.Config(snapshot_entries=1000, snapshot_trail=0)) as cluster:
        groups = await open_groups(cluster.nodes[0], 10)
        await asyncio.gather(*(group.propose_many([b"x"] * 900, timeout=30) for group in groups))
        await until(lambda: entries(groups) <= 2 * 1000 + 10 * 128, "the logs are short")


@pytest.mark.slow
async def test_p5_a_group_without_snapshots_does_not_use_up_the_budget(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder, config=SMALL_LOG) as cluster:
        await write([await cluster.nodes[0].groups("unsaved", Unsaved).open("large")], 2 * BUDGET)
        groups = await open_groups(cluster.nodes[0], 2)
        await write(groups, 100)
        await until(lambda: entries(groups) >= 200, "the status shows that all entries are kept")


async def test_a_resting_group_tries_a_failed_snapshot_again(raft_cluster: RaftCluster) -> None:
    config = aioraft.Config(snapshot_trail=0, heartbeat_interval=0.02)
    async with raft_cluster(1, Adder, config=config) as cluster:
        [group] = await open_groups(cluster.nodes[0], 1)
        group.state.failures_left = 3
        await write([group], 10)
        with pytest.raises(aioraft.SnapshotError):
            await group.snapshot()
        await until(lambda: entries([group]) <= 0, "the log is compacted")


@pytest.mark.slow
async def test_removed_groups_do_not_wait_in_memory_for_their_checkpoints(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_restart_replay_check, "_CHECKPOINT_BYTES_PER_S", 32 << 10)  # one a second
    async with raft_cluster(1, Adder, data_dir=tmp_path) as cluster:
        kind = cluster.nodes[0].groups("saved", Saved)
        names = [str(number) for number in range(100)]
        await write(await asyncio.gather(*(kind.open(name, timeout=30) for name in names)), 1)
        states = weakref.WeakSet(kind[name].state for name in names)
        await asyncio.gather(*(kind.remove(name, timeout=30) for name in names))
        await until(lambda: gc.collect() >= 0 and not states, "the states are freed")
