"""Disks that fill up, fail, hang or lose data: in real processes, and as damaged directories of single nodes.

Tests rule P4 of docs/contributing/invariants.md.
"""

from __future__ import annotations

import asyncio
import collections
import errno
import functools
import json
import pathlib
import random
import re
import shutil
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator

import pytest

import aioraft
from aioraft.testing import TEST_CONFIG
from tests.support import PROGRAMS
from tests.support.disks import Disks
from tests.support.processes import DEADLINE_S, Process, make_random, reserved_addresses, three_processes
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.processes]

IN_FLIGHT = 8
SLOW_MS = 5000
CONCURRENT_STARTS = 8  # nodes started concurrently, because each mostly waits for its disk


# A disk that fails


FULL = "the disk is full (No space left on device (os error 28)); free some space, then start the node again"
FAILED = "Input/output error (os error 5); check the disk and its permissions, then start the node again"
# Faults of a running node: the rules for disk_shim.c, then the operation, file and advice that the error must name.
FAULTS = {
    "full": ((f"allocate {errno.ENOSPC} 0 *", f"write {errno.ENOSPC} 3000 *"), "write", ".raftlog", FULL),
    "full-in-the-guard": ((f"write {errno.ENOSPC} 0 guard",), "write", "guard", FULL),
    "failed-write": ((f"write {errno.EIO} 1000 raftlog",), "write", ".raftlog", FAILED),
    "failed-fsync": ((f"sync {errno.EIO} 0 raftlog",), "sync", ".raftlog", FAILED),
    "failed-fsync-of-the-guard": ((f"sync {errno.EIO} 0 guard",), "write", "guard", FAILED),
}


@pytest.mark.slow
@pytest.mark.once_each("fault")
@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("fault", FAULTS)
async def test_a_node_stops_at_its_first_disk_error_and_the_others_continue(
    tmp_path: pathlib.Path, disks: Disks, fault: str, role: str
) -> None:
    chance = make_random()
    faults, operation, file, sentence = FAULTS[fault]
    async with three_processes(tmp_path, chance.randrange(10**9)) as processes:
        await processes.ask(processes.all, "load", in_flight=IN_FLIGHT)
        await processes.more(processes.all, chance.randrange(1, 200))
        leader = await processes.leader()
        term = leader.leaderships[-1].term
        followers = [process for process in processes.all if process is not leader]
        one = leader if role == "leader" else chance.choice(followers)
        others = [process for process in processes.all if process is not one]

        disks.fail(f"node-{one.number}", *faults)
        await processes.until(lambda: one.stopped is not None, f"node {one.number} to stop")
        said = one.stopped or ""
        assert said.startswith("the log or a snapshot failed, so this node has stopped"), said
        assert f"cannot {operation} {tmp_path}/node-{one.number}/" in said, said
        assert f"{file}: {sentence}" in said, said
        await until(functools.partial(one.said, said), "it to be logged")
        for question in ("propose", "report"):
            await assert_refused(one, question, said)
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection(*one.address)

        await processes.leader(after_term=term if role == "leader" else 0)
        await processes.more(others, chance.randrange(1, 200))
        await one.end()  # checks that the exit status is 0
        disks.mend(f"node-{one.number}")
        await processes.start()
        assert (await one.ask("report"))["status"]["boot"] == 2
        await processes.more(others, 50)
        await processes.stop_load()  # a proposal that failed on one of the others would be seen here
        await processes.assert_counted_once()


@pytest.mark.slow
async def test_a_log_read_error_stops_the_node_and_is_reported_as_a_disk_failure(
    tmp_path: pathlib.Path, disks: Disks
) -> None:
    chance = make_random()
    # With quick elections, a busy machine could elect a leader with a working disk, which would send the entries.
    steady = {"election_timeout": 5.0, "entry_cache_bytes": 0}
    async with three_processes(tmp_path, chance.randrange(10**9), **steady) as processes:
        leader = await processes.leader()
        behind, other = chance.sample([process for process in processes.all if process is not leader], 2)
        await behind.kill()
        await processes.ask([leader, other], "propose", count=200)
        # raft-engine caches the last block that it has read. One more proposal replaces that block, so that the entries
        # which `behind` needs are not cached.
        await leader.ask("propose", count=1)
        leader = await processes.leader()  # on a busy machine `other` may be the leader by now
        disks.fail(f"node-{leader.number}", f"read {errno.EIO} 0 raftlog")
        await behind.start()  # to catch it up, the leader must read from its disk
        await processes.until(lambda: leader.stopped is not None, "the leader to stop")
        said = leader.stopped or ""
        assert said.startswith("the log or a snapshot failed, so this node has stopped"), said
        assert "cannot read" in said, said
        assert "Input/output error" in said, said
        assert "report" not in said, said
        await leader.end()
        disks.mend(f"node-{leader.number}")
        await processes.start()
        await processes.assert_counted_once()


async def assert_refused(process: Process, question: str, sentence: str) -> None:
    arguments = {"count": 1} if question == "propose" else {}
    with pytest.raises(AssertionError) as caught:
        await process.ask(question, **arguments)
    assert "FatalError" in str(caught.value)
    assert sentence in str(caught.value)


@pytest.mark.slow
async def test_nothing_acknowledged_is_lost_when_all_disks_fail_at_once(tmp_path: pathlib.Path, disks: Disks) -> None:
    chance = make_random()
    async with three_processes(tmp_path, chance.randrange(10**9)) as processes:
        await processes.ask(processes.all, "load", in_flight=IN_FLIGHT)
        await processes.more(processes.all, chance.randrange(1, 200))
        for process in processes.all:
            disks.fail(f"node-{process.number}", *chance.choice(list(FAULTS.values()))[0])
        await processes.until(lambda: sum(process.stopped is not None for process in processes.all) >= 2, "two to stop")
        for process in processes.all:  # the third node may still run, if it had nothing to write
            await process.kill()
            disks.mend(f"node-{process.number}")
        await processes.start()
        await processes.assert_counted_once()


@pytest.mark.slow
@pytest.mark.once_each()
@pytest.mark.parametrize("kind", ["asyncio", "uvloop"])
@pytest.mark.parametrize("server", ["aiohttp", "uvicorn"])
async def test_a_web_server_ends_when_its_node_needs_a_new_process(
    tmp_path: pathlib.Path, disks: Disks, server: str, kind: str
) -> None:
    with reserved_addresses(1) as members:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, str(PROGRAMS / "leaving_node.py"), server, kind, "1", json.dumps(members)),
            str(tmp_path / "node-1"),
            stdout=subprocess.PIPE,
        )
        try:
            assert process.stdout is not None
            await asyncio.wait_for(process.stdout.readline(), DEADLINE_S)  # it listens
            async with aioraft.connect(members[1], config=TEST_CONFIG) as client:
                assert await client.propose(b"1", timeout=DEADLINE_S) == 1
                disks.fail("node-1", f"sync {errno.EIO} 0 raftlog")
                last = asyncio.create_task(client.propose(b"1"))
                assert await asyncio.wait_for(process.wait(), DEADLINE_S) == 1, "a supervisor sees that it failed"
                last.cancel()
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()


@pytest.mark.slow
async def test_a_failed_preallocation_is_harmless(tmp_path: pathlib.Path, disks: Disks) -> None:
    for number in (1, 2, 3):
        disks.fail(f"node-{number}", f"allocate {errno.ENOSPC} 0 *")
    async with three_processes(tmp_path, make_random().randrange(10**9)) as processes:
        for results in await processes.ask(processes.all, "propose", count=200):
            assert results == [1] * 200
        assert disks.was_hit("node-1")
        await processes.assert_counted_once()


# A disk that is slow


@pytest.mark.slow
@pytest.mark.once_each()
@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_a_hanging_fsync_on_one_node_does_not_block_the_others(
    tmp_path: pathlib.Path, disks: Disks, role: str
) -> None:
    chance = make_random()
    async with three_processes(tmp_path, chance.randrange(10**9), election_timeout=2.0) as processes:
        leader = await processes.leader()
        followers = [process for process in processes.all if process is not leader]
        one = leader if role == "leader" else chance.choice(followers)
        others = [process for process in processes.all if process is not one]
        terms = {process.number: process.leaderships[-1] for process in processes.all}
        changes = {process.number: len(process.leaderships) for process in processes.all}

        disks.fail(f"node-{one.number}", "hang 0 0 raftlog")
        own = one.asking("propose", count=1)
        await until(lambda: disks.was_hit(f"node-{one.number}"), "an fsync to be under way")
        hangs = asyncio.create_task(asyncio.sleep(SLOW_MS / 1000))
        before = await one.ask("status")
        for results in await processes.ask(others, "propose", count=500):
            assert results == [1] * 500
        # The node logs a warning while the fsync hangs. The hang outlasts an election timeout.
        await until(lambda: one.said("an fsync of the log has been in progress for "), "a warning")
        await hangs
        during = await one.ask("status")
        assert during["fsyncs"] == before["fsyncs"]
        assert during["commit"] >= before["commit"] + 1000 or role == "follower"
        disks.mend(f"node-{one.number}")
        assert await own == [1]
        # The other nodes have committed that proposal, so its answer can come before the fsync has ended.
        async with asyncio.timeout(DEADLINE_S):
            while (await one.ask("status"))["fsyncs"] == before["fsyncs"]:
                pass
        after = await one.ask("report")
        assert after["status"]["fsync_max_ns"] >= SLOW_MS * 1e6
        assert {process.number: process.leaderships[-1] for process in processes.all} == terms
        assert {process.number: len(process.leaderships) for process in processes.all} == changes
        await processes.assert_counted_once()


@pytest.mark.nightly
async def test_the_leader_remains_while_the_disks_of_its_followers_pause(tmp_path: pathlib.Path, disks: Disks) -> None:
    async with three_processes(tmp_path, make_random().randrange(10**9), election_timeout=2.0) as processes:
        leader = await processes.leader()
        followers = [process for process in processes.all if process is not leader]
        changes = len(leader.leaderships)
        for follower in followers:
            disks.fail(f"node-{follower.number}", "hang 0 0 *")
        calls = [process.asking("propose", count=50) for process in processes.all]
        await asyncio.sleep(SLOW_MS / 1000)  # more than two election timeouts
        for follower in followers:
            disks.mend(f"node-{follower.number}")
        assert [await call for call in calls] == [[1] * 50] * 3
        assert len(leader.leaderships) == changes
        assert (await leader.ask("status"))["duplicates_skipped"] == 0
        await processes.assert_counted_once()


# A disk that is bad when the node starts


async def open_in_a_process(data_dir: pathlib.Path) -> dict[str, object]:
    """Start a node on `data_dir` and propose 1. Return the total, or the error's type and message."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, str(PROGRAMS / "opening_node.py"), str(data_dir), stdout=subprocess.PIPE, stderr=subprocess.PIPE
    )
    try:
        out, errors = await asyncio.wait_for(process.communicate(), DEADLINE_S)
    finally:
        if process.returncode is None:
            process.kill()
    assert process.returncode == 0, errors.decode()
    assert b"Traceback" not in errors, errors.decode()
    assert b"panicked" not in errors, errors.decode()
    said: dict[str, object] = json.loads(out)
    return said


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "sentence"),
    [
        (f"open {errno.EACCES} 0 *", "cannot open {}/LOCK: Permission denied (os error 13); check the disk and"),
        (f"open {errno.EROFS} 0 *", "cannot open {}/LOCK: Read-only file system (os error 30); check the disk and"),
        (f"open {errno.EACCES} 0 raftlog", "1.raftlog: Permission denied (os error 13); check the disk and"),
        (f"read {errno.EIO} 0 raftlog", "cannot open {}/log: Input/output error (os error 5); check the disk and"),
        (f"sync {errno.EIO} 0 raftlog", "cannot sync {}/log/0000000000000001.raftlog: " + FAILED),
        (f"sync {errno.EIO} 0 guard", "cannot sync {}/guard: " + FAILED),
        (f"write {errno.EIO} 0 raftlog", "cannot write {}/log/0000000000000001.raftlog: " + FAILED),
        (f"write {errno.ENOSPC} 100 *", "cannot write {}/log/0000000000000001.raftlog: " + FULL),
    ],
)
async def test_a_start_on_a_bad_disk_is_refused_and_harms_nothing(disks: Disks, fault: str, sentence: str) -> None:
    data_dir = disks.folder / "node-1"
    assert await open_in_a_process(data_dir) == {"total": 1}
    disks.fail("node-1", fault)
    said = await open_in_a_process(data_dir)
    assert said["error"] == "FatalError"
    assert sentence.format(data_dir) in str(said["message"]), said
    disks.mend("node-1")
    assert await open_in_a_process(data_dir) == {"total": 2}


@pytest.mark.slow
@pytest.mark.parametrize(
    "fault",
    [f"open {errno.EACCES} 0 *", f"write {errno.ENOSPC} 0 *", f"write {errno.ENOSPC} 200 *", f"sync {errno.EIO} 0 *"],
)
async def test_a_first_start_on_a_bad_disk_leaves_a_directory_that_can_be_started(disks: Disks, fault: str) -> None:
    disks.fail("node-1", fault)
    said = await open_in_a_process(disks.folder / "node-1")
    assert said["error"] == "FatalError"
    assert str(disks.folder / "node-1") in str(said["message"])
    disks.mend("node-1")
    assert await open_in_a_process(disks.folder / "node-1") == {"total": 1}


@pytest.mark.parametrize("below", ["", "deeper/still"])
async def test_the_error_names_a_file_in_the_place_of_the_data_directory(tmp_path: pathlib.Path, below: str) -> None:
    file = tmp_path / "data"
    file.write_text("not a directory")
    with pytest.raises(aioraft.ConfigError) as caught:
        await alone(file / below, Numbers()).start()
    assert str(caught.value) == (f"{file} is a file, not a directory: choose another data_dir, or move the file away")
    assert file.read_text() == "not a directory"


# A directory that was damaged while its node was down


QUICK = aioraft.Config(election_timeout=0.02, heartbeat_interval=0.004, close_timeout=1.0)
# Patterns of the errors with which a node may refuse a directory. Each names the damaged file.
REFUSALS = (
    r"(?P<path>\S+) has lost acknowledged writes: batch \d+ was durable, and only \d+ can be read; restore the file, or ",
    r"(?P<path>\S+) is damaged: .+; restore it, or remove this node from the cluster and replace it with a new node",
    r"(?P<path>\S+) is missing although the node has run before, so it is unknown if the log is complete: restore ",
    r"(?P<path>\S+) has format \d+, and this aioraft reads formats up to \d+: upgrade this node",
)


class Numbers(aioraft.StateMachine[int]):
    """Records the applied commands in order."""

    def __init__(self) -> None:
        self.seen: list[bytes] = []

    def apply(self, entry: aioraft.Entry) -> int:
        self.seen.append(entry.data)
        return len(self.seen)


def alone(data_dir: pathlib.Path, machine: Numbers) -> aioraft.Node[int]:
    members = {1: "127.0.0.1:7401"}
    return aioraft.Node(
        id=1, members=members, data_dir=data_dir, state_machine=machine, listen="127.0.0.1:0", config=QUICK
    )


class Stopped:
    """The files of a stopped node, and the commands that the node had acknowledged."""

    def __init__(self, folder: pathlib.Path, acknowledged: list[bytes], guarded: int) -> None:
        self.files = {
            path.relative_to(folder): path.read_bytes() for path in sorted(folder.rglob("*")) if path.is_file()
        }
        self.files.pop(pathlib.Path("LOCATION"), None)  # so a copy does not look for its original
        self.acknowledged = acknowledged
        self.guarded = guarded  # how many of these commands the guard file records as synced

    @property
    def newest(self) -> pathlib.Path:
        return max(path for path in self.files if path.suffix == ".raftlog")

    def used(self, path: pathlib.Path) -> int:
        """Return the file's length without the preallocated zeros at its end."""
        return len(self.files[path].rstrip(b"\0"))

    def write(self, folder: pathlib.Path, changes: dict[pathlib.Path, bytes | None]) -> None:
        for path, content in (self.files | changes).items():
            if content is not None:
                (folder / path).parent.mkdir(parents=True, exist_ok=True)
                (folder / path).write_bytes(content)


async def propose_some(node: aioraft.Node[int], count: int, chance: random.Random) -> list[bytes]:
    """Propose random commands one by one, so that each has its own batch in the log."""
    commands = [b"%d " % number + chance.randbytes(chance.choice((5, 100, 1500))) for number in range(count)]
    for command in commands:
        await node.propose(command)
    return commands


async def closed_in_good_order(folder: pathlib.Path, chance: random.Random) -> Stopped:
    acknowledged: list[bytes] = []
    for _ in range(2):
        async with alone(folder, Numbers()) as node:
            acknowledged += await propose_some(node, 10, chance)
    return Stopped(folder, acknowledged, len(acknowledged))


async def killed_at_work(folder: pathlib.Path, chance: random.Random) -> Stopped:
    """Return a directory as a kill leaves it, with an outdated guard file that does not cover the last ten commands."""
    before = await closed_in_good_order(folder, chance)
    image = folder.with_name("image")
    async with alone(folder, Numbers()) as node:
        acknowledged = before.acknowledged + await propose_some(node, 10, chance)
        shutil.copytree(folder, image)
    (image / "guard").write_bytes(before.files[pathlib.Path("guard")])
    return Stopped(image, acknowledged, before.guarded)


async def opens_whole_or_is_refused(folder: pathlib.Path, stopped: Stopped) -> str | None:
    """Start a node on `folder`. Return the error message if it refuses, else check its commands and return None."""
    machine = Numbers()
    try:
        async with alone(folder, machine) as node:
            await node.ready(timeout=DEADLINE_S)
    except aioraft.FatalError as error:
        sentence = str(error)
        found = [match for pattern in REFUSALS if (match := re.search(pattern, sentence))]
        assert found, f"not a refusal that a user understands: {sentence}"
        assert found[0]["path"].startswith(str(folder)), sentence
        return sentence
    held = len(machine.seen)
    assert held >= stopped.guarded, (
        f"{stopped.guarded - held} commands that the guard covers were lost without an error"
    )
    assert machine.seen == stopped.acknowledged[:held], "other commands than those that were acknowledged"
    return None


def cuts(stopped: Stopped) -> Iterator[tuple[str, dict[pathlib.Path, bytes | None]]]:
    for path, content in stopped.files.items():
        used = stopped.used(path)
        for length in sorted({*range(0, used, max(1, used // 20)), *range(max(0, used - 6), used)}):
            yield f"{path} cut at {length} of {used}", {path: content[:length]}


def flips(stopped: Stopped) -> Iterator[tuple[str, dict[pathlib.Path, bytes | None]]]:
    for path, content in stopped.files.items():
        used = stopped.used(path)
        for at in sorted({*range(0, used, max(1, used // 40)), *range(max(0, used - 12), used)}):
            flipped = bytearray(content)
            flipped[at] ^= 1 << at % 8
            yield f"{path} flipped at {at} of {used}", {path: bytes(flipped)}


def zeroed(stopped: Stopped) -> Iterator[tuple[str, dict[pathlib.Path, bytes | None]]]:
    for path, content in stopped.files.items():
        used = stopped.used(path)
        yield f"{path} with zeros behind it", {path: content + bytes(4096)}
        for length in range(0, used, max(1, used // 12)):
            yield f"{path} zero from {length} of {used}", {path: content[:length] + bytes(len(content) - length)}


def deleted(stopped: Stopped) -> Iterator[tuple[str, dict[pathlib.Path, bytes | None]]]:
    for path in stopped.files:
        yield f"{path} deleted", {path: None}
    yield "the log deleted", {path: None for path in stopped.files if path.parts[0] == "log"}


@pytest.mark.slow
@pytest.mark.parametrize("damage", [cuts, flips, zeroed, deleted], ids=lambda damage: str(damage.__name__))
@pytest.mark.parametrize("stop", [closed_in_good_order, killed_at_work], ids=lambda stop: str(stop.__name__))
async def test_a_damaged_directory_opens_without_data_loss_or_is_refused(
    tmp_path: pathlib.Path,
    stop: Callable[[pathlib.Path, random.Random], Awaitable[Stopped]],
    damage: Callable[[Stopped], Iterator[tuple[str, dict[pathlib.Path, bytes | None]]]],
) -> None:
    stopped = await stop(tmp_path / "data", make_random())
    outcomes: collections.Counter[bool] = collections.Counter()

    async def check_damage(number: int, what: str, changes: dict[pathlib.Path, bytes | None]) -> None:
        folder = tmp_path / str(number)
        stopped.write(folder, changes)
        try:
            refusal = await opens_whole_or_is_refused(folder, stopped)
        except AssertionError as error:
            raise AssertionError(f"{what}: {error}") from error
        sys.stdout.write(f"{what}: {refusal or 'opened'}\n")
        outcomes[refusal is None] += 1
        shutil.rmtree(folder)

    damages = list(enumerate(damage(stopped)))
    for at in range(0, len(damages), CONCURRENT_STARTS):
        await asyncio.gather(
            *(check_damage(number, what, changes) for number, (what, changes) in damages[at : at + CONCURRENT_STARTS])
        )
    sys.stdout.write(f"{outcomes[True]} opened, {outcomes[False]} were refused\n")
    assert outcomes[False]


@pytest.mark.slow
async def test_an_older_copy_of_the_directory_is_refused_by_the_others(tmp_path: pathlib.Path) -> None:
    chance = make_random()
    async with three_processes(tmp_path, chance.randrange(10**9)) as processes:
        leader = await processes.leader()
        one = chance.choice([process for process in processes.all if process is not leader])
        others = [process for process in processes.all if process is not one]
        await processes.ask(processes.all, "propose", count=50)
        data_dir = tmp_path / f"node-{one.number}"
        await one.close()
        shutil.copytree(data_dir, tmp_path / "older")
        for _ in range(2):
            await processes.start()
            await processes.ask(processes.all, "propose", count=50)
            await one.close()

        data_dir.rename(tmp_path / "newest")
        (tmp_path / "older").rename(data_dir)
        await one.start()
        sentence = f"node {one.number} reports start 2, but start 3 was seen before: its data directory was rolled back or copied"
        for process in processes.all:  # both sides log the refusal
            await until(functools.partial(process.said, sentence), f"node {process.number} to refuse it")
        await processes.ask(others, "propose", count=50)
        assert (await one.ask("status"))["commit"] < (await others[0].ask("status"))["commit"]
        await one.kill()

        shutil.rmtree(data_dir)
        (tmp_path / "newest").rename(data_dir)
        await processes.start()
        await processes.assert_counted_once()
