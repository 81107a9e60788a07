"""Decides which exceptions of `apply` are *faults* of this host, besides those that always stop the node (rule E17).

An exception is normally the result of its command. If only one node gets it, that node has skipped a command which the
others have applied. So a fault stops the node, which applies the entry again at its next start. The opposite mistake is
as bad: if a command causes the exception, every node stops at its entry, after every start.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Collection
from typing import Final, cast

from ._shortages import is_out_of_descriptors

# The result codes of https://sqlite.org/rescode.html. An extended code has its primary one in the lowest byte.
_SQLITE_BUSY: Final = 5
_SQLITE_NOMEM: Final = 7
_SQLITE_IOERR: Final = 10
_SQLITE_CORRUPT: Final = 11
_SQLITE_FULL: Final = 13
_SQLITE_CANTOPEN: Final = 14
_SQLITE_NOTADB: Final = 26
_SQLITE_READONLY_DBMOVED: Final = 1032

_NEARLY_FULL_BYTES: Final = 1 << 30
_NEARLY_FULL_SHARE: Final = 0.1
"""A volume is nearly full if it has less free space than both of these. It may not be quite full when the error
arrives: SQLite has rolled the transaction back, and the node has given up its own reserve."""


def is_fault(
    raised: BaseException,
    faults: Collection[type[Exception]],
    refusals: Collection[type[Exception]],
    *,
    is_durable: bool,
    data_dir: str | os.PathLike[str] | None,
) -> bool:
    """Return whether an exception of `apply` is a fault of this host, rather than the result of its command.

    `faults` and `refusals` are the classes that the state machine has declared with `faults=` and `raises=`. If it
    `is_durable`, some errors of SQLite count too. A library such as SQLAlchemy wraps the errors of its database, so
    causes and the members of exception groups are checked as well.
    """
    to_check = [raised]
    seen = set[int]()
    while to_check:
        error = to_check.pop()
        if id(error) in seen:
            continue
        seen.add(id(error))
        # If both keywords name a class of the error, the more specific one decides.
        declared = next((kind for kind in type(error).__mro__ if kind in faults or kind in refusals), None)
        if declared in faults or (is_durable and _is_fault_of_sqlite(error, data_dir)):
            return True
        if declared is None:  # otherwise the application has refused the command on purpose, whatever the cause
            if error.__cause__ is not None:
                to_check.append(error.__cause__)
            if isinstance(error, BaseExceptionGroup):
                to_check += cast("BaseExceptionGroup[BaseException]", error).exceptions
    return False


def _is_fault_of_sqlite(error: BaseException, data_dir: str | os.PathLike[str] | None) -> bool:
    """Whether this is an SQLite error that the host has caused, such as a locked or damaged file, or a full disk.

    All other codes are results, because a command can cause them, such as a plain READONLY by `query_only`.
    """
    code = getattr(error, "sqlite_errorcode", None)
    if not isinstance(code, int):
        return False
    primary_code = code & 0xFF
    if primary_code == _SQLITE_BUSY:
        # With another text, a statement of the same connection is unfinished, such as a half-read `RETURNING`.
        return "database is locked" in str(error)
    if primary_code == _SQLITE_FULL:
        # `max_page_count` and `AUTOINCREMENT` raise it too, on every node.
        return data_dir is not None and _is_nearly_full(data_dir)
    if primary_code == _SQLITE_CANTOPEN:
        # Each transaction opens a journal. But `ATTACH` raises it too, on every node.
        return is_out_of_descriptors()
    # Not the extended codes of CORRUPT: a command can leave a virtual table inconsistent.
    if code in (_SQLITE_CORRUPT, _SQLITE_READONLY_DBMOVED):
        return True
    return primary_code in (_SQLITE_IOERR, _SQLITE_NOMEM, _SQLITE_NOTADB)


def _is_nearly_full(data_dir: str | os.PathLike[str]) -> bool:
    """Whether the volume of the data directory has so little free space that it explains an SQLITE_FULL."""
    try:
        volume = shutil.disk_usage(data_dir)
    except FileNotFoundError:  # the directory is simulated; a real node that has lost it stops anyway (rule D4)
        return False
    return volume.free < min(_NEARLY_FULL_BYTES, _NEARLY_FULL_SHARE * volume.total)
