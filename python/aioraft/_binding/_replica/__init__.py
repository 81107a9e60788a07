"""A node's copy of a log: applies entries, takes snapshots, admits commands, and compares states.

| module | what |
|---|---|
| `_replica`, `_site` | `Replica` wires a state to a core; what it knows of its node |
| `_route` | how the node's own calls use the copy |
| `_objects`, `_compared_machine` | apply entries, with and without replicated objects |
| `_contents`, `_builds` | the objects and their shapes; what each member's build knows |
| `_views`, `_former` | run a method for the callers with one shape; what only former releases need |
| `_transactions`, `_drafts` | apply transactions; show other states than the present one |
| `_serving` | answers clients and operators |
| `_checks`, `_lost_changes` | compare copies; in tests, find commands that do not store their change |
| `_snapshots`, `_snapshot_codec`, `_staged_snapshot`, `_snapshot_mismatch` | take and restore snapshots |
| `_gate`, `_upkeep` | admits commands by memory; removes keys by their dates, and from caches |
| `_journal` | what entries have changed, for conflicts, earlier states and watched queries |
| `_shared_watches` | lets every replica record the changes of a watched `Dict` |
| `_blueprint` | unused objects for each run |
"""
