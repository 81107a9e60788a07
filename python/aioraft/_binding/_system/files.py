"""Locks of files, and syncs of directories."""

from __future__ import annotations

import os
import sys

if sys.platform == "win32":
    from .windows import lock as lock
    from .windows import unlock as unlock

    def sync_directory(directory: os.PathLike[str]) -> None:
        """Do nothing: Windows documents no way to do this."""

else:
    import fcntl

    def lock(file: int) -> None:
        """Take the exclusive lock of a file, or raise `BlockingIOError`."""
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def unlock(file: int) -> None:
        fcntl.flock(file, fcntl.LOCK_UN)

    def sync_directory(directory: os.PathLike[str]) -> None:
        descriptor = os.open(directory, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
