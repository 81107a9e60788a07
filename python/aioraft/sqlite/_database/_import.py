"""Turns an existing SQLite file into the state of a `Database`, after checking that it can be replicated."""

from __future__ import annotations

import contextlib
import pathlib
import shutil
import sqlite3
from collections.abc import Callable, Iterator
from typing import Final

from .._cluster_time import NAME as CLUSTER_TIME
from .._cluster_time import why_unsafe
from .._integrity import ABOUT_VALUE, complaints
from .._refused_sql import why_refused
from .._rowid_limit import ROWID_MAX, imported_table_error, rowid_lookup
from .._sql_tokenizer import folded, quoted
from .._transactions import INTERNAL_TABLES
from .._virtual_tables import module_of, shadow_tables
from ._errors import reworded
from ._format import BACKOFF_TABLE, MIGRATION_TABLE, SCHEMA, SQLITE_LIMITS, TABLES
from ._fts3_indexes import fts3_tables, size_warnings
from ._machine import MODULES
from ._statement_analysis import analyze

MAGIC: Final = b"SQLite format 3\0"
_WAL_VERSIONS: Final = b"\2\2"
"""Bytes 18 and 19 of the header (https://sqlite.org/fileformat.html)."""

_PROBLEMS_SHOWN: Final = 5

_USER_OBJECTS: Final = r"""
    SELECT type, name, sql FROM sqlite_master WHERE sql NOT NULL AND name NOT LIKE 'sqlite\_%' ESCAPE '\' ORDER BY name
"""


def prepare_state(source: pathlib.Path, state: pathlib.Path, warn: Callable[[str], None]) -> dict[str, int]:
    """Write the file `state`, and return the number of rows in each table.

    Raises `sqlite3.NotSupportedError` if the database cannot be replicated, and OSError or another `sqlite3.Error` if
    it cannot be copied.
    """
    _copy(source, state)
    with contextlib.closing(sqlite3.connect(state, isolation_level=None)) as db:
        db.execute("PRAGMA synchronous = OFF")
        db.execute("PRAGMA journal_mode = OFF").fetchall()
        if db.execute("PRAGMA encoding").fetchall() != [("UTF-8",)]:
            raise sqlite3.NotSupportedError("its text is in UTF-16: convert it with `sqlite3 OLD .dump | sqlite3 NEW`")
        # Statistics could never be updated, and not every build of SQLite reads the same ones.
        statistics = db.execute("SELECT name FROM sqlite_master WHERE name GLOB 'sqlite_stat[1-4]'").fetchall()
        for name in [*INTERNAL_TABLES, *(name for (name,) in statistics)]:
            db.execute(f"DROP TABLE IF EXISTS {name}")
        _check(db, warn)
        counts = count_rows(db)
        for statement in INTERNAL_TABLES.values():
            db.execute(statement)
        # Without a position, a node that loses this file before the first write would accept an empty one (rule D5).
        # Entry 1 precedes every log.
        db.execute("INSERT INTO aioraft_position (rowid, entry_index, entry_term) VALUES (0, 1, 1)")
        db.execute("INSERT INTO aioraft_schema VALUES (1, ?)", [SCHEMA])
        db.executescript(SCHEMA.replace("TABLE", "TABLE IF NOT EXISTS"))  # an exported file lists its migrations
    return counts


def count_rows(db: sqlite3.Connection) -> dict[str, int]:
    """Return the number of rows in each of the application's ordinary tables."""
    # Shadow tables are those in which a virtual table, such as a full-text index, keeps its data.
    internal = shadow_tables(db.cursor()) | {MIGRATION_TABLE, BACKOFF_TABLE}
    return {
        name: db.execute(f"SELECT count(*) FROM {quoted(name)} NOT INDEXED").fetchall()[0][0]  # noqa: S608
        for kind, name, sql in db.execute(_USER_OBJECTS).fetchall()
        if kind == "table" and not _is_virtual(sql) and name.lower() not in internal
    }


def _copy(source: pathlib.Path, target: pathlib.Path) -> None:
    """Copy a consistent state of the file `source` to `target`, and leave the source unchanged."""
    source = source.resolve()
    before = source.stat()
    with source.open("rb") as file:
        header = file.read(20)
    if not header.startswith(MAGIC):
        raise sqlite3.DatabaseError("it is not a SQLite database. Run a script with `aioraft sql --write --file`")

    # Even a read-only connection would create a WAL and its index, and leave them behind.
    is_closed_wal_database = header.endswith(_WAL_VERSIONS) and not pathlib.Path(f"{source}-wal").exists()
    uri = f"{source.as_uri()}?mode=ro&immutable={is_closed_wal_database:d}"
    try:
        _back_up(uri, target)
        was_locked = not is_closed_wal_database
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode != sqlite3.SQLITE_READONLY_ROLLBACK:
            raise
        # A killed program has left a hot journal. SQLite rolls its transaction back when it opens the copy.
        shutil.copyfile(f"{source}-journal", f"{target}-journal")
        shutil.copyfile(source, target)
        was_locked = False
    if not was_locked and source.stat().st_mtime_ns != before.st_mtime_ns:
        raise sqlite3.OperationalError("it has changed during the import: stop the program that writes to it")


def _back_up(source_uri: str, target: pathlib.Path) -> None:
    with contextlib.closing(sqlite3.connect(source_uri, uri=True, isolation_level=None)) as source:
        source.execute("BEGIN")
        source.execute("SELECT count(*) FROM sqlite_master").fetchall()  # pins the state, or fails if it is locked
        with contextlib.closing(sqlite3.connect(target, isolation_level=None)) as copy:
            copy.execute("PRAGMA synchronous = OFF")
            source.backup(copy, pages=4096, progress=lambda _status, _left, _total: None)  # lets Ctrl-C through


def _check(db: sqlite3.Connection, warn: Callable[[str], None]) -> None:
    """Raise unless a `Database` could hold this schema and these rows, and the file is intact."""
    for category, limit in SQLITE_LIMITS.items():
        db.setlimit(category, limit)
    db.execute("PRAGMA foreign_keys = ON")
    db.create_function(CLUSTER_TIME, 0, float, deterministic=True)  # defaults, views and triggers may call it
    problems = list(_problems(db))
    if problems:
        if len(problems) > _PROBLEMS_SHOWN:
            problems[_PROBLEMS_SHOWN:] = [f"and {len(problems) - _PROBLEMS_SHOWN} more"]
        raise sqlite3.NotSupportedError("; ".join(problems))
    for warning in size_warnings(db):
        warn(warning)
    db.execute("PRAGMA ignore_check_constraints = ON")  # in an exported file, they may depend on the time of the write
    with contextlib.closing(db.cursor()) as cursor:
        for complaint in complaints(cursor, "integrity_check"):
            # Some releases of SQLite falsely report a NULL or a wrong type in a column. Anything else is corruption.
            if not ABOUT_VALUE.match(complaint):
                raise sqlite3.DatabaseError(f"it fails PRAGMA integrity_check: {complaint}")
            warn(f"PRAGMA integrity_check reports {complaint!r}, which can be a false alarm")
    orphan = db.execute("PRAGMA foreign_key_check").fetchone()
    if orphan is not None:
        child, _, parent, *_ = orphan
        raise sqlite3.NotSupportedError(
            f"a row of {child} has no parent in {parent}, and foreign keys are always enforced: fix the rows "
            "that PRAGMA foreign_key_check lists"
        )


def _problems(db: sqlite3.Connection) -> Iterator[str]:
    """Yield a message for each table, index, view or trigger that a `Database` would reject."""
    index_blocks = {f"{table}_segments" for table in fts3_tables(db)}  # SQLite reads these regardless of the limit
    for kind, name, sql in db.execute(_USER_OBJECTS).fetchall():
        try:
            # `TABLES` are aioraft's own tables for migrations, which a previously exported file may contain.
            if sql not in TABLES and not (kind == "table" and folded(name) in index_blocks):
                _check_object(db, kind, name, sql)
        except (sqlite3.NotSupportedError, sqlite3.OperationalError) as error:
            yield f"{kind} {name}: {error}"
        except sqlite3.DataError:
            yield f"{kind} {name}: it has a value of more than 16 MiB"


def _check_object(db: sqlite3.Connection, kind: str, name: str, sql: str) -> None:
    """Raise a `sqlite3.Error` if a `Database` would reject this schema object, or could not use it."""
    if _is_virtual(sql) and module_of(sql) not in MODULES:
        raise sqlite3.NotSupportedError(f"the module {module_of(sql)} is not supported")
    # These apply the rules that the statement would meet as a write: `analyze` raises, `why_refused` returns a reason.
    analyze(sql)
    reason = why_refused(sql) or why_unsafe(sql)
    if reason is not None:
        raise sqlite3.NotSupportedError(reworded(reason))
    if _is_virtual(sql):
        search = f"WHERE {quoted(name)} MATCH 'a'" if module_of(sql) in ("fts3", "fts4", "fts5") else ""
        db.execute(f"SELECT 1 FROM {quoted(name)} {search} LIMIT 1").fetchall()  # noqa: S608 - loads its tokenizer
    elif kind in ("table", "view"):
        columns = [quoted(column) for (column,) in db.execute("SELECT name FROM pragma_table_info(?)", [name])]
        _compile_changes(db, quoted(name), columns)
        if kind == "table":
            _check_rows(db, name, columns)


def _compile_changes(db: sqlite3.Connection, table: str, columns: list[str]) -> None:
    """Compile each kind of change to a table or view, whose name is quoted, without running it.

    That fails for the application's own functions and collations, even in defaults, indexes and triggers.
    """
    assignments = ", ".join(f"{column} = {column} < {column}" for column in columns)
    for change in (f"INSERT INTO {table} DEFAULT VALUES", f"UPDATE {table} SET {assignments}", f"DELETE FROM {table}"):  # noqa: S608
        try:
            with contextlib.suppress(sqlite3.ProgrammingError):  # EXPLAIN may accept an unknown function
                db.execute(change, ["a surplus parameter, which keeps the statement from running"])
        except sqlite3.OperationalError as error:
            if not str(error).endswith("because it is a view"):
                raise


def _check_rows(db: sqlite3.Connection, table: str, columns: list[str]) -> None:
    """Raise `sqlite3.DataError` for a value above the length limit, and `NotSupportedError` for the highest rowid.

    The first query reads every value, which makes SQLite enforce the limit. After the highest rowid, SQLite picks new
    ones at random, so the replicas would diverge.
    """
    sizes = ", ".join(f"max(length(CAST({column} AS BLOB)))" for column in columns)
    db.execute(f"SELECT {sizes} FROM {quoted(table)}").fetchall()  # noqa: S608
    with contextlib.suppress(sqlite3.OperationalError):  # WITHOUT ROWID
        if db.execute(rowid_lookup(table), [ROWID_MAX]).fetchall():
            raise imported_table_error()


def _is_virtual(sql: str) -> bool:
    return sql.startswith("CREATE VIRTUAL TABLE")
