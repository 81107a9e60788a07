"""The commands that read and write objects. The modules in this table only serve them.

| module | what |
|---|---|
| `_json_lines`, `_kinds` | values as JSON; the ready-made classes |
| `_retry_all` | `aioraft failed --retry-all` |
| `_backup_objects`, `_offline` | the objects in a backup; applies its tail without a node |
| `_logged_commands` | the commands and keys in an entry |
| `_export_values`, `_import_types` | the types in an exported file |
"""
