"""Copies a whole database, with little memory. A snapshot is an ordinary SQLite file, in chunks."""

from __future__ import annotations

import contextlib
import pathlib
import shutil
import sqlite3
import tempfile
from collections.abc import Callable, Generator, Iterable, Iterator
from typing import Final

from ._connections import connect

_CHUNK_BYTES: Final = 1 << 20


class Copies:
    def __init__(self, path: pathlib.Path) -> None:
        self._path = path
        self._scratch = path.with_name("scratch")
        shutil.rmtree(self._scratch, ignore_errors=True)  # what a killed process has left
        self._scratch.mkdir(exist_ok=True)

    def begin_snapshot(self) -> Callable[[], Iterator[bytes]]:
        """Return a function for a thread. It gives the present state, whatever is written until then."""
        reader = connect(self._path, sqlite3.Connection, is_read_only=True)
        reader.execute("BEGIN")
        reader.execute("SELECT count(*) FROM sqlite_master").fetchall()  # a transaction begins with its first read

        def chunks() -> Iterator[bytes]:
            with self._scratch_file() as copy:
                with contextlib.closing(reader), contextlib.closing(sqlite3.connect(copy)) as target:
                    target.executescript("PRAGMA synchronous = OFF; PRAGMA journal_mode = OFF")
                    reader.backup(target)
                with copy.open("rb") as file:
                    while chunk := file.read(_CHUNK_BYTES):
                        yield chunk

        return chunks

    @contextlib.contextmanager
    def received(self, chunks: Iterable[bytes]) -> Generator[sqlite3.Connection]:
        """Open the database in a snapshot."""
        with self._scratch_file() as copy:
            with copy.open("wb") as file:
                file.writelines(chunks)
            with contextlib.closing(sqlite3.connect(copy)) as source:
                yield source

    @contextlib.contextmanager
    def _scratch_file(self) -> Generator[pathlib.Path]:
        with tempfile.TemporaryDirectory(dir=self._scratch, ignore_cleanup_errors=True) as folder:
            yield pathlib.Path(folder, "copy")


def replace_content(target: sqlite3.Connection, source: sqlite3.Connection) -> None:
    """Copy `source` in one transaction, so that a kill leaves the old state or the new one.

    To rename the file would be quicker. But another program may have the old one open, and the two would share a WAL.
    """

    def refuse_lock(status: int, *_: int) -> None:
        if status == sqlite3.SQLITE_BUSY:  # `backup` would try for ever
            raise sqlite3.OperationalError("database is locked")

    source.backup(target, progress=refuse_lock)
    # The WAL now has the size of the database, and each start would read all of it.
    sqlite3.Cursor(target).execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()


def content_of(cursor: sqlite3.Cursor) -> bytes:
    """Return the schema and all rows, a line for each. Unlike the pages, these do not depend on the batches."""
    schema = cursor.execute("SELECT type, name, sql FROM sqlite_master ORDER BY type, name").fetchall()
    # The tables behind a full-text index do depend on them. Its rows are compared instead.
    shadows = {row[1] for row in cursor.execute("PRAGMA table_list").fetchall() if row[2] == "shadow"}
    lines = [repr(row) for row in schema]
    for name in (name for kind, name, _ in schema if kind == "table" and name not in shadows):
        quoted = '"' + name.replace('"', '""') + '"'
        try:
            cursor.execute(f"SELECT _rowid_, * FROM {quoted} ORDER BY 1")  # noqa: S608
        except sqlite3.OperationalError:  # WITHOUT ROWID
            cursor.execute(f"SELECT * FROM {quoted} NOT INDEXED")  # noqa: S608
        lines += (f"{name} {row!r}" for row in cursor)
    return "\n".join(lines).encode()
