"""Locks and syncs of files and directories."""

from __future__ import annotations

import errno
import os
import pathlib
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
        """Release the lock that `lock` has taken."""
        fcntl.flock(file, fcntl.LOCK_UN)

    def sync_directory(directory: os.PathLike[str]) -> None:
        """Make the creation, renaming and deletion of the directory's entries durable."""
        descriptor = os.open(directory, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


def sync_file(file: int) -> None:
    """Make a file's content durable.

    On macOS, an fsync alone leaves the data in the drive's cache. Not every file system there can do more.
    """
    if sys.platform == "darwin":
        try:
            fcntl.fcntl(file, fcntl.F_FULLFSYNC)
            return
        except OSError as error:
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):
                raise
    os.fsync(file)


def create_durably(folder: pathlib.Path, mode: int = 0o700) -> bool:
    """Create a folder with its parents, so that a power failure keeps it. Return whether it is new."""
    if folder.is_dir():
        return False
    if folder.parent != folder:  # on Windows, a drive can be missing
        create_durably(folder.parent, 0o777)
    folder.mkdir(mode, exist_ok=True)
    sync_directory(folder.parent)
    return True


def replace_without_sync(path: pathlib.Path, content: bytes) -> None:
    """Write a file so that no reader sees a part of it. A power failure may lose it."""
    partial = path.with_suffix(".part")
    partial.write_bytes(content)
    partial.replace(path)


def replace_durably(path: pathlib.Path, content: bytes) -> None:
    """Write a file so that a power failure leaves either its previous content or the new one."""
    partial = path.with_suffix(".part")
    with partial.open("wb") as file:
        file.write(content)
        file.flush()
        sync_file(file.fileno())
    partial.replace(path)
    sync_directory(path.parent)
