"""The rule that no row may have the highest rowid. After it, SQLite picks rowids at random, and replicas would diverge.

There are two checks for it:

- The writer of every `SQLiteStateMachine` looks at the last inserted rowid after each statement. That needs no query,
  but misses an UPDATE, a trigger's INSERT, and an earlier row of the same statement.
- `Database` also looks the rowid up in each changed table, and its import does so in all tables.

Which check rejects a statement, and with what message, is the outcome of an entry. So neither can replace the other
while an earlier release may apply the same log.
"""

from __future__ import annotations

import functools
import sqlite3
from typing import Final

from ._sql_tokenizer import quoted

ROWID_MAX: Final = 2**63 - 1

_ROWID_AND_REASON: Final = f"the rowid {ROWID_MAX}, after which SQLite chooses at random"


@functools.lru_cache(maxsize=256)
def rowid_lookup(table: str) -> str:
    """Return a query that takes a rowid, and finds a row if the table has it. It fails for a table WITHOUT ROWID."""
    return f"SELECT 1 FROM {quoted(table)} WHERE _rowid_ = ?"  # noqa: S608


def last_rowid_error() -> sqlite3.NotSupportedError:
    """Return the error of the first check: a statement has just inserted the highest rowid."""
    return sqlite3.NotSupportedError(f"after the rowid {ROWID_MAX}, SQLite chooses at random: use a lower one")


def changed_table_error(table: str) -> sqlite3.NotSupportedError:
    """Return the error of the second check: a write has left the highest rowid in `table`."""
    return sqlite3.NotSupportedError(f"{table} would have {_ROWID_AND_REASON}: use a lower one")


def imported_table_error() -> sqlite3.NotSupportedError:
    """Return the error for an imported table that has the highest rowid."""
    return sqlite3.NotSupportedError(f"it has {_ROWID_AND_REASON}")
