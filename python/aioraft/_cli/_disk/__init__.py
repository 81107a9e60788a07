"""The commands for data directories and backups.

| module | job |
|---|---|
| `_backup` | `aioraft backup` and `restore` |
| `_point_in_time_backup` | the options of a point-in-time backup, and its request |
| `_data_dir` | `aioraft inspect` |
| `_recover` | `aioraft recover` |
| `_running_members` | checks that no member is running before a recovery |
| `_database_damage`, `_database_check` | checks the SQLite database in a data directory; the result |
| `_state_machine_repair` | `aioraft repair` and `replay` |
| `_file_ownership` | gives the files that root creates to the directory's owner |
"""
