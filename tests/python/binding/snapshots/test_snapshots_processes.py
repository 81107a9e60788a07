"""Snapshots of three real processes under load, with kills, frozen leaders and slow transfers.

Tests rules C2 and D1 of docs/contributing/invariants.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import functools
import pathlib
import random
import re
import signal
from typing import Any

import pytest

from tests.support.disks import Disks
from tests.support.processes import DEADLINE_S, Process, make_random, three_of_kind
from tests.support.programs.snapshot_node import CAPTURING, RESTORED, RESTORING, WRITING
from tests.support.snapshot_processes import IN_FLIGHT, Snapshotting, files, has_only_file
from tests.support.tunnels import three_behind_tunnels
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.processes]

OFTEN = {"snapshot_entries": 300, "snapshot_trail": 50}
MIB = 1 << 20
SLOW = {"snapshot_rate": 2 * MIB}
"""At this rate, a snapshot of a few MiB takes a second or two: long enough to interrupt the transfer."""


def received_bytes(process: Process) -> int:
    """Return the size of the partly received snapshot files of a node."""
    received = [file for file in files(process) if file.suffix == ".part" and file.name.count("-") == 4]
    size = 0
    for file in received:
        with contextlib.suppress(FileNotFoundError):  # the file was just renamed or deleted
            size += file.stat().st_size
    return size


@pytest.fixture
def chance() -> random.Random:
    return make_random()


def with_frequent_snapshots(
    chance: random.Random, folder: pathlib.Path, **settings: Any
) -> contextlib.AbstractAsyncContextManager[Snapshotting]:
    return three_of_kind(Snapshotting, folder, chance.randrange(10**9), **OFTEN | settings)


async def kill_and_compact(processes: Snapshotting, late: Process) -> int:
    """Kill `late`, and make the others compact beyond its log. Return another node's last index before the kill."""
    others = processes.others(late)
    last: int = (await processes.status(others[0]))["last_index"]
    await late.kill()
    # The log of `late` may extend a little beyond `last`, so compact well past that index.
    await processes.more(others, 100)
    await processes.compact_beyond(late, last + 100 * IN_FLIGHT)
    return last


# Catching up and restarting


@pytest.mark.slow
async def test_a_node_that_was_down_gets_the_snapshot_and_later_entries(
    tmp_path: pathlib.Path, chance: random.Random
) -> None:
    async with with_frequent_snapshots(chance, tmp_path) as processes:
        await processes.load()
        await processes.more(processes.all, chance.randrange(1, 200))
        late = chance.choice(processes.all)
        last = await kill_and_compact(processes, late)

        await late.start()
        await late.ask("ready")
        await processes.load([late])
        await processes.more(processes.all, 200)
        assert late.stages.count(RESTORED) >= 1
        report = await late.ask("report")
        assert report["restored_index"] > last
        await processes.assert_all_is_well()


@pytest.mark.slow
async def test_a_restart_applies_only_the_entries_after_the_snapshot(
    tmp_path: pathlib.Path, chance: random.Random
) -> None:
    async with three_of_kind(Snapshotting, tmp_path, chance.randrange(10**9), snapshot_trail=10) as processes:
        one = chance.choice(processes.all)
        await one.ask("propose", count=500)
        index = await one.ask("snapshot")
        status = await processes.status(one)
        assert status["snapshot_index"] == index
        assert status["snapshot_bytes"] == files(one)[0].stat().st_size
        assert status["first_index"] == index - 9
        follows = chance.randrange(1, 100)
        await one.ask("propose", count=follows)
        await one.kill()
        await processes.start()
        report = await one.ask("report")
        assert (report["restored_index"], report["applied_here"]) == (index, follows)
        assert (await processes.status(one))["snapshot_index"] == index
        await processes.assert_counted_once()
        # The other nodes took no snapshot, and have applied every entry.
        for other in processes.others(one):
            assert (await other.ask("report"))["applied_here"] == 500 + follows
            assert (await processes.status(other))["first_index"] == 2


@pytest.mark.slow
async def test_a_reader_of_compacted_entries_resumes_at_the_restart_index(
    tmp_path: pathlib.Path, chance: random.Random
) -> None:
    async with with_frequent_snapshots(chance, tmp_path) as processes:
        await processes.load()
        await processes.more(processes.all, 300)
        late = chance.choice(processes.all)
        await kill_and_compact(processes, late)
        await late.start()
        await late.ask("ready")
        await processes.stop_load()
        through = max(report["last_index"] for report in await processes.ask(processes.all, "report"))
        for process in processes.all:
            read = await process.ask("read", after=0, through=through)
            assert len(read["restarts"]) == 1, read  # the first `Compacted` names a readable position
        # Readers that start at the same index get the same entries, also on the node that restored a snapshot.
        begin = max([(await processes.status(process))["first_index"] for process in processes.all]) - 1
        reads = await processes.ask(processes.all, "read", after=begin, through=through)
        assert [read["restarts"] for read in reads] == [[], [], []]
        assert len({read["sequence"] for read in reads}) == 1, reads
        await processes.assert_counted_once()


# Killed


@pytest.mark.mostly_slow
@pytest.mark.once_each("stage")
@pytest.mark.parametrize("stage", [CAPTURING, WRITING])
@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_a_node_killed_while_taking_a_snapshot_recovers(
    tmp_path: pathlib.Path, chance: random.Random, role: str, stage: str
) -> None:
    async with with_frequent_snapshots(chance, tmp_path, snapshot_entries=None) as processes:
        await processes.ask(processes.all, "load ballast", bytes_each=2 * MIB)
        await processes.load()
        await processes.more(processes.all, chance.randrange(1, 200))
        leader = await processes.leader()
        taker = leader if role == "leader" else chance.choice(processes.others(leader))
        await taker.ask("hold", stage=stage)
        asked = taker.asking("snapshot")
        await processes.until(lambda: stage in taker.stages, f"{stage} at node {taker.number}")
        await processes.more(processes.others(taker), 100)
        await taker.kill()
        assert asked.exception() is not None
        if stage == WRITING:
            assert [file.suffix for file in files(taker)] == [".part"]
        await processes.more(processes.running, 100)
        await processes.start()
        assert files(taker) == []
        await processes.load([taker])
        await processes.more(processes.all, 100)
        await processes.assert_all_is_well()


@pytest.mark.slow
@pytest.mark.once_each()
@pytest.mark.parametrize("victim", ["sender", "receiver", "both"])
async def test_sender_or_receiver_is_killed_during_a_transfer(
    tmp_path: pathlib.Path, chance: random.Random, victim: str
) -> None:
    async with with_frequent_snapshots(chance, tmp_path, **SLOW) as processes:
        await processes.ask(processes.all, "load ballast", bytes_each=3 * MIB)
        await processes.load()
        await processes.more(processes.all, 100)
        leader = await processes.leader()
        late = chance.choice(processes.others(leader))
        await kill_and_compact(processes, late)
        await late.start()
        part = chance.randrange(MIB // 4, 2 * MIB)
        await until(lambda: received_bytes(late) >= part, f"{part} bytes at node {late.number}")
        victims = {"sender": [leader], "receiver": [late], "both": [leader, late]}[victim]
        for process in victims:
            process.send_kill()
        await asyncio.gather(*(process.killed() for process in victims))
        await processes.start()
        await processes.load([*victims, *({late} - set(victims))])
        await processes.more(processes.all, 100)
        assert RESTORED in late.stages
        await processes.assert_all_is_well()


@pytest.mark.slow
async def test_a_node_killed_while_installing_a_snapshot_recovers(
    tmp_path: pathlib.Path, chance: random.Random
) -> None:
    async with with_frequent_snapshots(chance, tmp_path, **SLOW) as processes:
        await processes.ask(processes.all, "load ballast", bytes_each=MIB)
        await processes.load()
        await processes.more(processes.all, 100)
        late = chance.choice(processes.all)
        last = await kill_and_compact(processes, late)
        await late.start()
        await late.ask("hold", stage=RESTORING)
        await processes.until(lambda: RESTORING in late.stages, f"node {late.number} to restore")
        # The node has installed the snapshot, but `restore` has not finished.
        await late.kill()
        await processes.more(processes.running, 100)
        await processes.start()
        assert late.stages.count(RESTORED) >= 1
        assert (await late.ask("report"))["restored_index"] > last
        await processes.load([late])
        await processes.more(processes.all, 100)
        await processes.assert_all_is_well()


@pytest.mark.nightly
async def test_the_receiver_of_snapshots_is_killed_at_random_moments(
    tmp_path: pathlib.Path, chance: random.Random
) -> None:
    async with with_frequent_snapshots(chance, tmp_path, snapshot_trail=0) as processes:
        await processes.ask(processes.all, "load ballast", bytes_each=MIB)
        await processes.load()
        await processes.more(processes.all, 100)
        late = chance.choice(processes.all)
        for _ in range(5):
            await kill_and_compact(processes, late)
            await late.start()
            # Kill at a random moment. In about a second, the node receives, records and restores the snapshot.
            await asyncio.sleep(chance.uniform(0, 1.0))
        await late.kill()
        await processes.start()
        await processes.load([late])
        await processes.more(processes.all, 100)
        await processes.assert_all_is_well()


# Frozen leaders, and long runs


@pytest.mark.nightly
async def test_leaders_change_while_a_snapshot_is_under_way(tmp_path: pathlib.Path, chance: random.Random) -> None:
    async with with_frequent_snapshots(chance, tmp_path, **SLOW) as processes:
        await processes.ask(processes.all, "load ballast", bytes_each=3 * MIB)
        await processes.load()
        await processes.more(processes.all, 100)
        leader = await processes.leader()
        late = chance.choice(processes.others(leader))
        await kill_and_compact(processes, late)
        await late.start()
        await until(lambda: received_bytes(late) >= MIB // 2, f"half a MiB at node {late.number}")
        term = leader.leaderships[-1].term
        leader.send_signal(signal.SIGSTOP)
        try:
            # The lagging node cannot win the election, but it still votes.
            [other] = processes.others(leader, late)
            await processes.until(
                lambda: other.leaderships[-1].leader == other.number and other.leaderships[-1].term > term,
                f"node {other.number} to lead",
            )
        finally:
            leader.send_signal(signal.SIGCONT)
        await late.ask("ready")
        assert RESTORED in late.stages
        await processes.load([late])
        await processes.more(processes.all, 100)
        await processes.assert_all_is_well()


@pytest.mark.nightly
async def test_the_numbers_of_log_entries_and_snapshot_files_stay_bounded(
    tmp_path: pathlib.Path, chance: random.Random
) -> None:
    async with with_frequent_snapshots(chance, tmp_path) as processes:
        await processes.load()
        most = 0
        async with asyncio.timeout(4 * DEADLINE_S):
            for _ in range(10):
                await processes.more(processes.all, 500)
                for process in processes.all:
                    status = await processes.status(process)
                    most = max(most, status["last_index"] - status["first_index"])
                # A node removes files at its next tick, and can take several small snapshots before that tick.
                await until(lambda: all(len(files(process)) <= 3 for process in processes.all), "few snapshot files")
        # Allow for the entries that arrive while a snapshot is taken and recorded in the log.
        assert most < 3 * sum(OFTEN.values()), most
        await processes.assert_all_is_well()


# Disks and connections that fail


@pytest.mark.slow
async def test_a_volume_that_runs_short_of_space_has_its_log_truncated(
    tmp_path: pathlib.Path, chance: random.Random, disks: Disks
) -> None:
    settings = {"log_bytes": 16 * MIB, "election_timeout": 20.0}
    async with three_of_kind(Snapshotting, tmp_path, chance.randrange(10**9), **settings) as processes:
        short = chance.choice(processes.others(await processes.leader()))
        disks.fail(f"node-{short.number}", f"space 0 {MIB} *")
        # Enough to fill more than one log file, but too little to trigger a regular snapshot.
        await short.ask("propose", count=3000)
        await until(lambda: short.said("the disk of the data directory is nearly full"), "a warning")
        while (await processes.status(short))["first_index"] < 1000:
            await short.ask("propose", count=1)
        # The others may have taken a timed snapshot, but keep their logs.
        assert max([(await processes.status(other))["first_index"] for other in processes.others(short)]) < 1000
        await processes.assert_counted_once()


@pytest.mark.slow
async def test_a_snapshot_that_fills_the_disk_leaves_the_earlier_one(
    tmp_path: pathlib.Path, chance: random.Random, disks: Disks
) -> None:
    async with three_of_kind(Snapshotting, tmp_path, chance.randrange(10**9)) as processes:
        full = chance.choice(processes.all)
        await full.ask("load ballast", bytes_each=MIB)
        await full.ask("propose", count=10)
        earlier = await full.ask("snapshot")
        await full.ask("propose", count=10)
        disks.fail(f"node-{full.number}", f"write {errno.ENOSPC} {MIB // 2} .part")
        with pytest.raises(AssertionError, match="the disk is full"):
            await full.ask("snapshot")
        await until(functools.partial(has_only_file, full, earlier), "the space to be freed")
        await full.kill()
        disks.mend(f"node-{full.number}")
        await processes.start()
        await processes.assert_counted_once()


@pytest.mark.slow
async def test_a_snapshot_that_does_not_fit_is_written_once_and_the_node_continues(
    tmp_path: pathlib.Path, chance: random.Random, disks: Disks
) -> None:
    async with three_of_kind(Snapshotting, tmp_path, chance.randrange(10**9)) as processes:
        short = chance.choice(processes.all)
        await short.ask("load ballast", bytes_each=3 * MIB)
        await short.ask("propose", count=10)
        disks.fail(f"node-{short.number}", f"space 0 {MIB // 2} snapshots")
        for reason in ("the log needs the rest", "still does not fit"):
            with pytest.raises(AssertionError, match=reason):
                await short.ask("snapshot")
            await short.ask("propose", count=10)
        disks.mend(f"node-{short.number}")
        await short.ask("propose", count=10)
        await until(lambda: short.said("took a snapshot"), "the next attempt")


@pytest.mark.slow
async def test_a_follower_refuses_a_snapshot_that_does_not_fit(
    tmp_path: pathlib.Path, chance: random.Random, disks: Disks
) -> None:
    async with with_frequent_snapshots(chance, tmp_path) as processes:
        await processes.ask(processes.all, "load ballast", bytes_each=3 * MIB)
        await processes.load()
        late = chance.choice(processes.all)
        await kill_and_compact(processes, late)
        await processes.stop_load()
        disks.fail(f"node-{late.number}", f"space 0 {MIB} snapshots")
        await late.start()
        needs = "MiB of free space"
        await until(lambda: late.said(needs), "the follower to log it")
        await until(lambda: any(other.said(needs) for other in processes.others(late)), "the leader to log it")
        assert received_bytes(late) == 0
        disks.mend(f"node-{late.number}")
        await processes.assert_all_is_well()


@pytest.mark.slow
async def test_a_damaged_snapshot_is_not_restored(tmp_path: pathlib.Path, chance: random.Random) -> None:
    async with three_of_kind(Snapshotting, tmp_path, chance.randrange(10**9)) as processes:
        one = chance.choice(processes.all)
        await one.ask("load ballast", bytes_each=MIB)
        await one.ask("propose", count=10)
        await one.ask("snapshot")
        await one.kill()
        [file] = files(one)
        data = bytearray(file.read_bytes())
        data[len(data) // 2] ^= 1
        file.write_bytes(data)
        await one.start()
        assert await one.ended() == 1, "its start raises"
        assert one.said(f"{file.name} is damaged")
        assert RESTORED not in one.stages
        # If `restore` had begun before the damage was read, the node logs its error too.
        expected = r"Traceback.*\n( .*\n)+aioraft.FatalError: the snapshot .*cannot be (read|restored).*\n"
        one.log.write_text(re.sub(expected, "", one.log.read_text()))


@pytest.mark.slow
async def test_a_snapshot_arrives_although_its_connection_breaks(tmp_path: pathlib.Path, chance: random.Random) -> None:
    seed = chance.randrange(10**9)
    async with three_behind_tunnels(Snapshotting, tmp_path, seed, **OFTEN, **SLOW) as (processes, tunnels):
        await processes.ask(processes.all, "load ballast", bytes_each=5 * MIB)
        await processes.load()
        late = chance.choice(processes.all)
        await kill_and_compact(processes, late)
        await processes.stop_load()
        await late.start()
        await until(lambda: received_bytes(late) > 0, "the transfer to begin")
        for tunnel in tunnels:
            tunnel.cut()
        await until(
            lambda: any(it.said("was interrupted, still trying") for it in processes.all), "the sender to notice"
        )
        await processes.assert_all_is_well()
