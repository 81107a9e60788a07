"""`Database`, the state machine whose log holds SQL statements, and `Connection`, which sends them.

| runs | module | what |
|---|---|---|
| in the caller | `_connection`, `_values` | the calls; their arguments and results |
| | `_requests` | checks statements, and converts their parameters |
| | `_migrations`, `_migrator` | reads a build's migrations; runs those that the cluster lacks |
| on each node | `_machine`, `_execution` | the state machine; runs statements within the limits |
| on both | `_format`, `_errors` | the encoding of commands, results and errors |
| | `_analysis` | what a statement's text says about it |
| without a node | `_import`, `_export` | converts from and to a plain SQLite file |
"""
