"""A replica of `test_clocks.py`, controlled with the protocol of `counting_node.py`. The clocks of node 1 are slow."""

from __future__ import annotations

import asyncio
import contextlib
import json
import pathlib
import sys
import time

import aioraft
from aioraft.coordination import Grant
from tests.chaos import clocks
from tests.chaos.holders import WorkLog
from tests.chaos.network import use_own_ip
from tests.support.programs.counting_node import Counts, Replica, run

LOCK_TTL_S = 1.0


class Timestamps(Counts):
    """Returns the timestamp that the leader gave each command."""

    def apply(self, entry: aioraft.Entry) -> int:
        return entry.timestamp_ns


class Holder(Replica):
    """Holds one lock for as long as it can, and records a step of work on request."""

    def __init__(self, node: aioraft.Node[int], machine: Counts, incarnation: str, seed: str) -> None:
        super().__init__(node, machine, incarnation, seed)
        self._skills |= {"clocks": self._read_clocks, "hold": self._hold, "work": self._work_once}

    async def _read_clocks(self) -> list[int]:
        """Return two readings of Python's clocks and one of the Rust core's, which is a new entry's timestamp.

        The list begins and ends with a reading of a clock that does not drift.
        """
        before = clocks.now_ns()
        python = [time.monotonic_ns(), time.clock_gettime_ns(time.CLOCK_BOOTTIME)]
        return [before, *python, await self._node.propose(b""), clocks.now_ns()]

    async def _hold(self, notes: str) -> None:
        """Return when this node has the lock, and has begun to work."""
        self._work_log = WorkLog(pathlib.Path(notes) / self._incarnation)
        granted: asyncio.Future[Grant] = asyncio.get_running_loop().create_future()
        self._spawn(self._hold_until_lost(granted))
        self._grant = await granted
        await self._work_once()

    async def _hold_until_lost(self, granted: asyncio.Future[Grant]) -> None:
        with contextlib.suppress(aioraft.LockLostError):
            async with self._node.lock("one", ttl=LOCK_TTL_S) as grant:
                granted.set_result(grant)
                await asyncio.Event().wait()

    async def _work_once(self) -> None:
        self._work_log.record_step(self._grant)


if __name__ == "__main__":
    number = json.loads(sys.argv[1])["number"]
    use_own_ip(number)
    if number == 1:
        clocks.drift(ahead=False)
    run(Holder, Timestamps())
