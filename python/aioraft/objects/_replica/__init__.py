"""The objects on a node: applies their entries, takes their snapshots, and admits their commands.

| folder or module | job |
|---|---|
| `_objects` | applies the entries, as the state machine `Objects` |
| `_applier` | connects `Objects` to the binding's replica |
| `_local_backend` | carries out the calls of the node's own process |
| `_dispatcher` | finds the method that an entry names |
| `_running_replica` | holds the components that exist only once the node has started |
| `_transactions` | answers the reads of transactions, and applies their commits |
| `_drafts` | shows an object in a past state, or after steps that are only tried |
| `_serving` | answers clients and operators |
| `_checks` | computes digests of the state, and logs bugs in ready-made commands |
| `_edits` | stores the values of tables that a command has changed in place |
| `_snapshot_codec` | takes and restores snapshots |
| `_staged_snapshot` | reads a snapshot in short steps, before it is installed |
| `_snapshot_mismatch` | defines the errors for a snapshot that this build cannot restore |
| `_memory_gate` | admits a command only if the voters have the memory for it |
| `_dead_letter_counts` | counts the dead-lettered jobs of all logs, for the node's status |
| `_eviction` | removes the keys whose date has come, and the oldest keys of a full cache |
| `_change_journal` | records what entries have changed, for conflicts, past states and watched queries |
| `_watch_registration` | lets every replica record the changes of a watched `Dict` |
| `_object_factory` | creates unused objects for each run of a node |
"""
