"""The objects on a node: applies their entries, takes their snapshots, and admits their commands.

| module | what |
|---|---|
| `_applier`, `_local_backend` | connect them to the binding's replica; how the node's own calls use them |
| `_objects`, `_dispatcher` | `Objects` applies the entries; finds the method that an entry names |
| `_running_replica` | its parts that exist once the node has started |
| `_transactions`, `_drafts` | apply transactions; show other states than the present one |
| `_serving` | answers clients and operators |
| `_checks`, `_lost_changes` | digests and defects; in tests, finds commands that do not store their change |
| `_snapshot_codec`, `_staged_snapshot`, `_snapshot_mismatch` | take and restore snapshots |
| `_memory_gate`, `_eviction` | admits commands by memory; removes keys by their dates, and from caches |
| `_journal` | what entries have changed, for conflicts, earlier states and watched queries |
| `_shared_watches` | lets every replica record the changes of a watched `Dict` |
| `_object_factory` | unused objects for each run |
"""
