"""A node's replica of one log: applies its entries to the state, and serves reads from that state.

The *driver* is the Rust side of a replica (`DriverHandle`). It runs Raft, and calls into these modules.

| module | what it does |
|---|---|
| `_replica` | connects a state to a driver, and serves the calls of this process and of clients |
| `_replica_context` | tells a running replica about its node and the other members |
| `_driver_hooks` | lists what the driver uses of a replica |
| `_key_outcomes` | keeps the outcomes of commands with an idempotency key |
| `_first_catch_up` | makes stale reads wait until a new replica has caught up |
| `_applier` | defines the interface of the object that applies the entries |
| `_compared_machine` | applies entries to the application's state machine, and checks it for divergence |
| `_database_applier` | does the same for a state machine with a database, without blocking the event loop |
| `_database_queries` | runs the queries of that database, the slow ones in threads |
| `_query_clock` | the cluster time that those queries see |
| `_writer_thread` | runs a checkpoint or a slow write of that database in a thread |
| `_pause_grace` | keeps a ready node ready meanwhile, and while entries wait for a snapshot |
| `_upgrades` | calls the state machine's `upgrade`, and checks whether the members allow an upgrade |
| `_scheduled_commands` | proposes the state machine's scheduled commands when they are due |
| `_machine_record` | stores whether a data directory belongs to a state machine |
| `_first_use` | keeps a newly added state machine out of the data directory until its first command |
| `_missing_machine_guard` | stops a node that lacks the state machine that its peers have |
| `_state_machine_health` | collects what the status shows about the state machines of a node |
| `_watched_queries` | runs watched queries again when the state changes, and wakes their watchers |
| `_watch_refresh` | limits the share of the event loop that watched queries take |
| `_watch_result_cache` | keeps the last answer of a watched query, if it is small or recent |
| `_client_long_polls` | serves the long polls of clients |
| `_exception_log` | logs the undeclared exceptions that no caller in this process receives |
| `_snapshots` | takes and restores snapshots |
| `_checks` | detects divergence between replicas, and after a replay |
"""
