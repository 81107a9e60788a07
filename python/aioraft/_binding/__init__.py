"""The binding layer: Raft for asyncio. Nodes, clients, workers, groups, proposals, commits, state machines and locks.

The logic of replicated objects, transactions and stored types is in `aioraft.objects`, which is built on interfaces of
this package, mainly `_replica._applier` and `_log._object_request_hooks` (docs/contributing/source-guide.md has all).
Only `_objects_layer` imports it.

Start reading at `_cluster/_node` and `_log/_log`. `Node` passes most of its work to the *driver*: the class
`DriverHandle` of the Rust extension module `aioraft._core`, which runs Raft for one log. A folder imports only those
below it, and its `__init__.py` lists its modules.

| folder or module | what it does |
|---|---|
| `_cluster` | starts and closes nodes, clients, groups and workers, and finds their members |
| `_objects_layer` | loads `aioraft.objects` for a node or client that needs it |
| `_replica` | runs this node's replica of a log: the local route to that log |
| `_session` | reaches a log through a session on another node: the remote route |
| `_coordination` | provides locks, elections, timers and shards |
| `_log` | defines `Log`, through which all of these propose, read, wait and claim locks |
| `_background` | runs the loops that call the application's handlers |
| `_memory` | measures and limits the memory of the process and of the voters |
| `_wire` | defines the data that passes between Python and the driver, and between processes |
| `_compat` | translates the formats of earlier releases |
| `_codec` | encodes values by their declared types, such as results and exceptions for clients |
| `_runtime` | provides clocks, randomness, threads and helpers for the event loop |
| `_config` | defines the settings, and checks IDs, addresses, names and paths |
| `_state_machine` | defines the base class of an application's state, and checks its subclasses |
| `_paths` | expands `~` in paths, and refuses unexpanded variables |
| `_embedded_database` | defines what a node needs of an embedded database |
| `_durations` | parses durations with a unit, in variables, files and options |
| `_hook_detection` | inspects the functions that an application provides |
| `_input_copies` | copies the mutable input of a call that may wait |
| `_result_shapes` | says how each class is copied in a result of `apply` or `query` |
| `_local_faults` | decides which exceptions of `apply` are faults of the host, and so stop the node |
| `_usage_warnings` | issues warnings at the application's line |
| `_shortages` | recognizes a temporary lack of threads or file descriptors |
| `_errors` | defines the public exceptions |
| `_pickled_fields` | loads the pickles of values that have gained fields since |
| `_system` | holds the code that differs between operating systems |
"""
