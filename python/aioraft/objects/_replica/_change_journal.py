"""`Journal`: what the entries have changed in the objects of a replica.

Each change is recorded here once, in as much detail as its readers need. A table without a reader reports nothing.

| what | who reads it |
|---|---|
| `Trail.changed_at` | `Ledger` and `WatchedObjectQueries`, for the reads of a whole object |
| `Trail.history` | `Ledger`, for conflicts |
| `Trail.touched` | `WatchedObjectQueries`, for the queries that wait for one key |
| `Journal.changes` | `UndoLog`, for earlier states |
"""

from __future__ import annotations

import asyncio
import functools
import math
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final, TypeAlias

from .._apply_progress import Progress
from .._classes._replicated import Attributes, Replicated, attributes_of
from .._ready_made_bases import ready_made_base
from .._tables._key_change_history import History
from .._tables._table import How, Record, Table
from .._transactions._cross_build_keys import converter_of
from .._transactions._read_scopes import keyed_table
from .._wire._transactions import KEY_CHARS_MAX

_SPAN_S: Final = 10.0
"""A state can be shown for this long after its last read, and at most twice as long."""

_BYTES_MAX: Final = 32 << 20
"""The limit on the undoable changes of all groups of a node together."""

_FREED_BYTES: Final = 32 << 10
"""How much is freed at a time, so that few changes have to search the groups for the largest."""

_CHANGE_BYTES: Final = 300
"""The estimated memory of one `Change`, without its key and value."""

Change: TypeAlias = tuple[int, Replicated, str, str, Any, Any, int]
"""One change: its entry's index, the object, its table or field, the kind of change, the key, the previous value, and
its size in bytes.
"""


def recorded_attributes(target: Replicated) -> Attributes:
    """Return the tables and fields whose changes are recorded: those of an object's ready-made class."""
    return attributes_of(ready_made_base(target.__class__) or Replicated)


class Trail:
    """The part of the journal that is about one object: when it last changed, and which of its keys did."""

    def __init__(self) -> None:
        self.is_read = False
        """Until a reader sets this, plain commands save the time to update `changed_at`."""
        self.changed_at = self.woken_at = 0
        """The last entry that has run a command of the object or its `wake`; and the last for `wake` alone."""
        self.history: History | None = None
        self.keyed: object = None
        """The table whose keys the history has."""
        self.awaited: Collection[object] = ()
        self.touched: dict[object, None] = {}
        """The awaited keys that have changed since their reader has last emptied this."""


class UndoBudget:
    """The memory that the undoable changes of all logs of a node take. `_BYTES_MAX` limits it."""

    def __init__(self) -> None:
        self.undo_bytes = 0
        self.journals: dict[Journal, None] = {}
        """The journals that keep undoable changes, as an ordered set."""


class Journal:
    """Records the changes of all objects of one log, for the readers in the table above."""

    budget: UndoBudget
    on_drop: Callable[[], None]
    """`UndoLog` sets both. This is called when `horizon` has moved."""

    def __init__(self, progress: Progress, targets: Mapping[str, Replicated]) -> None:
        self.progress = progress
        self._targets = targets
        self.trails = defaultdict[str, Trail](Trail)
        self.undoable: dict[int, Replicated] = {}
        """While transactions read: the ready-made objects, by their ids."""
        self.changes = deque[Change]()
        """All changes of these after the entry `horizon`."""
        self.undo_bytes = 0
        self.horizon = math.inf
        self._oldest_read = math.inf
        """The lowest index that a transaction has read since the timer was set."""
        self._timer: asyncio.TimerHandle | None = None

    # Recording

    def connect(self, target: Replicated) -> None:
        """Turn the recording in an object's tables on or off. Call this when the object has gained or lost a reader."""
        trail = self.trails[target._name]
        for name in recorded_attributes(target).tables.keys() & vars(target):  # a replica that has moved away has none
            table = getattr(target, name)
            table._is_undoable = id(target) in self.undoable
            has_reader = table is trail.keyed or trail.awaited or table._is_undoable
            table._record = self._recorder(trail, target, name, table) if has_reader else None

    def _recorder(self, trail: Trail, target: Replicated, name: str, table: Table[Any, Any]) -> Record:
        """Return the function that a table calls for each of its changes."""

        def record(how: How, key: Any, before: Any) -> None:
            entry = self.progress.entry
            if table is trail.keyed and (history := trail.history) is not None:
                if how == "clear":
                    history.note_all(entry)
                elif how != "move":
                    history.keys.note(short := key[:KEY_CHARS_MAX] if type(key) is str else key, entry)
                    if how in ("add", "remove"):
                        history.resized.note(short, entry)
                        history.resized_at = entry.index
            if how == "conflict":
                return
            if how == "clear":
                trail.touched = dict.fromkeys(trail.awaited)
            elif key in trail.awaited:
                trail.touched[key] = None
            if table._is_undoable and self.undoable:
                rows, size_bytes = table._rows, _CHANGE_BYTES + (len(key) if type(key) is str else 0)
                if how == "clear":
                    before, size_bytes = rows, (1 + len(rows)) * _CHANGE_BYTES + rows.size()[1]
                elif before is not None:
                    before, size_bytes = (key if table._is_list else rows.place(key), before), size_bytes + len(before)
                self._add((entry.index, target, name, how, key, before, size_bytes))

        return record

    def _record_assignment(self, base: Attributes, target: Replicated, name: str, value: object) -> object:
        """Check a value that a command assigns to an attribute, and record the previous one for undoing."""
        checked = target._schema().checked(target, name, value)
        if name in base.fields:  # all are immutable
            self._add((self.progress.entry.index, target, name, "set", None, getattr(target, name), _CHANGE_BYTES))
        elif name in base.tables:  # by a command of a subclass
            self.forget_changes()
        return checked

    def record_wake(self, target: Replicated) -> None:
        """Record that the present entry may have changed an object outside of a command, as by `wake` or eviction."""
        trail = self.trails[target._name]
        trail.changed_at = trail.woken_at = self.progress.entry.index

    # Histories

    def history(self, target: Replicated) -> History:
        """Return the history of an object's changed keys. The first call for an object begins it."""
        trail, entry = self.trails[target._name], self.progress.entry
        if trail.history is None:
            trail.history = History(entry, converter_of(target))
            trail.is_read, trail.changed_at, trail.keyed = True, entry.index, keyed_table(target)
            self.connect(target)
        return trail.history

    def histories(self) -> list[tuple[str, History]]:
        return [(name, trail.history) for name, trail in sorted(self.trails.items()) if trail.history is not None]

    def forget(self, name: str) -> None:
        """Drop an object's history and all undoable changes, because another instance has its state now, or none."""
        self.trails[name].history = self.trails[name].keyed = None
        self.forget_changes()

    # The changes that can be undone

    def on_read(self, index: int) -> None:
        """Keep the changes that lead back to the entry `index`, because a transaction has read the state after it."""
        if self._timer is None:
            self.budget.journals[self], self.horizon = None, self.progress.entry.index
            self._timer = asyncio.get_running_loop().call_later(_SPAN_S, self._review)
            self.undoable = {
                id(target): target for target in self._targets.values() if ready_made_base(target.__class__)
            }
            for target in self.undoable.values():
                object.__setattr__(
                    target, "_checked", functools.partial(self._record_assignment, recorded_attributes(target))
                )
                self.connect(target)
        self._oldest_read = min(index, self._oldest_read)

    def forget_changes(self) -> None:
        """Drop all undoable changes, and record none until the next read.

        Also call this for a change that cannot be undone, such as a restore.
        """
        if self._timer is None:
            return
        self._timer.cancel()
        while self.undoable:
            _, target = self.undoable.popitem()
            object.__setattr__(target, "_checked", target._schema().checked)
            self.connect(target)
        self._drop_until(math.inf)
        del self.budget.journals[self]
        self._timer, self._oldest_read = None, math.inf

    def _review(self) -> None:
        """Drop the changes that no read has needed since the timer was set. Without any such read, stop recording."""
        if self._oldest_read == math.inf:
            return self.forget_changes()
        self._drop_until(min(self._oldest_read, self.progress.entry.index))
        self._timer, self._oldest_read = asyncio.get_running_loop().call_later(_SPAN_S, self._review), math.inf

    def _add(self, change: Change) -> None:
        self.changes.append(change)
        self.budget.undo_bytes += change[-1]
        self.undo_bytes += change[-1]
        while self.budget.undo_bytes > _BYTES_MAX:  # a busy group must not take the others' share
            max(self.budget.journals, key=lambda journal: journal.undo_bytes).free(_FREED_BYTES)

    def free(self, size_bytes: int) -> None:
        """Drop the oldest changes, of about this size together."""
        for change in self.changes:
            if (size_bytes := size_bytes - change[-1]) <= 0 or change is self.changes[-1]:
                return self._drop_until(change[0])

    def _drop_until(self, index: float) -> None:
        self.horizon, changes, size_bytes = max(self.horizon, index), self.changes, 0
        while changes and changes[0][0] <= index:
            size_bytes += changes.popleft()[-1]
        self.budget.undo_bytes -= size_bytes
        self.undo_bytes -= size_bytes
        self.on_drop()
