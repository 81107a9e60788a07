"""The checks with which a `Cluster` finds replication bugs in the application's state machines and objects.

While a test runs, they only record, and call none of the application's code. All experiments run after the cluster has
closed, on new instances.

| module | job |
|---|---|
| `_checks` | defines `ClusterChecks`, which runs the checks of one cluster |
| `_history` | keeps what one replica has applied and was asked |
| `_recording` | connects a replica to its history |
| `_replica_comparison` | compares the results and states of the replicas |
| `_clock_check` | replays the log at other times |
"""
