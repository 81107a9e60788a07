"""Runs the steps of a request on a node. The rules here are part of the format (rule E25)."""

from __future__ import annotations

import abc
import collections
import functools
import sqlite3
import struct
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from ..._binding._runtime import runtime
from .._connections import NO_LIMIT, Reader, Writer
from .._rowid_limit import ROWID_MAX, changed_table_error, rowid_lookup
from .._sql_tokenizer import folded, quoted, tokens_of, unquoted
from .._tables import SHADOW_SUFFIXES, shadow_tables
from ._analysis import INSERTS, ROW_CHANGES, SCHEMA_CHANGES, Analysis, analyze
from ._errors import RowCountError, SQLError
from ._format import RESULT_BYTES_MAX, RESULT_ROWS_MAX, Bindings, Step, Table
from ._fts3_indexes import may_run_unlimited
from ._trigger_targets import TriggerTargets
from ._workarounds import original_column_name

_ARRAY_32: Final = 0xDD
_NO_ROWS: Final = msgspec.Raw(b"\x90")

_encode_into: Final = msgspec.msgpack.Encoder().encode_into
_array_header: Final = functools.partial(struct.Struct(">BI").pack, _ARRAY_32)


class _Steps(abc.ABC):
    """Runs one request at a time.

    Rows are encoded as they arrive, so that an endless result fails before it fills the memory.
    """

    __slots__ = ("_bytes_left", "_cursor", "_last_rowid", "_row_position", "_rows_left")

    _cursor: sqlite3.Cursor
    """Runs all statements. Unless a request fails, each is read to its end."""

    def run(self, steps: Sequence[Step], times_s: list[float]) -> list[Table]:
        """Raises `SQLError`. Appends the end time of each successful step to `times_s`, which is only for `SlowLog`."""
        self._bytes_left = RESULT_BYTES_MAX
        self._rows_left = RESULT_ROWS_MAX
        self._last_rowid = 0
        self._row_position: int | None = None
        """The bindings with which a write is running."""
        tables: list[Table] = []
        try:
            for step in steps:
                table = self._run_step(analyze(step.sql), step.bindings)
                if step.expect is not None and step.expect != table.rowcount:
                    raise RowCountError(len(tables), step.expect, table.rowcount)
                tables.append(table)
                times_s.append(runtime.monotonic())
        except BaseException as error:
            self._abandon_cursor()
            if isinstance(error, sqlite3.Error):
                raise SQLError.of(self._explained(error), len(tables), self._row_position) from error
            if isinstance(error, OverflowError | UnicodeError):  # SQLite's own message may quote text that is not UTF-8
                raise SQLError.of(sqlite3.DataError(str(error)), len(tables), self._row_position) from error
            raise
        return tables

    @abc.abstractmethod
    def _run_step(self, statement: Analysis, all_bindings: list[Bindings]) -> Table: ...

    @abc.abstractmethod
    def _abandon_cursor(self) -> None:
        """End the statement that a failed request may have left half read."""

    def _explained(self, error: sqlite3.Error) -> sqlite3.Error:
        if getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_TOOBIG:
            error.args = (f"{error}: the limit for a value or a stored row is 16 MiB",)
        return error

    def _fetch(self, table: Table, rows: bytearray) -> None:
        """Append the rows of the cursor's statement."""
        cursor = self._cursor
        table.columns = _column_names(cursor.description)
        bytes_max = len(rows) + self._bytes_left
        count = 0
        for row in cursor:
            count += 1
            _encode_into(row, rows, -1)
            if len(rows) > bytes_max or count > self._rows_left:
                raise sqlite3.DataError("the result exceeds 32 MiB or 1,000,000 rows: read it in parts, with LIMIT")
        table.rowcount += count
        self._bytes_left = bytes_max - len(rows)
        self._rows_left -= count


class Reads(_Steps):
    """Serves a single request, in the thread that has the reader."""

    __slots__ = ("_reader",)

    def __init__(self, reader: Reader) -> None:
        self._reader = reader
        # The reader need not track this cursor, because its statement never outlasts `run`.
        self._cursor = sqlite3.Cursor(reader)

    def _abandon_cursor(self) -> None:
        self._cursor.close()

    def _run_step(self, statement: Analysis, all_bindings: list[Bindings]) -> Table:
        if not statement.is_read:
            statement.require_read()
        table = Table([], _NO_ROWS, 0, None)
        rows = bytearray()
        for bindings in all_bindings:
            if self._reader.is_aborted:  # SQLite ignores an interrupt that arrives between two statements
                raise sqlite3.OperationalError("interrupted")
            self._cursor.execute(statement.executed_sql, bindings)
            self._fetch(table, rows)
        return _with_rows(table, rows)


class Writes(_Steps):
    """Serves all entries of a database. It keeps nothing from one entry that could change the outcome of another."""

    __slots__ = ("_db", "_trigger_targets")

    def __init__(self, writer: Writer) -> None:
        self._db = writer
        self._cursor = writer.lasting_cursor()
        self._trigger_targets = TriggerTargets(writer)

    @property
    def writer(self) -> Writer:
        return self._db

    def _abandon_cursor(self) -> None:
        # Ending a statement can write, so this must happen when the length limit no longer holds.
        self._db.close_after_entry(self._cursor)
        self._cursor = self._db.lasting_cursor()

    def _explained(self, error: sqlite3.Error) -> sqlite3.Error:
        """A function such as `random()` may be rejected at a later row, where SQLite hides the reason."""
        if type(error) is sqlite3.OperationalError and self._db.refusal is not None:
            return sqlite3.NotSupportedError(self._db.refusal)
        return super()._explained(error)

    def _run_step(self, statement: Analysis, all_bindings: list[Bindings]) -> Table:
        if not statement.is_ordinary_change:
            self._check(statement)
            if statement.verb in SCHEMA_CHANGES:
                self._trigger_targets.invalidate()
            if statement.verb == "ALTER" and statement.written_tables:
                return self._alter(statement, all_bindings)
            if statement.verb not in ROW_CHANGES or not statement.written_tables:
                return self._execute(statement, all_bindings)
        writer = self._db
        target = statement.written_tables[0]
        previous = self._last_rowid
        if statement.may_truncate:
            writer.require_thread()
        changes_before = writer.changed_rows
        was_taken = statement.is_upsert and self._has_row(target, previous)
        if statement.index_command is not None and may_run_unlimited(writer, target, statement.index_command):
            table = self._execute_unlimited(statement, all_bindings)
        else:
            table = self._execute(statement, all_bindings)
        # SQLite keeps the last rowid if nothing is inserted. But a new row in another table may have that one too.
        if statement.verb in INSERTS and (
            self._last_rowid != previous or (table.rowcount and not was_taken and self._has_row(target, previous))
        ):
            table.lastrowid = self._last_rowid
        if self._has_row(target, ROWID_MAX):
            raise changed_table_error(target)
        if writer.changed_rows - changes_before != table.rowcount:
            for name in self._trigger_targets.current():
                if self._has_row(name, ROWID_MAX):
                    raise changed_table_error(name)
        return table

    def _check(self, statement: Analysis) -> None:
        statement.require_write()
        for name in statement.written_tables:
            # A node caches parts of such a table until it restarts, so later outcomes would differ.
            if name.endswith(SHADOW_SUFFIXES) and name in shadow_tables(self._db.cursor()):
                raise sqlite3.NotSupportedError(f"{name} is internal to a virtual table: change that table instead")

    def _alter(self, statement: Analysis, all_bindings: list[Bindings]) -> Table:
        """SQLite reads "x" as a string until the table has a column x. An index that uses it would then be corrupt."""
        name, execute = statement.written_tables[0], self._db.execute
        definitions = execute("SELECT sql FROM sqlite_master WHERE lower(tbl_name) = ? AND sql NOT NULL", [name])
        other_words = {unquoted(token) for (sql,) in definitions for token in tokens_of(sql)} - self._columns_of(name)
        table = self._execute(statement, all_bindings)
        if not other_words.isdisjoint(self._columns_of(name)):
            execute(f"REINDEX main.{quoted(name)}")
        return table

    def _columns_of(self, table: str) -> set[str]:
        return {folded(column) for _, column, *_ in self._db.execute(f"PRAGMA table_xinfo({quoted(table)})")}

    def _execute(self, statement: Analysis, all_bindings: list[Bindings]) -> Table:
        """`executemany` would discard the rows of RETURNING, or fail for them, depending on the version of Python."""
        table, rows, cursor = Table([], _NO_ROWS, 0, None), bytearray(), self._cursor
        self._row_position = 0
        for bindings in all_bindings:
            cursor.execute(statement.executed_sql, bindings)
            self._last_rowid = cursor.lastrowid or 0
            if statement.verb in ROW_CHANGES and cursor.description is None:
                count = cursor.rowcount  # Python does not count after a WITH clause
                table.rowcount += count if count >= 0 else cursor.execute("SELECT changes()").fetchall()[0][0]
            elif statement.verb in ROW_CHANGES or statement.is_read:
                self._fetch(table, rows)
            else:
                cursor.fetchall()  # ALTER TABLE runs its checks as queries, which differ between releases
            self._row_position += 1
        self._row_position = None
        return _with_rows(table, rows) if rows else table

    def _execute_unlimited(self, statement: Analysis, all_bindings: list[Bindings]) -> Table:
        limit = self._db.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, NO_LIMIT)
        try:
            return self._execute(statement, all_bindings)
        finally:
            self._db.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, limit)

    def _has_row(self, table: str, rowid: int) -> bool:
        try:
            return self._db.has_rows(rowid_lookup(table), (rowid,))
        except (sqlite3.OperationalError, sqlite3.NotSupportedError):  # it has no rowids; a fault still stops the node
            return False


@functools.lru_cache(maxsize=64)
def _column_names(description: tuple[Any, ...] | None) -> list[str]:
    names = [original_column_name(column[0]) for column in description or ()]
    if len(set(names)) < len(names):
        [(duplicate, _)] = collections.Counter(names).most_common(1)
        raise sqlite3.ProgrammingError(f"several columns are named {duplicate!r}: rename them with AS")
    return names


def _with_rows(table: Table, rows: bytearray) -> Table:
    if rows:
        table.rows = msgspec.Raw(_array_header(table.rowcount) + rows)
    return table
