"""`TimeListeners`: lets the timers and queue consumers of a cluster under test act when its time is advanced.

A *listener* is such a `Timer` or `Consumer`. Each registers itself in `_test_clock`.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import Final, NamedTuple

from .._binding._background._handler_loops import Loops
from .._binding._background._test_clock import time_listeners
from .._binding._coordination._timer import Timer
from .._binding._errors import RaftError
from .._binding._log._fences import LogId
from .._binding._runtime import runtime
from .._binding._runtime._cross_loop_calls import on_loop
from ..objects._queues._consumer import Consumer

POLL_S: Final = 0.001
_HANDLER_S: Final = 1.0
"""How long `settle` waits for handlers while nothing else happens. They may be waiting for the test."""


class _Activity(NamedTuple):
    is_calling: bool = False
    """Whether the listener waits for the cluster, or is about to."""
    is_handling: bool = False
    progress: int = 0
    """Changes with each tick or job."""


class TimeListeners:
    def __init__(self, covers: Callable[[Loops], bool], is_absent: Callable[[Loops, int], bool]) -> None:
        self._covers = covers
        self._is_absent = is_absent
        self._settled: list[_Activity] = []
        self._lengthened: list[tuple[Consumer, float]] = []

    def _all(self, *, with_absent: bool = False) -> list[tuple[Timer | Consumer, asyncio.AbstractEventLoop]]:
        found: list[tuple[Timer | Consumer, asyncio.AbstractEventLoop]] = []
        for reference in time_listeners.keyrefs():
            if isinstance(listener := reference(), Timer | Consumer):
                owner = listener._claims if isinstance(listener, Timer) else listener
                log = owner.log
                loop = owner.loop
                if not isinstance(log, LogId) or log.home.is_closing or not loop.is_running():
                    continue
                if self._covers(log.home) and (with_absent or not self._is_absent(*log)):
                    found.append((listener, loop))
        return found

    async def lengthen_leases(self, seconds: float) -> None:
        """Let the jobs of running handlers outlast a skip, as their renewals would."""
        self._lengthened = [(it, it.job_fetcher.lease_s) for it, _ in self._all() if isinstance(it, Consumer)]
        for consumer, _ in self._lengthened:
            consumer.job_fetcher.lease_s += seconds
        await self.renew_leases()

    def restore_leases(self) -> None:
        for consumer, lease_s in self._lengthened:
            consumer.job_fetcher.lease_s = lease_s

    async def renew_leases(self) -> None:
        for consumer, _ in self._lengthened:
            await on_loop(consumer.loop, _renew(consumer))

    async def wake(self) -> None:
        for listener, loop in self._all(with_absent=True):
            if isinstance(listener, Timer):
                await on_loop(loop, _wake(listener))

    async def settle(self) -> None:
        """Wait until all ticks and jobs that are due have run."""
        last, changed_at = None, runtime.monotonic()
        while True:
            await asyncio.sleep(POLL_S)
            found = self._all()
            timers = [it for it, _ in found if isinstance(it, Timer)]
            now = [await on_loop(loop, _activity(it, timers)) for it, loop in found]
            if now != last or any(it.is_calling for it in now):
                last, changed_at = now, runtime.monotonic()
            elif (
                not any(it.is_handling for it in now)
                or now == self._settled
                or runtime.monotonic() > changed_at + _HANDLER_S
            ):
                self._settled = now
                return


async def _renew(consumer: Consumer) -> None:
    for lease in list(consumer.job_fetcher.jobs):
        with contextlib.suppress(RaftError):
            await consumer.queue.renew(lease, consumer.job_fetcher.lease_s)


async def _wake(timer: Timer) -> None:
    timer._is_time_stale = True
    if timer._sleep is not None and not timer._sleep.expired():
        timer._sleep.reschedule(0)


async def _activity(listener: Timer | Consumer, timers: list[Timer]) -> _Activity:
    try:
        return await (_of_timer(listener, timers) if isinstance(listener, Timer) else _of_consumer(listener))
    except RaftError:  # its group has ended
        return _Activity()


async def _of_consumer(consumer: Consumer) -> _Activity:
    job_fetcher = consumer.job_fetcher
    has_job = await consumer.queue._has_ready_without(job_fetcher.avoided)
    handled = [job.call is not None for job in job_fetcher.jobs.values()]
    will_take = has_job and len(handled) < consumer.concurrency
    return _Activity(will_take or not all(handled), any(handled), consumer.taken)


async def _of_timer(timer: Timer, timers: list[Timer]) -> _Activity:
    if timer._has_waiter and not timer._records:
        # It waits in line, unless the lock is free, or the grant is on its way to this process.
        claims, name = timer._log.claims(), f"{timer._schedule.kind}:{timer.name}"
        holders = await claims.wait_holders(name, None)
        held = {record.claim.token for other in timers for record in other._records[:1]}
        own_id = claims.driver.status()["id"]
        return _Activity(is_calling=all(holder == own_id and token not in held for holder, token in holders))
    is_calling = timer._is_finishing or (timer._has_waiter and (timer._sleep is None or timer._is_time_stale))
    is_handling = timer._body is not None and not timer._body.is_current_task
    return _Activity(is_calling, is_handling, timer._records[0].last if timer._records else 0)
