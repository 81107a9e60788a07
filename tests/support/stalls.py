"""Measures the stalls of an event loop, and the memory of a process."""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import os
import pathlib
import re
import threading
import time
from typing import Any, NamedTuple, Protocol


class Now(NamedTuple):
    """A reading of this thread's clocks. It has a begin and an end, because the thread may be preempted meanwhile."""

    begun_s: float
    ended_s: float
    processor_s: float
    queued_ns: dict[str, int]
    """How long each thread of this process has waited in the scheduler's run queue."""

    @classmethod
    def read(cls) -> Now:
        begun_s, processor_s = time.perf_counter(), time.thread_time()
        queued_ns: dict[str, int] = {}
        for thread in os.listdir("/proc/self/task"):
            with contextlib.suppress(OSError):  # the thread has just ended
                queued_ns[thread] = int(pathlib.Path(f"/proc/self/task/{thread}/schedstat").read_text().split()[1])
        return cls(begun_s, time.perf_counter(), processor_s, queued_ns)

    def queued_s(self, since: Now) -> float:
        return sum(now - since.queued_ns.get(thread, 0) for thread, now in self.queued_ns.items()) / 1e9


class Busy(Protocol):
    """A state machine that measures the time that it spends on the event loop."""

    wall_s: float
    processor_s: float


def resident_bytes(which: str) -> int:
    """Return the resident memory: now if `which` is "VmRSS", or its peak since `forget_peak` if it is "VmHWM"."""
    found = re.search(rf"{which}:\s+(\d+) kB", pathlib.Path("/proc/self/status").read_text())
    assert found
    return int(found[1]) * 1024


def forget_peak() -> int:
    """Reset the peak of resident memory, and return the current size."""
    pathlib.Path("/proc/self/clear_refs").write_text("5")
    return resident_bytes("VmRSS")


async def longest_stall_s(machine: Busy, done: asyncio.Future[Any]) -> float:
    """Return the event loop's longest stall until `done` completes, without the state machine's own time.

    Delays that other processes cause do not count. A stall is the larger of two times: this thread's processor time,
    and the wall time minus the time that this process's threads waited for a processor.
    """
    longest_s = 0.0
    last, wall_s, processor_s = Now.read(), machine.wall_s, machine.processor_s
    while not done.done():
        await asyncio.sleep(0)
        now = Now.read()
        waited_s = now.begun_s - last.ended_s - (machine.wall_s - wall_s) - now.queued_s(last)
        worked_s = now.processor_s - last.processor_s - (machine.processor_s - processor_s)
        longest_s = max(longest_s, waited_s, worked_s)
        last, wall_s, processor_s = now, machine.wall_s, machine.processor_s
    return longest_s


async def longest_wait_s(done: asyncio.Future[Any]) -> float:
    """Return the event loop's longest stall until `done` completes, while other threads compete for the GIL.

    The measurement itself does not release the GIL. Delays that other processes cause do not count.
    """
    queues = _RunQueueTimer()
    longest_s, last, queued_s = 0.0, time.perf_counter(), queues.read_s()
    while not done.done():
        await asyncio.sleep(0)
        waited_s, before_s, queued_s = time.perf_counter() - last, queued_s, queues.read_s()
        longest_s = max(longest_s, waited_s - (queued_s - before_s))
        last = time.perf_counter()
    queues.close()
    return longest_s


class _RunQueueTimer:
    """Measures how long Python's threads have waited for a processor. It reads /proc without releasing the GIL."""

    _libc = ctypes.PyDLL(None)

    def __init__(self) -> None:
        self._files: dict[int, int] = {}
        self._queued_ns: dict[int, int] = {}
        self._baseline_ns = 0
        self._text = ctypes.create_string_buffer(64)

    def read_s(self) -> float:
        """Return the total wait of all threads, each since this method first saw it."""
        for thread in threading.enumerate():
            if (number := thread.native_id) is not None and number not in self._files:
                self._files[number] = self._libc.open(b"/proc/self/task/%d/schedstat" % number, os.O_RDONLY)
                self._baseline_ns += self._read_ns(number)
        return (sum(map(self._read_ns, self._files)) - self._baseline_ns) / 1e9

    def _read_ns(self, thread: int) -> int:
        """Return a thread's total wait. For a thread that has ended, return the last value read."""
        length = self._libc.pread(self._files[thread], self._text, len(self._text) - 1, ctypes.c_long(0))
        if length > 0:
            self._queued_ns[thread] = int(self._text.raw[:length].split()[1])
        return self._queued_ns.get(thread, 0)

    def close(self) -> None:
        for file in self._files.values():
            self._libc.close(file)
