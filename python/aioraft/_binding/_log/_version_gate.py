"""`VersionGate`: holds back the calls that need a version of the state machine, and requests the upgrade (rule E18).

Nodes and clients do the same: they query a replica whether the members allow the upgrade, and then propose it. So a
read-only client cannot make a rollback impossible. The leader merges simultaneous requests (rule E22).
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
import functools
import math
from typing import Final, Protocol

from ..._core import DriverHandle
from .._errors import (
    AppliedWithoutResultError,
    ApplyError,
    OutcomeUnknownError,
    ProposalTimeoutError,
    ReadTimeoutError,
    UpgradeError,
    exception_for_log,
)
from .._runtime import runtime
from .._runtime._deadline import Deadline
from .._runtime._shared_calls import SharedCalls
from .._wire._entries import UPGRADE
from .._wire._status import NO_LEADER
from .._wire._version_reports import REFUSED, STILL_FAILING, VersionReport, encode_upgrade

_POLL_S: Final = 0.1
"""How often the members' versions are looked up while a call waits. That takes no message between the nodes."""

_REPORT_VALID_S: Final = 1.0
"""How long a client relies on a report. An operator can take the version back, by a restore or a repair."""

_UPGRADE_TIMEOUT_S: Final = 1.0
"""A request that finds no leader is dropped after this time, because a member may be rolled back meanwhile."""

_BACKOFF_MAX_S: Final = 1.0
"""The longest backoff before a request that had no effect is retried."""


class Route(Protocol):
    """What the gate needs of its `Route`, whose module imports this one."""

    @property
    def is_remote(self) -> bool: ...
    def started_driver(self) -> DriverHandle: ...
    def running_driver(self) -> DriverHandle: ...
    async def report_version(self, needed: int, *, stale: bool) -> VersionReport: ...


class VersionGate:
    """The gate of one route. All calls that need the same version share one wait."""

    def __init__(self, route: Route) -> None:
        self._route = route
        self._reached = 1
        """The version in the last report that has shown a needed one."""
        self._reached_until_s = 0.0
        """Until when a client relies on `_reached`. A replica reads its own version instead."""
        self._upgrades = SharedCalls[None]()
        """The running `_upgrade_to` for each needed version, which ends when its last caller stops waiting."""
        self._obstacles: dict[int, str] = {}
        """Why each version that calls have waited for was not reached."""

    def has_reached(self, needed: int) -> bool:
        """Whether the version is known to be in effect."""
        if not self._route.is_remote:
            return needed <= self._route.started_driver().version
        return needed <= (self._reached if runtime.monotonic() < self._reached_until_s else 1)

    async def wait(self, needed: int, deadline: Deadline) -> None:
        """Wait until the version is in effect. Raises `ReadTimeoutError` and `UpgradeError`."""
        try:
            async with asyncio.timeout(deadline.seconds()):
                await self._upgrades.run(needed, functools.partial(self._upgrade_to, needed))
        except TimeoutError as error:
            obstacle = self._obstacles.get(needed) or self._describe_silence()
            raise ReadTimeoutError(f"the call waited for state machine version {needed}: {obstacle}") from error

    def _describe_silence(self) -> str:
        """Return the likely reason for a timeout, when no replica has reported an obstacle to the upgrade."""
        if not self._route.started_driver().status()["leader"]:
            return NO_LEADER
        return "the upgrade is in progress, or a member must catch up first"

    async def _upgrade_to(self, needed: int) -> None:
        """Poll the version, and request the next upgrade whenever all members allow it, until `needed` is in effect.

        Raises `UpgradeError` if an upgrade fails after this call has begun.
        """
        began_at: int | None = None
        """An index from after the first call. An earlier failure says nothing: its cause may have been removed."""
        requests = collections.Counter[int]()  # how often an upgrade from each version was requested
        while True:
            # A stale report needs no majority, and lets a group hibernate during a deployment.
            report = await self._route.report_version(needed, stale=True)
            if report.version < needed and report.obstacle is None:
                self._obstacles.pop(needed, None)
                if (retries := requests[report.version] - 1) > 0:
                    await asyncio.sleep(min(_POLL_S * retries, _BACKOFF_MAX_S))
                # Nothing seems to prevent the upgrade. Confirm that with a linearizable report before requesting it.
                report = await self._route.report_version(needed, stale=False)
                began_at = report.applied_index if began_at is None else began_at
            if report.version >= needed:
                self._reached = report.version
                self._reached_until_s = runtime.monotonic() + _REPORT_VALID_S
                return
            if began_at is not None and report.failed_at > began_at:
                raise _upgrade_error(report, needed) from report.failure
            # Versions are upgraded one at a time. `pause_s` is what remains of the backoff after a failed upgrade.
            if report.obstacle is None and not report.pause_s:
                requests[report.version] += 1
                await self._request(report.version + 1)
            else:
                self._obstacles[needed] = report.obstacle or (f"{_describe_failure(report)}, and will be retried soon")
                await asyncio.sleep(_POLL_S)

    async def _request(self, version: int) -> None:
        """Propose the upgrade to `version`. The next report has the outcome: `upgrade` may outlast this proposal."""
        with contextlib.suppress(ProposalTimeoutError, OutcomeUnknownError, ApplyError, AppliedWithoutResultError):
            await self._route.running_driver().propose(encode_upgrade(version), _UPGRADE_TIMEOUT_S, UPGRADE)


def _upgrade_error(report: VersionReport, needed: int) -> UpgradeError:
    """Return the error for a call that needed a version whose upgrade has failed."""
    if report.failed_at == REFUSED:
        return UpgradeError(f"the upgrade to version {needed} is refused, so the call was not made: {report.failure}")
    message = (
        f"{_describe_failure(report)}, so the version stays {report.version}, and the call that needs version "
        f"{needed} was not made: fix the cause, and retry"
    )
    # A replica reports this marker in place of an index during a long backoff, which follows a slow attempt. Calls fail
    # at once for the remaining `pause_s` seconds, so the message says when a retry is worthwhile.
    if report.failed_at == STILL_FAILING:
        message += f" in {math.ceil(report.pause_s)} s. The attempt was slow, so only a new build is tried earlier"
    return UpgradeError(message)


def _describe_failure(report: VersionReport) -> str:
    """Return the part of a message that names the failed upgrade and its exception."""
    raised = "an exception" if report.failure is None else exception_for_log(report.failure)
    return f"upgrade({report.version + 1}) raised {raised}"
