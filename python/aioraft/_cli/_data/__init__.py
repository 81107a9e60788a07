"""The commands that read and write replicated objects.

| module | job |
|---|---|
| `_keys` | `aioraft get`, `put`, `delete` and `watch` |
| `_objects` | `aioraft objects` |
| `_rows` | `aioraft show` and `failed` |
| `_retry_all` | `aioraft failed --retry-all` |
| `_clear` | `aioraft clear` |
| `_switch_and_drop` | `aioraft switch` and `drop` |
| `_log` | `aioraft log` |
| `_logged_commands` | finds the commands and keys in a log entry |
| `_export` | `aioraft export` |
| `_backup_objects` | reads the objects in a backup |
| `_offline_replay` | applies the log entries in a backup without a node |
| `_export_values` | decodes stored values, and describes their schemas |
| `_import` | `aioraft import` |
| `_import_types` | converts exported values to the nodes' current types |
| `_json_lines` | parses an export file |
| `_object_kinds` | describes each ready-made class for export, import and `aioraft serve` |
"""
