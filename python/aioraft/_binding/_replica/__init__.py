"""The local route: a node's copy of a log.

| module | what |
|---|---|
| `_replica`, `_replica_context` | `Replica` wires a state to a core; what it knows of its node |
| `_applier` | the interface of what applies the entries |
| `_compared_machine` | the applier of an application's state machine |
| `_database_machine`, `_database_queries` | keep the loop responsive if it has a database: for writes, for reads |
| `_writer_thread` | runs that database's checkpoints and slow writes |
| `_result_copies` | encodes its results in time, if it runs beside objects |
| `_upgrades` | calls its `upgrade`, and says whether the members allow an upgrade |
| `_scheduled_commands` | proposes its scheduled commands |
| `_machine_record`, `_missing_machine_guard` | whether a directory has a state machine; stops a node that lacks its peers' |
| `_machine_health` | collects what the status shows about the state machines of a node |
| `_watched_queries`, `_watch_refresh` | keeps its watched answers current; paces that, also for objects |
| `_client_waits` | stands in for the clients that wait for news |
| `_snapshots` | takes and restores snapshots |
| `_checks` | compares copies, and checks a replay |
| `_stale_read_guard` | hides a state machine whose copy has ended |
"""
