"""Keeps what virtual tables remember in the connection from changing a write's effect (rule E29).

Nodes restart at different entries, and put different entries into one transaction. Two modules would notice:

- An R-tree of SQLite before 3.44 keeps a value from its last insertion, which decides how a deletion rearranges the
  tree. That changes the order of later queries, and so the rowids of an `INSERT ... SELECT`.
- An FTS3 or FTS4 table with `automerge` counts the blocks that its transaction has written, and merges accordingly.

FTS5 has no such state. Release 0.5.0 does none of this, so it happens only for a command that is `marked`.
"""

from __future__ import annotations

import collections
import contextlib
import sqlite3
from collections.abc import Mapping, Sequence
from typing import Final

from .._connections import Writer
from .._readers import decode_text
from .._sql_tokenizer import folded, quoted, tokens_of, unquoted
from .._virtual_tables import module_of
from ._format import Step
from ._statement_analysis import analyze, written_tables

_PLACEHOLDER_ROWS: Final = {
    "rtree": "DEFAULT VALUES",
    "rtree_i32": "DEFAULT VALUES",
    "geopoly": "(_shape) VALUES ('[[0,0],[1,0],[0,1],[0,0]]')",
}
"""For each module with an R-tree, the end of an INSERT that any of its tables accepts."""

_FTS3_MODULES: Final = ("fts3", "fts4")

_RESTORE_COUNTERS: Final = "REPLACE INTO aioraft_position (rowid, entry_index, entry_term) VALUES (0, 0, 0)"
"""Gives `last_insert_rowid()` and `changes()` the values with which each command begins. A rollback does not."""

_SCHEMA: Final = """
    SELECT type = 'trigger', rootpage, CAST(tbl_name AS BLOB), CAST(sql AS BLOB)
    FROM sqlite_master WHERE type IN ('table', 'trigger')
"""


class VirtualTableState:
    """Prepares the virtual tables that a write can reach. Preparing one that it does not change has no effect."""

    __slots__ = ("_modules", "_reached", "_schema_epoch", "_writer")

    def __init__(self, writer: Writer) -> None:
        self._writer = writer
        self._schema_epoch: int | None = None
        """The epoch at which the following were read."""
        self._modules: dict[str, str] = {}
        """The module of each virtual table that needs to be prepared."""
        self._reached: dict[str, set[str]] = {}
        """For each table or view: which of those a write to it can change. It has no empty sets."""

    def prepare(self, steps: Sequence[Step]) -> None:
        """Call this inside `apply`, before the first step runs."""
        if self._schema_epoch != self._writer.schema_epoch:
            self._read_schema()
        if not self._reached:
            return
        inserts: list[str] = []
        for name in self._reached_by(steps):
            module = self._modules[name]
            if module in _PLACEHOLDER_ROWS:
                inserts.append(f"INSERT INTO {quoted(name)} {_PLACEHOLDER_ROWS[module]}")
            elif self._merges_automatically(name):
                # With a commit after each such entry, the count of blocks begins at zero on every node.
                self._writer.must_commit = True
        if inserts:
            self._reset_rtrees(inserts)

    def _reached_by(self, steps: Sequence[Step]) -> set[str]:
        """Return the virtual tables that these statements can change."""
        names: set[str] = set()
        for step in steps:
            with contextlib.suppress(sqlite3.Error):  # the write fails with this error when it gets to that step
                for target in analyze(step.sql).written_tables:
                    names.update(self._reached.get(target, ()))
        return names

    def _merges_automatically(self, table: str) -> bool:
        """Whether an FTS3 or FTS4 table has `automerge` turned on. It stores that setting under the ID 2."""
        try:
            return self._writer.has_rows(f"SELECT 1 FROM {quoted(f'{table}_stat')} WHERE id = ? AND value", (2,))  # noqa: S608
        except sqlite3.OperationalError:  # FTS3 creates that table with the setting; a fault still stops the node
            return False

    def _reset_rtrees(self, inserts: Sequence[str]) -> None:
        """Insert a row into each tree, and roll that back. The remembered value then depends on the tree alone.

        Disconnecting the trees would do too, but needs a transaction for each write, and reloads the whole schema.
        """
        writer = self._writer
        with writer.unchecked():
            writer.internal_cursor.execute("SAVEPOINT aioraft_reset")
            for insert in inserts:
                try:
                    writer.internal_cursor.execute(insert)
                except sqlite3.Error as error:
                    # A fault still stops the node. Any other error must not replace the write's own outcome.
                    writer.errors.append(error)
                    if not writer.in_transaction:
                        raise
            for statement in (_RESTORE_COUNTERS, "ROLLBACK TO aioraft_reset", "RELEASE aioraft_reset"):
                writer.internal_cursor.execute(statement)

    def _read_schema(self) -> None:
        """Find the virtual tables to prepare, and the tables from which triggers and foreign keys lead to them."""
        definitions = [
            (is_trigger, root_page, folded(decode_text(table)), decode_text(sql))
            for is_trigger, root_page, table, sql in self._writer.execute(_SCHEMA).fetchall()
        ]
        modules: dict[str, str] = {}
        for is_trigger, root_page, table, sql in definitions:
            module = "" if is_trigger or root_page else module_of(sql)
            if module in _PLACEHOLDER_ROWS or module in _FTS3_MODULES:
                modules[table] = module
        causes = collections.defaultdict[str, set[str]](set)
        if modules:
            for is_trigger, _, table, sql in definitions:
                tokens = tokens_of(sql)
                words = [token.upper() for token in tokens]
                if is_trigger:
                    for target in written_tables(tokens, words):
                        causes[target].add(table)
                else:
                    parents = (name for word, name in zip(words, tokens[1:], strict=False) if word == "REFERENCES")
                    causes[table].update(map(unquoted, parents))
        self._modules = modules
        self._reached = {}
        for name in modules:
            for source in _sources_of(name, causes):
                self._reached.setdefault(source, set()).add(name)
        self._schema_epoch = self._writer.schema_epoch


def _sources_of(table: str, causes: Mapping[str, set[str]]) -> set[str]:
    """Return `table`, and all tables whose change can lead to a change of it. `causes` has the direct ones."""
    sources = {table}
    pending = [table]
    while pending:
        further = causes.get(pending.pop(), set()) - sources
        sources |= further
        pending += further
    return sources
