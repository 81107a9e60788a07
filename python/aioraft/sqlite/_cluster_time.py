"""The SQL function `cluster_time()` of a `Database`: its value in writes and reads, and where it is rejected (rule T3).

It is registered as deterministic, so that SQLite calls it once for a statement instead of once for each row. SQLite
would therefore accept it in an index, and `why_unsafe` has to reject that.
"""

from __future__ import annotations

import sqlite3
from typing import Final

from .. import Entry
from .._binding._wire._entries import RELEASE_LEVEL
from ._sql_tokenizer import tokens_of, unquoted

NAME: Final = "cluster_time"

_WITHOUT_ARGUMENTS: Final = frozenset({")", "*", "ALL", "DISTINCT", "ORDER"})
"""What follows the parenthesis of a call without arguments. None of these can begin a list of columns."""

_UNSAFE: Final = (
    "cluster_time() changes, so an index, a constraint or a generated column cannot use it: store it in a column, and "
    "compare that in your statement or in a trigger"
)


class WriteClock:
    """Gives the writer's statements the timestamp of their entry."""

    def __init__(self, writer: sqlite3.Connection) -> None:
        self.is_defined = False
        """Whether the function exists for the current entry."""
        self._writer = writer
        self._now_s = 0.0

    def begin_entry(self, entry: Entry) -> None:
        """Set the time. For an entry of 0.6.0's level the function must not exist, not even to fail (rule R2)."""
        self._now_s = entry.timestamp
        if (entry._level >= RELEASE_LEVEL) is self.is_defined:
            return
        if self.is_defined:
            # Only this method deletes a function. `create_function` would register None as its code.
            self._writer.create_window_function(NAME, 0, None)
        else:
            self._writer.create_function(NAME, 0, lambda: self._now_s, deterministic=True)
        self.is_defined = not self.is_defined


class ReadClock:
    """The time of the query that a reader runs. It must not refer to its reader, which could then never be freed."""

    __slots__ = ("now_s", "was_missed")

    def __init__(self) -> None:
        self.now_s: float | None = None
        """None at a query's first attempt, because a current time can cost a log entry."""
        self.was_missed = False
        """Set when a statement fails for lack of a time. SQLite replaces the function's exception with its own."""

    def define(self, reader: sqlite3.Connection) -> None:
        reader.create_function(NAME, 0, self._read, deterministic=True)
        reader.execute("PRAGMA trusted_schema = ON").close()  # otherwise a view could not call a Python function

    def _read(self) -> float:
        if self.now_s is None:
            self.was_missed = True
            raise LookupError
        return self.now_s


def why_unsafe(sql: str) -> str | None:
    """Return why this schema change must not call the function; None if it does not, or may.

    A default, a view, a trigger and `CREATE TABLE ... AS` are evaluated for one statement only. Any other expression of
    a table or an index must hold for as long as its row exists.
    """
    tokens = tokens_of(sql)
    words = [token.upper() for token in tokens]
    if not {"VIEW", "TRIGGER"}.isdisjoint(words[1:2]):
        return None
    # For each open parenthesis, whether it is a part of a default.
    is_in_default = [False]
    for position, word in enumerate(words):
        if word == "AS" and words[:2] == ["CREATE", "TABLE"] and len(is_in_default) == 1:
            return None
        if word == "(":
            is_call = unquoted(tokens[position - 1]) == NAME
            has_no_arguments = not _WITHOUT_ARGUMENTS.isdisjoint(words[position + 1 : position + 2])
            if is_call and has_no_arguments and not is_in_default[-1]:
                return _UNSAFE
            is_in_default.append(is_in_default[-1] or words[position - 1] == "DEFAULT")
        elif word == ")" and len(is_in_default) > 1:
            is_in_default.pop()
    return None
