"""A replicated state in a SQLite file: `SQLiteStateMachine`. docs/guide/sqlite.md builds a service on it.

It uses Python's `sqlite3`.
"""

# | module | what |
# |---|---|
# | `_machine` | the public class |
# | `_store` | its open database, which combines the following parts |
# | `_transactions` | runs commands and migrations, and tells their results from local failures |
# | `_configuration` | adapts the statements of `configure` |
# | `_wal` | checkpoints and syncs |
# | `_readers`, `_watchdog` | the read-only connections of all threads; interrupts a query on the event loop |
# | `_callbacks` | keeps the exceptions that `sqlite3` discards |
# | `_connections` | `self.db`: what it refuses, so that a command cannot escape from its transaction |
# | `_functions` | SQL's clock, and the functions whose values differ between nodes |
# | `_statements` | reads the text of SQL |
# | `_tables`, `_row_scans` | what replicas compare; hashes that for the consistency check |
# | `_copies` | copies a database for a snapshot, for a restore, and for a comparison |

from ._machine import SQLiteStateMachine

__all__ = ["SQLiteStateMachine"]

SQLiteStateMachine.__module__ = __name__
