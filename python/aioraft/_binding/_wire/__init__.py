"""What passes between Python and the core, and between Python peers.

| module | what |
|---|---|
| `_entries`, `_headers`, `_levels` | the kinds of entries; how one names its command; which release knows that |
| `_notes`, `_transactions` | the entries in which nodes describe themselves; those of transactions |
| `_catalog`, `_expiry`, `_ranges` | the entries of the catalog; dates as a `ttl`; the ranges that reads cover |
| `_questions`, `_outcomes` | what a client asks its host; results and errors for clients |
| `_declared_errors` | brings the exceptions that `raises=` declares to clients as themselves |
| `_status`, `_members`, `_metrics` | the core's raw data, as the results of methods |
| `_contents` | objects, timers, builds and rows, as operators see them |
| `_admin`, `_moved` | the errors of operators' requests, and of a copy that has moved |
"""
