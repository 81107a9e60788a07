"""Finds SQLite files of a state machine that this process has inherited through a fork (rule D10).

SQLite keeps one record of the locks and the WAL index of each file that a process has open. A child inherits that
record, but not the locks. Its own connections would share the record, and so write without locks, through an index that
may belong to an earlier WAL. That loses rows without an error. Closing the inherited connections is no remedy, because
it can checkpoint through the same index.

Any connection has that effect, including one that the application has opened. So this module looks at descriptors.
"""

from __future__ import annotations

import contextlib
import os
import pathlib
import sys
from collections.abc import Iterable
from typing import Final

from ..._core import inherited_files

INHERITED_DATABASE: Final = (
    "this process cannot run the node, because it was forked while the state machine's database was open, and SQLite "
    'cannot use a file across a fork: fork before the first call or after close(), or use the "spawn" start method'
)

_SQLITE_HEADER: Final = b"SQLite format 3\0"

_FileId = tuple[int, int]
"""The device and the inode of a file."""


def has_inherited_database(folder: pathlib.Path) -> bool:
    """Return whether a SQLite file in `folder` was open when this process was forked, and still is."""
    return _has_database(folder, [number for number, file in inherited_files() if _file_of(number) == file])


def has_open_database(folder: pathlib.Path) -> bool:
    """Return whether a child that is forked now would inherit a SQLite file in `folder`."""
    try:
        numbers = os.listdir("/dev/fd")
    except OSError:
        return False  # the child checks for itself
    return _has_database(folder, map(int, numbers))


def _has_database(folder: pathlib.Path, descriptors: Iterable[int]) -> bool:
    """Return whether one of the descriptors refers to a SQLite file in `folder`, or below it."""
    open_files = {_file_of(number): number for number in descriptors}
    if not open_files or sys.platform == "win32":
        return False
    paths = (os.path.join(parent, name) for parent, _, names in os.walk(folder) for name in names)
    for path in paths:
        # Read through the existing descriptor. Closing another one would release this process's locks on the file.
        with contextlib.suppress(OSError):
            status = os.stat(path)
            number = open_files.get((status.st_dev, status.st_ino))
            if number is not None and os.pread(number, len(_SQLITE_HEADER), 0) == _SQLITE_HEADER:
                return True
    return False


def _file_of(descriptor: int) -> _FileId | None:
    """Return the file to which the descriptor refers, or None if it is closed."""
    try:
        status = os.fstat(descriptor)
    except OSError:
        return None
    return status.st_dev, status.st_ino
