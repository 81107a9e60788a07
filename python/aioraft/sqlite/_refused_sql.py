"""The statements that the writer rejects by their text, because SQLite's authorizer cannot recognize them.

Each reason is the outcome of an entry, so neither the rules nor their messages may change.
"""

from __future__ import annotations

import functools
import re
from typing import Final

from ._date_rules import recomputes_now
from ._sql_normalization import normalised, unquoted_words

TEMPORARY: Final = "what is temporary ends when one node restarts: leave out TEMP, or use a WITH clause"

_TEMPORARY_TRIGGER: Final = re.compile(r"CREATE TRIGGER (IF NOT EXISTS )?['\"`\[]?TEMP['\"`\]]? \.", re.IGNORECASE)
"""The authorizer is given the database of the trigger's table, not that of the trigger."""

_CLOCK_IN_INDEX: Final = (
    "an index or a generated column must give the same value at all times, or the file is damaged: leave 'now' out"
)

_REFUSED_PHRASES: Final = {
    re.compile(r"\b(OR|CONFLICT|RAISE \() ROLLBACK\b"): (
        "ROLLBACK as the answer to a conflict would undo the other commands of this node's batch too: use ABORT. A "
        "command that raises is undone anyway"
    ),
    re.compile(r"(?<!\bNOT )\bDEFERRABLE INITIALLY DEFERRED\b"): (
        "a deferred constraint is checked at the end of a batch, and each node has other batches: leave out INITIALLY "
        "DEFERRED"
    ),
}


@functools.lru_cache(maxsize=128)
def is_plain(sql: str) -> bool:
    """A quick test, which nearly all statements pass: it changes no schema, and `why_refused` would find nothing."""
    capitals = sql.upper()
    return not ("ROLLBACK" in capitals or "CREATE" in capitals or "ALTER" in capitals or "DROP" in capitals)


@functools.lru_cache(maxsize=256)
def why_refused(sql: str) -> str | None:
    """Return why this statement would let the replicas diverge, or corrupt them; None if it would not."""
    statement = normalised(sql)
    if _TEMPORARY_TRIGGER.match(statement):
        return TEMPORARY
    # This finds an index or a generated column that reads the clock.
    if recomputes_now(statement):
        return _CLOCK_IN_INDEX
    # Quoted text is blanked out here, so that a phrase inside a string does not match.
    words = unquoted_words(sql)
    for phrase, reason in _REFUSED_PHRASES.items():
        if phrase.search(words):
            return reason
    return None
