"""Finds copies that differ: between nodes, and after a replay.

| module | what |
|---|---|
| `_state_comparison`, `_post_migration_check`, `_idle_check` | compare the copies; ask for that after a migration, and after the last command |
| `_digests` | computes and compares the parts of their reports |
| `_apply_failures` | compares for which entries a state machine's `apply` has raised |
| `_readiness` | fails `/readyz` on a node whose `apply` has raised where the majority's has not |
| `_row_checks` | compares the rows of a database, with the following three |
| `_pass_schedule`, `_paced_scan`, `_table_differences` | choose the next range; read it; remember what differs |
| `_replay_check` | checks that a replay gives the same state |
| `_snapshot_check` | in tests, checks that a restore gives the state of its snapshot |
"""
