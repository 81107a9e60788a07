"""The local route: a node's copy of a log.

| module | what |
|---|---|
| `_replica`, `_site` | `Replica` wires a state to a core; what it knows of its node |
| `_applier` | the interface of what applies the entries |
| `_compared_machine` | the applier of an application's state machine |
| `_database_machine`, `_database_queries` | keep the loop responsive if it has a database: for writes, for reads |
| `_writer_thread` | runs that database's checkpoints and slow writes |
| `_result_copies` | encodes its results in time, if it runs beside objects |
| `_upgrades` | calls its `upgrade`, and says whether the members allow an upgrade |
| `_schedule` | proposes its scheduled commands |
| `_machine_record`, `_machine_guard` | whether a directory has a state machine; stops a node that lacks its peers' |
| `_machine_health` | collects what the status shows about the state machines of a node |
| `_watched_questions`, `_refresh_rounds` | keeps its watched answers current; paces that, also for objects |
| `_client_waits` | stands in for the clients that wait for news |
| `_snapshots` | takes and restores snapshots |
| `_checks` | compares copies, and checks a replay |
| `_outdated` | hides a state machine whose copy has ended |
"""
