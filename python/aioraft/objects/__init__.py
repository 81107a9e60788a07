"""Replicated objects: ready-made ones, and the base class `aioraft.Replicated` for your own.

```python
stock = aioraft.objects.Dict[int]()
async with aioraft.Node(..., objects={"stock": stock}):
    await stock.put("bolt", 5)
```

docs/guide/data.md has the guarantees, and docs/guide/deploying.md the rules of changes.

| module | what |
|---|---|
| `_classes` | what a class declares, and how its calls reach a log |
| `_tables`, `_watching` | rows on a replica; waiting for their changes |
| `_collections`, `_queues`, `_topics` | the ready-made objects |
| `_declarations` | which objects replicas can hold without the application's code |
"""

import importlib as _importlib
import typing as _typing

from ._classes._commands import Command, Query, QueryCall, command, query
from ._classes._replicated import Local, Replicated
from ._codec._determinism import deterministic
from ._codec._migrations import added, migration, removed, rename, retire_migrations
from ._collections._deadlines import Deadlines
from ._collections._dict import Dict
from ._collections._ready_made import Counter, List, Map, Set
from ._queues._jobs import FailedJob, Job, JobCounts, JobStatus
from ._queues._queue import Queue
from ._queues._running_job import RunningJob, current_job
from ._tables._table import Table
from ._topics._messages import Message
from ._topics._subscription import Subscription
from ._topics._topic import Topic
from ._watching._query_watch import wait_until, watch_query
from ._watching._waiting import Update, Waiters, Watch

if _typing.TYPE_CHECKING:
    from ._replica._dispatcher import ObjectsMismatch
    from ._replica._objects import Objects
else:

    def __getattr__(name: str) -> object:
        """The replica is built on this package, so its public classes are loaded when they are used."""
        if name not in ("Objects", "ObjectsMismatch"):
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        _importlib.import_module("aioraft.objects._for_binding")
        return getattr(_importlib.import_module("aioraft.objects._replica._objects"), name)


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
