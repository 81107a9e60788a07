"""aioraft.Node: a node takes snapshots, compacts its log up to them, and starts from its last one.

Tests rule S5 of docs/contributing/invariants.md.
"""

from __future__ import annotations

import asyncio
import dataclasses
import functools
import logging
import os
import pathlib
import random
import sys
from collections.abc import Iterator
from typing import Any

import pytest

import aioraft
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.driver_help import outcome
from tests.support.leaders import STEADY
from tests.support.machines import Adder, Counting
from tests.support.processes import reserved_addresses
from tests.support.waiting import until

QUICK = {"election_timeout": 0.1, "heartbeat_interval": 0.01}


class InChunks(Counting):
    form = staticmethod(lambda state: (state[at : at + 1] for at in range(len(state))))


class InThread(Counting):
    form = staticmethod(lambda state: lambda: state)


def node(
    folder: pathlib.Path, members: dict[int, str], machine: aioraft.StateMachine[int], **settings: Any
) -> aioraft.Node[int]:
    config = aioraft.Config(**{**QUICK, **settings})
    return aioraft.Node(id=1, members=members, data_dir=folder, state_machine=machine, config=config)


async def begin_of_log(running: aioraft.Node[int]) -> int:
    """Return the lowest `after` that `commits` accepts. Retries, because compaction may still be under way."""
    restart = 0
    while True:
        try:
            entry = await anext(running.commits(after=restart))
        except aioraft.Compacted as compacted:
            assert compacted.restart > restart
            restart = compacted.restart
        else:
            assert entry.index > restart
            return restart


@pytest.fixture
def members() -> Iterator[dict[int, str]]:
    with reserved_addresses(1) as addresses:
        yield addresses


@pytest.mark.parametrize("kind", [Counting, InChunks, InThread])
@pytest.mark.asyncio
async def test_a_node_starts_from_its_last_snapshot(
    kind: type[Counting], tmp_path: pathlib.Path, members: dict[int, str]
) -> None:
    async with node(tmp_path, members, kind()) as first:
        await first.propose_many([b"1"] * 500)
        index = await first.snapshot()
        assert index >= 500
        assert await first.propose_many([b"1"] * 3) == [501, 502, 503]
    machine = kind()
    async with node(tmp_path, members, machine) as second:
        await second.read_barrier()
        assert (machine.restored, machine.applied, machine.total) == ([503], 0, 503), "a closing node takes one"
        assert await second.propose(b"1") == 504


def is_compacted(running: aioraft.Node[int]) -> bool:
    status = running.status()
    return status.first_index > status.last_index - 500


@pytest.mark.slow
@pytest.mark.parametrize("limit", [{"snapshot_entries": 100}, {"snapshot_bytes": 2048}], ids=["entries", "bytes"])
@pytest.mark.asyncio
async def test_the_log_is_compacted_by_itself(
    limit: dict[str, int], tmp_path: pathlib.Path, members: dict[int, str]
) -> None:
    for start in range(3):
        machine = Counting()
        async with node(tmp_path, members, machine, snapshot_trail=20, **limit) as running:
            await running.read_barrier()
            assert machine.total == 1000 * start
            assert machine.applied < 500  # the limit in `is_compacted`
            for _ in range(10):
                await running.propose_many([b"1"] * 100)
            await until(functools.partial(is_compacted, running), "the log is compacted")
            restart = await begin_of_log(running)
            assert restart > 0


@pytest.mark.asyncio
async def test_no_snapshot_is_taken_if_both_limits_are_none(tmp_path: pathlib.Path, members: dict[int, str]) -> None:
    async with node(tmp_path, members, Counting(), snapshot_entries=None, snapshot_bytes=None) as running:
        await running.propose_many([b"1"] * 1000)
        await running.propose(b"1")
        entry = await anext(running.commits(after=0))
        assert entry.data == b"1"
        assert running.status().first_index < entry.index + 1


@pytest.mark.asyncio
async def test_a_node_logs_once_that_it_cannot_compact_without_a_snapshot_method(
    tmp_path: pathlib.Path, members: dict[int, str], caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "aioraft.node")
    async with node(tmp_path, members, Adder()) as running:
        await running.propose(b"1")
        with pytest.raises(aioraft.SnapshotError, match=r"has no snapshot\(\)"):
            await running.snapshot()
    said = [record for record in caplog.records if "never compacted" in record.getMessage()]
    assert [record.levelname for record in said] == ["INFO"]


@pytest.mark.asyncio
async def test_without_a_restore_for_its_snapshot_a_node_stops(tmp_path: pathlib.Path, members: dict[int, str]) -> None:
    async with node(tmp_path, members, Counting()) as first:
        await first.propose(b"1")
        await first.snapshot()
    second = node(tmp_path, members, Adder())
    with pytest.raises(aioraft.FatalError, match=r"restore raised NotImplementedError.*Adder has no restore") as raised:
        async with second:
            await second.wait_stopped()
    assert isinstance(raised.value.__cause__, NotImplementedError)


@pytest.mark.asyncio
async def test_a_snapshot_that_fails_is_tried_again(tmp_path: pathlib.Path, members: dict[int, str]) -> None:
    class Failing(Counting):
        attempts = 0

        def snapshot(self) -> Any:
            self.attempts += 1
            if self.attempts < 3:
                raise ValueError("told to fail")
            return super().snapshot()

    machine = Failing()
    async with node(tmp_path, members, machine, snapshot_entries=50, snapshot_trail=0) as running:
        raised = await outcome(running.snapshot())
        assert type(raised) is aioraft.SnapshotError

        async def compacted() -> None:
            while running.status().first_index < 50:
                await running.propose(b"1")

        await asyncio.wait_for(compacted(), 30)
        assert machine.attempts >= 3


@pytest.mark.asyncio
async def test_every_node_takes_its_own_snapshots(tmp_path: pathlib.Path) -> None:
    async with Cluster(3, Counting, data_dir=tmp_path) as cluster:
        leader = await cluster.leader()
        await leader.propose_many([b"1"] * 100)
        await cluster.wait_agreement()
        for running in cluster.nodes:
            await running.snapshot()
        follower = next(running for running in cluster.nodes if running is not leader)
        await cluster.crash(follower.id)
        await (await cluster.leader()).propose_many([b"1"] * 10)
        await cluster.restart(follower.id)
        await cluster.wait_agreement()
        machines = [running.state_machine for running in cluster.nodes]
        assert {machine.total for machine in machines if isinstance(machine, Counting)} == {110}
        restored = cluster.nodes[follower.id - 1].state_machine
        assert isinstance(restored, Counting)
        assert restored.restored == [100]


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Counting, InChunks, InThread])
@pytest.mark.asyncio
async def test_a_follower_that_was_away_too_long_is_sent_the_state(kind: type[Counting]) -> None:
    """A running follower installs a snapshot. Its read barrier returns, and its `commits()` raises `Compacted`."""
    config = dataclasses.replace(TEST_CONFIG, snapshot_entries=100, snapshot_trail=10)
    async with Cluster(3, kind, config=config) as cluster:
        leader = await cluster.leader()
        follower = next(running for running in cluster.nodes if running is not leader)
        await leader.propose(b"1")
        await cluster.wait_agreement()
        reader = follower.commits(after=0)
        assert (await anext(reader)).data == b"1"
        reading = asyncio.ensure_future(anext(reader))
        cluster.isolate(follower.id)
        for _ in range(10):
            await leader.propose_many([b"1"] * 100)
        await until(lambda: leader.status().first_index > 500, "the leader's log is compacted")
        barrier = asyncio.ensure_future(follower.read_barrier(timeout=None))
        cluster.heal()
        assert await barrier > 1000
        machine = follower.state_machine
        assert isinstance(machine, Counting)
        assert machine.restored
        assert machine.total == 1001
        error = await outcome(reading)
        assert isinstance(error, aioraft.Compacted)
        assert await follower.propose(b"1") == 1002
        assert await begin_of_log(follower) >= error.restart


@pytest.mark.asyncio
async def test_a_proposal_that_arrives_in_a_snapshot_is_applied_without_a_result() -> None:
    # `STEADY` prevents the election of another leader, which would send entries instead of a snapshot.
    config = dataclasses.replace(STEADY, snapshot_entries=None, snapshot_trail=0)
    async with Cluster(3, Counting, config=config) as cluster:
        leader = await cluster.leader()
        follower = next(running for running in cluster.nodes if running is not leader)
        await follower.propose(b"1")
        # The follower can send but not receive, so it does not learn that its proposal is committed.
        for other in cluster.nodes:
            if other is not follower:
                cluster.cut(other.id, follower.id)
        proposing = asyncio.ensure_future(follower.propose(b"1", timeout=None))
        await until(lambda: total(leader) == 2, "the leader applies it")
        index = await leader.snapshot()
        assert leader.status().first_index == index + 1
        cluster.heal()
        error = await outcome(proposing)
        assert isinstance(error, aioraft.AppliedWithoutResultError)
        assert error.index <= index
        assert error.outcome is aioraft.Outcome.APPLIED_WITHOUT_RESULT
        assert await follower.propose(b"1") == 3


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_new_node_does_not_need_the_commands_from_before_the_last_snapshot(tmp_path: pathlib.Path) -> None:
    """Simulates a new release of an application, whose `apply` ignores a command that older entries contain."""

    class DropsACommand(Counting):
        is_old = True

        def apply(self, entry: aioraft.Entry) -> int:
            return super().apply(entry) if self.is_old or entry.data != b"2" else self.total

    async with Cluster(3, DropsACommand, data_dir=tmp_path) as cluster:
        await (await cluster.leader()).propose_many([b"2"] * 10)
        await cluster.wait_agreement()
        for running in cluster.nodes:
            await running.snapshot()
        DropsACommand.is_old = False
        fourth = await cluster.add()
        await cluster.nodes[0].promote(4)
        assert await fourth.propose(b"1") == 21


def total(node: aioraft.Node[int]) -> int:
    machine = node.state_machine
    assert isinstance(machine, Counting)
    return machine.total


LOG_MIB = 64
MOST_MIB = LOG_MIB + 2 * LOG_MIB // 4
"""The most disk space that the test allows. Old log files are deleted only once the log has reached `LOG_MIB`, so this
adds a margin of two files, of `LOG_MIB / 4` each."""


@pytest.mark.slow
@pytest.mark.asyncio
async def test_the_data_directory_stays_bounded(tmp_path: pathlib.Path, members: dict[int, str]) -> None:
    """Set `AIORAFT_LOAD_ENTRIES=300000` for a long run. The entries always add up to about 150 MiB or more."""
    entries = int(os.environ.get("AIORAFT_LOAD_ENTRIES", "10000"))
    entry_bytes = max(3000, (150 << 20) // entries)
    rng = random.Random(1)
    async with node(
        tmp_path, members, Length(), snapshot_entries=1000, snapshot_trail=100, log_bytes=LOG_MIB << 20
    ) as running:
        while await running.propose(b"") < entries:
            # Random bytes, because compressible ones would take little space.
            await running.propose_many([rng.randbytes(entry_bytes) for _ in range(200)], timeout=None)
            status = running.status()
            assert status.log_bytes <= MOST_MIB << 20
            assert status.last_index - status.first_index < 10_000
        assert bytes_in(tmp_path) <= MOST_MIB << 20
        await until(lambda: len(list((tmp_path / "snapshots").iterdir())) == 1, "one snapshot is left")


class Length(aioraft.StateMachine[int]):
    """Counts the entries that it has applied."""

    def __init__(self) -> None:
        self.length = 0

    def apply(self, entry: aioraft.Entry) -> int:
        self.length += 1
        return self.length

    def snapshot(self) -> bytes:
        return str(self.length).encode()

    def restore(self, data: bytes) -> None:
        self.length = int(data)


def bytes_in(folder: pathlib.Path) -> int:
    files = (file.stat() for file in folder.rglob("*") if file.is_file())
    return sum(it.st_size if sys.platform == "win32" else it.st_blocks * 512 for it in files)
