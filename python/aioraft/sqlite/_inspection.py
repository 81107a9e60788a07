"""Checks the database of a stopped node, without the application's code, and without changing any file."""

from __future__ import annotations

import contextlib
import pathlib
import shutil
import sqlite3
import tempfile
from collections.abc import Generator
from typing import Final, NamedTuple

from .._binding._wire._entries import plain_index
from ._file_copies import SCRATCH_NAME
from ._integrity import ABOUT_PAGES, is_corruption
from ._machine import FILE_NAME
from ._readers import decode_text

_WAL_HEADER_BYTES: Final = 32


class Findings(NamedTuple):
    """What `inspect_database` has found out about a database file."""

    applied_index: int = 0
    """The last entry in the database; 0 if it has none, or is missing or corrupt."""
    corruption: str | None = None
    """A description of the damage; None if none was found."""


def has_sqlite_layout(folder: pathlib.Path) -> bool:
    """Whether a state machine's directory has the files of a `SQLiteStateMachine`, and no others."""
    names = {path.name for path in folder.glob("*") if not path.name.startswith(FILE_NAME)}
    return names == {SCRATCH_NAME} and not any((folder / SCRATCH_NAME).glob("*"))


def inspect_database(path: pathlib.Path) -> Findings | None:
    """Check the pages of the database, and read its position in the log. Return None if it lacks aioraft's tables.

    Raises `OSError` or `sqlite3.Error` if it is unreadable.
    """
    if _size_bytes(path) == 0:  # SQLite would delete the WAL of an empty file
        return Findings()
    try:
        with _opened_read_only(path.resolve()) as db:
            db.text_factory = decode_text
            corruption = _damaged_pages(db)
            if corruption is not None:
                return Findings(corruption=corruption)
            if not db.execute("SELECT 1 FROM sqlite_master WHERE name = 'aioraft_position'").fetchall():
                return None
            return Findings(applied_index=_applied_index(db))
    except UnicodeDecodeError:  # SQLite's error message quotes the damaged bytes
        return Findings(corruption="malformed database schema")
    except sqlite3.Error as error:
        if not is_corruption(error):
            raise
        return Findings(corruption=str(error))


def read_applied_index(path: pathlib.Path) -> int:
    """Return the last entry in the database, without checking its pages; 0 if that cannot be read."""
    with contextlib.suppress(OSError, sqlite3.Error, UnicodeDecodeError):
        if _size_bytes(path) > 0:
            with _opened_read_only(path.resolve()) as db:
                return _applied_index(db)
    return 0


def _applied_index(db: sqlite3.Connection) -> int:
    """Return the index of the last entry that the database has applied, without its epoch; 0 if there is none."""
    [(index,)] = db.execute("SELECT max(CAST(entry_index AS INTEGER)) FROM aioraft_position").fetchall()
    return plain_index(max(0, index or 0))


def _damaged_pages(db: sqlite3.Connection) -> str | None:
    """Return SQLite's complaint about damaged pages, if it has one.

    Complaints about rows do not count, because they can depend on the application's functions and collations.
    """
    try:
        [(complaint,), *_] = db.execute("PRAGMA quick_check(1)").fetchall()
    except sqlite3.Error as error:
        if is_corruption(error) or error.sqlite_errorcode & 0xFF == sqlite3.SQLITE_IOERR:
            raise
        return None  # the check needs such a function or collation
    if ABOUT_PAGES.match(complaint):
        return " ".join(complaint.split())
    return None


@contextlib.contextmanager
def _opened_read_only(path: pathlib.Path) -> Generator[sqlite3.Connection]:
    """Open the database without creating or changing a file in its directory.

    With `mode=ro` alone, SQLite would create a WAL, and create or rewrite its index, the `-shm` file.
    """
    wal = pathlib.Path(f"{path}-wal")
    with contextlib.ExitStack() as stack:
        # An empty WAL can be ignored. Otherwise its index is needed, and if that is missing, SQLite must build one
        # beside a copy of the files.
        if _size_bytes(wal) <= _WAL_HEADER_BYTES:
            uri = f"{path.as_uri()}?mode=ro&immutable=1"
        elif pathlib.Path(f"{path}-shm").exists():
            uri = f"{path.as_uri()}?mode=ro&readonly_shm=1"
        else:
            folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="aioraft-inspect-")))
            shutil.copyfile(path, folder / path.name)
            shutil.copyfile(wal, folder / wal.name)
            uri = f"{(folder / path.name).as_uri()}?mode=ro"
        yield stack.enter_context(contextlib.closing(sqlite3.connect(uri, uri=True)))


def _size_bytes(path: pathlib.Path) -> int:
    """Return the size of a file; 0 if it does not exist."""
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0
