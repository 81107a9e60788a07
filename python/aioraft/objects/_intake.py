"""`Intake`: leases the next job that a consumer should run (rule J3)."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from typing import Any, Final

from .._errors import ConfigError, UnreadableValueError
from .._runtime import runtime
from .._wire._catalog import STAMP_MIN
from ._brake import Brake
from ._queue_state import SUSPECT
from ._running_job import HeldJob

__all__ = ["Intake"]

_PROBATION_S: Final = 5.0
"""A new consumer takes no suspect for this long, or for one lease: its own process may be the one that keeps dying."""

_REREAD_S: Final = 60.0
"""After this time it tries one of the items again that its type could not read: a migration may have been corrected."""

_BACKLOG_MIN: Final = 32
"""With this many ready jobs, it does not ask for a turn, which takes a client a round trip."""

_log: Final = logging.getLogger("aioraft.tasks")


class Intake:
    """Its calls have no deadline. A `take` that was given up in an outage could be applied later, and use up an attempt
    at an item that no handler has seen.
    """

    def __init__(self, queue: Any, lease_s: float) -> None:
        self._queue = queue  # a `Queue`, whose module imports this one
        self.lease_s = lease_s
        self.jobs: dict[int, HeldJob] = {}
        """By their leases, from `next` until `release`."""
        self.brake = Brake(queue, self.jobs.__len__)
        self._suspect: HeldJob | None = None
        self._pauses: dict[str, asyncio.TimerHandle] = {}
        """The marks that are avoided for some time."""
        self._waits: dict[asyncio.Timeout, None] = {}
        self._unreadable: set[str] = set()
        self._backlog = 0
        self._is_kept = False
        """Whether the queue is known to be in the catalog, although this process has no stamp for it."""
        self._avoid(SUSPECT, min(lease_s, _PROBATION_S))

    def close(self) -> None:
        for timer in self._pauses.values():
            timer.cancel()

    @property
    def avoided(self) -> tuple[str, ...]:
        return tuple(sorted(self._pauses if self._suspect is None else {*self._pauses, SUSPECT}))

    async def next(self) -> HeldJob | None:
        """Return None if this try has brought no job. If the call is cancelled, it takes none."""
        if (further := await self._wait()) is None:
            return None
        job: HeldJob | None = await self._queue._unless_cancelled(self._take(self.avoided + further))
        if job is None:
            return None
        if job.terms is not None and job.terms.is_suspect:
            if self._suspect is not None:  # two tasks have asked at once
                await self._queue.give_back(job.lease, counts=False, timeout=None)
                return None
            self._suspect = job
        self.jobs[job.lease] = job
        return job

    def note_outcome(self, job: HeldJob, *, has_succeeded: bool) -> None:
        was_on = self.brake.is_on
        if has_succeeded:
            self.brake.note_success()
        else:
            self.brake.note_failure(job.lease if job.terms is None else job.terms.id)
        if self.brake.is_on != was_on:
            self._end_waits()

    def release(self, job: HeldJob) -> None:
        del self.jobs[job.lease]
        if job is self._suspect:
            self._suspect = None
            self._end_waits()

    async def _wait(self) -> tuple[str, ...] | None:
        """Return the marks to avoid besides the usual ones; None if what to wait for has changed."""
        if self._backlog >= _BACKLOG_MIN and not self.brake.is_on:
            self._backlog -= 1
            return ()
        wait = asyncio.timeout(None)
        try:
            async with wait:
                self._waits[wait] = None
                if self.brake.is_on:
                    return await self.brake.wait(self.avoided)
                if avoided := self.avoided:
                    with contextlib.suppress(ConfigError):  # the host runs a former release
                        await self._queue._until("_has_ready_without", None, "", avoided)
                        return ()
                await self._queue._until("_has_ready", None, "")
                return ()
        except TimeoutError:
            if not wait.expired():
                raise
            return None
        finally:
            self._waits.pop(wait, None)

    def _end_waits(self) -> None:
        waits, self._waits = self._waits, {}
        for wait in waits:
            wait.reschedule(0)

    def _avoid(self, mark: str, seconds: float) -> None:
        def end() -> None:
            del self._pauses[mark]
            self._end_waits()

        if mark not in self._pauses:
            self._pauses[mark] = asyncio.get_running_loop().call_later(seconds, end)

    async def _take(self, avoided: tuple[str, ...]) -> HeldJob | None:
        stamp = self._queue._home.log.current().generation(self._queue)
        try:
            if stamp >= STAMP_MIN or self._is_kept:
                try:
                    return await self._take_from_catalog(avoided, stamp)
                except ConfigError:  # the queue has got a class of the application
                    self._is_kept, self._backlog = False, 0
            return await self._take_as_get_does()
        except UnreadableValueError as error:
            if error.field not in self._unreadable:
                self._unreadable.add(error.field)
                what = f"the queue {self._queue._name!r}"
                _log.warning("%s leaves items to another build: %s", what, error, extra={"aioraft": {"task": what}})
            return None

    async def _take_from_catalog(self, avoided: tuple[str, ...], stamp: int) -> HeldJob | None:
        asked_at = runtime.steady()
        try:
            taken = await self._queue._take_without(avoided, self.lease_s, timeout=None)
        except UnreadableValueError as error:
            self._avoid(str(stamp), _REREAD_S)
            await self._queue._refuse_lease(error.key, stamp, timeout=None)
            raise
        self._backlog = 0 if taken is None else taken[1].left
        return None if taken is None else HeldJob(self._queue, taken[0], taken[1], asked_at, is_kept=True)

    async def _take_as_get_does(self) -> HeldJob | None:
        asked_at, terms = runtime.steady(), None
        if (job := await self._queue._take(self.lease_s, None)) is None:
            return None
        with contextlib.suppress(ConfigError):  # the host runs a former release
            terms, self._is_kept = await self._queue._describe_lease(job.lease, stale=True, timeout=None)
            if terms is None:
                return None
        return HeldJob(self._queue, job, terms, asked_at, is_kept=self._is_kept)
