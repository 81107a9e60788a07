"""Replicated objects: ready-made ones, and the base class `aioraft.Replicated` for your own.

```python
stock = aioraft.objects.Dict[int]()
async with aioraft.Node(..., objects={"stock": stock}):
    await stock.put("bolt", 5)
```

docs/objects.md has the guarantees, and docs/deploying.md the rules of changes.

Inside, `_replicated` reads what a class declares, and passes calls to their `Log`; `_guarded` adds a key or a fence,
and `_traced` a span. `_signature` has the types of a method,
`_methods` the versions of a command, `_growth` estimates its memory, and `_raised` brings its exceptions to
clients. `_stored_types` and `_builds` compare the types of two builds. `_hidden` is for objects without a copy.
`_appearance` shows methods to `help` and to mocks. `_first_puts` warns of values that will come back changed.

`_dict`, `_queue` and `_ready_made` have the ready-made objects, and `_options` and `_blocking` the types of their
calls. They are built from `_table`, `_history`, `_deadlines` and `_scan`.
`_waiting` has `Waiters` and `Watch`, and `_query_watch` follows
the result of any query.

A queue has its tables in `_queue_state`, and the types of its results in `_jobs`. `_turns` decides which of its waiters
are woken, and `_job_results` waits for one job. `_consumer` is its loop, which leases jobs through `_intake`,
`_rests` after failures, and ends them through `_running_job`.

`_topic` stores `_messages`. Each `_subscription` of a process gets them from one `_feed`, which waits in the
`_audience` of a replica.

Replicas hold their values encoded (`_kept`), if `_declarations` allows it. `_collection` is their base class,
`_value_signature` reads their results, and `_caller_steps` does what needs the application's code. `_numbers` is the
arithmetic of `increment`. In the tables of other classes, `_originals` keeps the fields that a build lacks.
`_unknown_keys` reports the keys that its enum lacks.
"""

import importlib as _importlib
import typing as _typing

from .._codec._determinism import deterministic
from .._codec._migrations import added, migration, removed, rename, retire_migrations
from ._deadlines import Deadlines
from ._dict import Dict
from ._jobs import FailedJob, Job, JobCounts, JobStatus
from ._messages import Message
from ._query_watch import wait_until, watch_query
from ._queue import Queue
from ._ready_made import Counter, List, Map, Set
from ._replicated import Command, Local, Query, QueryCall, Replicated, command, query
from ._running_job import RunningJob, current_job
from ._subscription import Subscription
from ._table import Table
from ._topic import Topic
from ._waiting import Update, Waiters, Watch

if _typing.TYPE_CHECKING:
    from .._replica._objects import Objects, ObjectsMismatch
else:

    def __getattr__(name: str) -> object:
        """The replica is built on this package, so its public classes are loaded when they are used."""
        if name not in ("Objects", "ObjectsMismatch"):
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(_importlib.import_module("aioraft._replica._objects"), name)


__all__ = [
    "Command",
    "Counter",
    "Deadlines",
    "Dict",
    "FailedJob",
    "Job",
    "JobCounts",
    "JobStatus",
    "List",
    "Local",
    "Map",
    "Message",
    "Objects",
    "ObjectsMismatch",
    "Query",
    "QueryCall",
    "Queue",
    "Replicated",
    "RunningJob",
    "Set",
    "Subscription",
    "Table",
    "Topic",
    "Update",
    "Waiters",
    "Watch",
    "added",
    "command",
    "current_job",
    "deterministic",
    "migration",
    "query",
    "removed",
    "rename",
    "retire_migrations",
    "wait_until",
    "watch_query",
]
