"""`VersionGate`: holds back the calls that need a version of the state machine, and lets the version upgrade (rule E18).

Nodes and clients do the same: they ask a copy whether the members allow the upgrade, and then propose it. So a client that
may only read cannot end the way back to an older build.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
from typing import Final, Protocol

from ..._core import Core
from .._errors import (
    AppliedWithoutResultError,
    ApplyError,
    OutcomeUnknownError,
    ProposalTimeoutError,
    ReadTimeoutError,
    UpgradeError,
    safe_repr,
)
from .._runtime import runtime
from .._runtime._pacing import Deadline
from .._runtime._shared_calls import SharedCalls
from .._wire._entries import UPGRADE
from .._wire._status import NO_LEADER
from .._wire._versions import VersionReport, encode_upgrade

_POLL_S: Final = 0.1
"""How often the members' versions are looked up while a call waits. That takes no message between the nodes."""

_REPORT_VALID_S: Final = 1.0
"""How long a client relies on a report. An operator can take the version back, by a restore or a repair."""

_UPGRADE_TIMEOUT_S: Final = 1.0
"""An upgrade that finds no leader is dropped after this time. Until the next leader, a member may have been rolled back."""


class Route(Protocol):
    """What the gate needs of its `Route`, whose module imports this one."""

    @property
    def is_remote(self) -> bool: ...
    def started_core(self) -> Core: ...
    def running_core(self) -> Core: ...
    async def report_version(self, needed: int, *, stale: bool) -> VersionReport: ...


class VersionGate:
    """That of one route. All calls that need the same version share one wait."""

    def __init__(self, route: Route) -> None:
        self._route = route
        self._reached = 1
        """The version in the last report that has shown a needed one."""
        self._reached_until_s = 0.0
        self._upgrades = SharedCalls[None]()
        self._obstacles: dict[int, str] = {}
        """Why each version that calls have waited for was not reached."""

    def has_reached(self, needed: int) -> bool:
        """Whether the version is known to be in effect."""
        if not self._route.is_remote:
            return needed <= self._route.started_core().version
        return needed <= (self._reached if runtime.monotonic() < self._reached_until_s else 1)

    async def wait(self, needed: int, deadline: Deadline) -> None:
        """Wait until the version is in effect. Raises `ReadTimeoutError` and `UpgradeError`."""
        try:
            async with asyncio.timeout(deadline.seconds()):
                await self._upgrades.run(needed, functools.partial(self._upgrade_to, needed))
        except TimeoutError as error:
            obstacle = self._obstacles.get(needed, NO_LEADER)
            raise ReadTimeoutError(f"it has waited for version {needed} of the state machine: {obstacle}") from error

    async def _upgrade_to(self, needed: int) -> None:
        began_at: int | None = None
        """An index from after the first call. An earlier failure says nothing: its cause may have been removed."""
        while True:
            # A stale report needs no majority, and lets a group rest while a deployment goes on.
            report = await self._route.report_version(needed, stale=True)
            if report.version < needed and report.obstacle is None:
                self._obstacles.pop(needed, None)
                report = await self._route.report_version(needed, stale=False)
                began_at = report.applied_index if began_at is None else began_at
            if report.version >= needed:
                self._reached, self._reached_until_s = report.version, runtime.monotonic() + _REPORT_VALID_S
                return
            if began_at is not None and report.failed_at > began_at:
                raise UpgradeError(
                    f"{_describe_failure(report)}, so the version stays {report.version}, and the call that needs "
                    f"version {needed} was not made: remove the cause, and call again"
                ) from report.failure
            if report.obstacle is None and not report.pause_s:
                await self._propose_upgrade(report.version + 1, needed)
            else:
                self._obstacles[needed] = report.obstacle or f"{_describe_failure(report)}, and is tried again soon"
                await asyncio.sleep(_POLL_S)

    async def _propose_upgrade(self, version: int, needed: int) -> None:
        """The next report tells the outcome. `upgrade` may take longer than this proposal waits."""
        self._obstacles[needed] = f"the upgrade to version {version} is under way"
        with contextlib.suppress(ProposalTimeoutError, OutcomeUnknownError, ApplyError, AppliedWithoutResultError):
            await self._route.running_core().propose(encode_upgrade(version), _UPGRADE_TIMEOUT_S, UPGRADE)


def _describe_failure(report: VersionReport) -> str:
    return f"upgrade({report.version + 1}) raised {safe_repr(report.failure)}"
