"""Reads the text of SQL, as far as SQLite's authorizer does not say what a statement does."""

from __future__ import annotations

import functools
import re
import sqlite3
from collections.abc import Iterator
from typing import Final

_TOKEN: Final = re.compile(
    r"""
    (?P<comment> --[^\n]* | /\*.*?(?:\*/|\Z) )
    | (?P<quoted> '[^']*' | "[^"]*" | `[^`]*` | \[[^\]]*\] )
    | [\w$]+
    | \S
    """,
    re.VERBOSE | re.DOTALL,
)

_REFUSED: Final = {
    re.compile(r"\b(OR|CONFLICT|RAISE \() ROLLBACK\b"): (
        "ROLLBACK as the answer to a conflict would undo the other commands of this node's batch too: use ABORT. A "
        "command that raises is undone anyway"
    ),
    re.compile(r"(?<!\bNOT )\bDEFERRABLE INITIALLY DEFERRED\b"): (
        "a deferred constraint is checked at the end of a batch, and each node has other batches: leave out INITIALLY "
        "DEFERRED"
    ),
}


def normalised(sql: str) -> str:
    """Return `sql` without its comments, its layout and the case of its words."""
    tokens = (it for it in _TOKEN.finditer(sql) if not it["comment"])
    return " ".join(it["quoted"] or it[0].upper() for it in tokens if it[0] != ";")


def _words(sql: str) -> str:
    """As `normalised`, but no text or quoted name can pass for a keyword."""
    return " ".join("?" if it["quoted"] else it[0].upper() for it in _TOKEN.finditer(sql) if not it["comment"])


@functools.lru_cache(maxsize=256)
def _why_refused(sql: str) -> str | None:
    words = _words(sql)
    return next((reason for pattern, reason in _REFUSED.items() if pattern.search(words)), None)


def why_refused(sql: str) -> str | None:
    """Return why the outcome of this statement would depend on a node's batches; None if it would not."""
    capitals = sql.upper()
    # Nearly all statements end here. So one with long literals is neither parsed nor kept in the cache.
    return _why_refused(sql) if "ROLLBACK" in capitals or "DEFERRED" in capitals else None


def drops_table(script: str) -> bool:
    return "DROP TABLE " in _words(script)


def split_script(script: str) -> Iterator[str]:
    """Yield each statement. The body of a trigger has semicolons of its own."""
    begin = 0
    for token in _TOKEN.finditer(script):
        if token[0] == ";" and sqlite3.complete_statement(script[begin : token.end()]):
            yield script[begin : token.end()]
            begin = token.end()
    yield script[begin:]
