"""Waiting for changes.

| module | what |
|---|---|
| `_waiting` | `Waiters` and `Limit`, with which all objects wait; `Watch` |
| `_prefixes` | finds the readers of a key or subject |
| `_query_watch` | follows the result of any query |
"""
