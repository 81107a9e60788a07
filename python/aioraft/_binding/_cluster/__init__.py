"""Nodes, clients, groups and workers: how they start, find their members, and close.

| module | what |
|---|---|
| `_node`, `_client`, `_groups` | `Node`; `Client`; groups, which are further logs on the same nodes |
| `_workers` | `Node.from_env`: one node for all processes of an application on a machine |
| `_endpoint_file` | what that node publishes in its data directory, for other workers and the command line |
| `_inventory` | lists the timers of a node, and what its appliers describe, for operators |
| `_env_settings` | the environment variables of `Node.from_env` and `aioraft serve` |
| `_calls`, `_changes` | the methods that `Node`, `Client` and `Group` share; those of `Node` that change the members |
| `_startup`, `_split_brain_guard` | how a node binds its address, gets its id, and avoids a second cluster |
| `_restored_directory`, `_moved_directory` | the checks of a directory that was restored; of one that was copied or moved |
| `_state_machine_check` | refuses a node without a state machine in the directory of one |
| `_state_folder` | the folder that a state machine gets for its database |
| `_backup_replay` | opens a backup in a state machine, without a node |
| `_build_acceptance` | when the members begin to count a node that has started |
| `_failure_log` | logs a failure once, however often the node starts again |
| `_voter_policy`, `_removed_node` | `voters=`, and how a node hands its votes over; how a removed node sets its files aside |
"""
