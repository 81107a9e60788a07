"""Detects divergence: replicas whose states differ from each other, or a state that differs after a replay.

| module | what it does |
|---|---|
| `_state_comparison` | exchanges digests of the state with the other replicas, and reports differences |
| `_post_migration_check` | keeps requesting a comparison after a migration, until every member has answered |
| `_idle_comparison_timer` | requests a comparison when the log has gone idle |
| `_digests` | computes and compares the digests in a report |
| `_apply_failures` | compares for which entries a state machine's `apply` has raised on each node |
| `_proofs` | decides which differences between two reports prove that the states differ |
| `_digest_version` | tells a changed `state_digest` from a changed state |
| `_agreement` | finds the majority that agrees, from the replicas' announcements |
| `_quarantine` | takes a replica out of service while it differs from that majority |
| `_release_repair` | repairs a `Database` that different releases of SQLite have split |
| `_row_checks` | compares the rows of a database, one range at a time |
| `_row_scan_schedule` | chooses the next range of rows, and the time for it |
| `_paced_row_scan` | hashes a range of rows without blocking the event loop |
| `_table_differences` | remembers which tables differ from each peer's |
| `_restart_replay_check` | checks that the replay after a restart gives the same state as before |
| `_snapshot_check` | in tests, checks that a restore gives the state from which the snapshot was taken |
"""
