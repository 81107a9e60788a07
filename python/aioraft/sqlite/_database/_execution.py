"""Runs the steps of a request on a node, and encodes their rows. A *step* is one statement with its parameters.

The checks here decide the outcome of a write, so they must be the same in every release (rule E25).
"""

from __future__ import annotations

import collections
import functools
import sqlite3
import struct
from collections.abc import Sequence
from typing import Final

import msgspec

from ..._binding._runtime import runtime
from .._cluster_time import WriteClock, why_unsafe
from .._connections import NO_LIMIT, Reader, Writer, new_cursor
from .._rowid_limit import ROWID_MAX, changed_table_error, rowid_lookup
from .._sql_tokenizer import folded, quoted, tokens_of, unquoted
from .._virtual_tables import SHADOW_SUFFIXES, shadow_tables
from ._bug_workarounds import original_column_name
from ._errors import RowCountError, SQLError
from ._format import RESULT_BYTES_MAX, RESULT_ROWS_MAX, Bindings, Step, Table
from ._fts3_indexes import may_run_unlimited
from ._placeholder_warning import HAS_PLACEHOLDER_WARNING, ignore_placeholder_warning
from ._statement_analysis import INSERTS, ROW_CHANGES, SCHEMA_CHANGES, Analysis, analyze
from ._trigger_targets import TriggerTargets

_ARRAY_32: Final = 0xDD
"""MessagePack's marker for an array with a 32-bit length."""
_NO_ROWS: Final = msgspec.Raw(b"\x90")
"""An empty array in MessagePack."""

_STATEMENT_ERRORS: Final = (sqlite3.Error, OverflowError, UnicodeError)
"""What a statement or its values can cause. Even SQLite's own message may quote text that is not UTF-8."""

_encode_into: Final = msgspec.msgpack.Encoder().encode_into
_array_header: Final = functools.partial(struct.Struct(">BI").pack, _ARRAY_32)


class _ResultBudget:
    """How many more bytes and rows the result of a request may have."""

    __slots__ = ("bytes_left", "rows_left")

    bytes_left: int
    rows_left: int

    def fetch(self, cursor: sqlite3.Cursor, table: Table, rows: bytearray) -> None:
        """Append the cursor's rows to `rows`, and count them in `table`.

        Rows are encoded as they arrive, so that an endless result fails before it fills the memory.
        """
        table.columns = _column_names(cursor.description)
        bytes_max = len(rows) + self.bytes_left
        count = 0
        for row in cursor:
            count += 1
            _encode_into(row, rows, -1)
            if len(rows) > bytes_max or count > self.rows_left:
                raise sqlite3.DataError("the result exceeds 32 MiB or 1,000,000 rows: read it in parts, with LIMIT")
        table.rowcount += count
        self.bytes_left = bytes_max - len(rows)
        self.rows_left -= count


def run_reads(reader: Reader, steps: Sequence[Step], times_s: list[float]) -> list[Table]:
    """Run the steps of a read, in the thread that has the reader. Raises `SQLError`.

    The end time of each successful step is appended to `times_s`, for `SlowLog`.
    """
    # The reader need not track this cursor, because its statement never outlasts this call.
    cursor = new_cursor(reader)
    budget = _ResultBudget()
    budget.bytes_left = RESULT_BYTES_MAX
    budget.rows_left = RESULT_ROWS_MAX
    tables: list[Table] = []
    try:
        for step in steps:
            table = _read_step(reader, cursor, budget, step)
            if step.expect is not None and step.expect != table.rowcount:
                raise RowCountError(len(tables), step.expect, table.rowcount)
            tables.append(table)
            times_s.append(runtime.monotonic())
    except BaseException as error:
        cursor.close()  # its statement may be half read
        if isinstance(error, _STATEMENT_ERRORS):
            raise _as_sql_error(error, len(tables), None) from error
        raise
    return tables


def _read_step(reader: Reader, cursor: sqlite3.Cursor, budget: _ResultBudget, step: Step) -> Table:
    """Run one statement of a read for each of its bindings, and return its encoded rows. A write is rejected."""
    statement = analyze(step.sql)
    if not statement.is_read:
        statement.require_read()
    table = Table([], _NO_ROWS, 0, None)
    rows = bytearray()
    for bindings in step.bindings:
        if reader.is_aborted:  # SQLite ignores an interrupt that arrives between two statements
            raise sqlite3.OperationalError("interrupted")
        if HAS_PLACEHOLDER_WARNING:
            ignore_placeholder_warning()
        # `executed_sql` is the caller's SQL, rewritten if it could trigger a bug in SQLite.
        cursor.execute(statement.executed_sql, bindings)
        budget.fetch(cursor, table, rows)
    return _with_rows(table, rows)


class Writes:
    """Runs the writes of a database. It keeps nothing from one entry that could change the outcome of another."""

    __slots__ = ("_budget", "_cursor", "_last_rowid", "_row_position", "_trigger_targets", "_writer", "clock")

    def __init__(self, writer: Writer) -> None:
        self._writer = writer
        self.clock = WriteClock(writer)
        self._cursor = writer.lasting_cursor()
        """Runs all statements. Unless a request fails, each is read to its end."""
        self._trigger_targets = TriggerTargets(writer)
        # `run` resets the following for each request.
        self._budget = _ResultBudget()
        self._last_rowid = 0
        self._row_position: int | None = None
        """The position of the bindings with which a statement is running."""

    @property
    def writer(self) -> Writer:
        return self._writer

    def run(self, steps: Sequence[Step], times_s: list[float]) -> list[Table]:
        """Run the steps of a write, inside `apply`. Raises `SQLError`.

        The end time of each successful step is appended to `times_s`, for `SlowLog`.
        """
        self._budget.bytes_left = RESULT_BYTES_MAX
        self._budget.rows_left = RESULT_ROWS_MAX
        self._last_rowid = 0
        self._row_position = None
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
            if isinstance(error, _STATEMENT_ERRORS):
                raise _as_sql_error(self._with_refusal(error), len(tables), self._row_position) from error
            raise
        return tables

    def _abandon_cursor(self) -> None:
        """Replace the cursor, whose statement a failed request may have left half read."""
        # Ending a statement can write, so this must happen when the length limit no longer holds.
        self._writer.close_after_entry(self._cursor)
        self._cursor = self._writer.lasting_cursor()

    def _with_refusal(self, error: Exception) -> Exception:
        """Restore the reason that SQLite hides if a function such as `random()` is rejected at a later row."""
        if type(error) is sqlite3.OperationalError and self._writer.refusal is not None:
            return sqlite3.NotSupportedError(self._writer.refusal)
        return error

    def _run_step(self, statement: Analysis, all_bindings: list[Bindings]) -> Table:
        """Run one statement of a write. If it changes rows, find its `lastrowid`, and reject the highest rowid.

        After the highest rowid, SQLite picks new ones at random, so the replicas would diverge.
        """
        # Most statements only change rows of an ordinary table, and need none of these checks.
        if not statement.is_ordinary_change:
            self._check(statement)
            if statement.verb in SCHEMA_CHANGES:
                self._trigger_targets.invalidate()
            if statement.verb == "ALTER" and statement.written_tables:
                return self._alter(statement, all_bindings)
            if statement.verb not in ROW_CHANGES or not statement.written_tables:
                return self._execute(statement, all_bindings)
        writer = self._writer
        target = statement.written_tables[0]
        previous_rowid = self._last_rowid
        if statement.may_truncate:
            # A DELETE without WHERE cannot be interrupted, so it must not run on the event loop.
            writer.require_thread()
        changes_before = writer.changed_rows
        # An upsert may update the row that has the last rowid, which must not be taken for an insert.
        was_rowid_taken = statement.is_upsert and self._has_row(target, previous_rowid)
        # A maintenance command of an FTS3 or FTS4 index, such as 'optimize', must run without the length limit.
        if statement.index_command is not None and may_run_unlimited(writer, target, statement.index_command):
            table = self._execute_unlimited(statement, all_bindings)
        else:
            table = self._execute(statement, all_bindings)
        # SQLite keeps the last rowid if nothing is inserted. But a new row in another table may have that one too.
        if statement.verb in INSERTS and (
            self._last_rowid != previous_rowid
            or (table.rowcount and not was_rowid_taken and self._has_row(target, previous_rowid))
        ):
            table.lastrowid = self._last_rowid
        if self._has_row(target, ROWID_MAX):
            raise changed_table_error(target)
        if writer.changed_rows - changes_before != table.rowcount:  # a trigger, for example, has changed other rows
            for name in self._trigger_targets.current():
                if self._has_row(name, ROWID_MAX):
                    raise changed_table_error(name)
        return table

    def _check(self, statement: Analysis) -> None:
        """Raise `sqlite3.NotSupportedError` for an unsupported kind of statement, or a change to a shadow table."""
        statement.require_write()
        if statement.verb in SCHEMA_CHANGES and self.clock.is_defined and (reason := why_unsafe(statement.sql)):
            raise sqlite3.NotSupportedError(reason)
        suspects = [name for name in statement.written_tables if name.endswith(SHADOW_SUFFIXES)]
        if not suspects:
            return
        internal = shadow_tables(self._writer.cursor())
        for name in suspects:
            # A node caches parts of such a table until it restarts, so later outcomes would differ.
            if name in internal:
                raise sqlite3.NotSupportedError(f"{name} is internal to a virtual table: change that table instead")

    def _alter(self, statement: Analysis, all_bindings: list[Bindings]) -> Table:
        """Run an ALTER TABLE, and rebuild the table's indexes if a new column name may change their meaning.

        SQLite reads "x" as a string until the table has a column x. An index that uses it would then be corrupt.
        """
        name = statement.written_tables[0]
        execute = self._writer.execute
        definitions = execute("SELECT sql FROM sqlite_master WHERE lower(tbl_name) = ? AND sql NOT NULL", [name])
        other_words = {unquoted(token) for (sql,) in definitions for token in tokens_of(sql)} - self._columns_of(name)
        table = self._execute(statement, all_bindings)
        if not other_words.isdisjoint(self._columns_of(name)):
            execute(f"REINDEX main.{quoted(name)}")
        return table

    def _columns_of(self, table: str) -> set[str]:
        """Return the names of a table's columns, in lower case."""
        return {folded(column) for _, column, *_ in self._writer.execute(f"PRAGMA table_xinfo({quoted(table)})")}

    def _execute(self, statement: Analysis, all_bindings: list[Bindings]) -> Table:
        """Execute the statement once for each of the bindings, and collect its rows and its row count.

        `executemany` would discard the rows of RETURNING, or fail for them, depending on the version of Python.
        """
        table = Table([], _NO_ROWS, 0, None)
        rows = bytearray()
        cursor = self._cursor
        self._row_position = 0
        for bindings in all_bindings:
            if HAS_PLACEHOLDER_WARNING:
                ignore_placeholder_warning()
            cursor.execute(statement.executed_sql, bindings)
            self._last_rowid = cursor.lastrowid or 0
            if statement.verb in ROW_CHANGES and cursor.description is None:
                count = cursor.rowcount
                if count < 0:  # Python does not count after a WITH clause
                    [(count,)] = cursor.execute("SELECT changes()").fetchall()
                table.rowcount += count
            elif statement.verb in ROW_CHANGES or statement.is_read:
                self._budget.fetch(cursor, table, rows)
            else:
                cursor.fetchall()  # ALTER TABLE runs its checks as queries, which differ between releases
            self._row_position += 1
        self._row_position = None
        return _with_rows(table, rows) if rows else table

    def _execute_unlimited(self, statement: Analysis, all_bindings: list[Bindings]) -> Table:
        """Like `_execute`, but without the length limit, which could corrupt an FTS3 or FTS4 index during a merge."""
        limit = self._writer.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, NO_LIMIT)
        try:
            return self._execute(statement, all_bindings)
        finally:
            self._writer.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, limit)

    def _has_row(self, table: str, rowid: int) -> bool:
        """Whether `table` has a row with this rowid. A view or a table WITHOUT ROWID has none."""
        try:
            return self._writer.has_rows(rowid_lookup(table), (rowid,))
        except (sqlite3.OperationalError, sqlite3.NotSupportedError):  # it has no rowids; a fault still stops the node
            return False


def _as_sql_error(error: Exception, position: int, row_position: int | None) -> SQLError:
    """Return what to raise for one of `_STATEMENT_ERRORS` in the step at `position`."""
    if not isinstance(error, sqlite3.Error):
        error = sqlite3.DataError(str(error))
    elif getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_TOOBIG:
        error.args = (f"{error}: the limit for a value or a stored row is 16 MiB",)
    return SQLError.of(error, position, row_position)


@functools.lru_cache(maxsize=64)
def _column_names(description: tuple[tuple[str, *tuple[None, ...]], ...] | None) -> list[str]:
    """Return the names in a cursor's description. They must be distinct, because the caller makes dicts of the rows."""
    # A workaround for a bug in SQLite may have rewritten the expression after which a column is named.
    names = [original_column_name(column[0]) for column in description or ()]
    if len(set(names)) < len(names):
        [(duplicate, _)] = collections.Counter(names).most_common(1)
        raise sqlite3.ProgrammingError(f"several columns are named {duplicate!r}: rename them with AS")
    return names


def _with_rows(table: Table, rows: bytearray) -> Table:
    """Store the encoded rows in `table` as one MessagePack array, and return `table`."""
    if rows:
        table.rows = msgspec.Raw(_array_header(table.rowcount) + rows)
    return table
