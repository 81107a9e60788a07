"""Copies the whole database file, with little memory: for a snapshot, for a restore, and to change its page layout.

A snapshot is an ordinary SQLite file, in chunks. The *scratch* directory beside the database holds the temporary files.
"""

from __future__ import annotations

import contextlib
import logging
import pathlib
import shutil
import sqlite3
import tempfile
from collections.abc import Callable, Generator, Iterable, Iterator
from typing import Final

from .._binding._runtime._sqlite_fork_gate import fork_gate
from .._binding._shortages import raise_if_out_of_descriptors
from ._connections import closed_on_error, connect
from ._integrity import ABOUT_VALUE, ABOUT_VIRTUAL_TABLE, complaints, is_corruption
from ._readers import Readers
from ._snapshot_space import SnapshotSpace
from ._sql_tokenizer import quoted

SCRATCH_NAME: Final = "scratch"

_CHUNK_BYTES: Final = 1 << 20

_COPY_STEP_BYTES: Final = 8 << 20
"""After each step, a copy checks the free space and pauses for a fork. Each step also waits for the GIL."""

_log: Final = logging.getLogger("aioraft.sqlite")


class FileCopies:
    """Makes and checks the temporary copies of one database file, in its scratch directory."""

    def __init__(self, path: pathlib.Path, readers: Readers) -> None:
        self._path = path
        self._readers = readers
        self.space = SnapshotSpace(path)
        self._scratch = path.with_name(SCRATCH_NAME)
        shutil.rmtree(self._scratch, ignore_errors=True)  # what a killed process has left
        self._scratch.mkdir(exist_ok=True)

    def begin_snapshot(self) -> Callable[[], Iterator[bytes]]:
        """Pin the current state, and return a function that yields it in chunks. A thread can call that later."""
        reader = connect(self._path, sqlite3.Connection, is_read_only=True)
        with closed_on_error(reader):
            reader.execute("BEGIN")
            reader.execute("SELECT count(*) FROM sqlite_master").fetchall()  # a transaction begins with its first read

        def chunks() -> Iterator[bytes]:
            """Copy the pinned state to a scratch file, check it for corruption, and yield that file's content."""
            with contextlib.ExitStack() as scratch:
                # A fork of the process waits for this thread to pause, or the child could inherit a lock of SQLite.
                with fork_gate.inside():
                    with contextlib.closing(reader):
                        copy = scratch.enter_context(self._copied(reader))
                    self._check(copy)
                written_bytes = copy.stat().st_size
                with copy.open("rb") as file:
                    while chunk := file.read(_CHUNK_BYTES):
                        # This raises if the rest of the snapshot no longer fits on the disk.
                        self.space.check(written_bytes)
                        yield chunk
                        written_bytes += len(chunk)

        return chunks

    @contextlib.contextmanager
    def _copied(self, reader: sqlite3.Connection) -> Generator[pathlib.Path]:
        """Copy the state that the transaction of `reader` has pinned. Raises `OSError` if a snapshot does not fit."""
        [(page_bytes,)] = reader.execute("PRAGMA page_size").fetchall()
        [(page_count,)] = reader.execute("PRAGMA page_count").fetchall()
        self.space.begin(page_count * page_bytes)

        def after_step(_status: int, remaining_pages: int, total_pages: int) -> None:
            """Let a pending fork proceed, and raise if the disk is running out of space."""
            fork_gate.pause_if_forking()
            self.space.check((total_pages - remaining_pages) * page_bytes)

        with self._scratch_file() as copy:
            with contextlib.closing(sqlite3.connect(copy)) as target:
                target.executescript("PRAGMA synchronous = OFF; PRAGMA journal_mode = OFF")
                reader.backup(target, pages=_COPY_STEP_BYTES // page_bytes, progress=after_step)
            yield copy

    def _check(self, copy: pathlib.Path) -> None:
        """Raise if the copy is corrupt. SQLite's backup copies pages without checking them."""
        try:
            corruption = self._find_corruption(copy)
        except Exception as error:
            # A lack of file descriptors fails the snapshot. Other obstacles to the check only cause a warning.
            raise_if_out_of_descriptors(error)
            if not is_corruption(error):
                _log.warning("a snapshot of %s is not checked for corruption: quick_check raised %r", self._path, error)
                return
            corruption = str(error)
        if corruption is not None:
            raise sqlite3.DatabaseError(
                "the database is corrupt: stop this node, move its directory state-machine away, and run "
                "`aioraft replay DATA_DIR --from NODE`. Without another node, see "
                f"docs/operations/recovery.md#a-damaged-sqlite-database. quick_check of {self._path}: "
                f"{' '.join(corruption.split())[:200]}"
            )

    def _find_corruption(self, copy: pathlib.Path) -> str | None:
        """Return the first serious complaint of `quick_check`, if any, and log the harmless ones before it."""
        # A read-only connection skips CHECK constraints, which may depend on the date of their entry.
        with self._readers.for_maintenance(copy) as cursor:
            for complaint in complaints(cursor, "quick_check"):
                if ABOUT_VALUE.match(complaint):
                    _log.warning("quick_check of %s reports %r, which can be a false alarm", self._path, complaint)
                elif ABOUT_VIRTUAL_TABLE.match(complaint):
                    _log.warning(
                        "a virtual table in %s is inconsistent, and should be rebuilt: %r", self._path, complaint
                    )
                else:
                    return complaint
        return None

    @contextlib.contextmanager
    def received(self, chunks: Iterable[bytes]) -> Generator[pathlib.Path]:
        """Write the chunks of a snapshot to a scratch file, and yield its path."""
        with self._scratch_file() as copy:
            with copy.open("wb") as file:
                file.writelines(chunks)
            yield copy

    def require_space_to_rebuild(self) -> None:
        """Raise if a rebuild could fill the volume of the Raft log. The rebuilt copy also passes through the WAL."""
        free_bytes = shutil.disk_usage(self._path).free
        needed_bytes = 3 * self._path.stat().st_size
        if free_bytes < needed_bytes:
            raise sqlite3.OperationalError(f"it needs {needed_bytes >> 20} MiB of free disk space")

    @contextlib.contextmanager
    def rebuilt(self, source: pathlib.Path, page_bytes: int, auto_vacuum: int = 0) -> Generator[pathlib.Path]:
        """Copy a database to a file with this page size. `auto_vacuum` is for a source without that mode."""
        with self._scratch_file() as copy:
            # From a read-only connection, VACUUM INTO renumbers the rows of a table with a CHECK constraint.
            with self._readers.for_maintenance(source, is_read_only=False) as cursor:
                ranges = _rowid_ranges(cursor)
                cursor.executescript(f"PRAGMA query_only = OFF; PRAGMA page_size = {page_bytes}")
                if auto_vacuum:
                    cursor.execute(f"PRAGMA auto_vacuum = {auto_vacuum}")
                cursor.execute("VACUUM INTO ?", [str(copy.absolute())])
            # Unlike VACUUM, this keeps the rowids. But SQLite does not promise that.
            with self._readers.for_maintenance(copy) as cursor:
                if _rowid_ranges(cursor) != ranges:
                    raise sqlite3.NotSupportedError(f"SQLite {sqlite3.sqlite_version} renumbers rows in VACUUM INTO")
            yield copy

    @contextlib.contextmanager
    def _scratch_file(self) -> Generator[pathlib.Path]:
        """Yield the path for a new database file, and delete that file afterwards."""
        folder = pathlib.Path(tempfile.mkdtemp(dir=self._scratch))
        try:
            yield folder / "copy"
        finally:
            # `rmtree` needs file descriptors, and would leave the copy behind during a shortage.
            with contextlib.suppress(OSError):
                for name in ("copy", "copy-wal", "copy-shm", "copy-journal"):
                    (folder / name).unlink(missing_ok=True)
                folder.rmdir()


def _rowid_ranges(cursor: sqlite3.Cursor) -> dict[str, object]:
    """Return each table's lowest and highest rowid. Renumbering closes the gaps, and so changes one of these."""
    ranges: dict[str, object] = {}
    for (name,) in cursor.execute("SELECT name FROM sqlite_master WHERE type = 'table' AND rootpage").fetchall():
        ends = (f"(SELECT {end}(_rowid_) FROM {quoted(name)})" for end in ("min", "max"))  # noqa: S608
        with contextlib.suppress(sqlite3.OperationalError):  # WITHOUT ROWID
            ranges[name] = cursor.execute(f"SELECT {', '.join(ends)}").fetchall()
    return ranges


def replace_content(target: sqlite3.Connection, source: pathlib.Path) -> None:
    """Overwrite `target` with `source` in one transaction, so that a kill leaves the old state or the new one.

    To rename the file would be quicker. But another program may have the old one open, and the two would share a WAL.
    """

    def after_step(status: int, *_: int) -> None:
        """Between two steps of the copy: let a pending fork proceed, and give up if another program holds the lock."""
        fork_gate.pause_if_forking()
        if status == sqlite3.SQLITE_BUSY:  # `backup` would try for ever
            raise sqlite3.OperationalError("database is locked")

    with contextlib.closing(sqlite3.connect(source)) as opened:
        [(page_bytes,)] = opened.execute("PRAGMA page_size").fetchall()
        opened.backup(target, pages=_COPY_STEP_BYTES // page_bytes, progress=after_step)
    # The WAL now has the size of the database, and each start would read all of it.
    sqlite3.Cursor(target).execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
