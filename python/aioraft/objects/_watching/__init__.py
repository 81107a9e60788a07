"""How tasks wait for changes of an object.

| module | purpose |
|---|---|
| `_waiting` | `Waiters` and `Limit`, with which all objects wait, and the recent `Changes` of a `Dict` |
| `_watch` | the iterator that `Dict.watch` returns |
| `_shared_read` | one read that the watchers of a prefix share |
| `_prefix_index` | finds the readers of a key or subject |
| `_query_watch` | `watch_query` and `wait_until`, which follow the result of any query |
"""
