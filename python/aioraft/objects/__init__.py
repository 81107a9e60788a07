"""Replicated objects: ready-made ones, and the base class `aioraft.Replicated` for your own.

```python
stock = aioraft.objects.Dict[int]()
async with aioraft.Node(..., objects={"stock": stock}):
    await stock.put("bolt", 5)
```

Needs `pip install 'aioraft[objects]'`. docs/objects.md has the guarantees, and says how a class may change later.

Inside, `_objects` applies log entries: it finds the command (`_methods`) that an entry names (`_headers`), and decodes
the arguments (`_values`) by the types that the class declares (`_replicated`). `_snapshot_codec` takes and restores
snapshots of the tables and the fields (`_fields`). `_caller` proposes the commands of a node, which this package knows
only as a `_replica`. If a command has several versions, it proposes the newest one that all members know. `_remote`
sends a client's commands, and `_answers` checks them on the node. `_ready_made` and `_queue` have the ready-made
objects, and `_waiting` has `Waiters` and `Watch`. `_digests` serves the comparison of the nodes' copies,
and the check of a replay. `_gate` refuses commands for which a voter has no memory, by the estimates of `_growth`.

`_table` has `Table`, and `_deadlines` has `Deadlines`. `_hints` reads annotations, `_shapes` describes the types in
them. Where msgspec does not do, `_lowering` prepares values for it, `_validation` checks arguments, `_mirrors` and
`_composite` decode, and `_records` makes the instances. `_scalars` and `_offsets` have single types, and `_weights` the
memory of models. `_raised` brings declared exceptions to clients. When types
change, `_stored_types` and `_logged_types` know with which shapes the snapshot and the log were written, and
`_conversion` refuses the values or runs their `_migrations`. `_lookup` finds what a client names. `_losses` and
`_builds` say what another build cannot hold, by its shapes and `_traits`. `_imported` converts exported values.
`_transactions` is a package of its own.

`_turns` decides which waiters of a queue are woken. `_query_watch` follows the result of any query, which `_results`
keeps current on the node. A client waits through `_remote_wait`, and `_client_waits` stands in for it on the node.
"""

import importlib as _importlib
import typing as _typing

from .._codec._migrations import migration
from ._deadlines import Deadlines
from ._query_watch import wait_until, watch_query
from ._queue import Job, Queue
from ._ready_made import Counter, Dict, List, Map, Set
from ._replicated import Command, Local, Query, QueryCall, Replicated, command, query
from ._table import Table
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
    "Job",
    "List",
    "Local",
    "Map",
    "Objects",
    "ObjectsMismatch",
    "Query",
    "QueryCall",
    "Queue",
    "Replicated",
    "Set",
    "Table",
    "Update",
    "Waiters",
    "Watch",
    "command",
    "migration",
    "query",
    "wait_until",
    "watch_query",
]
