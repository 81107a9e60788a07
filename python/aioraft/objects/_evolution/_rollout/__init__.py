"""What a running node or client does while the members' builds differ: it announces, judges, proposes and waits.

Nothing here is replicated, and no entry's effect depends on it. It decides only which entries are proposed.

| module | what |
|---|---|
| `_rollout` | puts the others together for one log, and passes them its events |
| `_announcer`, `_members` | writes this node's announcement; what the members have announced, and which of them count |
| `_compatibility`, `_dry_run`, `_defaults` | accepts or refuses this build; tries it on the stored values; checks its defaults |
| `_startup_warnings` | what an accepted build is warned of |
| `_planner`, `_registrar` | what to propose next, as a pure function; proposes it, and holds commands back until then |
| `_negotiator`, `_waiting_commands` | in which version a command may be proposed; shows operators the calls that wait |
| `_node_registries` | what the logs of one node share |
| `_session_type_ids`, `_command_order` | how a client agrees on its types with its host; its commands that wait for that |
"""
