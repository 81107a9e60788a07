"""`CallFaults`: injects faults just before or after a write of the application.

A write takes milliseconds, so a fault at a random time rarely hits one. Each fault here is likely at a call site that
has not had it yet, and less likely after each injection. So a rare call gets its share of faults, and a frequent one
still gets work done.
"""

from __future__ import annotations

import asyncio
import collections
import math
import random
import weakref
from collections.abc import Awaitable, Callable, Collection
from typing import Final, NamedTuple, TypeVar

from ..._binding._errors import OutcomeUnknownError
from ..._binding._log._claims import Claim
from ..._binding._runtime._futures import ignore_failure
from ..._binding._runtime._tasks import shielded
from ...objects._queues._running_job import HELD_JOB, HeldJob
from ._call_sites import CallSite, describe_call_site
from ._machines import Machine, Process
from ._scheduler import Scheduler

T = TypeVar("T")


class _Fault(NamedTuple):
    kind: str
    description: str
    chance: float
    """The probability at a call site that has not had this fault yet."""


_FREEZE: Final = _Fault("frozen holder", "freezes with its lock or job just before", 0.5)
_LOST_ANSWER: Final = _Fault("lost answer", "loses the answer to", 0.5)
_LOST_REQUEST: Final = _Fault("lost answer", "loses the request of", 0.03)
_DEATH_BEFORE: Final = _Fault("crash at a call", "dies just before", 0.15)
_DEATH_AFTER: Final = _Fault("crash at a call", "dies just after", 0.05)
_DEATH_AFTER_HANDLER: Final = _Fault("crash at a call", "dies at the end of", 0.5)

CALL_FAULTS: Final = (_LOST_ANSWER.kind, _DEATH_BEFORE.kind, _FREEZE.kind)

_DECAY: Final = 0.15
"""The factor by which each injection lowers a fault's probability at its call site."""
_COOLDOWN_S: Final = 2.0
"""How long a machine is spared after a fault. The retry of a call must get through, to expose a duplicate write."""
_LONG_COOLDOWN_S: Final = 8.0
"""The cooldown before a fault that its call site has had before. The application needs time to make progress."""
_LATE_S: Final = 15.0
"""How late an answer is if its call has no deadline."""


class TracedCall(NamedTuple):
    """A call or a handler of the application."""

    process: Process
    what: str
    call_site: CallSite

    def __str__(self) -> str:
        return f"{self.what} at {describe_call_site(self.call_site)}"


class CallFaults:
    def __init__(self, scheduler: Scheduler) -> None:
        """Nothing strikes before `begin`."""
        self.counts = collections.Counter[str]()
        self.longest_lease_s = 0.0
        self._scheduler = scheduler
        self._now_s = scheduler.director.time
        self._random = random.Random(0)
        self._kinds: Collection[str] = ()
        self._end_s = 0.0
        self._strikes = collections.defaultdict[tuple[_Fault, str, CallSite], list[TracedCall]](list)
        self._waiting: list[TracedCall] = []
        """The calls that wait for a lost answer, or did so when their process ended."""
        self._last_fault_s: dict[Machine, float] = {}
        self._claims: dict[int, list[Claim]] = {}
        self._leases_s = weakref.WeakKeyDictionary[HeldJob, float]()

    def begin(self, seed: int, seconds: float, kinds: Collection[str]) -> None:
        self._random.seed(f"calls {seed}")
        self._kinds, self._end_s = kinds, self._now_s() + seconds

    def record_claim(self, claim: Claim) -> None:
        pid = self._scheduler.current.pid
        self._claims[pid] = [*(it for it in self._claims.get(pid, ()) if it.is_active), claim]

    def record_job(self, job: HeldJob, lease_s: float) -> None:
        self._leases_s[job] = lease_s
        self.longest_lease_s = max(self.longest_lease_s, lease_s)

    async def write(self, call: TracedCall, send: Callable[[], Awaitable[T]], timeout_s: float | None) -> T:
        """Return the result of `send`, unless a fault strikes."""
        began_s = self._now_s()
        lease_s = self._lease_s(call.process)
        if 2 * lease_s < self._end_s - began_s and self._is_struck(call, _FREEZE):
            return await self._freeze(call.process, lease_s, send)
        if self._is_struck(call, _DEATH_BEFORE):
            await self._die(call.process)
        if self._is_struck(call, _LOST_REQUEST):
            await self._wait_for_lost_answer(call, began_s, timeout_s)
        result = await send()
        if self._is_struck(call, _LOST_ANSWER):
            await self._wait_for_lost_answer(call, began_s, timeout_s)
        if self._is_struck(call, _DEATH_AFTER):
            await self._die(call.process)
        return result

    async def after_handler(self, call: TracedCall) -> None:
        """Maybe kill the process after a handler has had its effect, and before the cluster has recorded that."""
        if self._is_struck(call, _DEATH_AFTER_HANDLER):
            await self._die(call.process)

    def _is_struck(self, call: TracedCall, fault: _Fault) -> bool:
        """Decide whether to inject `fault` at this call. If so, count it and add it to the trace."""
        if fault.kind not in self._kinds or self._now_s() >= self._end_s:
            return False
        if (job := HELD_JOB.get()) is not None and job.terms.attempt > 1:
            return False  # a sound job would use up its attempts
        if fault.kind == _DEATH_BEFORE.kind and any(it.process is call.process for it in self._waiting):
            return False  # the application would never meet that call's error
        strikes = self._strikes[fault, call.what, call.call_site]
        count = sum(not (it in self._waiting and it.process._ended.done()) for it in strikes)
        since_fault_s = self._now_s() - self._last_fault_s.get(call.process.machine, -math.inf)
        if (
            since_fault_s < (_LONG_COOLDOWN_S if count else _COOLDOWN_S)
            or self._random.random() >= fault.chance * _DECAY**count
        ):
            return False
        strikes.append(call)
        self.counts[fault.kind] += 1
        self._scheduler.record_event(f"{call.process} {fault.description} {call}")
        return True

    def _lease_s(self, process: Process) -> float:
        """Return how soon the caller would lose its job, or else the newest lock of its process."""
        if (job := HELD_JOB.get()) is not None:
            return self._leases_s.get(job, math.inf)
        claims = reversed(self._claims.get(process.pid, []))
        return next((it.ttl for it in claims if it.is_active and not it.is_idle), math.inf)

    def _cap_at_end(self, seconds: float) -> float:
        """Shorten `seconds` so that they do not outlast the period of faults."""
        return max(0.0, min(seconds, self._end_s - self._now_s()))

    def _start_cooldown(self, process: Process, after_s: float = 0) -> None:
        self._last_fault_s[process.machine] = self._now_s() + after_s

    async def _freeze(self, process: Process, lease_s: float, send: Callable[[], Awaitable[T]]) -> T:
        """Block the process until its lease has expired, and then send the write.

        The write leaves before the process detects the expiry, so the holder's cancellation cannot withdraw it.
        """

        async def write() -> T:
            return await send()

        process.block(seconds := self._cap_at_end(lease_s + self._random.uniform(1, 4)))
        self._start_cooldown(process, seconds)
        writing = asyncio.ensure_future(write())
        ignore_failure(writing)
        return await shielded(writing)

    async def _die(self, process: Process) -> None:
        process._end()
        self._start_cooldown(process, seconds := self._cap_at_end(self._random.random()))
        self._scheduler.director.call_later(seconds, lambda: process.machine._restart(is_removed=False))
        await asyncio.sleep(0)  # its loop takes no more turns

    async def _wait_for_lost_answer(self, call: TracedCall, began_s: float, timeout_s: float | None) -> None:
        """Raise at the deadline. If the faults end before that, the message is only late."""
        self._waiting.append(call)
        try:
            if timeout_s is None or began_s + timeout_s > self._end_s:
                return await asyncio.sleep(self._cap_at_end(_LATE_S))
            await asyncio.sleep(began_s + timeout_s - self._now_s())
        finally:
            self._start_cooldown(call.process)
            if not call.process._is_stopping:
                self._waiting.remove(call)
        raise OutcomeUnknownError(
            "the deadline passed while the proposal was in flight: it may be applied, now or later, or never; a retry "
            "is safe only if both attempts have the same idempotency `key`"
        )
