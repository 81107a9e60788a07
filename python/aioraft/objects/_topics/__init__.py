"""`Topic` and its subscribers.

| module | what |
|---|---|
| `_topic`, `_messages` | its methods and tables; what it stores |
| `_subscribers` | on the replica: the feeds that wait |
| `_feed`, `_subscription` | on the caller: the one wait of a process; each of its subscribers |
"""
