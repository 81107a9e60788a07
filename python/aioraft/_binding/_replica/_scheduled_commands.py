"""`Schedule`: proposes what `StateMachine.scheduled_command` returns, when its time has come (rule T2).

Only the leader asks, after each batch. Replicated time advances only with entries, so it sets the core's alarm, which
brings an entry at that time. A command that is proposed after this entry cannot get an earlier timestamp.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import logging
import math
from collections.abc import Callable
from typing import Any, Final, NamedTuple, Protocol, cast

from ..._core import DriverHandle, ProposalOptions
from .._background._loops import retry_delay_s
from .._errors import (
    AppliedWithoutResultError,
    ApplyError,
    FatalError,
    LockLostError,
    NodeClosedError,
    OutcomeUnknownError,
    ReadTimeoutError,
    describe_type,
    safe_repr,
)
from .._log._version_gate import VersionGate
from .._runtime._deadline import Deadline
from .._runtime._tasks import start_task
from .._state_machine import check_version
from ._machine_health import MachineHealth

_REPEATS_MAX: Final = 100
"""After each so many commands in a row that leave the schedule as it was, it pauses. It does not stop, because many
things can be due at one time, of which each command handles one."""

_REPEAT_PAUSE_FIRST_S: Final = 1.0
_REPEAT_PAUSE_MAX_S: Final = 60.0

_YEAR_S: Final = 365.25 * 86_400
_UNIX_TIME_MIN_S: Final = 40 * _YEAR_S
_UNIX_TIME_MAX_S: Final = 130 * _YEAR_S
"""The cluster's clock begins at 0, so a date that is taken for one of its times lies so far ahead."""

_VERSION_WAIT_S: Final = 1.0
"""While a command waits for its version, the schedule is read again after this time: it may have changed."""

_log: Final = logging.getLogger("aioraft.tasks")


class Copy(Protocol):
    """What the schedule needs of its `Replica`, whose module imports this one."""

    name: str

    def started_driver(self) -> DriverHandle: ...
    async def wait_until_readable(self, stale: bool, seconds: float | None) -> None: ...


class Scheduled(NamedTuple):
    at: float
    command: bytes
    needs: int


class Schedule:
    """Proposes a replica's scheduled commands while it is the leader. Its task ends with the replica."""

    def __init__(
        self, copy: Copy, gate: VersionGate, scheduled_command: Callable[[], object], health: MachineHealth
    ) -> None:
        self._copy = copy
        self._gate = gate
        self._health = health
        self._scheduled_command = scheduled_command
        self._task: asyncio.Task[None] | None = None
        self._alarm: float | None = None
        self._last_proposed: Scheduled | None = None
        self._repeats = 0
        """How often in a row `_last_proposed` was applied without an effect on the schedule."""
        self._failures = 0
        self._has_warned_of_version = False
        self._has_warned_of_clock = False
        self._idle_at: int | None = None
        """The index at which nothing was due, while it waits for the next entry."""
        self._is_held_up = False

    def start(self, context: contextvars.Context) -> None:
        self._task = start_task(self._run(), name=f"aioraft: schedule of {self._copy.name}", context=context)

    @property
    def is_settled(self) -> bool:
        """On the leader: whether all that is due has been applied, or is held up. `aioraft.testing` waits for that."""
        return self._is_held_up or self._idle_at == self._copy.started_driver().applied

    async def _run(self) -> None:
        driver = self._copy.started_driver()
        try:
            while True:
                await self._copy.wait_until_readable(True, None)
                changes, _, _, term = driver.leadership
                if term is None:
                    self._set_trouble(None)
                    self._set_alarm(driver, None)
                    await driver.wait_leadership(changes)
                elif pause_s := await self._take_step(driver, term):
                    self._is_held_up = True
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(pause_s):
                            await driver.wait_leadership(changes)  # unlike a sleep, it ends with the copy
        except (NodeClosedError, FatalError):
            pass
        finally:
            self._set_trouble(None)

    def _set_trouble(self, reason: str | None) -> None:
        """Show in the status why the schedule makes no progress. `reason` must not quote a command or an exception."""
        self._health.set_schedule_trouble(self, reason and f"the schedule of {self._copy.name} is failing: {reason}")

    async def _take_step(self, driver: DriverHandle, term: int) -> float:
        """Wait for the next batch, or propose the command that is due. Return the seconds to pause afterwards."""
        self._is_held_up = False
        try:
            scheduled = as_scheduled(self._scheduled_command())
        except Exception as error:
            return self._slow_down("scheduled_command() has failed", error)
        if scheduled != self._last_proposed:
            self._repeats = 0
        if scheduled is None or scheduled.at > driver.timestamp:
            if scheduled is not None and not self._has_warned_of_clock:
                self._warn_of_wall_clock(scheduled.at, driver.timestamp)
            self._set_alarm(driver, None if scheduled is None else scheduled.at)
            self._idle_at, self._failures = driver.applied, 0
            self._set_trouble(None)
            await driver.wait_applied(driver.applied)
            return 0.0
        self._set_alarm(driver, None)
        try:
            if scheduled.needs > driver.version:
                await self._wait_for_version(scheduled.needs)
                return 0.0  # `upgrade` may have changed the schedule
            await driver.propose_in_task(scheduled.command, None, ProposalOptions(term=term))
        except (LockLostError, OutcomeUnknownError, AppliedWithoutResultError):
            return 0.0  # the term has ended, and the next leader reads the schedule itself
        except (NodeClosedError, FatalError):
            raise
        except ApplyError as error:
            return self._slow_down("apply raised for the scheduled command", error.__cause__ or error)
        except Exception as error:
            return self._slow_down("the scheduled command cannot be proposed", error)
        return self._count_applied(scheduled)

    def _warn_of_wall_clock(self, at: float, now: float) -> None:
        if _UNIX_TIME_MIN_S < at - now < _UNIX_TIME_MAX_S:
            self._has_warned_of_clock = True
            _log.warning(
                "the scheduled command of %s is due in %.0f years. If its time is a date, such as time.time() or "
                "entry.wall_time, count from entry.timestamp instead",
                self._copy.name,
                (at - now) / _YEAR_S,
            )

    def _set_alarm(self, driver: DriverHandle, at: float | None) -> None:
        if at != self._alarm:
            self._alarm = at
            driver.set_alarm(at, of_schedule=True)

    async def _wait_for_version(self, needed: int) -> None:
        self._is_held_up = self._has_warned_of_version
        try:
            await self._gate.wait(needed, Deadline(_VERSION_WAIT_S))
        except ReadTimeoutError as error:
            if not self._has_warned_of_version:
                _log.warning("the scheduled command of %s is due, but %s", self._copy.name, error)
            self._has_warned_of_version = True
            self._set_trouble(f"a command is due, but needs version {needed}, which is not in effect")
        else:
            self._has_warned_of_version = False

    def _count_applied(self, scheduled: Scheduled) -> float:
        self._last_proposed, self._failures = scheduled, 0
        self._repeats += 1
        rounds, rest = divmod(self._repeats, _REPEATS_MAX)
        self._set_trouble("the same command is still due after being applied" if rounds else None)
        if rest:
            return 0.0
        if rounds == 1:
            _log.error(
                "%d scheduled commands in a row left the schedule of %s unchanged, so it slows down: apply must "
                "remove or postpone the work that is due. Handle all due work in one command",
                _REPEATS_MAX,
                self._copy.name,
            )
        return retry_delay_s(rounds, _REPEAT_PAUSE_FIRST_S, _REPEAT_PAUSE_MAX_S)

    def _slow_down(self, what: str, error: BaseException) -> float:
        self._failures += 1
        self._set_trouble(f"{what} ({type(error).__name__})")
        if self._failures.bit_count() == 1:  # ever more rarely
            message = "%s in %s (%d in a row), so the schedule slows down: %s"
            _log.error(message, what, self._copy.name, self._failures, safe_repr(error), exc_info=error)
        return retry_delay_s(self._failures)


def as_scheduled(returned: Any) -> Scheduled | None:
    """Check what `scheduled_command` has returned."""
    if returned is None:
        return None
    if not issubclass(type(returned), tuple) or len(returned) not in (2, 3):
        raise TypeError(
            f"it returned {describe_type(returned)}: it must be (time, command), (time, command, version) or None"
        )
    at, command, needs = (*returned, 1)[:3]
    if not isinstance(at, int | float) or math.isnan(at):
        raise TypeError(f"its time is {safe_repr(at)}: it must be a number, such as entry.timestamp + 60")
    if not isinstance(command, bytes | bytearray | memoryview):
        raise TypeError(f"its command is {describe_type(command)}: it must be bytes, so encode it first")
    return Scheduled(float(at), bytes(cast("bytes", command)), check_version("its version", needs))
