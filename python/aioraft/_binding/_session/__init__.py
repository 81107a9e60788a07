"""The remote route: how a process uses a log of which it has no replica.

| module | job |
|---|---|
| `_session` | `Session`: creates the driver, and sends queries to the host |
| `_key_lifetime` | how long a client's idempotency keys last |
"""
