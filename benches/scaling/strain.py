"""What a piece of work costs the process in which it runs. Needs Linux."""

from __future__ import annotations

import asyncio
import gc
import pathlib
import time
from collections.abc import Awaitable
from typing import TypeAlias

Figures: TypeAlias = dict[str, float]


async def stall_ms(work: Awaitable[object]) -> float:
    """Return the CPU time of the event loop's longest turn during `work`."""
    task, longest_s = asyncio.ensure_future(work), 0.0
    while not task.done():
        began = time.thread_time()
        await asyncio.sleep(0)
        longest_s = max(longest_s, time.thread_time() - began)
    await task
    return 1e3 * longest_s


def peak_mib() -> float:
    return int(pathlib.Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0]) / 1024


def reset_peak() -> None:
    pathlib.Path("/proc/self/clear_refs").write_text("5")


async def strain(work: Awaitable[object]) -> Figures:
    """Return the longest turn during `work`, and by how much the process has grown at most."""
    gc.freeze()  # collecting among the imported modules would count as a stall
    reset_peak()
    before = peak_mib()
    return {"longest turn, ms": await stall_ms(work), "peak memory, MiB more": max(0.0, peak_mib() - before)}
