"""A log, as this process uses it.

| module | what |
|---|---|
| `_log` | `Log`: sends, reads, waits and claims, and repeats what a replaced core has ended |
| `_slow_path` | all for which a request may have to wait before it is proposed |
| `_route` | what a log needs of a copy or a session |
| `_backend` | what it asks of the objects layer, for a request that is not bytes |
| `_group_log` | the log of a group, which changes between these two |
| `_backpressure` | waits while too much is pending |
| `_claims`, `_fences` | acquires and renews locks; turns `holding=` into the fence of a command |
| `_commits`, `_leadership` | the iterators of these names; work on the leader |
| `_query_watch` | the iterator over the answers to a question |
| `_version_gate` | holds back the calls that need a version of the state machine, and requests the upgrade |
| `_subscription_start` | where an iteration "from now on" begins, and the writes that wait for that |
| `_holder_waits` | the waits for the holders of a lock |
| `_typed_results` | gives the result of a state machine the type that its caller names |
"""
