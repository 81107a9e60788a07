"""How the calls of objects reach a log of the binding.

| module | what |
|---|---|
| `_object_log` | `ObjectLog`: a log as objects use it |
| `_backend` | what they need of a copy or a session, and their requests |
| `_remote_wait` | a wait at a host |
| `_shared_polling` | which of many waiting calls check again |
| `_wait_queues` | orders the transactions of this process on a hot key |
| `_transaction_context` | whether a call comes from the function of a transaction |
"""
