"""The schema objects that `Database` rejects, whether a statement creates them or an import finds them (rule E25)."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from .._connections import OWN_PREFIX
from .._functions import DATE_FUNCTIONS, why_call_refused
from .._tables import folded
from ._errors import reworded

_BEFORE_TABLE_NAME: Final = frozenset({"TABLE", "EXISTS", "INTO", "ON", "REFERENCES", "."})


class _Call(NamedTuple):
    name: str
    literals: list[str]
    is_in_generated_column: bool


def check_schema_change(tokens: Sequence[str], words: Sequence[str]) -> None:
    """`words` are the tokens in upper case. Raises `sqlite3.NotSupportedError`."""
    names = list(map(unquoted, tokens))
    # An index, trigger or foreign key on aioraft's tables could make the node's own statements fail.
    if any(name.startswith(OWN_PREFIX) for name in names):
        raise sqlite3.NotSupportedError(f"names that begin with {OWN_PREFIX} are reserved: keep them out of the schema")
    if "TRIGGER" in words[1:2] and configures_fts5(words):
        raise sqlite3.NotSupportedError("a trigger cannot change an FTS5 setting: do that in a statement of its own")
    if "VIEW" in words[1:2]:
        return
    has_columns = "TABLE" in words[1:2] and "SELECT" not in words
    for call in _calls(names, words):
        if (reason := why_call_refused(call.name, call.literals)) is not None:
            raise sqlite3.NotSupportedError(reworded(reason))
        # SQLite's own date functions reject 'now' there at run time. Ours cannot tell from where they are called.
        if call.name in DATE_FUNCTIONS and ("INDEX" in words[1:3] or (has_columns and call.is_in_generated_column)):
            raise sqlite3.NotSupportedError(
                f"{call.name}() in an index or a generated column would corrupt it for a row with the text 'now': "
                "index the column itself and search it by range, or use substr()"
            )


def configures_fts5(words: Sequence[str]) -> bool:
    """Recognize `INSERT INTO t (t, rank)`. A rollback does not undo that in the connection."""
    for position, word in enumerate(words):
        if word == "INTO" and "(" in (head := list(map(unquoted, words[position + 1 : position + 10]))):
            target, columns = head[: head.index("(")], set(head[head.index("(") :][1:4])
            if "rank" in columns and not columns.isdisjoint(target):
                return True
    return False


def _calls(names: Sequence[str], words: Sequence[str]) -> Iterator[_Call]:
    open_calls: list[_Call] = []
    for position, word in enumerate(words):
        if word == "(":
            name = "" if words[position - 2] in _BEFORE_TABLE_NAME else names[position - 1]
            is_inside = bool(open_calls) and open_calls[-1].is_in_generated_column
            open_calls.append(_Call(name, [], is_inside or words[position - 1] == "AS"))
        elif open_calls and word == ")":
            yield open_calls.pop()
        elif open_calls and word[0] in "'\"" and words[position - 1] == ",":
            open_calls[-1].literals.append(names[position])


def unquoted(token: str) -> str:
    """Return a name or a string without its quotes, in lower case."""
    if token[0] == "[":
        return folded(token[1:-1])
    return folded(token[1:-1].replace(2 * token[0], token[0]) if token[0] in "'\"`" else token)
