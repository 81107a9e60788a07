"""The data that passes between Python and the driver (the Rust side), and between the Python sides of nodes and
clients.

| module | what it does |
|---|---|
| `_entries` | defines the kinds of log entries |
| `_keys` | encodes an idempotency key, and tells a retry from another request |
| `_digest_reports` | encodes the entry in which a node reports the digests of its state |
| `_row_checks` | defines the messages with which replicas compare the rows of their databases |
| `_host_info_queries` | encodes the queries that a client sends its host about that node |
| `_outcomes` | encodes results and errors for clients, and decodes them there |
| `_declared_errors` | lets the exceptions that `raises=` declares reach a client with their own class |
| `_remote_tracebacks` | sends a client the frames of an undeclared exception |
| `_first_calls` | encodes the outcome of the first command with an idempotency key, for its retries |
| `_watched_result` | defines the answer to a watched query |
| `_in_process_result_copy` | copies a result within a process, with its original classes |
| `_version_reports` | defines a replica's report on the next version upgrade |
| `_status` | defines `Status` and `GroupInfo`, and builds them from the driver's data |
| `_members` | defines `MemberInfo`, and builds it from a status |
| `_metrics` | defines `Metrics`, and builds it from the driver's data |
| `_inventory_rows` | defines the rows in which a node lists its objects, timers and builds for operators |
| `_admin` | defines the error of an operator's request |
| `_moved` | defines the error of a replica that has moved to another node |
"""
