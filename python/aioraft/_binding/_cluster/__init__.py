"""Nodes, clients, groups and workers: how they start, find their cluster, and close.

| module | what it does |
|---|---|
| `_node` | defines `Node`, a member of a cluster |
| `_client` | defines `Client`, which uses a cluster without being a member |
| `_groups` | runs groups, which are further Raft logs on the same nodes |
| `_workers` | implements `Node.from_env`: one node for all processes of an application on a machine |
| `_calls` | has the methods that `Node`, `Client` and `Group` share |
| `_changes` | has the methods and classes for membership changes |
| `_env_names` | lists the environment variables, and finds misspelled ones |
| `_env_settings` | parses their values for `Node.from_env`, `aioraft serve` and the other commands |
| `_endpoint_file` | publishes the addresses of a worker's node in its data directory |
| `_startup` | binds a node's address, and gets its ID from the seed nodes |
| `_targets` | names one of the nodes behind a DNS name |
| `_split_brain_guard` | asks other nodes whether they have a cluster, so that no second one forms |
| `_restored_directory` | checks the first start of a directory that was restored from a backup |
| `_copied_directory_guard` | keeps a copy of a data directory from replacing its original |
| `_default_directory` | names the default data directory, and its substitute during a test run |
| `_missing_state_machine_check` | refuses to start a node that lacks its directory's state machine |
| `_rollback_snapshots` | takes the snapshots of a node whose added state machine can still be rolled back |
| `_replaced_database_check` | refuses to start another state machine on the log of a `Database` |
| `_state_machine_folder` | creates and locks the folder for a state machine's database |
| `_inherited_databases` | finds SQLite files that a forked child must not open again |
| `_voter_policy` | checks `voters=` and related settings, and hands a closing node's votes over |
| `_removed_node_archive` | moves a removed node's files away, so that it can rejoin |
| `_failure_log` | logs a repeated failure of a worker's node only once |
| `_public_errors` | keeps the text of the application's exceptions out of probes and the dashboard |
| `_inventory` | lists a node's members and timers for operators, with the rows that its appliers add |
| `_backup_replay` | restores a backup into a state machine, without a node |
"""
