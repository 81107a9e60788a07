"""The checks with which `raft_cluster` finds replication bugs in the application's state machines and objects.

While a test runs, they only record, and call none of the application's code. All experiments run at the fixture's
teardown, on new instances.

Attributes may differ for good reasons, as caches, counters and lazily built indexes do. So a difference is reported
only with evidence that it matters: see `_replica_comparison` and `_restore_check`.

| module | job |
|---|---|
| `_checks` | defines `ClusterChecks`, which runs the checks of one cluster |
| `_values` | freezes values, and finds where two of them differ |
| `_states` | lists the attributes of a state machine and of replicated objects |
| `_history` | keeps what one replica has applied and was asked |
| `_recording` | connects a replica to its history |
| `_replica_comparison` | compares the results and states of the replicas |
| `_restore_check` | compares restored instances with one that has applied the log |
| `_shared_state` | finds state that all instances share |
| `_instances` | makes and drives new instances, outside a node |
| `_behavior` | observes what an instance does with further commands and queries |
| `_isolation` | keeps the experiments from failing or blocking the test |
"""
