"""`Topic` and its subscribers.

| module | purpose |
|---|---|
| `_topic` | the commands, queries and tables of `Topic` |
| `_messages` | messages, positions, subjects and pages |
| `_replica_listeners` | on the replica: the feeds that wait for messages |
| `_feed` | on the caller: fetches the messages for all subscribers of a process |
| `_subscription` | on the caller: the iterator of one subscriber |
"""
