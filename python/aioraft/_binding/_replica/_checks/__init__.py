"""Finds copies that differ: between nodes, and after a replay.

| module | what |
|---|---|
| `_comparison`, `_doubt`, `_quiet` | compare the copies; ask for that after a migration, and after the last command |
| `_raised` | compares for which entries a state machine's `apply` has raised |
| `_replay` | checks that a replay gives the same state |
| `_snapshot_check` | in tests, checks that a restore gives the state of its snapshot |
"""
