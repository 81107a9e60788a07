"""`Draft`: runs the methods of a ready-made object on top of its state, without changing or copying that state.

A *step* of a transaction is tried on a draft first, to find its result or its error.
"""

from __future__ import annotations

import copy
import heapq
from typing import Any, cast

from ...._core import Entry, ReadyItems
from ..._classes._replicated import Replicated, Unattached
from ..._collections._ready_made import List, Map
from ..._queues._queue import Queue
from ..._ready_made_bases import ready_made_base
from ._overlay import Overlay
from ._undo_log import PastState


class NoSuchStateError(BaseException):
    """A read needs a past state that this node cannot show.

    It is no Exception, which would be the read's result.
    """


class Draft:
    """A scratch instance of an object's ready-made class, without waiters and watchers.

    Use it as `with draft.at(entry) as scratch`. What commands do to `scratch` is discarded afterwards.
    """

    def __init__(self, target: Replicated) -> None:
        self._target = target
        class_schema = target._schema()
        self._base = ready_made_base(target.__class__)
        self._home = Unattached()
        self._past_state: PastState | None = None
        self._object = draft = self._base()
        own = draft._schema()
        self._fields = list(own.fields)
        self._tables: dict[str, Any] = {name: getattr(draft, name) for name in own.tables}
        for name, table in self._tables.items():
            table._attach(self._home, class_schema.tables[name])
        draft._home, draft.__orig_class__ = self._home, getattr(target, "__orig_class__", target.__class__)
        for name in "_is_remade", "_name":
            object.__setattr__(draft, name, getattr(target, name))

    def at(self, entry: Entry, past_state: PastState | None = None) -> Draft:
        """Choose the entry in which commands appear to run, and the state on which the draft is based.

        Without a `past_state` that is the present state, which must not change while the draft is in use.
        """
        self._home._progress.entry, self._past_state = entry, past_state
        self._home._is_gate_open = self._target._home._is_gate_open
        return self

    def begin(self) -> Any:
        """Reset the scratch instance to the chosen state, and return it."""
        own, real, past_state = self._object.__dict__, self._target.__dict__, self._past_state
        for name in self._fields:  # all are immutable
            own[name] = real[name] if past_state is None else past_state.fields.get(name, real[name])
        for name, table in self._tables.items():
            if table._encoded is not real[name]._encoded:
                table._set_encoded(real[name]._encoded)
            table._utc_digest, rows = None, real[name]._rows if past_state is None else past_state.rows[name]
            # The copy of a list shares its blocks with the original.
            table._rows = copy.deepcopy(rows) if self._base is List else Overlay(rows)
        if self._base is Queue:
            own["_ready"] = _DraftReady(real["_ready"], past_state)
        elif self._base is Map:
            own["_aioraft_equal_keys"] = cast("Map[Any, Any]", self._target)._aioraft_equal_keys
        return self._object

    __enter__ = begin

    def __exit__(self, *_: object) -> None:
        """Let go of the state, which `clear` or a restore may replace."""
        self._past_state = None
        self._object.__dict__.pop("_ready", None)
        for table in self._tables.values():
            table._rows = None


class _DraftReady:
    """Stands in for a queue's `ReadyItems` in a draft, and keeps changes apart. It has only what commands use."""

    def __init__(self, base: ReadyItems, past_state: PastState | None) -> None:
        self._base = base
        self._past_state = past_state
        self._seen = 0
        self._heap: list[tuple[int, int]] = []
        """The added items, and the first `_seen` ones of `base`, each as (-priority, number)."""
        self._discarded: set[int] = set()

    def __len__(self) -> int:
        if self._past_state is not None and not self._past_state.is_present:
            raise NoSuchStateError
        return len(self._base) - self._seen + len(self._heap) - len(self._discarded)

    def add(self, number: int, priority: int) -> None:
        heapq.heappush(self._heap, (-priority, number))

    def discard(self, number: int, priority: int) -> None:
        self._discarded.add(number)

    def pop(self) -> int:
        while True:
            if (item := self._base.nth(self._seen)) is not None:
                self._seen += 1
                self.add(*item)
            if (number := heapq.heappop(self._heap)[1]) not in self._discarded:
                return number
            self._discarded.remove(number)
