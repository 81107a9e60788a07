"""What a running node or client does while the members' builds differ: it announces, checks, proposes and waits.

Nothing here is replicated, and no entry's effect depends on it. It decides only which entries are proposed.

| module | job |
|---|---|
| `_rollout` | creates the other components for one log, and passes them its events |
| `_announcer` | proposes this node's announcement |
| `_member_builds` | finds the members that a command waits for, and what they have announced |
| `_compatibility` | accepts or refuses this build |
| `_dry_run` | reads the stored values with a new schema, before that enters the log |
| `_ambiguous_defaults` | finds the fields whose default for older values is unclear |
| `_renamed_objects` | finds a new object that looks like a renamed one |
| `_startup_warnings` | logs likely mistakes in an accepted build |
| `_planner` | decides what to propose next, as a pure function |
| `_registrar` | proposes what the planner has decided, and holds commands back until it is applied |
| `_negotiator` | chooses the version of a command, and shows operators the calls that wait |
| `_shared_registry_state` | holds the state that the logs of one node share |
| `_session_type_ids` | negotiates a client's types with its host |
| `_held_command_queue` | holds a client's commands back, in their order, during that negotiation |
"""
