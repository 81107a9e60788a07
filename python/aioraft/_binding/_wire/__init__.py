"""What passes between Python and the core, and between Python peers.

| module | what |
|---|---|
| `_entries`, `_reports` | the kinds of entries; the one in which a node reports the digests of its state |
| `_questions`, `_outcomes` | what a client asks its host about that node; results and errors for clients |
| `_first_calls` | what became of the first command with an idempotency key |
| `_answers`, `_pickles` | a watched answer; copies of a result that keep its classes |
| `_versions` | what a copy knows about the next upgrade of its version |
| `_declared_errors` | brings the exceptions that `raises=` declares to clients as themselves |
| `_status`, `_members`, `_metrics` | the core's raw data, as the results of methods |
| `_contents` | what a node lists for operators |
| `_admin`, `_moved` | the errors of operators' requests, and of a copy that has moved |
"""
