"""The binding layer: Raft for asyncio. Nodes, clients, workers, groups, proposals, commits, state machines and locks.

It does not know what a replicated object, a transaction or a stored type is. Those are in `aioraft.objects`, which is
built on two interfaces of this package: `_replica._applier` and `_log._backend`. Only `_objects_layer` imports it.

Start reading at `_cluster/_node` and `_log/_log`. `Node` passes most of its work to the core: the class
`DriverHandle` of the extension module `aioraft._core`. A folder imports only those below it, and its `__init__.py`
lists its modules.

| folder or module | what |
|---|---|
| `_cluster` | nodes, clients, groups and workers: how they start, find their members, and close |
| `_replica`, `_session` | the two routes to a log: this node's copy, and a session on a node that has one |
| `_coordination` | locks, elections, timers and shards |
| `_log` | `Log`, through which all of these propose, read, wait and claim |
| `_background`, `_memory` | loops that run handlers; the memory of the process and of the voters |
| `_wire` | what passes between Python and the core, and between Python peers |
| `_compat`, `_codec` | the forms that former releases use; the encoding of results and exceptions for clients |
| `_runtime`, `_system` | clocks, randomness, threads and the event loop; what differs between systems |
| `_config`, `_state_machine`, `_errors` | settings; the base class of an application's state; the public exceptions |
| `_durations` | durations with a unit, in variables, files and options |
| `_database` | what a node needs of an embedded database to keep its loop responsive |
| `_shortages` | recognizes a passing lack of threads or file descriptors |
| `_local_faults` | which exceptions of `apply` stop the node, as faults of its machine |
| `_usage_warnings` | warnings at the line of the application |
| `_objects_layer` | loads the objects for a node or client that needs them |
"""
