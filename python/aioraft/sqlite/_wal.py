"""`Wal`: everything that waits for the disk, so that a node can do it in a thread (rule C10).

With `synchronous = NORMAL`, SQLite calls fsync in a checkpoint, and in the commit that resets the WAL after one. So
automatic checkpoints are off, and each checkpoint ends with a commit of its own. Other commits only append.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import os
import pathlib
import shutil
import sqlite3
import threading
from collections.abc import Callable, Generator
from typing import Final

from .._binding._runtime import runtime
from .._binding._system.files import sync_file
from ._connections import Writer

_CHECKPOINT_PAGES: Final = 1000
"""SQLite's default for `wal_autocheckpoint`."""

_GROWTH_BESIDE_SYNC: Final = 0.25
"""By which share of its usual size the WAL may grow while a checkpoint waits for `prepare_checkpoint`."""

_GROWTH_BESIDE_SCAN_BYTES: Final = 24 << 20
"""How far the WAL may grow before the consistency check has to end its read."""

PATIENT_BYTES: Final = 64 << 20
"""Overlapping reads can keep the WAL from ever being reset. At this size, and each time it has doubled, a checkpoint
waits for them."""
_READER_WAIT_MS: Final = 50

BYTES_MAX: Final = 1 << 30
"""From this size on, such a checkpoint interrupts the reads first. It also does if the volume is filling up."""
_INTERRUPTED_WAIT_MS: Final = 1000

_VACUUM_PAGES_MAX: Final = 16_384
"""With `auto_vacuum = INCREMENTAL`, one checkpoint returns this many free pages at most."""

_log: Final = logging.getLogger("aioraft.sqlite")


class Wal:
    """Only `sync` and `raise_failure` may be called without the writer's lock."""

    def __init__(self, path: pathlib.Path, writer: Writer, interrupt_reads: Callable[[], None]) -> None:
        self._path = path
        self._writer = writer
        self._interrupt_reads = interrupt_reads
        self._page_bytes: int = writer.pragma("page_size")
        self._interval_bytes: int = (writer.pragma("wal_autocheckpoint") or _CHECKPOINT_PAGES) * self._page_bytes
        self._due_bytes: int = self._interval_bytes
        """The size of the WAL above which the next checkpoint is due."""
        self._patient_bytes = PATIENT_BYTES
        """The size of the WAL above which a checkpoint waits for readers."""
        self._can_shrink = bool(writer.pragma("auto_vacuum"))
        writer.pragma("wal_autocheckpoint = 0")
        # A reset truncates the file to this size. So a larger file means that a checkpoint is due.
        writer.pragma(f"journal_size_limit = {self._interval_bytes}")
        self._disk_lock = threading.Lock()
        self._failure: Exception | None = None
        self._early_sync: threading.Event | None = None
        """Exists from the sync that precedes a checkpoint until that checkpoint, and is set once the sync has ended."""
        # Closing a file drops the process's POSIX locks on it, but SQLite has none on the WAL.
        self._file = path.with_name(f"{path.name}-wal").open("r+b", buffering=0)

    def start(self) -> None:
        """Make the first commit, which syncs the header of a new WAL."""
        try:
            self._commit()
        except sqlite3.OperationalError as error:  # the node can still serve reads
            if error.sqlite_errorcode not in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_FULL):
                raise

    def close(self) -> None:
        """Close our handle of the WAL, after any running checkpoint or sync."""
        with self._disk_lock:
            self._file.close()

    def sync(self) -> None:
        """Make all earlier commits durable. Each is in the WAL, or a checkpoint has synced it to the database."""
        with self._using_disk():
            sync_file(self._file.fileno())

    def raise_failure(self) -> None:
        """Raise `OSError` if an earlier checkpoint or sync has failed.

        A failed fsync may have lost data, and the next one would succeed. So a failure lasts until a restart.
        """
        if self._failure is not None:
            raise OSError(errno.EIO, f"an earlier checkpoint or sync has failed: {self._failure}") from self._failure

    @contextlib.contextmanager
    def _using_disk(self) -> Generator[None]:
        """Surround a checkpoint or a sync: run one at a time, and record its error for `raise_failure`."""
        with self._disk_lock:
            self.raise_failure()
            try:
                yield
            except Exception as error:
                self._failure = error
                raise

    # Checkpoints

    def needs_checkpoint(self) -> bool:
        """Whether the WAL has grown enough, or with `auto_vacuum`, the database file can shrink enough."""
        size_bytes = self._size_bytes()
        if self._can_shrink and size_bytes <= self._interval_bytes:
            return self._has_space_to_return()
        return size_bytes > self._due_bytes

    def prepare_checkpoint(self) -> bool:
        """Sync the WAL in a thread, and return whether the checkpoint that is due should begin now.

        A checkpoint starts with that sync, which takes a third of its time. This way, writes continue meanwhile.
        """
        # The next write begins a deferred checkpoint, and may never come. So space is returned at once after a large
        # write or deletion. This limit also keeps the WAL from growing while the sync hangs.
        is_overdue = self._size_bytes() > (1 + _GROWTH_BESIDE_SYNC) * self._interval_bytes
        if is_overdue or (self._can_shrink and self._has_space_to_return()):
            return True
        if self._early_sync is None:
            self._early_sync = threading.Event()
            try:
                runtime.start_thread("aioraft-wal-sync", self._sync_early, self._early_sync)
            except RuntimeError:  # no thread can start, and the checkpoint does not depend on this one
                self._early_sync.set()
        return self._early_sync.is_set()

    def _sync_early(self, ended: threading.Event) -> None:
        """The body of the thread of `prepare_checkpoint`."""
        # After a failure, the next write raises it. A ValueError means that the database was closed first.
        with contextlib.suppress(OSError, ValueError):
            self.sync()
        ended.set()

    def is_checkpoint_urgent(self) -> bool:
        """Whether the consistency check must end its read, so that the checkpoint that is due can run."""
        is_long = self._size_bytes() > self._interval_bytes + _GROWTH_BESIDE_SCAN_BYTES
        return is_long or (self._can_shrink and self._has_space_to_return())

    def _has_space_to_return(self) -> bool:
        """Whether enough of the file is unused to justify a checkpoint, which alone truncates the database.

        The size of the WAL does not show that, because a DELETE can free much more than it writes.
        """
        used_pages: int = self._writer.pragma("page_count") - self._writer.pragma("freelist_count")
        return self._path.stat().st_size - used_pages * self._page_bytes > self._interval_bytes

    def checkpoint(self) -> None:
        """Copy the WAL to the database and reset it, as far as readers allow."""
        self._early_sync = None
        with self._using_disk():
            self._can_shrink = bool(self._writer.pragma("auto_vacuum"))
            if self._can_shrink:
                self._writer.internal_cursor.executescript(f"PRAGMA incremental_vacuum({_VACUUM_PAGES_MAX})")
            # If a reader is in the way, the file cannot shrink, and unused space must not trigger another checkpoint.
            self._can_shrink &= self._copy("PASSIVE")
            self._commit()
            size_bytes = self._size_bytes()
            if size_bytes > max(self._patient_bytes, self._interval_bytes):
                self._patient_bytes = 2 * size_bytes if size_bytes > BYTES_MAX else min(2 * size_bytes, BYTES_MAX)
                self._outwait_readers(size_bytes)
            size_bytes = self._size_bytes()
            if size_bytes <= self._interval_bytes:
                self._due_bytes = self._interval_bytes
                self._patient_bytes = PATIENT_BYTES
            else:
                # Readers have kept the WAL from being reset, so try again only after it has grown by another interval.
                self._due_bytes = size_bytes + self._interval_bytes

    def _outwait_readers(self, size_bytes: int) -> None:
        """Run a checkpoint that waits briefly for readers. If the WAL is at its limit, interrupt them first."""
        is_at_limit = size_bytes > BYTES_MAX or shutil.disk_usage(self._path).free < 2 * size_bytes
        if is_at_limit:
            self._interrupt_reads()
        lock_wait_ms = self._writer.pragma("busy_timeout")
        self._writer.pragma(f"busy_timeout = {_INTERRUPTED_WAIT_MS if is_at_limit else _READER_WAIT_MS}")
        is_complete = self._copy("RESTART")
        self._writer.pragma(f"busy_timeout = {lock_wait_ms}")
        self._commit()
        if is_at_limit and not is_complete:
            _log.warning(
                "the WAL of %s has %d MiB, and grows until a long read transaction ends: look for another program that "
                "has the database open, a cursor that a thread has not read to its end, or a running backup",
                self._path,
                size_bytes >> 20,
            )

    def _copy(self, mode: str) -> bool:
        """Run SQLite's checkpoint in this mode, and return whether no reader was in the way."""
        [(is_busy, frames, copied_frames)] = self._writer.internal_cursor.execute(
            f"PRAGMA main.wal_checkpoint({mode})"
        ).fetchall()
        return not is_busy and bool(frames == copied_frames)

    def _commit(self) -> None:
        """Commit without a change of the data. Unlike an UPDATE that changes nothing, this always writes a page."""
        self._writer.pragma(f"user_version = {self._writer.pragma('user_version')}")

    def _size_bytes(self) -> int:
        return self._file.seek(0, os.SEEK_END)
