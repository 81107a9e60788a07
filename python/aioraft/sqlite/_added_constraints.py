"""Rejects an `ALTER TABLE ... ADD CONSTRAINT` whose check of the existing rows could differ between nodes (rule E17).

SQLite has this statement from 3.53 on. For that check, it calls its built-in functions instead of the writer's
replacements, so each node would read its own clock. `ADD COLUMN ... CHECK` and later writes call the replacements.
"""

from __future__ import annotations

import sqlite3
from typing import Final, NamedTuple, Protocol

from ._date_rules import DATE_FUNCTIONS, DATE_KEYWORDS
from ._deterministic_functions import why_call_refused
from ._sql_tokenizer import folded, function_calls, quoted, tokens_of, unquoted

_CLOCK_FUNCTIONS: Final = frozenset({*DATE_KEYWORDS})
"""The functions that return the current time, whatever their arguments are."""

_LOCAL_ARGUMENTS: Final = "('now', 'subsec', 'subsecond', 'localtime', 'utc')"
"""With these, a date function reads the node's clock or time zone."""

_READS_CLOCK: Final = (
    "ADD CONSTRAINT would compare the existing rows with each node's own clock: use a trigger, or rebuild the table "
    "with this CHECK"
)


class _Writer(Protocol):
    """What this module needs of the `Writer`, whose module imports this one."""

    def execute(self, sql: str, /) -> sqlite3.Cursor: ...
    def has_rows(self, sql: str, parameters: tuple[()], /) -> bool: ...


class AddedConstraint(NamedTuple):
    """A CHECK constraint that a statement adds to a table. All names are in lower case."""

    table: str
    names: list[str]
    """The tokens after ADD, without their quotes."""
    words: list[str]
    """The same tokens in upper case, with their quotes."""

    @classmethod
    def of(cls, sql: str) -> AddedConstraint | None:
        """Return None for any other statement."""
        tokens = tokens_of(sql)
        if tokens[3:4] == ["."]:
            del tokens[2:4]
        words = [token.upper() for token in tokens]
        match words:
            case ["ALTER", "TABLE", _, "ADD", "CONSTRAINT" | "CHECK", *_]:
                return cls(unquoted(tokens[2]), list(map(unquoted, tokens[4:])), words[4:])
            case _:
                return None

    def why_refused(self) -> str | None:
        """Return why the text alone shows that the nodes could disagree about a row; None if it does not."""
        called: set[str] = set()
        for call in function_calls(self.names, self.words):
            if (reason := why_call_refused(call.name, call.literals)) is not None:
                return reason
            called.add(call.name)
        has_keyword = not DATE_KEYWORDS.keys().isdisjoint(map(folded, self.words))
        if has_keyword or not _CLOCK_FUNCTIONS.isdisjoint(called) or self._passes_now():
            return _READS_CLOCK
        return None

    def why_refused_for_rows(self, writer: _Writer) -> str | None:
        """Return why the nodes could disagree about a row that the table has; None if they cannot."""
        any_row = f"SELECT 1 FROM {quoted(self.table)}"  # noqa: S608
        if (reason := self.why_refused()) is not None:
            return reason if writer.has_rows(f"{any_row} LIMIT 1", ()) else None
        if not self._date_calls():
            return None
        for _, column, *_ in writer.execute(f"PRAGMA table_xinfo({quoted(self.table)})").fetchall():
            local_row = f"{any_row} WHERE lower(CAST({quoted(column)} AS TEXT)) IN {_LOCAL_ARGUMENTS} LIMIT 1"
            if folded(column) in self.names and writer.has_rows(local_row, ()):
                return (
                    f"a row has a text such as 'now' in {column}, for which the date function of ADD CONSTRAINT would "
                    "read each node's own clock: change that row first"
                )
        return None

    def _passes_now(self) -> bool:
        """Whether a date function may get the time value 'now'. An omitted one, or 'subsec', means the same."""
        calls = self._date_calls()
        for position in calls:
            # Only `strftime` has an argument before its time value: a format, which is one token as a rule.
            format_tokens = DATE_FUNCTIONS[self.names[position]][0]
            following = self.names[position + 2 + format_tokens : position + 4 + format_tokens]
            if following[:1] == [")"] or following[format_tokens:][:1] in (["subsec"], ["subsecond"]):
                return True
        return bool(calls) and not {"'NOW'", '"NOW"'}.isdisjoint(self.words)

    def _date_calls(self) -> list[int]:
        """Return the position of the name in each call of a date function."""
        return [
            position
            for position, name in enumerate(self.names)
            if name in DATE_FUNCTIONS and self.words[position + 1 : position + 2] == ["("]
        ]
