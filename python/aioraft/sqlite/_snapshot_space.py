"""`SnapshotSpace`: fails a snapshot of the database before it fills the volume, which would stop the node."""

from __future__ import annotations

import errno
import pathlib
import shutil
from typing import Final

from .._binding._errors import format_bytes

_HEADROOM_BYTES_MAX: Final = 16 << 20
"""A snapshot leaves a quarter of its size free for writes, up to this much, as in src/io/storage/snapshot/space.rs."""


class SnapshotSpace:
    """A snapshot writes the database twice: to a scratch copy, and from there to the node's snapshot file.

    A node takes one snapshot at a time. Its thread calls all methods except `trouble`.
    """

    def __init__(self, database: pathlib.Path) -> None:
        self._folder = database.parent
        self._wal = database.with_name(f"{database.name}-wal")
        self._needed_bytes = 0
        """The free space that the current snapshot needed at its beginning."""
        self._initial_wal_bytes = 0
        self._awaited_bytes: int | None = None
        """The free space in which the last snapshot would have fitted; None if it did fit."""

    def begin(self, database_bytes: int) -> None:
        """Raise `OSError` if a snapshot of this size does not fit."""
        self._needed_bytes = database_bytes + min(database_bytes // 4, _HEADROOM_BYTES_MAX)
        # The state machine's directory may be a separate volume. Rust checks the volume of the snapshot file.
        if self._folder.stat().st_dev == self._folder.parent.stat().st_dev:
            self._needed_bytes += database_bytes
        self._initial_wal_bytes = self._wal_bytes()
        self.check(written_bytes=0)
        self._awaited_bytes = None

    def check(self, written_bytes: int) -> None:
        """Raise `OSError` if the rest no longer fits. The log, the WAL and other programs use the same volume."""
        if self._has_free(self._needed_bytes - written_bytes):
            return
        # The WAL cannot be reset during the copy. It shrinks after this failure, but grows again at the next attempt.
        wal_growth_bytes = max(0, self._wal_bytes() - self._initial_wal_bytes)
        awaited_bytes = self._needed_bytes + wal_growth_bytes
        self._awaited_bytes = awaited_bytes
        raise OSError(errno.ENOSPC, _describe(awaited_bytes))

    def trouble(self) -> str | None:
        """Say what the last snapshot lacked, until that space is free: a failed backup may never be retried."""
        awaited_bytes = self._awaited_bytes
        if awaited_bytes is None or self._has_free(awaited_bytes):
            return None
        return _describe(awaited_bytes)

    def _has_free(self, wanted_bytes: int) -> bool:
        """Whether the volume has this much free space. Also true if the file system does not report its size."""
        try:
            volume = shutil.disk_usage(self._folder)
        except OSError:
            return True
        return volume.total == 0 or volume.free >= wanted_bytes

    def _wal_bytes(self) -> int:
        """Return the size of the database's write-ahead log."""
        try:
            return self._wal.stat().st_size
        except FileNotFoundError:  # the node has closed the database
            return 0


def _describe(needed_bytes: int) -> str:
    return (
        f"copying the database needs {format_bytes(needed_bytes)} of free disk space: free some, or enlarge the volume"
    )
