"""`Rollbacks`: keeps a deployment from running a build that is too old for the cluster's version.

Such a build refuses to start, or stops at the upgrade's entry. That is no bug of the application: an operator would
skip the rollback, or start the newer build again.

A build without a state machine has version 0 here. The upgrade to version 1 is the first command for one, or the
bootstrap of a cluster that forms only after the deployment has begun.
"""

from __future__ import annotations

import contextlib
from collections.abc import Generator, Sequence
from typing import Any

from ..._binding._replica._first_use import FirstUse
from ..._binding._replica._replica import Replica
from ..._binding._replica._upgrades import Upgrades
from ..._binding._wire._version_reports import VersionReport
from ..._core import Entry
from ._machines import Machine, Main, RunContext
from ._os_patches import on_this_thread


def group_kind(replica: Replica) -> str | None:
    """Return the kind of the replica's group, or None for the main log."""
    return None if replica._group is None else replica._group.kind


class Rollbacks:
    def __init__(self, context: RunContext, machines: Sequence[Machine]) -> None:
        self._context = context
        self._scheduler = context.scheduler
        self._members = [machine for machine in machines if not machine.is_client]
        self._initial_build = self._upgrading_build = machines[0].main
        self._known: dict[int, dict[str | None, int]] = {}
        """The versions that each build has shown so far, by its `id` and the kind of group."""
        self._required: dict[str | None, int] = {}
        """For each kind of group, the highest version whose upgrade may be in a log."""

    @contextlib.contextmanager
    def watched(self) -> Generator[None]:
        """During the body, record the versions that each build supports, and each version upgrade."""
        real_init = Replica.__init__
        real_report = Replica._report_version
        real_upgrade = Upgrades.run
        real_mark = FirstUse._mark_in_use

        def init(replica: Replica, *args: Any, **keywords: Any) -> None:
            real_init(replica, *args, **keywords)
            if (process := self._context.processes.get(self._scheduler.current.pid)) is not None:
                lacks_machine = group_kind(replica) is None and replica.applier.own is None
                version = 0 if lacks_machine else replica.known_version
                # A build's scripts may lack the state machine that its service has.
                versions = self._versions(process._main)
                versions[group_kind(replica)] = max(version, versions.get(group_kind(replica), 0))
                self._retire_outdated_builds()

        def report(replica: Replica, needed: int) -> VersionReport:
            result = real_report(replica, needed)
            # The caller now proposes the upgrade. Its entry may commit at any later time, even after a full rollback.
            if result.obstacle is None:
                self._require(group_kind(replica), needed)
            return result

        def upgrade(upgrades: Upgrades, entry: Entry) -> None:
            # A cluster that forms only after the deployment upgrades without a report.
            self._require(upgrades._kind, entry.version)
            real_upgrade(upgrades, entry)

        def mark_in_use(first_use: FirstUse) -> None:
            self._require(None, 1)
            real_mark(first_use)

        with (
            on_this_thread(FirstUse, "_mark_in_use", mark_in_use),
            on_this_thread(Replica, "__init__", init),
            on_this_thread(Replica, "_report_version", report),
            on_this_thread(Upgrades, "run", upgrade),
        ):
            yield

    def is_outdated(self, build: Main) -> bool:
        """Whether an upgrade has ruled this build out. False for one that has not run yet."""
        return self._lacks(build, self._required)

    def is_older(self, build: Main, other: Main) -> bool:
        return self._lacks(build, self._versions(other))

    def _lacks(self, build: Main, versions: dict[str | None, int]) -> bool:
        return any(known < versions.get(kind, 0) for kind, known in self._versions(build).items())

    def _versions(self, build: Main) -> dict[str | None, int]:
        return self._known.setdefault(id(build), {})

    def _require(self, kind: str | None, version: int) -> None:
        # Going below the initial build's version is no rollback, but a mistake that must fail the test.
        if version > self._required.get(kind, self._versions(self._initial_build).get(kind, 1)):
            self._required[kind] = version
            self._upgrading_build = self._context.processes[self._scheduler.current.pid]._main
            self._retire_outdated_builds()

    def _retire_outdated_builds(self) -> None:
        for machine in self._members:
            if self.is_outdated(machine.main):
                machine.main = self._upgrading_build
            for process in machine.processes:
                if self.is_outdated(process._main) and process._main is not self._upgrading_build:
                    process._retire()
