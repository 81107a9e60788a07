"""Shows ready-made objects as they were a short time ago, or as they would be after some steps of a transaction.

| module | job |
|---|---|
| `_draft` | runs an object's methods without changing the object |
| `_undo_log` | rebuilds the state that an object had after a recent entry |
| `_overlay` | provides the copy-on-write rows that both use |
"""
