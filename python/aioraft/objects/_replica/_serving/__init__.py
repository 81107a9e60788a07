"""What a replica does for clients and operators.

| module | job |
|---|---|
| `_client_queries` | answers the read-only requests of clients |
| `_admission` | refuses or delays an entry that a member could not apply |
| `_overwrites` | refuses a write that would lose a field of a value from before a migration |
| `_client_waits` | serves the long polls of clients |
| `_watched_queries` | keeps the results of watched queries current |
| `_browsing` | shows operators the rows of an object |
"""
