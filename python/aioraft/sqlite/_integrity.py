"""Runs SQLite's integrity checks, and separates corruption from the complaints that a sound file can cause.

A *complaint* is one row of a check's result. The patterns must match at its beginning, because the rest may contain the
names of tables and columns.
"""

from __future__ import annotations

import contextlib
import re
import sqlite3
from collections.abc import Iterator
from typing import Final, Literal

ABOUT_VALUE: Final = re.compile(r"(NULL|NUMERIC|TEXT|non-[A-Z]+) value in ")
"""A NULL or a type that its column does not allow. SQLite 3.40 falsely reports these for a WITHOUT ROWID table whose
key is not its first column, and for the default values of added columns."""

ABOUT_VIRTUAL_TABLE: Final = re.compile(r"In RTree |(malformed|unable to validate the) inverted index |fts5: ")
"""An inconsistent full-text or spatial index. Commands can cause that on all nodes, and the cluster must still be able
to replace a node."""

ABOUT_PAGES: Final = re.compile(r"\*\*\* in database ")
"""Damaged pages. SQLite reports them first, in a single complaint."""

_FIRST_LIMIT: Final = 100
_NO_LIMIT: Final = 2**31 - 1


def complaints(cursor: sqlite3.Cursor, check: Literal["quick_check", "integrity_check"]) -> Iterator[str]:
    """Yield each distinct complaint about the main database. The caller should stop at the first serious one."""
    seen = {"ok"}
    for complaint in _rows(cursor, check):
        if complaint not in seen:
            seen.add(complaint)
            yield complaint


def is_corruption(error: BaseException) -> bool:
    """Whether SQLite has raised this error because the file is damaged, or is no database."""
    return getattr(error, "sqlite_errorcode", None) in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)


def _rows(cursor: sqlite3.Cursor, check: str) -> Iterator[str]:
    """Yield all rows of the check's result, possibly with duplicates."""
    # The first run has a limit, because the complaint about damaged pages could otherwise be too long to return.
    count = 0
    for (complaint,) in cursor.execute(f"PRAGMA main.{check}({_FIRST_LIMIT})"):
        count += 1
        yield complaint
    if count < _FIRST_LIMIT:
        return
    # Harmless complaints have used up the limit, and may hide a serious one.
    for (complaint,) in cursor.execute(_unlimited_statement(check)):
        yield complaint


def _unlimited_statement(check: str) -> str:
    """Return a statement that runs the check without a limit on its complaints.

    It lets SQLite drop the duplicates if it can. Every row may cause a complaint, and each fetch waits for the GIL.
    """
    # With `temp`, the name cannot refer to one of the application's tables.
    distinct = f"SELECT DISTINCT * FROM temp.pragma_{check}({_NO_LIMIT}, 'main')"  # noqa: S608
    with contextlib.closing(sqlite3.connect(":memory:")) as empty:
        try:
            empty.execute(distinct).fetchall()
        except sqlite3.OperationalError:  # not every release accepts these arguments
            return f"PRAGMA main.{check}({_NO_LIMIT})"
    return distinct
