"""A replica that holds a lock or runs timers, and records this in a file, which survives a kill."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import os
import time
from collections.abc import Coroutine
from typing import Any

import aioraft
from aioraft.coordination import Timer
from tests.support.programs.counting_node import Counts, Replica, run


class Locking(Replica):
    """Competes for a lock ("contend") or runs timers ("tick") until it gets the request "rest"."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._working: set[asyncio.Task[None]] = set()
        self._skills |= {"contend": self._contend, "tick": self._tick, "rest": self._rest}

    async def _contend(self, notes: str, ttl: float, work_s: float, times: int | None = None) -> None:
        self._start_work(self._hold(notes, ttl, work_s, times))

    async def _tick(self, notes: str, ttl: float, interval: float) -> None:
        self._start_work(self._run_ticks(notes, self._node.every(interval, name="every", missed="run", ttl=ttl)))
        self._start_work(self._run_ticks(notes, self._node.cron("* * * * * *", name="cron", missed="run", ttl=ttl)))

    async def _rest(self) -> None:
        for task in self._working:
            task.cancel()
        await asyncio.wait(self._working)

    def _start_work(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self._working.add(task)
        self._tasks.add(task)
        task.add_done_callback(self._ended)

    async def _hold(self, notes: str, ttl: float, work_s: float, times: int | None) -> None:
        for _ in itertools.count() if times is None else range(times):
            with contextlib.suppress(aioraft.LockLostError):
                async with self._node.lock("one", ttl=ttl) as grant:
                    self._write(notes, grant.token, "in", boottime())
                    try:
                        await asyncio.sleep(self._random.uniform(0, work_s))
                    finally:
                        self._write(notes, grant.token, "out", boottime())

    async def _run_ticks(self, notes: str, timer: Timer) -> None:
        async for tick in timer:
            async with tick:
                await asyncio.sleep(0)
                self._write(notes, tick.token, timer.name, tick.scheduled)

    def _write(self, notes: str, token: int, what: str, at: float) -> None:
        # A short line is appended whole, or not at all.
        file = os.open(notes, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        os.write(file, json.dumps([token, self._incarnation, what, at]).encode() + b"\n")
        os.close(file)


def boottime() -> float:
    """Return the time on `CLOCK_BOOTTIME`, which all processes of a machine share."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


if __name__ == "__main__":
    run(Locking, Counts())
