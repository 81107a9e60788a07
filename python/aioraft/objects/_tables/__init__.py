"""`Table`: the rows of an object on a replica.

| module | purpose |
|---|---|
| `_table` | `Table`, which stores the rows |
| `_scan` | iterates over rows a page at a time |
| `_listing` | builds long query results in parts, within the memory limit |
| `_history` | the last entry that has changed each key, for transactions |
"""
