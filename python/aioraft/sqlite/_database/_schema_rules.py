"""The schema objects that `Database` rejects, whether a statement creates them or an import finds them (rule E25)."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence

from .._connections import OWN_PREFIX
from .._date_rules import is_recomputed_date
from .._deterministic_functions import why_call_refused
from .._sql_tokenizer import function_calls, unquoted
from ._errors import reworded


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
    for call in function_calls(names, words):
        if (reason := why_call_refused(call.name, call.literals)) is not None:
            raise sqlite3.NotSupportedError(reworded(reason))
        if is_recomputed_date(call):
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
