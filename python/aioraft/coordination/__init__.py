"""Locks, elections and timers: what `Node.lock`, `semaphore`, `election`, `every` and `cron` return.

`DistributedLock` and `LeaderElection` are classes for frameworks that take locks and elections as plug-ins.

Inside, `_calls` has those methods of `Node`, `_lock` has locks, semaphores and elections, `_timer` and `_schedules` the
timers, and `_drop_in` the plug-in classes. All are built on `Log.claim`. So are `_presence` and `_shards`, for
`Node.present` and `Node.share`. `_joining` admits a process to a share, `_last_ticks` says how long a timer's tick is
kept, and `_holder` holds a lock for another event loop.
"""

from .._binding._coordination._drop_in import DistributedLock, LeaderElection, LeadershipChecker, LeaderTask
from .._binding._coordination._lock import Election, Grant, Leader, LeaderChanges, Lock
from .._binding._coordination._presence import Attendance, Presence, PresenceChanges, Present
from .._binding._coordination._shards import Owner, Shard
from .._binding._coordination._timer import Missed, Tick, Timer
from .._binding._log._claims import LockHolder

__all__ = [
    "Attendance",
    "DistributedLock",
    "Election",
    "Grant",
    "Leader",
    "LeaderChanges",
    "LeaderElection",
    "LeaderTask",
    "LeadershipChecker",
    "Lock",
    "LockHolder",
    "Missed",
    "Owner",
    "Presence",
    "PresenceChanges",
    "Present",
    "Shard",
    "Tick",
    "Timer",
]
