"""Recognizes the dumps of Python's `iterdump` and of DB Browser, which expect foreign keys to be off without saying so.

They list their tables by name, so a row can precede its parent, and even its parent's table.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Final

from .._sql_normalization import normalised
from .._sql_tokenizer import tokens_of, unquoted
from ._format import Enforcement
from ._statement_analysis import ROW_CHANGES, Analysis

SCHEMA_TABLES: Final = frozenset({"sqlite_master", "sqlite_schema"})

_CREATE_COUNTERS: Final = normalised("CREATE TABLE IF NOT EXISTS sqlite_sequence(name,seq)")


def creates_counters(statement: Analysis) -> bool:
    """Recent shells dump this statement. The dump's AUTOINCREMENT tables have already created that table."""
    return statement.verb == "CREATE" and normalised(statement.sql) == _CREATE_COUNTERS


def creates_statistics(statement: Analysis) -> bool:
    """Whether this is `ANALYZE sqlite_master`, with which a dump creates the tables for the statistics that follow."""
    return statement.verb == "ANALYZE" and not SCHEMA_TABLES.isdisjoint(map(unquoted, tokens_of(statement.sql)))


def inserts_statistics(statement: Analysis) -> bool:
    return statement.verb == "INSERT" and any(name.startswith("sqlite_stat") for name in statement.written_tables)


def enforcement_of_dump(statements: Sequence[Analysis]) -> Enforcement | None:
    """Return how to load a script that only fills its own tables, and a child before its parent; otherwise None.

    A script that works with foreign keys on should keep them on: a check at its end reads the whole database.
    """
    parents: dict[str, set[str]] = {}  # by child
    awaited: set[str] = set()  # the parents of the rows so far
    is_child_first = False
    may_exist = False
    has_trigger = False
    for statement in statements:
        table = statement.written_tables[0] if statement.written_tables else ""
        if statement.verb == "CREATE":
            names = list(map(unquoted, tokens_of(statement.sql)))
            has_trigger |= names[1:2] == ["trigger"]
            if names[1:5] == ["table", "if", "not", "exists"] and names[5:]:
                table = names[5]
                may_exist = True
            if names[1:2] == ["table"]:
                parents[table] = {name for word, name in itertools.pairwise(names) if word == "references"}
        # Even an index counts, because a foreign key may need it.
        is_child_first |= table in awaited
        if statement.verb in ROW_CHANGES and table != "sqlite_sequence":
            if has_trigger or table not in parents or not _is_plain_insert(statement):
                return None
            awaited |= parents[table]
    if not is_child_first:
        return None
    # A table that exists already may have rows and triggers, and so an insertion can cascade.
    return Enforcement.DEFERRED if may_exist else Enforcement.OFF


def _is_plain_insert(statement: Analysis) -> bool:
    return statement.verb == "INSERT" and not statement.is_upsert and tokens_of(statement.sql)[1].upper() == "INTO"
