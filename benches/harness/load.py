"""The load for all measured systems: calls from one asyncio process, a fixed number in flight or at a fixed rate."""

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
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any

# The calls use many different values, so that a log gains nothing from compression.
VALUES_MAX, VALUES_BYTES_MAX = 1024, 32 << 20
WARM_UP_MAX_S = 0.5
LAG_PERIOD_S = 0.002
LAG_PROBE_VARIABLE = "BENCH_LAG_PROBE"
"""The environment variable that turns on the lag probe of a measured process."""
MANY = 256  # calls in flight at full load, values in a `propose_many`, and concurrent handlers of jobs
BATCHES = (64, 256)  # the values of `Load.batch` for which aioraft's node has a call

Call = Callable[[bytes], Awaitable[object]]


@dataclasses.dataclass(frozen=True, kw_only=True)
class Load:
    """The load that a client process makes."""

    in_flight: int
    value_bytes: int = 64
    seconds: float = 3.0
    warm_up_s: float = 0.5
    what: str = "propose"
    per_s: int = 0
    """If given, calls begin at this rate, however many are in flight: see `pace`."""
    calls: int = 0
    """If given, so many calls are made, however long they take. They are only counted."""
    batch: int = 1
    """The commands in each call. `in_flight` and the results "rate" and "calls" count commands."""

    @classmethod
    def lasting(cls, seconds: float, *, in_flight: int, what: str, value_bytes: int = 64, batch: int = 1) -> Load:
        """Return a load that is measured for `seconds`, after a warm-up in proportion to them."""
        warm_up_s = min(seconds / 5, WARM_UP_MAX_S)
        return cls(
            in_flight=in_flight, value_bytes=value_bytes, seconds=seconds, warm_up_s=warm_up_s, what=what, batch=batch
        )


def has_lag_probe() -> bool:
    """Whether this process measures the lag of its event loop. That costs CPU time, so runs for throughput do not."""
    return LAG_PROBE_VARIABLE in os.environ


async def measure(load: Load, calls: Sequence[Call]) -> dict[str, Any]:
    """Run the load, distributed over `calls`, and measure the calls that end after the warm-up.

    The result "calls" counts all calls, including those of the warm-up. "lag_p99_ms" needs `has_lag_probe`.
    "values_cpu_s" is the CPU time of generating the random values, which is no cost of the measured system.
    """
    if load.per_s:
        return await pace(calls[0], load)
    if load.calls:
        await repeat(calls[0], load.calls, load.in_flight, load.value_bytes)
        return {"calls": load.calls}
    values, values_cpu_s = _random_values(load.value_bytes)
    latencies_s = array.array("d")
    begin = time.perf_counter() + load.warm_up_s
    end = begin + load.seconds
    done, slowest_s = 0, 0.0

    async def client(call: Call) -> None:
        nonlocal done, slowest_s
        while (start := time.perf_counter()) < end:
            await call(next(values))
            now = time.perf_counter()
            done += 1
            if begin <= now < end:
                latencies_s.append(now - start)
            else:  # a call that starves ends only with the load
                slowest_s = max(slowest_s, now - start)

    lag_probe = None
    if has_lag_probe():
        lag_probe = asyncio.create_task(loop_lag(begin, end))
    async with asyncio.TaskGroup() as clients:
        for _, call in zip(range(load.in_flight // load.batch), itertools.cycle(calls), strict=False):
            clients.create_task(client(call))
    found = summarize(latencies_s, load.seconds)
    if lag_probe is not None:
        found["lag_p99_ms"] = percentile_ms(await lag_probe, 0.99)
    found |= {"rate": found["rate"] * load.batch, "calls": done * load.batch, "values_cpu_s": values_cpu_s}
    return found | {"slowest_ms": 1000 * max(slowest_s, *latencies_s)}


def _random_values(value_bytes: int) -> tuple[Iterator[bytes], float]:
    """Return an endless cycle of values, and the CPU seconds that generating them took."""
    cpu_before_s = time.thread_time()
    count = min(VALUES_MAX, VALUES_BYTES_MAX // value_bytes)
    values = itertools.cycle([os.urandom(value_bytes) for _ in range(count)])
    return values, time.thread_time() - cpu_before_s


async def pace(call: Call, load: Load) -> dict[str, Any]:
    """Begin `load.per_s` calls per second, whether or not earlier ones have ended, and measure those after the warm-up.

    Latency counts from a call's planned start, so a stall of this process shows in every call that was due during it.
    It therefore includes the timer's granularity of 1 ms: "start_delay_p50_ms" is the median delay of the starts.
    openraft/src/steady.rs does the same in Rust.
    """
    values, values_cpu_s = _random_values(load.value_bytes)
    warm_up_calls = round(load.per_s * load.warm_up_s)
    count = warm_up_calls + round(load.per_s * load.seconds)
    # An object for each call would make the garbage collector pause this process for longer and longer.
    latencies_s = array.array("d", [0.0]) * count
    start_delays_s = array.array("d", [0.0]) * count

    async def timed_call(number: int, planned: float) -> None:
        start_delays_s[number] = time.perf_counter() - planned
        await call(next(values))
        latencies_s[number] = time.perf_counter() - planned

    began = time.perf_counter()
    async with asyncio.TaskGroup() as running:
        for number in range(count):
            planned = began + number / load.per_s
            if (ahead_s := planned - time.perf_counter()) > 0:
                await asyncio.sleep(ahead_s)
            running.create_task(timed_call(number, planned))

    measured_s = latencies_s[warm_up_calls:]
    by_second = [measured_s[first : first + load.per_s] for first in range(0, len(measured_s), load.per_s)]
    return {
        "calls": count,
        "values_cpu_s": values_cpu_s,
        "p50_ms": percentile_ms(measured_s, 0.5),
        "p99_ms": percentile_ms(measured_s, 0.99),
        "p999_ms": percentile_ms(measured_s, 0.999),
        "slowest_ms": 1000 * max(measured_s),
        "slowest_by_second_ms": [round(1000 * max(second), 2) for second in by_second],
        "start_delay_p50_ms": percentile_ms(start_delays_s[warm_up_calls:], 0.5),
    }


async def repeat(call: Call, calls: int, in_flight: int, value_bytes: int = 64) -> None:
    remaining = iter(range(calls))

    async def client() -> None:
        for _ in remaining:
            await call(random.randbytes(value_bytes))

    await asyncio.gather(*(client() for _ in range(in_flight)))


async def loop_lag(begin: float, end: float) -> list[float]:
    """Return how long iterations of the event loop took. A callback may have to wait for a whole iteration."""
    iterations_s = []
    await asyncio.sleep(begin - time.perf_counter())
    while (start := time.perf_counter()) < end:
        await asyncio.sleep(0)
        iterations_s.append(time.perf_counter() - start)
        await asyncio.sleep(LAG_PERIOD_S)
    return iterations_s


async def longest_stall_ms(deadline: float) -> tuple[float, float]:
    """Wake up periodically until `deadline` on the monotonic clock, to measure the stalls of this event loop.

    Return the longest delay of a wake-up, and the most CPU time that this thread used between two wake-ups. The delay
    also includes the time in which other processes used the processors.
    """
    stall_s = cpu_s = 0.0
    while (last := time.monotonic()) < deadline:
        cpu_before_s = time.thread_time()
        await asyncio.sleep(LAG_PERIOD_S)
        stall_s = max(stall_s, time.monotonic() - last - LAG_PERIOD_S)
        cpu_s = max(cpu_s, time.thread_time() - cpu_before_s)
    return stall_s * 1000, cpu_s * 1000


def summarize(latencies_s: Iterable[float], seconds: float) -> dict[str, float]:
    """Return the results of a measurement."""
    ordered = sorted(latencies_s)
    if not ordered:
        raise RuntimeError(f"no call ended within {seconds:g} s")
    p50, p99 = percentile_ms(ordered, 0.5), percentile_ms(ordered, 0.99)
    return {"rate": len(ordered) / seconds, "p50_ms": p50, "p99_ms": p99, "calls": len(ordered)}


def percentile_ms(seconds: Iterable[float], quantile: float) -> float:
    """Return a percentile in milliseconds, or 0 if there are no values. `quantile` is between 0 and 1."""
    ordered = sorted(seconds)
    return ordered[int(len(ordered) * quantile)] * 1000 if ordered else 0.0


def put_to_keys(put: Callable[[str, bytes], Awaitable[object]], keys: int) -> Call:
    """Return a call that puts its value under the next of `keys` keys, which are used in a random order."""
    shuffled = itertools.cycle(random.sample([f"key-{key}" for key in range(keys)], keys))
    return lambda value: put(next(shuffled), value)


def transaction_calls(add: Callable[[dict[str, int]], Awaitable[object]], keys: int) -> dict[str, list[Call]]:
    """Return the calls that use transactions. `add` reads these accounts, and adds the amounts to them, in one."""

    def transfer(_: bytes) -> Awaitable[object]:
        payer = random.randrange(keys)
        return add({f"account-{payer}": -1, f"account-{(payer + random.randrange(1, keys)) % keys}": 1})

    return {"transfer": [transfer], "hot": [lambda _: add({"hot": 1})]}


class Jobs:
    """A producer and a consumer in one process. `consume` gets the handler and its concurrency, at the first job."""

    def __init__(self, consume: Callable[[Call, int], Coroutine[object, None, None]]) -> None:
        self._consume, self._loop = consume, asyncio.get_running_loop()
        self._waiting = deque[asyncio.Future[None]]()
        self._consumer: asyncio.Task[None] | None = None

    def added_by(self, add: Call) -> Call:
        """Return a call that adds an item, and waits until the handler has got one."""

        async def run_one(value: bytes) -> None:
            self._consumer = self._consumer or asyncio.create_task(self._consume(self._handle, MANY))
            self._waiting.append(handled := self._loop.create_future())
            await add(value)
            await handled

        return run_one

    async def _handle(self, _: bytes) -> None:
        self._waiting.popleft().set_result(None)


async def acquire_and_release(lock: AbstractAsyncContextManager[object]) -> None:
    async with lock:
        pass


async def run_loads(calls: Mapping[str, Sequence[Call]]) -> None:
    """Run the loads that standard input requests, until its end."""
    async for command in commands():
        await run_load(command, calls)


async def run_load(
    command: dict[str, Any], calls: Mapping[str, Sequence[Call]], extra_results: Callable[[], dict[str, float]] = dict
) -> None:
    """Run a load, and send its results and those of `extra_results`, or the error."""
    load = Load(**command["load"])
    try:
        send({"found": await measure(load, calls[load.what]) | extra_results()})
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
