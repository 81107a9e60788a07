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

from ._sql_tokenizer import quoted

ABOUT_VALUE: Final = re.compile(r"(NULL|NUMERIC|TEXT|non-[A-Z]+) value in ")
"""A NULL or a type that its column does not allow. SQLite 3.40 falsely reports these for a WITHOUT ROWID table whose
key is not its first column, and for the default values of added columns."""

ABOUT_VIRTUAL_TABLE: Final = re.compile(r"In RTree |(malformed|unable to validate the) inverted index |fts5: ")
"""An inconsistent full-text or spatial index. Commands can cause that on all nodes, and the cluster must still be able
to replace a node."""

ABOUT_PAGES: Final = re.compile(r"\*\*\* in database ")
"""Damaged pages. SQLite reports them first, in a single complaint."""

_ABOUT_RECORD: Final = "database disk image is malformed"
"""A record that cannot be decoded. The check returns this as its last complaint, instead of raising it."""

_TABLES_NAMED_MAX: Final = 10

_FIRST_LIMIT: Final = 100
_NO_LIMIT: Final = 2**31 - 1


def complaints(cursor: sqlite3.Cursor, check: Literal["quick_check", "integrity_check"]) -> Iterator[str]:
    """Yield each distinct complaint about the main database. The caller should stop at the first serious one."""
    seen = {"ok"}
    for complaint in _rows(cursor, check):
        if complaint not in seen:
            seen.add(complaint)
            yield complaint


def primary_code(error: BaseException) -> int:
    """Return SQLite's result code without its extension; 0 if the error does not come from SQLite itself."""
    return getattr(error, "sqlite_errorcode", 0) & 0xFF


def is_corruption(error: BaseException) -> bool:
    """Whether SQLite has raised this error because the file is damaged, or is no database."""
    return getattr(error, "sqlite_errorcode", None) in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)


def damaged_pages(db: sqlite3.Connection) -> str | None:
    """Describe the damaged pages, and name the tables that they belong to. Return None if there are none.

    Complaints about rows do not count, because they can depend on the application's functions and collations. Raises
    `sqlite3.Error` if the check cannot run.
    """
    complaint = _page_complaint(db, "1")
    if complaint is None:
        return None
    parts = list(_damaged_tables(db))
    if len(parts) > _TABLES_NAMED_MAX:
        parts[_TABLES_NAMED_MAX:] = [f"{len(parts) - _TABLES_NAMED_MAX} more tables are affected"]
    return "; ".join([*parts, complaint])


def _page_complaint(db: sqlite3.Connection, argument: str) -> str | None:
    """Run `quick_check` with a limit or a table's name, and return its complaint about pages or records, if any."""
    try:
        [(complaint,), *_] = db.execute(f"PRAGMA quick_check({argument})").fetchall()
    except sqlite3.Error as error:
        if not is_corruption(error):
            raise
        return str(error)
    if complaint == _ABOUT_RECORD:
        return _ABOUT_RECORD
    if not ABOUT_PAGES.match(complaint):
        return None
    _heading, _, details = complaint.partition("\n")
    return " ".join(details.split())


def _damaged_tables(db: sqlite3.Connection) -> Iterator[str]:
    """Yield a description of each table that is damaged or has a damaged index, as far as that can be found out."""
    tables = "SELECT CAST(name AS TEXT) FROM sqlite_master WHERE type = 'table' AND rootpage AND name NOT NULL"
    for (name,) in db.execute(tables).fetchall():
        with contextlib.suppress(sqlite3.Error, UnicodeDecodeError):
            # The pragma takes a name that begins with a digit for a limit, and then checks all tables.
            is_checkable = not name[:1].isdigit()
            if is_checkable and _page_complaint(db, quoted(name)) is None:
                continue
            if not _has_readable_rows(db, name):
                yield f"table {name} has unreadable rows"
            elif is_checkable:
                yield f"table {name} or one of its indexes is affected, but a scan of its rows succeeds"


def _has_readable_rows(db: sqlite3.Connection, table: str) -> bool:
    """Whether SQLite can read every value of the table."""
    # SQLite may scan a WITHOUT ROWID table through a covering index, unless the statement names its primary key.
    source = f"{quoted(table)} NOT INDEXED"
    for _, index, _, origin, _ in db.execute(f"PRAGMA index_list({quoted(table)})").fetchall():
        if origin == "pk" and not db.execute("SELECT 1 FROM sqlite_master WHERE name = ?", [index]).fetchall():
            source = f"{quoted(table)} INDEXED BY {quoted(index)}"
    try:
        for _ in db.execute(f"SELECT * FROM {source}"):  # noqa: S608
            pass
    except sqlite3.Error as error:
        if not is_corruption(error):
            raise
        return False
    return True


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
