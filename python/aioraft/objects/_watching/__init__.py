"""Waiting for changes.

| module | what |
|---|---|
| `_waiting` | `Waiters` and `Limit`, with which all objects wait; `Changes` |
| `_watch`, `_shared_read` | `Watch`, and the read that the watchers of one prefix share |
| `_prefixes` | finds the readers of a key or subject |
| `_query_watch` | follows the result of any query |
"""
