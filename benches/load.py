"""The load for all contenders: clients in one asyncio process, each with one call in flight."""

from __future__ import annotations

import array
import asyncio
import dataclasses
import itertools
import json
import os
import random
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any

# The calls use many different values, so that a log gains nothing from compression.
VALUES_MAX, VALUES_BYTES_MAX = 1024, 32 << 20
LAG_PERIOD_S = 0.002

Call = Callable[[bytes], Awaitable[object]]


@dataclasses.dataclass(frozen=True, kw_only=True)
class Load:
    """The load that a client process makes."""

    in_flight: int
    value_bytes: int = 64
    seconds: float = 3.0
    warm_up_s: float = 0.5
    what: str = "propose"


async def measure(load: Load, calls: Sequence[Call]) -> dict[str, float]:
    """Make calls, distributed over `calls`, and measure those that end after the warm-up. "calls" counts all."""
    different = min(VALUES_MAX, VALUES_BYTES_MAX // load.value_bytes)
    values = itertools.cycle([os.urandom(load.value_bytes) for _ in range(different)])
    latencies_s = array.array("d")
    begin = time.perf_counter() + load.warm_up_s
    end = begin + load.seconds
    done = 0

    async def client(call: Call) -> None:
        nonlocal done
        while (start := time.perf_counter()) < end:
            await call(next(values))
            now = time.perf_counter()
            done += 1
            if begin <= now < end:
                latencies_s.append(now - start)

    lag = asyncio.create_task(loop_lag(begin, end))
    async with asyncio.TaskGroup() as clients:
        for _, call in zip(range(load.in_flight), itertools.cycle(calls), strict=False):
            clients.create_task(client(call))
    return figures(latencies_s, load.seconds) | {"calls": done, "lag_p99_ms": percentile_ms(await lag, 0.99)}


async def loop_lag(begin: float, end: float) -> list[float]:
    """Return samples of the duration of a loop iteration, which is the longest delay for other callbacks."""
    iterations_s = []
    await asyncio.sleep(begin - time.perf_counter())
    while (start := time.perf_counter()) < end:
        await asyncio.sleep(0)
        iterations_s.append(time.perf_counter() - start)
        await asyncio.sleep(LAG_PERIOD_S)
    return iterations_s


async def longest_turn_ms(until: float) -> tuple[float, float]:
    """Measure this event loop until the monotonic clock shows `until`. Return the longest time for which it ran no
    other task, and the longest CPU time in between. The first is longer if other processes used the processors.
    """
    stood_s = worked_s = 0.0
    while (last := time.monotonic()) < until:
        busy_s = time.thread_time()
        await asyncio.sleep(LAG_PERIOD_S)
        stood_s = max(stood_s, time.monotonic() - last - LAG_PERIOD_S)
        worked_s = max(worked_s, time.thread_time() - busy_s)
    return stood_s * 1000, worked_s * 1000


def figures(latencies_s: Iterable[float], seconds: float) -> dict[str, float]:
    """Return the results of a measurement."""
    ordered = sorted(latencies_s)
    if not ordered:
        raise RuntimeError(f"no call ended within {seconds:g} s")
    p50, p99 = percentile_ms(ordered, 0.5), percentile_ms(ordered, 0.99)
    return {"rate": len(ordered) / seconds, "p50_ms": p50, "p99_ms": p99, "calls": len(ordered)}


def percentile_ms(seconds: Iterable[float], part: float) -> float:
    """Return a percentile in milliseconds, or 0 if there are no values. `part` is between 0 and 1."""
    ordered = sorted(seconds)
    return ordered[int(len(ordered) * part)] * 1000 if ordered else 0.0


def to_keys(put: Callable[[str, bytes], Awaitable[object]], keys: int) -> Call:
    """Return a call that puts its value under the next of `keys` keys, which are used in a random order."""
    shuffled = itertools.cycle(random.sample([f"key-{key}" for key in range(keys)], keys))
    return lambda value: put(next(shuffled), value)


async def hold(lock: AbstractAsyncContextManager[object]) -> None:
    async with lock:
        pass


async def run_loads(calls: Mapping[str, Sequence[Call]]) -> None:
    """Run the loads that standard input requests, until its end."""
    async for command in commands():
        await run_load(command, calls)


async def run_load(
    command: dict[str, Any], calls: Mapping[str, Sequence[Call]], more: Callable[[], dict[str, float]] = dict
) -> None:
    """Run a load, and send its results and those of `more`, or the error."""
    load = Load(**command["load"])
    try:
        send({"found": await measure(load, calls[load.what]) | more()})
    except (Exception, ExceptionGroup) as error:
        first = error.exceptions[0] if isinstance(error, ExceptionGroup) else error
        send({"found": {"failed": f"{type(first).__name__}: {first}"[:200]}})


async def commands() -> AsyncIterator[dict[str, Any]]:
    """Read the parent's commands from standard input."""
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    async for line in lines:
        yield json.loads(line)


def send(message: dict[str, Any]) -> None:
    """Send a message to the parent through standard output."""
    print(json.dumps(message), flush=True)
