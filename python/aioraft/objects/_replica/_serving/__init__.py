"""What a replica does for clients and operators.

| module | what |
|---|---|
| `_client_queries`, `_admission` | answer questions; refuse what a voter could not apply |
| `_overwrites` | refuses a write that would lose a field of a value from before a migration |
| `_client_waits`, `_watched_queries` | find the news for which clients wait; keep watched queries current |
| `_browsing` | shows operators the rows of an object |
"""
