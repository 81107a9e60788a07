"""`Readiness`: a deployed build must become ready before the next one replaces it, or a rollback would hide its bug.

A build is ready once one of its processes has started, and its SQL migrations have run. The check takes no virtual time
if both have happened already.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from ...objects._evolution._describe._migrations import TypeChanged
from ._application import Application
from ._machines import Machine, Main, Process, RunContext, build_name
from ._sql_migrations import SQLMigrations
from ._verdict import format_await_stack

_POLL_S: Final = 0.25
_RETRY_S: Final = 2.0

_EXITS_MAX: Final = 5
"""A restart loop takes much real time, so the wait ends after this many exits per worker from a failed migration."""

_CONNECT_S: Final = 2.0
"""A build has no migrations if it declares none while its `Database` has a leader for this long."""
_EXPECTED_CONNECT_S: Final = 20.0
"""Replaces `_CONNECT_S` if the previous build had migrations.

Always waiting this long would delay deployments past the faults.
"""

_CHECK: Final = "every deployed build becomes ready"


class Readiness:
    def __init__(self, context: RunContext, machines: Sequence[Machine]) -> None:
        self._scheduler = context.scheduler
        self._workers = context.workers
        self._machines = machines
        self._build = machines[0].main
        self._deployed_s = 0.0
        self._awaits_startup = True
        self._available_s = 0.0
        self._connect_s = _CONNECT_S
        self._is_initial = True
        """Whether no build has been deployed yet. A test may begin with a broken build, and deploy the fix."""
        self.migrations = SQLMigrations(context, self._build)

    def follow(self, build: Main, *, must_start: bool) -> None:
        """Begin to track `build`. Call this before the first machine gets it."""
        self._build = build
        self._deployed_s = self._scheduler.director.time()
        self._awaits_startup = must_start
        self._available_s = 0.0
        self._connect_s = _EXPECTED_CONNECT_S if self.migrations.are_declared() else _CONNECT_S
        self._is_initial = False
        self.migrations.follow(build)

    def check_startup(self) -> None:
        if any(map(_has_started, self._processes())):
            self._awaits_startup = False

    async def wait(self, seconds: float, faults_end_s: float) -> bool:
        """Probe the build for up to this long. Return whether the deployment may continue."""
        now = self._scheduler.director.time
        began_s = now()
        while not self._may_continue():
            if now() >= began_s + seconds or self._is_in_restart_loop(max(self._deployed_s, faults_end_s)):
                return False
            await self.migrations.probe()
            await asyncio.sleep(_POLL_S if self.migrations.error() is None else _RETRY_S)
            if any(process.node is not None and process.node.status().leader for process in self._processes()):
                self._available_s += _POLL_S
        return True

    def fail_if_broken(self) -> None:
        """Call this when the time is up. Migrations without an outcome pass: their client may never have started."""
        summary = f"The faults have ended, but {build_name(self._build)} does not become ready"
        cause: BaseException | None = self.migrations.error()
        must_start = self._awaits_startup and not self._is_initial
        if cause is None and must_start:
            cause = self._last_exit_error()
        if cause is not None:
            self._scheduler.fail(_CHECK, f"{summary}: {type(cause).__name__}: {cause}", cause)
        elif must_start:
            stack = "".join(format_await_stack(process._task) for process in self._processes()[:1])
            self._scheduler.fail(_CHECK, f"{summary}: no process has finished its startup{stack}")

    def _may_continue(self) -> bool:
        self.check_startup()
        if self._is_too_old():
            return True
        if self._is_initial and self.migrations.error() is not None:
            return True
        if self._awaits_startup:
            # The initial build is awaited too, unless it crashes. A cluster that is formed by two builds cannot tell
            # which is the older one, and may reject that one's types as a new, incompatible edit.
            return self._is_initial and self._last_exit_error() is not None
        if self.migrations.are_declared():
            return self.migrations.are_applied()
        return self._available_s >= self._connect_s or not self.migrations.has_database()

    def _is_in_restart_loop(self, since_s: float) -> bool:
        kind = type(self.migrations.error())
        for machine in self._machines:
            exits = sum(at_s >= since_s and isinstance(error, kind) for at_s, error in machine._failures)
            if exits >= _EXITS_MAX * self._workers:
                return True
        return False

    def _is_too_old(self) -> bool:
        """Whether a version upgrade or a migration of objects has ruled the build out, which is no bug."""
        if all(machine.main is not self._build for machine in self._machines):
            return True
        error = self._last_exit_error()
        return error is not None and isinstance(error.__cause__, TypeChanged)

    def _last_exit_error(self) -> BaseException | None:
        for machine in self._machines:
            if machine.main is self._build and machine._failures:
                at_s, error = machine._failures[-1]
                if at_s >= self._deployed_s:
                    return error
        return None

    def _processes(self) -> list[Process]:
        return [process for machine in self._machines for process in machine.processes if process._main is self._build]


def _has_started(process: Process) -> bool:
    if isinstance(process._main, Application):
        return process._server is not None
    return process.node is not None
