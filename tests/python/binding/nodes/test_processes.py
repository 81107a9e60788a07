"""Clusters of three real processes that are killed, restarted or stalled, and the ways in which one process can end.

Tests rule D2 of docs/contributing/invariants.md.
"""

from __future__ import annotations

import asyncio
import json
import os
import pathlib
import re
import signal
import sys
import time
from collections.abc import Mapping

import pytest

import aioraft
from tests.support import PROGRAMS
from tests.support.processes import DEADLINE_S, make_random, reserved_addresses, three_processes
from tests.support.programs import ending_node
from tests.support.programs.counting_node import PADDING_BYTES

pytestmark = [pytest.mark.asyncio, pytest.mark.processes]

IN_FLIGHT = 16
PRODUCTION = {field: getattr(aioraft.Config(), field) for field in ("election_timeout", "heartbeat_interval")}
A_MOMENT_S = 20.0  # margin for a busy machine; an exit that hangs takes at least a minute


# Killed


async def test_no_command_is_lost_or_applied_twice_when_the_leader_is_killed(tmp_path: pathlib.Path) -> None:
    chance = make_random()
    async with three_processes(tmp_path, chance.randrange(10**9)) as processes:
        await processes.ask(processes.all, "load", in_flight=IN_FLIGHT)
        for _ in range(2):
            await processes.more(processes.all, chance.randrange(1, 500))
            leader = await processes.leader()
            term = leader.leaderships[-1].term
            await leader.kill()
            await processes.leader(after_term=term)
            await processes.more(processes.running, chance.randrange(1, 500))
            await processes.start()
            await leader.ask("load", in_flight=IN_FLIGHT)
        await processes.more(processes.all, 100)
        await processes.stop_load()
        await processes.assert_counted_once()


@pytest.mark.slow
async def test_nothing_acknowledged_is_lost_when_all_are_killed_at_once(tmp_path: pathlib.Path) -> None:
    chance = make_random()
    async with three_processes(tmp_path, chance.randrange(10**9)) as processes:
        for _ in range(2):
            await processes.ask(processes.all, "load", in_flight=IN_FLIGHT)
            await processes.more(processes.all, chance.randrange(1, 500))
            for process in processes.all:
                process.send_kill()
            await asyncio.gather(*(process.killed() for process in processes.all))
            await processes.start()
            await processes.assert_counted_once()


@pytest.mark.slow
@pytest.mark.once_each("how")
@pytest.mark.parametrize("how", ["closed", "killed"])
@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_the_others_go_on_while_one_is_restarted(tmp_path: pathlib.Path, how: str, role: str) -> None:
    chance = make_random()
    async with three_processes(tmp_path, chance.randrange(10**9)) as processes:
        await processes.ask(processes.all, "load", in_flight=IN_FLIGHT)
        await processes.more(processes.all, chance.randrange(1, 500))
        leader = await processes.leader()
        followers = [process for process in processes.all if process is not leader]
        one = leader if role == "leader" else chance.choice(followers)
        if how == "closed":
            incarnation = one.incarnation
            proposed = await one.close()
            assert {f"{incarnation}.{number}" for number in range(proposed)} <= processes.fates.keys()
        else:
            await one.kill()
        others = processes.running
        await processes.more(others, chance.randrange(1, 500))
        await processes.start()
        assert (await one.ask("report"))["status"]["boot"] == 2
        await processes.more(others, 100)
        await processes.stop_load()  # a proposal that failed on one of the others would be seen here
        await processes.assert_counted_once()


@pytest.mark.slow
async def test_a_node_that_was_down_catches_up_and_reads_the_same_commits(tmp_path: pathlib.Path) -> None:
    chance = make_random()
    # A small cache and small messages make the leader read the missing entries from disk, in several parts.
    small = {"entry_cache_bytes": 64 * 1024, "max_message_bytes": 16 * 1024}
    async with three_processes(tmp_path, chance.randrange(10**9), **small) as processes:
        late = chance.choice(processes.all)
        await late.ask("propose", count=100)
        await late.kill()
        for results in await processes.ask(processes.running, "propose", count=2500):
            assert results == [1] * 2500
        await processes.start()
        report = await late.ask("report")
        assert sum(report["counts"].values()) == 5100
        await processes.assert_counted_once()
        sequences = await processes.ask(processes.all, "commits", through=report["last_index"])
        assert sequences == [[report["sequence"]] * 2] * 3


# Stalled


@pytest.mark.slow
async def test_a_leader_keeps_leading_while_the_application_blocks_its_event_loop(tmp_path: pathlib.Path) -> None:
    seconds = 5.0
    async with three_processes(tmp_path, make_random().randrange(10**9), **PRODUCTION) as processes:
        leader = await processes.leader()
        others = [process for process in processes.all if process is not leader]
        before = {process.number: process.leaderships[-1] for process in processes.all}
        changes = {process.number: len(process.leaderships) for process in processes.all}
        await leader.ask("propose", count=10)

        held = leader.asking("block", seconds=seconds)
        await processes.until(lambda: leader.is_blocking, "the leader's application to block")
        for results in await processes.ask(others, "propose", count=500):
            assert results == [1] * 500
        assert not held.done()  # the proposals were acknowledged while the loop was blocked
        at_first, at_last = await held

        assert (at_first["role"], at_last["role"]) == ("leader", "leader")
        assert at_first["term"] == at_last["term"] == before[leader.number].term
        # The engine (the Rust core) committed and applied entries while Python was blocked.
        assert at_last["commit"] >= at_first["commit"] + 1000
        assert at_last["applied"] >= at_first["applied"] + 1000
        assert at_last["python_applied"] == at_first["python_applied"]
        assert at_last["fsyncs"] > at_first["fsyncs"]
        assert all(peer["connected"] and peer["state"] == "replicate" for peer in at_last["peers"])
        for report in await processes.ask(processes.all, "report"):
            status = report["status"]
            assert (status["term"], status["leader"]) == (before[leader.number].term, leader.number)
            assert status["python_applied"] >= at_last["commit"]
            assert status["longest_drain_ns"] < seconds * 1e9  # the application blocked the loop, not aioraft
        assert {process.number: process.leaderships[-1] for process in processes.all} == before
        assert {process.number: len(process.leaderships) for process in processes.all} == changes
        await processes.assert_counted_once()


@pytest.mark.slow
@pytest.mark.once_each()
@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_a_slow_state_machine_delays_only_the_callers_on_its_own_node(tmp_path: pathlib.Path, role: str) -> None:
    most_pending, room = 8, 256 * 1024
    limits = {"max_pending_proposals": most_pending, "max_unapplied_bytes": room, "entry_cache_bytes": room}
    async with three_processes(tmp_path, make_random().randrange(10**9), **PRODUCTION, **limits) as processes:
        leader = await processes.leader()
        others = [process for process in processes.all if process is not leader]
        slow = leader if role == "leader" else others[0]
        quick = [process for process in processes.all if process is not slow]
        await processes.ask(quick, "propose", count=1000)  # warm up, so that all buffers reach their full size
        await processes.ask(processes.all, "report")
        before = {process.number: process.leaderships[:] for process in processes.all}
        resident_bytes = slow.resident_bytes

        await slow.ask("slow", seconds_per_entry=1.0)
        await slow.ask("load", in_flight=10 * most_pending)
        rounds = 6
        for _ in range(rounds):
            for results in await processes.ask(quick, "propose", count=1000):
                assert results == [1] * 1000
        status = await slow.ask("status")
        behind = len(quick) * rounds * 1000
        assert status["commit"] - status["python_applied"] > 0.9 * behind
        # The allocator and receive buffers take about a third of the backlog's size. Without the limits, memory would
        # grow by more than the whole backlog.
        behind_bytes = behind * sum(PADDING_BYTES) / len(PADDING_BYTES)
        assert slow.resident_bytes - resident_bytes < 2 / 3 * behind_bytes
        # This node's further proposals wait for room. One slot may just have become free.
        assert most_pending - 1 <= status["pending_proposals"] <= most_pending
        # The engine kept up, and no node saw a change of the leader.
        assert status["applied"] == status["commit"]
        assert status["role"] == role
        assert all(peer["connected"] for peer in status["peers"])
        assert {process.number: process.leaderships for process in processes.all} == before

        await slow.ask("slow", seconds_per_entry=0.0)
        await processes.more([slow], 100)
        await processes.stop_load()
        assert {process.number: process.leaderships for process in processes.all} == before
        await processes.assert_counted_once()


@pytest.mark.slow
async def test_a_cluster_that_restarts_with_a_long_log_answers_once_it_is_applied(tmp_path: pathlib.Path) -> None:
    async with three_processes(tmp_path, make_random().randrange(10**9)) as processes:
        for _ in range(3):  # some 20 MiB, which a node applies in dozens of steps
            await processes.ask(processes.all, "propose", count=1200)
        await asyncio.gather(*(process.kill() for process in processes.all))
        for process in processes.all:
            await process.start()
        reports = await processes.ask(processes.all, "report")
        assert [len(report["counts"]) for report in reports] == [3 * 3 * 1200] * 3
        await processes.assert_counted_once()


# Ended


@pytest.mark.once_each("size")
@pytest.mark.parametrize("size", [1, 3], ids=["alone", "without-majority"])
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=["SIGTERM", "SIGINT"])
async def test_a_signal_ends_the_process_within_the_close_timeout(
    tmp_path: pathlib.Path, number: signal.Signals, size: int
) -> None:
    with reserved_addresses(size) as members:  # as the only running node of three, its calls never complete
        process = await start_ending("until_signalled", members, tmp_path)
        try:
            await said(process, "working")
            signalled_at = time.monotonic()
            process.send_signal(number)
            out, errors = await asyncio.wait_for(process.communicate(), DEADLINE_S)
            took = time.monotonic() - signalled_at
        finally:
            kill(process)
    assert (process.returncode, errors.decode()) == (130, "")
    assert took < ending_node.CLOSE_TIMEOUT_S + A_MOMENT_S
    ends = [json.loads(line)["event"] for line in out.splitlines()]
    assert len(ends) == 8
    if size == 3:
        assert set(ends) == {"closed: not committed"}


@pytest.mark.slow
@pytest.mark.once_each("way")
@pytest.mark.parametrize("keep", ["", "kept"], ids=["node-dropped", "node-kept"])
@pytest.mark.parametrize(
    ("way", "status"),
    [
        ("returning", 0),
        ("cancelled", 130),
        ("exiting", 3),
        ("exiting_in_a_callback", 3),
        ("raising", 1),
        ("leaving_the_loop_open", 0),
    ],
)
async def test_an_interpreter_ends_without_aclose(tmp_path: pathlib.Path, way: str, status: int, keep: str) -> None:
    complaints = {  # Python's own messages about the application's mistakes
        "raising": "Traceback .*LookupError: the application's own fault\n",
        "leaving_the_loop_open": "(Task was destroyed but it is pending!\ntask: [^\n]*\n)*",
    }
    with reserved_addresses(1) as members:
        for _ in range(2):  # the second run opens the directory that the first left
            process = await start_ending(way, members, tmp_path, {"KEEP_NODE": keep})
            try:
                ending_at = await said(process, "ending")
                _, errors = await asyncio.wait_for(process.communicate(), DEADLINE_S)
                took = time.monotonic() - ending_at
            finally:
                kill(process)
            assert process.returncode == status, errors.decode()
            assert took < A_MOMENT_S
            assert re.fullmatch(complaints.get(way, ""), errors.decode(), re.DOTALL), errors.decode()


async def start_ending(
    way: str, members: dict[int, str], folder: pathlib.Path, environment: Mapping[str, str] | None = None
) -> asyncio.subprocess.Process:
    return await asyncio.create_subprocess_exec(
        sys.executable,
        str(PROGRAMS / "ending_node.py"),
        way,
        json.dumps(members),
        str(folder / "data"),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        env=os.environ | dict(environment or {}),
    )


async def said(process: asyncio.subprocess.Process, event: str) -> float:
    """Wait until the process prints `event`. Return the event's time on the monotonic clock, which processes share."""
    assert process.stdout is not None
    async with asyncio.timeout(DEADLINE_S):
        async for line in process.stdout:
            message = json.loads(line)
            if message["event"] == event:
                return float(message["at"])
    assert process.stderr is not None
    raise AssertionError(f"it ended before it said {event!r}: {(await process.stderr.read()).decode()}")


def kill(process: asyncio.subprocess.Process) -> None:
    if process.returncode is None:
        process.kill()
