"""`MachineHealth`: collects what a node's status shows about the application's state machines, in all its logs."""

from __future__ import annotations

import contextlib
import functools
import itertools
import os
import pathlib
from collections.abc import Callable, Iterator
from typing import Any, Final

from ..._core import DriverHandle
from .._embedded_database import EmbeddedDatabase
from .._runtime import runtime
from .._state_machine import StateMachine, declared_classes
from .._wire._status import MachineStatus, MigrationStatus
from ._checks._quarantine import Quarantine

_RECENT_NS: Final = 300 * 10**9
"""For how long after its entry an exception counts as recent."""

_FILES_PER_REPORT: Final = 200
"""A folder with more files is measured over several reports, so that the event loop stays free."""

_IDLE_REPORTS_PER_SCAN: Final = 30
"""A database can also change its files without an entry, as in a compaction."""


class MachineHealth:
    """Tracks undeclared exceptions, failing schedules, disk usage and migrations, and reports them as a
    `MachineStatus`.

    The node calls `report` with each of its heartbeats, so this needs no timer, and never visits idle groups.
    """

    def __init__(self, folder: pathlib.Path | None) -> None:
        """`folder` is the directory of the state machine's files, if it has one."""
        self.quarantine: Quarantine | None = None
        """That of the main log."""
        self._sqlite_releases: dict[int, str] = {}
        """This node's SQLite release, by its ID. The driver (the Rust side) adds those of the peers."""
        self._database: EmbeddedDatabase | None = None
        self._node_id = 0
        self._has_machine = False
        self._migration_status: Callable[[int], MigrationStatus] | None = None
        """Takes the applied index. Only an `aioraft.sqlite.Database` has this method."""
        self._folder = None if folder is None else _FolderSize(folder)
        self._exceptions = 0
        self._last_exception: str | None = None
        self._last_exception_ns = 0
        self._schedule_troubles: dict[object, str] = {}
        self._reported: MachineStatus | None = None

    def add_machine(self, machine: StateMachine[Any], group: str | None) -> Callable[[BaseException, int, int], bool]:
        """Register a state machine of `group`, or of the main log with None.

        Return the function that its replica calls with each exception of `apply`, the entry's index and its wall time.
        """
        self._has_machine = True
        if (migration_status := getattr(type(machine), "_aioraft_migration_status", None)) is not None:
            self._migration_status = functools.partial(migration_status, machine)
        # The classes that the state machine names in `raises=` are ordinary results, and are not counted.
        return functools.partial(
            self._count_exception, tuple(declared_classes(type(machine), "_aioraft_raises")), group
        )

    def add_database(self, database: EmbeddedDatabase, node_id: int) -> None:
        """Register the state machine's database, so that the status shows its SQLite release and its
        snapshot problems.
        """
        self._database = database
        self._node_id = node_id
        self._sqlite_releases = {node_id: database.release}

    def _count_exception(
        self, declared: tuple[type, ...], group: str | None, error: BaseException, index: int, wall_ns: int
    ) -> bool:
        """Count an exception of `apply`, unless it is of a `declared` class, and remember it if it is the latest.

        Return whether it is declared. Only its class is shown, because its text may quote the command.
        """
        if isinstance(error, declared):
            return True
        self._exceptions += 1
        if wall_ns >= self._last_exception_ns or not self._has_recent_exception():  # a group may replay old entries
            of_group = "" if group is None else f" of group {group!r}"
            self._last_exception = f"{type(error).__name__} at entry {index}{of_group}"
            self._last_exception_ns = wall_ns
        return False

    def set_schedule_trouble(self, schedule: object, trouble: str | None) -> None:
        """Record why the scheduled commands of one replica fail, or with None that they work.

        `schedule` is only a key.
        """
        if trouble is None:
            self._schedule_troubles.pop(schedule, None)
        else:
            self._schedule_troubles[schedule] = trouble

    def report(self, driver: DriverHandle) -> None:
        """Pass the status to the node's driver, if it has changed."""
        if not self._has_machine:
            return
        if self.quarantine is not None and self.quarantine.release_repair is not None:
            self.quarantine.release_repair.on_heartbeat()
        status = MachineStatus(
            folder_bytes=None if self._folder is None else self._folder.measure(driver.applied),
            undeclared_exceptions=self._exceptions,
            last_exception=self._last_exception,
            has_recent_exception=self._has_recent_exception(),
            schedule_trouble=self._describe_schedules(),
            readiness_trouble=None if self.quarantine is None else self.quarantine.reason,
            sqlite_releases=self._sqlite_releases,
            snapshot_trouble=self._describe_snapshots(),
            migrations=None if self._migration_status is None else self._migration_status(driver.applied),
        )
        if status != self._reported:
            self._reported = status
            driver.set_machine_status(status)

    def _has_recent_exception(self) -> bool:
        """Whether the entry of the last undeclared exception is less than five minutes old."""
        return self._last_exception is not None and runtime.wall_ns() - self._last_exception_ns < _RECENT_NS

    def _describe_snapshots(self) -> str | None:
        """Return a sentence on why the database cannot produce snapshots, or None if it can."""
        if self._database is None or (reason := self._database.snapshot_trouble()) is None:
            return None
        return f"node {self._node_id} cannot send snapshots or backups, because {reason}"

    def _describe_schedules(self) -> str | None:
        """Return the problem of the first failing schedule, with the number of further ones; None if none fails."""
        first = next(iter(self._schedule_troubles.values()), None)
        others = len(self._schedule_troubles) - 1
        return f"{first} (and {others} more)" if others > 0 else first


class _FolderSize:
    """Measures the total size of a directory's files incrementally, a few files at each status report."""

    def __init__(self, folder: pathlib.Path) -> None:
        self._folder = folder
        self._total_bytes = 0
        self._scan: Iterator[int] | None = None
        self._scanned_bytes = 0
        self._scanned_index: int | None = None
        self._idle_reports = 0

    def measure(self, applied_index: int) -> int:
        """Continue the scan, or begin one if the files may have changed. Return the best figure so far."""
        if self._scan is None:
            self._idle_reports += 1
            if applied_index == self._scanned_index and self._idle_reports < _IDLE_REPORTS_PER_SCAN:
                return self._total_bytes
            self._scan = _file_sizes(self._folder)
            self._scanned_index = applied_index
            self._scanned_bytes = self._idle_reports = 0
        sizes = list(itertools.islice(self._scan, _FILES_PER_REPORT))
        self._scanned_bytes += sum(sizes)
        if len(sizes) < _FILES_PER_REPORT:
            self._scan = None
            self._total_bytes = self._scanned_bytes
        return max(self._total_bytes, self._scanned_bytes)


def _file_sizes(top: pathlib.Path) -> Iterator[int]:
    """Yield the size of each file below `top`, and 0 for each folder. Links are not followed."""
    folders = [str(top)]
    while folders:
        # The state machine may delete any file or folder at any time.
        with contextlib.suppress(OSError), os.scandir(folders.pop()) as children:
            for child in children:
                size_bytes = 0
                with contextlib.suppress(OSError):
                    if child.is_dir(follow_symlinks=False):
                        folders.append(child.path)
                    else:
                        size_bytes = child.stat(follow_symlinks=False).st_size
                yield size_bytes
