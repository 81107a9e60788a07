"""`TriggerTargets`: the tables that are checked for the highest rowid after a statement with side effects (rule E25).

A table that only foreign key actions change is not among them. 0.4.0 lets a cascade give it that rowid, so rejecting
this would make a mixed cluster diverge. Such an action inserts no row, and a later insert into the table is checked.
"""

from __future__ import annotations

from collections.abc import Iterator

from .._connections import Writer
from .._sql_tokenizer import folded, tokens_of, unquoted


class TriggerTargets:
    """Caches which tables the triggers write to, until the schema changes."""

    def __init__(self, writer: Writer) -> None:
        self._writer = writer
        self._names: list[str] = []
        self._schema_epoch: int | None = None

    def current(self) -> list[str]:
        """Return the tables in which a trigger inserts or updates rows.

        Their order and their spelling determine an error message, so both are part of the format.
        """
        if self._schema_epoch != self._writer.schema_epoch:
            self._names = self._read()
            self._schema_epoch = self._writer.schema_epoch
        return self._names

    def invalidate(self) -> None:
        """Discard the cached names. Call this for each schema change: the epoch changes only after its transaction."""
        self._schema_epoch = None

    def _read(self) -> list[str]:
        """Return the sorted names of the existing tables that any trigger inserts into or updates."""
        targets: set[str] = set()
        for (sql,) in self._writer.execute("SELECT sql FROM sqlite_master WHERE type = 'trigger'"):
            targets.update(_targets_of(sql))
        tables = self._writer.execute("SELECT name FROM sqlite_master WHERE type = 'table'")
        return sorted(name for (name,) in tables if folded(name) in targets)


def _targets_of(trigger_sql: str) -> Iterator[str]:
    """Yield the table of each INSERT and UPDATE in the body of a trigger, in lower case."""
    tokens = tokens_of(trigger_sql)
    words = [folded(token) for token in tokens]
    for position, word in enumerate(words):
        is_update = word == "update" and words[position - 1] in ("begin", ";")
        if is_update and words[position + 1] == "or":
            # In `UPDATE OR IGNORE t`, two words precede the table.
            yield unquoted(tokens[position + 3])
        elif is_update or word == "into":
            yield unquoted(tokens[position + 1])
