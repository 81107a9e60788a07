"""Finds out from its text what a statement does: its kind, its placeholders, and the tables that it writes.

Callers use this to fail early, and nodes check it again. *Words* are the statement's tokens in upper case.

SQLite's authorizer cannot replace it: that is not called for a cached statement, and is also called for the internal
statements of a virtual table.
"""

from __future__ import annotations

import itertools
import re
import sqlite3
from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from .._connections import DESCRIBING_PRAGMAS
from .._sql_normalization import parse_pragma
from .._sql_tokenizer import has_sql, scan, split_script, tokens_of, unquoted
from .._transactions import Isolation
from .._virtual_tables import SHADOW_SUFFIXES
from ._bug_workarounds import with_safe_snippets, with_safe_tokenizer
from ._format import STATEMENT_BYTES_MAX
from ._schema_rules import check_schema_change, configures_fts5

ALLOW_RECURSION: Final = "/* allow recursion */"
"""The comment that allows a recursive query in a write. It is part of the text, so that the permission does not depend
on the statements that a node has cached."""

QUERIES: Final = frozenset({"SELECT", "VALUES"})
INSERTS: Final = frozenset({"INSERT", "REPLACE"})
ROW_CHANGES: Final = INSERTS | {"UPDATE", "DELETE"}
SCHEMA_CHANGES: Final = frozenset({"CREATE", "ALTER", "DROP", "REINDEX"})

_NO_TRANSACTIONS: Final = "there are no interactive transactions: send the statements together, with batch()"
_UNSUPPORTED: Final = {
    **dict.fromkeys(("BEGIN", "COMMIT", "END", "ROLLBACK", "SAVEPOINT", "RELEASE"), _NO_TRANSACTIONS),
    **dict.fromkeys(("ATTACH", "DETACH"), "another file would not be replicated: keep all tables in this database"),
    "VACUUM": "it can renumber rows. For a copy, use `aioraft backup` and `aioraft export-sqlite`",
    "ANALYZE": "the nodes' query plans could differ. Choose an index with INDEXED BY",
    "PRAGMA": "it concerns one node's connection or file. Only those that describe the schema can be read",
    "EXPLAIN": "it works only as a read, before a SELECT, INSERT, UPDATE or DELETE",
}

_READ_PRAGMAS: Final = DESCRIBING_PRAGMAS | {"table_list"}

_CACHED_CHARS_MAX: Final = 10_000
_CACHED_STATEMENTS_MAX: Final = 512


class Analysis(msgspec.Struct, frozen=True):
    """What the text of one statement says about it."""

    sql: str
    """The statement without what follows its semicolon, which not all versions of Python accept."""
    executed_sql: str
    """What a node runs in its place: see `_bug_workarounds`."""
    verb: str
    """The first keyword, after any WITH clause."""
    placeholders: tuple[str, ...]
    """The names of its named placeholders, without their prefixes."""
    written_tables: tuple[str, ...]
    """The tables that it names as targets, in lower case."""
    is_read: bool
    is_upsert: bool
    is_ordinary_change: bool
    """Whether it changes rows of a table that cannot be internal to a virtual table."""
    may_truncate: bool
    """Whether it is a DELETE without WHERE, which SQLite runs as a single step that cannot be interrupted."""
    index_command: str | None
    """The text in `INSERT INTO t (t) VALUES ('optimize')`, in lower case."""
    names_own_column: bool
    """Whether it begins with `INSERT INTO t (t)`, as the commands of a full-text table do."""
    isolation: Isolation
    """Whether it may share a transaction with other commands, and whether that begins with foreign keys off."""

    @property
    def drops_table(self) -> bool:
        return self.isolation is Isolation.WITHOUT_FOREIGN_KEYS

    def require_read(self) -> None:
        """Raise a `sqlite3.Error` unless the statement may be part of a read."""
        if not self.is_read:
            self.require_write()
            raise sqlite3.ProgrammingError(f"{self.verb} changes the database, and fetch() only reads: use execute()")

    def require_write(self) -> None:
        """Raise `sqlite3.NotSupportedError` unless the statement may be part of a write. A SELECT may."""
        if self.verb in _UNSUPPORTED:
            raise sqlite3.NotSupportedError(f"{self.verb} is not supported: {_UNSUPPORTED[self.verb]}")


class _AnalysisCache(dict[str, Analysis]):
    """Analyzes a statement when it is looked up, and keeps the result if the statement is short.

    A hit runs no Python code, whereas `lru_cache` would need a wrapper that keeps long statements out.

    Threads share it without a lock: each operation is atomic, and a race at most repeats an analysis.
    """

    def __missing__(self, sql: str) -> Analysis:
        analysis = _analyze(sql)
        if len(sql) <= _CACHED_CHARS_MAX:
            if len(self) >= _CACHED_STATEMENTS_MAX:
                self.clear()
            self[sql] = analysis
        return analysis


analyze: Final = _AnalysisCache().__getitem__
"""Returns the `Analysis` of its argument. Raises a `sqlite3.Error` unless that is one acceptable statement."""


def _analyze(sql: str) -> Analysis:
    """Analyze one statement without the cache. Raises a `sqlite3.Error` if it is too long, not alone, or rejected."""
    size_bytes = len(sql.encode(errors="replace"))
    if size_bytes > STATEMENT_BYTES_MAX:
        raise sqlite3.DataError(f"the statement has {size_bytes} bytes, and the limit is 1 MiB: use parameters")
    statements = list(itertools.islice(statements_in(sql), 2))
    if len(statements) != 1:
        raise sqlite3.ProgrammingError("the SQL must be exactly one statement: send several with batch()")
    tokens = tokens_of(statements[0])
    words = [token.upper() for token in tokens]
    verb = _verb(words)
    if not (verb in QUERIES or verb in ROW_CHANGES or verb in SCHEMA_CHANGES or verb in _UNSUPPORTED):
        raise sqlite3.OperationalError(f'near "{tokens[0][:40]}": syntax error')
    if verb in SCHEMA_CHANGES:
        check_schema_change(tokens, words)
    targets = tuple(written_tables(tokens, words))
    # A virtual table keeps its data in tables with these suffixes. Only a node can tell whether this is one.
    may_be_internal = any(name.endswith(SHADOW_SUFFIXES) for name in targets)
    return Analysis(
        sql=statements[0],
        executed_sql=_executed_sql(statements[0], verb, words),
        verb=verb,
        placeholders=tuple(dict.fromkeys(token[1:] for token in tokens if token[0] in ":@$#" and token[1:])),
        written_tables=targets,
        is_read=_is_read(sql, verb, words),
        is_upsert=("DO", "UPDATE") in itertools.pairwise(words),
        is_ordinary_change=verb in ROW_CHANGES and bool(targets) and not may_be_internal,
        may_truncate=verb == "DELETE" and "WHERE" not in words,
        index_command=_index_command(words),
        names_own_column=verb in INSERTS and _names_own_column(words),
        isolation=_isolation(sql, verb, words),
    )


def statements_in(script: str) -> Iterator[str]:
    """Yield the statements that are not empty. Raises `sqlite3.ProgrammingError` for text that SQLite cannot take."""
    if re.search("[\0\ud800-\udfff]", script):
        raise sqlite3.ProgrammingError("the SQL contains a null character or a lone surrogate: check its encoding")
    for statement in split_script(script) if ";" in script else [script]:
        if has_sql(statement):
            yield statement


def _executed_sql(sql: str, verb: str, words: list[str]) -> str:
    """Return the statement, rewritten if it could trigger a bug in SQLite."""
    if words[:2] == ["CREATE", "VIRTUAL"]:
        rewrite = with_safe_tokenizer
    elif (verb in QUERIES or verb in ROW_CHANGES) and "snippet" in sql.lower():
        rewrite = with_safe_snippets
    else:
        return sql
    tokens = [token for token in scan(sql) if token[1]]
    return rewrite(sql, tokens, words)


def _verb(words: Sequence[str]) -> str:
    """Return the first word, or the one that begins the main statement after a WITH clause."""
    if words and words[0] == "WITH":
        depth = 0
        for word, following in itertools.pairwise(words):
            depth += (word == "(") - (word == ")")
            if word == ")" and depth == 0 and (following in QUERIES or following in ROW_CHANGES):
                return following
    return words[0] if words else ""


def _isolation(sql: str, verb: str, words: list[str]) -> Isolation:
    """Return how a statement must be separated from other commands.

    Schema changes, FTS5 settings and recursive writes get their own transaction (`ALONE`), around which the node
    discards the settings and statements that virtual tables keep in the connection.
    """
    if words[:2] == ["DROP", "TABLE"]:  # with foreign keys on, rebuilding a table would delete its child rows
        return Isolation.WITHOUT_FOREIGN_KEYS
    if verb in SCHEMA_CHANGES or ALLOW_RECURSION in sql or (verb in INSERTS and configures_fts5(words)):
        return Isolation.ALONE
    return Isolation.BATCHED


def _index_command(words: list[str]) -> str | None:
    """Return the command of a statement such as `INSERT INTO t (t) VALUES ('optimize')`; None for other statements."""
    match words:
        case ["INSERT", "INTO", table, "(", column, ")", "VALUES", "(", value, ")", *rest] if rest in ([], [";"]):
            is_command = unquoted(table) == unquoted(column) and value.startswith("'")
            return unquoted(value) if is_command else None
        case _:
            return None


def _names_own_column(words: list[str]) -> bool:
    """Whether the only column of an INSERT has the name of its table."""
    if "(" not in words:
        return False
    parenthesis = words.index("(")
    match words[parenthesis - 1 : parenthesis + 3]:
        case [table, "(", column, ")"]:
            return unquoted(table) == unquoted(column)
        case _:
            return False


def _is_read(sql: str, verb: str, words: list[str]) -> bool:
    """Whether a statement only reads: a query, an EXPLAIN of a query or row change, or a describing pragma."""
    if verb == "EXPLAIN":  # some pragmas take effect when they are compiled
        explained = words[3:] if words[1:3] == ["QUERY", "PLAN"] else words[1:]
        return _verb(explained) in QUERIES | ROW_CHANGES
    if verb == "PRAGMA":
        name, _ = parse_pragma(sql)
        return name in _READ_PRAGMAS
    return verb in QUERIES


def written_tables(tokens: list[str], words: list[str]) -> Iterator[str]:
    """Yield the names that follow INTO, UPDATE, TABLE and DELETE FROM, without a database, in lower case.

    This includes the table of a new index or trigger, and the targets in a trigger's body.
    """
    expects_on_table = words[0] == "CREATE" and not {"INDEX", "TRIGGER"}.isdisjoint(words[1:3])
    for after, word in enumerate(words, start=1):
        if word == "ON" and expects_on_table:
            expects_on_table = False
        elif word not in ("INTO", "UPDATE", "TABLE") and not (word == "FROM" and words[after - 2] == "DELETE"):
            continue
        name_position = after
        if words[after : after + 1] == ["OR"] or words[after : after + 2] == ["IF", "EXISTS"]:
            name_position += 2
        if words[name_position + 1 : name_position + 2] == ["."]:
            name_position += 2
        yield from map(unquoted, tokens[name_position : name_position + 1])
