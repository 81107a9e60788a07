"""`Brake`: lets a consumer whose handler keeps failing leave the jobs to others (rule J3).

Failures in a row have two causes that look alike: a broken worker, and a run of bad jobs. A fixed pause would make good
jobs wait for hours behind the second. So a failing consumer holds back only while a sound one is at work.
Beside others that fail too, it takes new jobs, which costs each of them one attempt at most.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection
from typing import Any, Final

from .._background._loops import retry_delay_s
from .._errors import ConfigError
from .._runtime import runtime
from ._query_watch import wait_until
from ._queue_state import FAILING_LEASES, RETRIED

__all__ = ["Brake"]

_FAILURES_MIN: Final = 2
_HEAD_START_S: Final = 0.1
"""After this many failures in a row, idle consumers get this long to take a job first."""

_JOBS_MIN: Final = 3
_TRIAL_MAX_S: Final = 30.0
"""Once this many different jobs have failed in a row, it also waits for busy consumers. It tries a new job after each
of some growing pauses."""

_RETRY_TRIAL_S: Final = 300.0
"""If there are no new jobs, it tries one that has failed before after this time. That may be its last attempt."""

_BURST_MAX: Final = 16
"""A consumer that need not wait takes twice as many jobs after each head start, up to this many."""

_log: Final = logging.getLogger("aioraft.tasks")


class Brake:
    def __init__(self, queue: Any, leases: Collection[int]) -> None:
        """`leases` are those that this consumer has, at any time."""
        self._queue, self._leases = queue, leases
        self._further: tuple[str, ...] = ()
        self._jobs: set[object] = set()
        self._failures = self._trials = self._burst = self._allowed = 0
        self._tried_at = 0.0
        self.is_yielding = False
        """Whether another consumer was at work, when it last looked."""

    @property
    def is_on(self) -> bool:
        return self._failures >= _FAILURES_MIN

    @property
    def keeps_failing(self) -> bool:
        return len(self._jobs) == _JOBS_MIN

    def note_success(self) -> None:
        self._failures = self._trials = self._burst = self._allowed = 0
        self._jobs.clear()
        self.is_yielding = False

    def note_failure(self, job: object) -> None:
        self._failures, self._tried_at = self._failures + 1, runtime.monotonic()
        if len(self._jobs) < _JOBS_MIN:
            self._jobs.add(job)

    async def wait(self, avoided: tuple[str, ...]) -> tuple[str, ...]:
        """Wait until this consumer may take a job, and return the further marks that it must avoid."""
        try:
            return await self._wait(avoided)
        except ConfigError:  # a host of a former release does not say what other consumers do
            await self._queue._until("_has_ready", None, "")
            await asyncio.sleep(_HEAD_START_S)
            return ()

    async def _wait(self, avoided: tuple[str, ...]) -> tuple[str, ...]:
        if self._allowed and await self._has_job(avoided + self._further):
            self._allowed -= 1
            return self._further
        self._allowed = 0
        while True:
            await wait_until(self._queue._has_ready_without, avoided)  # it takes no turn from another waiter
            before = await self._look_at_others()
            await asyncio.sleep(_HEAD_START_S)
            has_sound, has_others = max(before, await self._look_at_others())
            self.is_yielding = has_sound or has_others
            paused_s = runtime.monotonic() - self._tried_at
            self._further = (RETRIED,) if self.is_yielding and paused_s < _RETRY_TRIAL_S else ()
            is_due = not has_sound or paused_s > retry_delay_s(self._trials + 2, max_s=_TRIAL_MAX_S)
            if is_due and await self._has_job(avoided + self._further):
                break
            self._burst = 0
        if has_sound:
            self._begin_trial()
        else:
            self._allowed, self._burst = self._burst, min(2 * self._burst + 1, _BURST_MAX - 1)
        return self._further

    def _begin_trial(self) -> None:
        self._trials, self._tried_at = self._trials + 1, runtime.monotonic()
        if self._trials == _JOBS_MIN:
            what = f"the queue {self._queue._name!r}"
            message = "the handler of %s keeps failing here: this process leaves most jobs to others"
            _log.warning(message, what, extra={"aioraft": {"task": what}})

    async def _has_job(self, avoided: tuple[str, ...]) -> bool:
        return bool(await self._queue._has_ready_without(avoided, stale=True, timeout=None))

    async def _look_at_others(self) -> tuple[bool, bool]:
        """Return whether to wait for a sound consumer that is at work; and whether any other one is."""
        if not self.keeps_failing:
            return False, False
        count, failing = await self._queue._count_leases(stale=True, timeout=None)
        return count - failing > sum(it < FAILING_LEASES for it in self._leases), count > len(self._leases)
