"""A node's copy of a log: applies entries, takes snapshots, admits commands, and compares states.

| module | what |
|---|---|
| `_replica`, `_site` | `Replica` wires a state to a core; what it knows of its node |
| `_route` | how the node's own calls use the copy |
| `_objects`, `_compared_machine` | apply entries, with and without replicated objects |
| `_blueprint`, `_fields` | unused objects for each run; their initial fields |
| `_agreement`, `_known_commands`, `_logged_types` | the commands and types of each member |
| `_catalog`, `_held` | the ready-made objects that every replica holds as bytes; one of them |
| `_views`, `_former_callers` | run their methods for callers of each shape, and of former releases |
| `_registrar`, `_orders`, `_own_classes` | add objects and shapes; switch and drop; give an object to a subclass |
| `_trials`, `_field_changes`, `_accepted` | judge a new build by the stored values, and by earlier defaults |
| `_uses` | refuses a subclass that would take away what is in use |
| `_gate`, `_admission` | refuse commands and transactions that a voter could not apply |
| `_answers`, `_lookup`, `_imported` | answer the questions of clients |
| `_client_waits`, `_results` | stand in for waiting clients; keep watched queries current |
| `_shared_watches` | lets every replica record the changes of a watched `Dict` |
| `_ledger`, `_receipts`, `_draft`, `_reader` | apply transactions, remember keys, try steps, answer reads |
| `_past`, `_overlay`, `_favour` | show earlier states; lay changes over rows; give the right of way |
| `_upkeep`, `_state` | removes keys by their dates, and from caches; what such parts see of `Objects` |
| `_browsing`, `_waiting_commands` | show objects, and the calls that wait for a build, to operators |
| `_snapshots`, `_snapshot_codec`, `_staged_snapshot` | take and restore snapshots |
| `_comparison`, `_doubt`, `_quiet` | compare the copies; ask for that after a migration, and after the last command |
| `_replay`, `_digests`, `_defects` | check that a replay gives the same state; log what our commands must not raise |
| `_lost_changes` | in tests, finds commands that change a copy of a row and do not store it |
"""
