"""Runs a write whose foreign keys are checked at its end: one that drops a table, a dump, or a script with a pragma.

SQLite cannot turn foreign keys on or off within a transaction. Such a write begins with them off, which a rebuild or a
dump may need. That has the same effect as with them on, until a statement deletes a parent row or changes its key. The
write is then rolled back, and runs again with foreign keys on, so that the cascades run (rule E32).
"""

from __future__ import annotations

import itertools
import sqlite3
from collections.abc import Sequence
from typing import Final, NamedTuple

from .._connections import Writer
from .._sql_tokenizer import folded, tokens_of
from ._errors import SQLError
from ._execution import Writes
from ._format import Bindings, Enforcement, Step, Table
from ._rebuilt_counters import keeping_counters
from ._statement_analysis import ROW_CHANGES, Analysis

_MISSING_PARENTS: Final = """
    SELECT child.name, key."table" FROM sqlite_master AS child, pragma_foreign_key_list(child.name) AS key
    WHERE child.type = 'table' AND lower(key."table") NOT IN (SELECT lower(name) FROM sqlite_master)
"""
_REFERENCES: Final = """
    SELECT lower(child.name), lower(key."from"), lower(key."table"), lower(key."to")
    FROM sqlite_master AS child, pragma_foreign_key_list(child.name) AS key
    WHERE child.type = 'table' AND instr(lower(child.sql), 'references')
"""
_DEFINITIONS_WITH_REPLACE: Final = """
    SELECT sql FROM sqlite_master
    WHERE (type = 'trigger' OR (type = 'table' AND lower(name) = ?)) AND instr(lower(sql), 'replace')
"""
_COLUMNS: Final = "SELECT lower(name), pk, hidden FROM pragma_table_xinfo(?)"

_CHANGES: Final = (sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE)


class _Reference(NamedTuple):
    """One column of a foreign key. All names are in lower case."""

    child: str
    child_column: str
    parent: str
    parent_column: str | None
    """None stands for the primary key."""


class _Change(NamedTuple):
    """What a statement or one of its triggers may do, as the authorizer reports it. All names are in lower case."""

    action: int
    table: str
    column: str
    """Empty unless it is an UPDATE."""


def run_and_check_keys(writes: Writes, steps: Sequence[Step], times_s: list[float]) -> list[Table]:
    """Run the steps of a write with `Isolation.WITHOUT_FOREIGN_KEYS`, and check all foreign keys. Raises `SQLError`."""
    writer = writes.writer
    is_enforced = writer.has_release_level and any(Enforcement.of(step.sql) for step in steps)
    try:
        already_missing = {parent for _, parent in writer.execute(_MISSING_PARENTS)}
        with keeping_counters(writer, steps):
            tables = (_EnforcingWrites(writer) if is_enforced else writes).run(steps, times_s)
        for child, parent in sorted(writer.execute(_MISSING_PARENTS)):
            if parent not in already_missing:
                raise sqlite3.IntegrityError(
                    f"{child} has a foreign key to {parent}, which would not exist. To rebuild a table, create the new "
                    "one, copy the rows, drop the old one, and then rename the new one"
                )
        orphan = writer.execute("PRAGMA foreign_key_check").fetchone()
        if orphan is not None:
            child, _, parent, *_ = orphan
            message = f"FOREIGN KEY constraint failed: a row of {child} would have no parent in {parent}"
            if not writer.has_release_level:
                message += ". Deletions do not cascade in a script that drops a table, or turns foreign keys off"
            elif not is_enforced:
                message += ". Deletions do not cascade while foreign keys are off"
            raise sqlite3.IntegrityError(message)
    except sqlite3.Error as error:
        raise SQLError.of(error) from error
    return tables


class _EnforcingWrites(Writes):
    """Makes one attempt at a write, and gives each statement the `Enforcement` that the caller has asked for."""

    def __init__(self, writer: Writer) -> None:
        super().__init__(writer)
        with writer.unchecked():
            self._are_keys_on = bool(writer.pragma("foreign_keys"))
        self._enforcement = Enforcement.OFF
        self._references: list[_Reference] | None = None
        """None until they are needed, and after each schema change."""
        self._changes: set[_Change] = set()
        """What the authorizer has reported for the current statement."""
        self._parents_by_sql: dict[str, set[str]] = {}
        """From which tables a statement may remove a parent row. The authorizer does not see a cached one again."""
        self._hidden_columns: set[tuple[str, str]] = set()
        """The tables and columns that the current statement reads as NULL."""

    def run(self, steps: Sequence[Step], times_s: list[float]) -> list[Table]:
        """Run the steps. Raises `SQLError`, and `NeedsForeignKeys` for a second attempt."""
        try:
            with self._writer.also_authorizing(self._authorize):
                tables = super().run(steps, times_s)
        finally:
            self._writer.close_after_entry(self._cursor)
        # This forgets the deferred violations, which would fail the commit. The final check finds those that remain.
        self._defer_checks(is_deferred=False)
        return tables

    def _authorize(self, action: int, table: str, column: str) -> int:
        if action in _CHANGES:
            self._changes.add(_Change(action, folded(table), folded(column)))
        elif action == sqlite3.SQLITE_READ and (folded(table), folded(column)) in self._hidden_columns:
            return sqlite3.SQLITE_IGNORE
        return sqlite3.SQLITE_OK

    def _run_step(self, statement: Analysis, all_bindings: list[Bindings]) -> Table:
        if statement.verb in ROW_CHANGES:
            return self._change_rows(statement, all_bindings)
        if statement.drops_table and self._are_keys_on:
            table = self._drop_table(statement, all_bindings)
        else:
            table = super()._run_step(statement, all_bindings)
        self._references = None
        return table

    def _change_rows(self, statement: Analysis, all_bindings: list[Bindings]) -> Table:
        """Run a statement, and end the attempt if it may have removed a parent while foreign keys were set wrongly."""
        if (enforcement := Enforcement.of(statement.sql)) is not None:
            self._enforcement = enforcement
            self._defer_checks(is_deferred=enforcement is not Enforcement.ON)
        self._changes = set()
        changes_before = self._writer.changed_rows
        table = super()._run_step(statement, all_bindings)
        parents = {change.table for change in list(self._changes) if self._may_remove_parent(change, statement)}
        if parents:
            self._parents_by_sql[statement.sql] = parents
        changed_count = self._writer.changed_rows - changes_before
        if not changed_count:
            return table
        for parent in self._parents_by_sql.get(statement.sql, ()):
            is_emptied = self._enforcement is Enforcement.BEFORE_DROP and parent in statement.written_tables
            must_cascade = self._enforcement is not Enforcement.OFF and not is_emptied
            if must_cascade and not self._are_keys_on:
                self._writer.require_foreign_keys()
            if self._are_keys_on and not must_cascade and self._has_changed_other_rows(changed_count):
                cause = "it is emptied before its DROP TABLE" if is_emptied else "foreign keys are off"
                raise sqlite3.NotSupportedError(
                    f"one write cannot change parent rows both with cascades and without them, as for {parent}, where "
                    f"{cause}: split it in two"
                )
        return table

    def _has_changed_other_rows(self, changed_count: int) -> bool:
        """Whether a cascade or a trigger may have changed some of that many rows. `changes()` omits those."""
        return self._writer.has_rows("SELECT 1 WHERE changes() < ?", (changed_count,))

    def _drop_table(self, statement: Analysis, all_bindings: list[Bindings]) -> Table:
        """Drop a table, and keep its child rows.

        With foreign keys on, SQLite first deletes the table's rows. That finds no child if their keys read as NULL.
        """
        self._hidden_columns = {
            (reference.child, reference.child_column)
            for name in statement.written_tables
            for reference in self._references_to(name)
        }
        changes_before = self._writer.changed_rows
        table = super()._run_step(statement, all_bindings)
        changed_count = self._writer.changed_rows - changes_before
        # SQLite does not promise to ask the authorizer about the reads of a cascade.
        if self._hidden_columns and self._has_changed_other_rows(changed_count):
            raise sqlite3.NotSupportedError("DROP TABLE would change child rows: drop the table in a write of its own")
        self._hidden_columns = set()
        return table

    def _defer_checks(self, *, is_deferred: bool) -> None:
        with self._writer.unchecked():
            self._writer.pragma(f"defer_foreign_keys = {is_deferred:d}")

    def _may_remove_parent(self, change: _Change, statement: Analysis) -> bool:
        """Whether a change may delete a row of a referenced table, or give it another key."""
        references = self._references_to(change.table)
        if not references:
            return False
        if change.action == sqlite3.SQLITE_DELETE:
            return True
        if change.action == sqlite3.SQLITE_UPDATE and self._may_change_key(change, references):
            return True
        # The authorizer does not report the deletions of REPLACE.
        definitions = self._writer.execute(_DEFINITIONS_WITH_REPLACE, [change.table]).fetchall()
        return _has_replace(statement.sql) or any(_has_replace(sql) for (sql,) in definitions)

    def _may_change_key(self, update: _Change, references: Sequence[_Reference]) -> bool:
        """Whether an update may change a referenced column: by its name, as the rowid, or as a generated column."""
        referenced = {reference.parent_column for reference in references}
        for column, is_in_primary_key, is_generated in self._writer.execute(_COLUMNS, [update.table]).fetchall():
            is_key = column in referenced or (is_in_primary_key and None in referenced)
            if is_key and (is_generated or update.column in (column, "rowid")):
                return True
        return False

    def _references_to(self, parent: str) -> list[_Reference]:
        if self._references is None:
            self._references = list(map(_Reference._make, self._writer.execute(_REFERENCES)))
        return [reference for reference in self._references if reference.parent == parent]


def _has_replace(sql: str) -> bool:
    """Whether the SQL resolves a conflict by REPLACE. The function of that name does not count."""
    if "replace" not in sql.lower():
        return False
    words = [token.upper() for token in tokens_of(sql)]
    return any(word == "REPLACE" and following != "(" for word, following in itertools.pairwise([*words, ""]))
