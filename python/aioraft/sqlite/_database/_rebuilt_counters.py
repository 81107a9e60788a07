"""Keeps the counter of AUTOINCREMENT through the rebuild of a table.

In SQLite, the new table counts on from its highest row. If the last rows were deleted before, their IDs would be used
again, and a follower that has passed them would skip the new rows.
"""

from __future__ import annotations

import contextlib
from collections.abc import Generator, Sequence

from .._connections import Writer
from .._sql_tokenizer import folded, tokens_of
from ._format import Step
from ._statement_analysis import analyze


@contextlib.contextmanager
def keeping_counters(writer: Writer, steps: Sequence[Step]) -> Generator[None]:
    """If these steps, which drop a table, are a rebuild: afterwards raise each counter to its earlier value."""
    counters = _read_counters(writer) if writer.has_release_level and _is_rebuild(steps) else {}
    yield
    if not counters:
        return
    current = _read_counters(writer)
    for name, sql in writer.execute("SELECT name, sql FROM sqlite_master WHERE type = 'table'").fetchall():
        counter = counters.get(folded(name), 0)
        if counter > current.get(folded(name), 0) and "autoincrement" in map(folded, tokens_of(sql)):
            writer.execute("DELETE FROM sqlite_sequence WHERE name = ?", [name])
            writer.execute("INSERT INTO sqlite_sequence VALUES (?, ?)", [name, counter])


def _is_rebuild(steps: Sequence[Step]) -> bool:
    """Whether the steps rename a table, and set no counter themselves. DROP and CREATE alone begin again at 1."""
    statements = [analyze(step.sql) for step in steps]
    if any("sqlite_sequence" in statement.written_tables for statement in statements):
        return False
    alterations = (list(map(folded, tokens_of(it.sql))) for it in statements if it.verb == "ALTER")
    return any(words[position : position + 2] == ["rename", "to"] for words in alterations for position in (3, 5))


def _read_counters(writer: Writer) -> dict[str, int]:
    """Return the counters by the names of their tables, in lower case."""
    if not writer.has_rows("SELECT 1 FROM sqlite_master WHERE name = 'sqlite_sequence'", ()):
        return {}
    rows = writer.execute(
        "SELECT name, seq FROM sqlite_sequence WHERE typeof(name) = 'text' AND typeof(seq) = 'integer'"
    )
    return {folded(name): counter for name, counter in rows.fetchall()}
