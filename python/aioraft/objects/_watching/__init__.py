"""Waiting for changes.

| module | what |
|---|---|
| `_waiting` | `Waiters` and `Watch` |
| `_query_watch` | follows the result of any query |
"""
