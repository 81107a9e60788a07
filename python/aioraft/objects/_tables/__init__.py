"""`Table`: the rows of an object on a replica.

| module | purpose |
|---|---|
| `_table` | `Table`, which stores the rows |
| `_scan` | iterates over rows a page at a time |
| `_large_results` | builds long query results in parts, within the memory limit |
| `_key_change_history` | the last entry that has changed each key, for transactions |
"""
