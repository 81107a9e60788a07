"""Locks and timers in real processes that are killed or frozen.

The processes append their actions to a shared file. The tests compare the times, which come from a shared clock.

Tests rules L1 and L2 of docs/contributing/invariants.md.
"""

from __future__ import annotations

import asyncio
import dataclasses
import itertools
import json
import pathlib
import signal
import sys
import time
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support import PROGRAMS
from tests.support.driver_help import DEADLINE
from tests.support.processes import Processes, make_random, three_of_kind
from tests.support.programs.locking_node import boottime
from tests.support.thorough import rounds
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.processes, pytest.mark.slow]

TTL_S = 1.0


class Locking(Processes):
    """Replicas that record when they hold the lock and which ticks they run."""

    program = PROGRAMS / "locking_node.py"


@dataclasses.dataclass
class Span:
    """A period in which one process held the lock."""

    token: int
    incarnation: str
    begin: float
    end: float | None = None


def lines_in(notes: pathlib.Path) -> Iterator[Any]:
    """Return the records that the processes have written so far."""
    return map(json.loads, notes.read_text().splitlines() if notes.exists() else ())


def read(notes: pathlib.Path) -> list[Span]:
    """Return the spans, in the order of their beginnings."""
    spans: dict[int, Span] = {}
    for token, incarnation, what, at in lines_in(notes):
        if what == "in":
            assert token not in spans, "two grants have the same token"
            spans[token] = Span(token, incarnation, at)
        else:
            spans[token].end = at
    return sorted(spans.values(), key=lambda span: span.begin)


def holders(notes: pathlib.Path) -> set[str]:
    """Return the numbers of the nodes that have held the lock."""
    return {span.incarnation[0] for span in read(notes)}


async def test_a_lock_has_one_holder_at_a_time_while_processes_are_killed(tmp_path: pathlib.Path) -> None:
    chance = make_random()
    notes = tmp_path / "notes"
    contending = {"notes": str(notes), "ttl": TTL_S, "work_s": 0.002}
    killed_at: dict[str, float] = {}
    async with three_of_kind(Locking, tmp_path, chance.getrandbits(32)) as processes:
        await processes.ask(processes.all, "contend", **contending)
        for _ in range(rounds(2, nightly=5)):
            await asyncio.sleep(chance.uniform(0, 0.5))
            victim = chance.choice(processes.all)
            killed_at[victim.incarnation] = boottime()  # the other nodes may see the exit before this process does
            await victim.kill()
            if chance.random() < 0.5:  # either let the lease expire, or let the restart free the lock
                await asyncio.sleep(TTL_S)
            await processes.start()
            await victim.ask("contend", **contending)
        await until(lambda: len(holders(notes)) == 3 and len(read(notes)) > 100, "each of them to have held it")
        await processes.ask(processes.all, "rest")
    spans = read(notes)
    for one, later in itertools.pairwise(spans):
        assert later.token > one.token
        assert later.begin > (killed_at[one.incarnation] if one.end is None else one.end), (one, later)


async def test_a_frozen_holder_is_cancelled_when_it_resumes(tmp_path: pathlib.Path) -> None:
    notes = tmp_path / "notes"
    async with three_of_kind(Locking, tmp_path, 1) as processes:
        still, other, _ = processes.all
        await processes.ask([still, other], "contend", notes=str(notes), ttl=TTL_S, work_s=1000, times=1)
        await until(lambda: len(read(notes)) == 1, "one of them to hold it")
        first = read(notes)[0]
        if first.incarnation != still.incarnation:
            still, other = other, still
        still.send_signal(signal.SIGSTOP)
        await until(lambda: len(read(notes)) == 2, "the other to hold it")
        still.send_signal(signal.SIGCONT)
        await until(lambda: read(notes)[0].end is not None, "the first one to end")
        first, second = read(notes)
        # A frozen holder cannot be cancelled in time, so the spans overlap. Fencing tokens exist for this case.
        assert first.end is not None
        assert first.end > second.begin
        assert second.token > first.token
        await processes.ask([still, other], "rest")


def read_ticks(notes: pathlib.Path) -> dict[str, dict[int, float]]:
    """Return the scheduled times of each timer's ticks, by token."""
    ticks: dict[str, dict[int, float]] = {"every": {}, "cron": {}}
    for token, _, timer, scheduled in lines_in(notes):
        assert ticks[timer].setdefault(token, scheduled) == scheduled, "one token for two ticks"
    return ticks


async def test_every_tick_is_run_and_claimed_once_while_processes_are_killed(tmp_path: pathlib.Path) -> None:
    chance = make_random()
    notes = tmp_path / "notes"
    ticking = {"notes": str(notes), "ttl": TTL_S, "interval": 0.1}
    async with three_of_kind(Locking, tmp_path, chance.getrandbits(32)) as processes:
        await processes.ask(processes.all, "tick", **ticking)
        for _ in range(rounds(2, nightly=5)):
            await asyncio.sleep(chance.uniform(0, 1))
            victim = chance.choice(processes.all)
            await victim.kill()
            await processes.start()
            await victim.ask("tick", **ticking)
        healed_at = time.time()
        # Wait for two ticks, because only consecutive ticks can show that none was skipped.
        await until(
            lambda: sum(at > healed_at for at in read_ticks(notes)["cron"].values()) >= 2, "two ticks after all that"
        )
        await processes.ask(processes.all, "rest")
    ticks = read_ticks(notes)
    for timer, interval in (("every", 0.1), ("cron", 1.0)):
        moments = [ticks[timer][token] for token in sorted(ticks[timer])]
        steps = {round((later - one) / interval, 3) for one, later in itertools.pairwise(moments)}
        assert steps == {1.0}, f"{timer}: ticks must be one interval apart, not {steps}"


ALONE = """
import asyncio, sys, aioraft

async def main():
    config = aioraft.Config(release_locks_on_exit=True)
    async with aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=sys.argv[1], config=config) as node:
        if sys.argv[2] == "hold":
            async with node.lock("one", ttl=3600):
                print("holds", flush=True)
                await asyncio.get_running_loop().create_future()
        while await node.locks():
            await asyncio.sleep(0.01)
        print("free", flush=True)

asyncio.run(main())
"""


async def test_a_restarted_node_releases_the_locks_of_its_previous_process(tmp_path: pathlib.Path) -> None:
    for what, expected in (("hold", b"holds\n"), ("wait", b"free\n")):
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-c", ALONE, str(tmp_path), what), stdout=asyncio.subprocess.PIPE
        )
        try:
            assert process.stdout is not None
            assert await asyncio.wait_for(process.stdout.readline(), DEADLINE) == expected
        finally:
            process.kill()
            await process.wait()
