"""`Table`: the rows of an object on a replica.

| module | what |
|---|---|
| `_table`, `_scan` | the rows; their pages |
| `_listing` | results that grow with the rows |
| `_history` | what entries have changed |
"""
