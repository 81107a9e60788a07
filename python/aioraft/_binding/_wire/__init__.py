"""What passes between Python and the core, and between Python peers.

| module | what |
|---|---|
| `_entries`, `_digest_reports` | the kinds of entries; the one in which a node reports the digests of its state |
| `_queries`, `_outcomes` | what a client asks its host about that node; results and errors for clients |
| `_idempotency_cache` | what became of the first command with an idempotency key |
| `_query_result`, `_result_pickles` | a watched answer; copies of a result that keep its classes |
| `_versions` | what a copy knows about the next upgrade of its version |
| `_declared_errors` | brings the exceptions that `raises=` declares to clients as themselves |
| `_status`, `_members`, `_metrics` | the core's raw data, as the results of methods |
| `_inventory_rows` | what a node lists for operators |
| `_admin`, `_moved` | the errors of operators' requests, and of a copy that has moved |
"""
