"""The remote route: how a process uses a log of which it has no copy.

| module | what |
|---|---|
| `_session` | `Session`: makes the core, and asks the host |
| `_key_lifetime` | how long a client's idempotency keys last |
"""
