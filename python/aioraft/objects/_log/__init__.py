"""How the calls of objects reach a log of the binding.

| module | purpose |
|---|---|
| `_object_log` | `ObjectLog`: a log as objects use it |
| `_backend` | the interface to a replica or a session, and the requests that it takes |
| `_remote_wait` | a client's wait for changes at its host |
| `_shared_polling` | limits how many waiting calls poll at once |
| `_contention_queues` | orders the transactions of this process on a hot key |
"""
