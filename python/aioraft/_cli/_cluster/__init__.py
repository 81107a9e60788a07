"""The commands that show and change a running cluster.

| module | job |
|---|---|
| `_members` | `aioraft status`, `members`, `snapshot`, `transfer`, and the membership changes |
| `_clients` | `aioraft clients` |
| `_drain` | `aioraft drain` |
| `_groups` | `aioraft groups` |
| `_locks` | `aioraft locks` |
| `_revive_group` | `aioraft revive` |
| `_top` | `aioraft top` |
| `_keyboard` | reads single keys for `aioraft top` |
| `_peer_status` | sends a request to all peers of a node |
"""
