"""`CommandScheduler`: proposes what `StateMachine.scheduled_command` returns, when its time has come (rule T2).

Only the leader calls that method, after each batch. Cluster time advances only with entries, so the leader sets an
alarm in its driver (the Rust side), which appends an entry at that time. A command that is proposed after this entry
cannot get an earlier timestamp.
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
from .._background._handler_loops import retry_delay_s
from .._errors import (
    AppliedWithoutResultError,
    ApplyError,
    FatalError,
    LockLostError,
    NodeClosedError,
    OutcomeUnknownError,
    ReadTimeoutError,
    cause_or_self,
    describe_type,
    exception_for_log,
    safe_repr,
)
from .._log._version_gate import VersionGate
from .._runtime._deadline import Deadline
from .._runtime._tasks import start_task
from .._state_machine import check_version
from ._state_machine_health import MachineHealth

_REPEATS_MAX: Final = 100
"""After this many commands in a row that leave the schedule unchanged, the scheduler backs off. It does not stop,
because many things can be due at one time, of which each command handles one."""

_REPEAT_BACKOFF_FIRST_S: Final = 1.0
_REPEAT_BACKOFF_MAX_S: Final = 60.0

_YEAR_S: Final = 365.25 * 86_400
_UNIX_TIME_MIN_S: Final = 40 * _YEAR_S
_UNIX_TIME_MAX_S: Final = 130 * _YEAR_S
"""Cluster time begins at 0, so a Unix time that is mistaken for it lies between these two distances ahead."""

_VERSION_WAIT_S: Final = 1.0
"""While a command waits for its version, the schedule is read again after this time: it may have changed."""

_log: Final = logging.getLogger("aioraft.tasks")


class ScheduledReplica(Protocol):
    """What the schedule needs of its `Replica`, whose module imports this one."""

    name: str

    def started_driver(self) -> DriverHandle:
        """Return the replica's Rust side, even if it has stopped."""
        ...

    async def wait_until_readable(self, stale: bool, seconds: float | None) -> None:
        """Wait until a read may see the state; unless `stale`, also for a read barrier."""
        ...


class Scheduled(NamedTuple):
    """The checked result of `scheduled_command`: a cluster time, the command that is due then, and the version it
    needs.
    """

    at: float
    command: bytes
    needs: int


class CommandScheduler:
    """Proposes a replica's scheduled commands while it is the leader. Its task ends with the replica."""

    def __init__(
        self,
        replica: ScheduledReplica,
        gate: VersionGate,
        scheduled_command: Callable[[], object],
        health: MachineHealth,
    ) -> None:
        self._replica = replica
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
        self._is_blocked = False
        """Whether the scheduler is backing off, or has waited for a version in vain."""

    def start(self, context: contextvars.Context) -> None:
        """Start the task that proposes the commands, in `context`."""
        self._task = start_task(self._run(), name=f"aioraft: schedule of {self._replica.name}", context=context)

    @property
    def is_settled(self) -> bool:
        """On the leader: whether all due commands are applied, or cannot proceed for now.

        `aioraft.testing` waits for that.
        """
        return self._is_blocked or self._idle_at == self._replica.started_driver().applied

    async def _run(self) -> None:
        """Until the replica ends: wait to be the leader, and then take steps, with the backoff that each
        one asks for.
        """
        driver = self._replica.started_driver()
        try:
            while True:
                # Only a leader reads its state. A new follower would request a read barrier, to catch up.
                if driver.leadership[3] is not None:
                    await self._replica.wait_until_readable(True, None)
                # `changes` counts the changes of leadership. `term` is None unless this node leads, and has applied all
                # entries of earlier terms.
                changes, _, _, term = driver.leadership
                if term is None:
                    self._set_trouble(None)
                    self._set_alarm(driver, None)
                    await driver.wait_leadership(changes)
                elif backoff_s := await self._take_step(driver, term):
                    self._is_blocked = True
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(backoff_s):
                            await driver.wait_leadership(changes)  # unlike a sleep, it ends with the replica
        except (NodeClosedError, FatalError):
            pass
        finally:
            self._set_trouble(None)

    def _set_trouble(self, reason: str | None) -> None:
        """Show in the status why the schedule makes no progress. `reason` must not quote a command or an exception."""
        self._health.set_schedule_trouble(self, reason and f"the schedule of {self._replica.name} is failing: {reason}")

    async def _take_step(self, driver: DriverHandle, term: int) -> float:
        """Propose the command that is due, or else wait for the next batch. Return the seconds to back off afterwards.

        The command is applied only in `term`, so that a deposed leader's command has no effect.
        """
        self._is_blocked = False
        try:
            scheduled = as_scheduled(self._scheduled_command())
        except Exception as error:
            return self._back_off("scheduled_command() has failed", error)
        if scheduled != self._last_proposed:
            self._repeats = 0
        if scheduled is None or scheduled.at > driver.timestamp:
            if scheduled is not None and not self._has_warned_of_clock:
                self._warn_of_wall_clock(scheduled.at, driver.timestamp)
            self._set_alarm(driver, None if scheduled is None else scheduled.at)
            self._idle_at = driver.applied
            self._failures = 0
            self._set_trouble(None)
            # Only an entry can change the schedule or advance cluster time, so wait until the next one is applied.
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
            return self._back_off("apply raised for the scheduled command", cause_or_self(error))
        except Exception as error:
            return self._back_off("the scheduled command cannot be proposed", error)
        return self._count_applied(scheduled)

    def _warn_of_wall_clock(self, at: float, now: float) -> None:
        """Log a warning if a command is due so many years from `now` that its time `at` is probably a Unix time."""
        if _UNIX_TIME_MIN_S < at - now < _UNIX_TIME_MAX_S:
            self._has_warned_of_clock = True
            _log.warning(
                "the scheduled command of %s is due in %.0f years. If its time is a date, such as time.time() or "
                "entry.wall_time, count from entry.timestamp instead",
                self._replica.name,
                (at - now) / _YEAR_S,
            )

    def _set_alarm(self, driver: DriverHandle, at: float | None) -> None:
        """Have the driver append an entry at the cluster time `at`, which wakes the scheduler.

        None cancels the alarm.
        """
        if at != self._alarm:
            self._alarm = at
            driver.set_alarm(at, of_schedule=True)

    async def _wait_for_version(self, needed: int) -> None:
        """Wait a short time for the upgrade to the version that the due command needs.

        Report it if that does not come.
        """
        self._is_blocked = self._has_warned_of_version
        try:
            # The gate also proposes the upgrade, once all members allow it.
            await self._gate.wait(needed, Deadline(_VERSION_WAIT_S))
        except ReadTimeoutError as error:
            if not self._has_warned_of_version:
                _log.warning("the scheduled command of %s is due, but %s", self._replica.name, error)
            self._has_warned_of_version = True
            self._set_trouble(f"a command is due, but needs version {needed}, which is not in effect")
        else:
            self._has_warned_of_version = False

    def _count_applied(self, scheduled: Scheduled) -> float:
        """Count how often in a row this same command was applied, and return the seconds to back off; usually 0.

        If `apply` never removes the command from the schedule, the leader would otherwise fill the log with it.
        """
        self._last_proposed = scheduled
        self._failures = 0
        self._repeats += 1
        rounds, remainder = divmod(self._repeats, _REPEATS_MAX)
        self._set_trouble("the same command is still due after being applied" if rounds else None)
        if remainder:
            return 0.0
        if rounds == 1:
            _log.error(
                "%d scheduled commands in a row left the schedule of %s unchanged, so it slows down: apply must "
                "remove or postpone the work that is due. Handle all due work in one command",
                _REPEATS_MAX,
                self._replica.name,
            )
        return retry_delay_s(rounds, _REPEAT_BACKOFF_FIRST_S, _REPEAT_BACKOFF_MAX_S)

    def _back_off(self, what: str, error: BaseException) -> float:
        """Count and report a failure, which `what` describes.

        Return the seconds to back off, which grow with each failure.
        """
        self._failures += 1
        self._set_trouble(f"{what} ({type(error).__name__})")
        if self._failures.bit_count() == 1:  # log only at powers of two
            message = "%s in %s (%d in a row), so the schedule slows down: %s"
            _log.error(message, what, self._replica.name, self._failures, exception_for_log(error), exc_info=error)
        return retry_delay_s(self._failures)


def as_scheduled(returned: Any) -> Scheduled | None:
    """Validate and normalize what `scheduled_command` has returned.

    Raises TypeError or `ConfigError` if it is invalid.
    """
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
