"""Locks, elections, timers, presence and shards. `aioraft.coordination` exports their public names.

All are built on `Log.claim`. A *claim* is one request for a named lock in the cluster's lock table, first waiting and
then holding it under a lease.

| module | what it does |
|---|---|
| `_calls` | has the methods of nodes, groups and clients that return these objects |
| `_lock` | implements locks, semaphores and elections |
| `_drop_in` | wraps them for frameworks that take locks and elections as plug-ins |
| `_async_lock_on_sync_node` | holds a blocking node's lock for a task in another event loop |
| `_timer` | implements `Node.every` and `Node.cron` |
| `_schedules` | computes when a timer ticks |
| `_tick_retention` | decides how long the cluster keeps a timer's last tick |
| `_presence` | implements `Node.present` and `Node.presence` |
| `_shards` | implements `Node.share` |
| `_shard_join_throttle` | keeps a crashing process from joining a share many times |
"""
