"""A replicated state in a SQLite file: `SQLiteStateMachine`. docs/guide/sqlite.md builds a service on it.

It overrides only public methods of `StateMachine`, and uses Python's `sqlite3`.
"""

# | module | what |
# |---|---|
# | `_machine` | the class, and its transactions |
# | `_connections` | `self.db`: what it refuses, so that a command cannot escape from its transaction |
# | `_functions` | SQL's clock, and the functions whose values differ between nodes |
# | `_statements` | reads the text of SQL |
# | `_copies` | copies a database for a snapshot, for a restore, and for a comparison |

from ._machine import SQLiteStateMachine

__all__ = ["SQLiteStateMachine"]

SQLiteStateMachine.__module__ = __name__
