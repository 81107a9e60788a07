"""A replicated log, as this process uses it. Start reading at `_log`.

| module | job |
|---|---|
| `_log` | `Log`: proposes, reads, waits and acquires locks, and retries when a replica moves |
| `_proposal` | a write before and after it is encoded: `Request` and `Proposal` |
| `_object_request_hooks` | the steps of a write that the objects layer provides |
| `_slow_path` | everything that a write may have to wait for before it is submitted |
| `_backpressure` | waits while too many proposals are pending |
| `_route` | what a log needs of a local replica, or of a session on another node |
| `_group_log` | the log of a group, which switches between these two kinds of route |
| `_typed_results` | converts a state machine's result to the type that its caller names |
| `_version_gate` | holds back the calls that need a version of the state machine, and requests the upgrade |
| `_commits` | the iterator over applied entries |
| `_cluster_tracker` | notices that a reader's position is from a cluster that its client has left |
| `_query_watch` | the iterator over the results of a query |
| `_subscription_start` | where an iteration "from now on" begins, and the writes that wait for that |
| `_leadership` | the iterators over leaders and terms; work that runs on the leader |
| `_claims` | acquires and renews locks |
| `_fences` | turns `holding=`, and the locks around a write, into the fences of its command |
| `_lock_bodies` | warns of a task that waits for a lock that it holds |
| `_lock_holder_waits` | waits until the holders of a lock change |
"""
