"""Decides which exceptions of `apply` are *faults* of this host, besides those that always stop the node (rule E17).

An exception is normally the result of its command. If only one node gets it, that node has skipped a command which the
others have applied. So a fault stops the node, which applies the entry again at its next start. The opposite mistake is
as bad: if a command causes the exception, every node stops at its entry, after every start.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Collection, Sequence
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
            to_check += _members(error)
    return False


def is_full_database_fault(
    raised: BaseException, refusals: Collection[type[Exception]], data_dir: str | os.PathLike[str] | None
) -> bool:
    """Return whether an exception of a hand-written durable state machine comes from an SQLITE_FULL of this host.

    That database and its temporary files may be on any volume, so free space in `data_dir` proves nothing. But a quota
    raises the same error on every node. So the error is a result if it, or an exception that wraps it, is among the
    `refusals`, and the volume has room.

    SQLite rolls the transaction back, so a handler's own ROLLBACK raises another error. That is why contexts count too.
    """
    to_check = [(raised, False)]
    seen = set[int]()
    while to_check:
        error, is_in_refusal = to_check.pop()
        if id(error) in seen:
            continue
        seen.add(id(error))
        is_declared = is_in_refusal or isinstance(error, tuple(refusals))
        if _sqlite_code(error) == _SQLITE_FULL:
            if not is_declared or _is_nearly_full(data_dir):
                return True
            continue
        wrapped = [error.__cause__, error.__context__, *_members(error)]
        to_check += [(inner, is_declared) for inner in wrapped if inner is not None]
    return False


def _members(error: BaseException) -> Sequence[BaseException]:
    """Return the members of an exception group; none for another exception."""
    return cast("BaseExceptionGroup[BaseException]", error).exceptions if isinstance(error, BaseExceptionGroup) else ()


def _sqlite_code(error: BaseException) -> int | None:
    """Return the extended result code of an error of `sqlite3` or APSW; None for any other exception."""
    code = getattr(error, "extendedresult" if type(error).__module__ == "apsw" else "sqlite_errorcode", None)
    return code if isinstance(code, int) else None


def _is_fault_of_sqlite(error: BaseException, data_dir: str | os.PathLike[str] | None) -> bool:
    """Whether this is an SQLite error that the host has caused, such as a locked or damaged file, or a full disk.

    All other codes are results, because a command can cause them, such as a plain READONLY by `query_only`.
    """
    code = _sqlite_code(error)
    if code is None:
        return False
    primary_code = code & 0xFF
    if primary_code == _SQLITE_BUSY:
        # With another text, a statement of the same connection is unfinished, such as a half-read `RETURNING`.
        return "database is locked" in str(error)
    if primary_code == _SQLITE_FULL:
        # `max_page_count` and `AUTOINCREMENT` raise it too, on every node.
        return _is_nearly_full(data_dir)
    if primary_code == _SQLITE_CANTOPEN:
        # Each transaction opens a journal. But `ATTACH` raises it too, on every node.
        return is_out_of_descriptors()
    # Not the extended codes of CORRUPT: a command can leave a virtual table inconsistent.
    if code in (_SQLITE_CORRUPT, _SQLITE_READONLY_DBMOVED):
        return True
    return primary_code in (_SQLITE_IOERR, _SQLITE_NOMEM, _SQLITE_NOTADB)


def _is_nearly_full(data_dir: str | os.PathLike[str] | None) -> bool:
    """Whether the volume of the data directory has so little free space that it explains an SQLITE_FULL."""
    if data_dir is None:
        return False
    try:
        volume = shutil.disk_usage(data_dir)
    except FileNotFoundError:  # the directory is simulated; a real node that has lost it stops anyway (rule D4)
        return False
    return volume.free < min(_NEARLY_FULL_BYTES, _NEARLY_FULL_SHARE * volume.total)
