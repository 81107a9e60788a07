"""Locks of files, and syncs of directories."""

from __future__ import annotations

import os
import sys

__all__ = ["lock", "sync_directory", "unlock"]

if sys.platform == "win32":
    import msvcrt

    _LOCKED_BYTE = 1 << 30
    """Far beyond the file's content, because other processes can neither read nor write locked bytes."""

    def lock(file: int) -> None:
        os.lseek(file, _LOCKED_BYTE, os.SEEK_SET)
        try:
            msvcrt.locking(file, msvcrt.LK_NBLCK, 1)
        except PermissionError as error:
            raise BlockingIOError(error.errno, "the file is locked") from None

    def unlock(file: int) -> None:
        os.lseek(file, _LOCKED_BYTE, os.SEEK_SET)
        msvcrt.locking(file, msvcrt.LK_UNLCK, 1)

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
