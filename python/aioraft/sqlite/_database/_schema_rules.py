"""The schema objects that `Database` rejects, whether a statement creates them or an import finds them (rule E25)."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence

from .._connections import RESERVED_PREFIX
from .._date_rules import is_recomputed_date
from .._deterministic_functions import why_call_refused
from .._sql_tokenizer import function_calls, unquoted
from ._errors import reworded


def check_schema_change(tokens: Sequence[str], words: Sequence[str]) -> None:
    """Raise `sqlite3.NotSupportedError` if a schema change uses a reserved name, or SQL that cannot be replicated.

    `words` are the tokens in upper case.
    """
    names = list(map(unquoted, tokens))
    # An index, trigger or foreign key on aioraft's tables could make the node's own statements fail.
    if any(name.startswith(RESERVED_PREFIX) for name in names):
        raise sqlite3.NotSupportedError(
            f"names that begin with {RESERVED_PREFIX} are reserved: keep them out of the schema"
        )
    if "TRIGGER" in words[1:2] and configures_fts5(words):
        raise sqlite3.NotSupportedError("a trigger cannot change an FTS5 setting: do that in a statement of its own")
    # A view may call any function, for reads. The writer still rejects such a call if a write reaches it.
    if "VIEW" in words[1:2]:
        return
    for call in function_calls(names, words):
        # This rejects calls whose values differ between nodes, such as `random()` or a date with 'localtime'.
        reason = why_call_refused(call.name, call.literals)
        if reason is not None:
            raise sqlite3.NotSupportedError(reworded(reason))
        if is_recomputed_date(call):
            raise sqlite3.NotSupportedError(
                f"{call.name}() in an index or a generated column would corrupt it for a row with the text 'now': "
                "index the column itself and search it by range, or use substr()"
            )


def configures_fts5(words: Sequence[str]) -> bool:
    """Whether the statement has an `INSERT INTO t (t, rank)`, which changes a setting of an FTS5 table.

    A rollback does not undo that in the connection.
    """
    for position, word in enumerate(words):
        if word != "INTO":
            continue
        following = list(map(unquoted, words[position + 1 : position + 10]))
        if "(" not in following:
            continue
        parenthesis = following.index("(")
        target = following[:parenthesis]
        columns = set(following[parenthesis + 1 : parenthesis + 4])
        if "rank" in columns and not columns.isdisjoint(target):
            return True
    return False
