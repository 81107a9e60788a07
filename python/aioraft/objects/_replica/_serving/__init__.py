"""What a replica does for clients and operators.

| module | job |
|---|---|
| `_client_queries` | answers the read-only requests of clients |
| `_entry_validation` | refuses or delays an entry that a member could not apply |
| `_lossy_overwrites` | refuses a write that would lose a field of a value from before a migration |
| `_long_polls` | serves the long polls of clients |
| `_watched_queries` | keeps the results of watched queries current |
| `_row_browsing` | shows operators the rows of an object |
"""
