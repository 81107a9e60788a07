"""`Database`, the state machine whose log holds SQL statements, and `Connection`, which sends them.

| runs | module | what |
|---|---|---|
| in the caller | `_connection`, `_values` | the calls; their arguments and results |
| | `_follow`, `_follow_queries` | the iterator of `follow`, and the reads that its instances share; their SQL |
| | `_row_types` | converts rows for `row=` |
| | `_requests` | checks statements, and converts their parameters |
| | `_dumps` | recognizes a dump that needs foreign keys off, and its statements that are left out |
| | `_migrations`, `_migrator` | reads a build's migrations; runs the pending ones |
| | `_migration_backoff` | delays the retry of a slow migration that has failed |
| | `_migration_history` | reads what happened before: aioraft's and other tools' migrations, and rows |
| | `_migration_dry_run` | tries them on a scratch database, while a member lacks the `Database` |
| | `_migration_timeout` | decides how long `migrate` waits |
| on each node | `_machine`, `_execution` | the state machine; runs statements within the limits |
| | `_migration_status` | the latest, running and failed migration, for the status |
| | `_foreign_keys` | runs the cascades of a write that drops a table, and checks its foreign keys |
| | `_rebuilt_counters` | keeps the counter of AUTOINCREMENT through a rebuild |
| | `_trigger_targets` | the tables to check for the highest rowid |
| | `_fts3_indexes` | protects FTS3 and FTS4 indexes from the length limit |
| | `_virtual_table_state` | resets what R-trees and full-text tables keep in the connection |
| | `_read_memory_guard` | interrupts a read that would exhaust the memory |
| | `_placeholder_warning` | suppresses a false warning of Python 3.12 about `?1` |
| | `_slow_log`, `_redaction` | logs slow requests; removes the values from their SQL |
| | `_customization` | rejects the application's functions, adapters and settings |
| on both | `_format`, `_errors` | the encoding of commands, results and errors |
| | `_statement_analysis`, `_schema_rules` | what a statement's text says about it; the schemas that are rejected |
| | `_bug_workarounds` | rewrites statements that trigger bugs in SQLite |
| without a node | `_import`, `_export` | converts from and to a plain SQLite file |
"""
