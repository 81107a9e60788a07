"""Locks, elections, timers and shards. All are built on `Log.claim`, and `aioraft.coordination` has their public names.

| module | what |
|---|---|
| `_calls` | the methods of nodes, groups and clients that return them |
| `_lock`, `_cross_loop_lock` | locks, semaphores and elections; holds a lock for another event loop |
| `_timer`, `_schedules`, `_last_ticks` | timers; when they tick; how long their last tick is kept |
| `_presence`, `_shards`, `_share_joining` | `Node.present`; `Node.share`; admits a process to a share |
| `_drop_in` | classes for frameworks that take locks and elections as plug-ins |
"""
