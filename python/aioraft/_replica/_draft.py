"""`Draft`: runs the methods of a ready-made object on top of its state, without changing or copying that."""

from __future__ import annotations

import copy
import heapq
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from ..objects._declarations import ready_made_base
from ..objects._queue import Queue
from ..objects._ready_made import List
from ..objects._replicated import Replicated, Unattached
from ..objects._table import Table

if TYPE_CHECKING:
    from .._core import Entry, ReadyItems, Rows

__all__ = ["Draft"]


class Draft:
    """A second object of the same class, without waiters and watchers. Use it as `with draft.at(entry) as it`."""

    def __init__(self, target: Replicated) -> None:
        self._target: Any = target
        schema = target._schema()
        self._base = ready_made_base(target.__class__)
        self._home = Unattached()
        self._object = draft = self._base()
        own = draft._schema()
        self._fields = list(own.fields)
        self._tables: dict[str, Any] = {name: getattr(draft, name) for name in own.tables}
        for name, table in self._tables.items():
            table._attach(self._home, schema.tables[name])
            if self._base is not List:
                table.__class__ = _DraftTable
        draft._home, draft.__orig_class__ = self._home, getattr(target, "__orig_class__", target.__class__)

    def at(self, entry: Entry) -> Draft:
        self._home.entry = entry
        return self

    def __enter__(self) -> Any:
        own, real = self._object.__dict__, self._target.__dict__
        for name in self._fields:  # all are immutable
            own[name] = real[name]
        for name, table in self._tables.items():
            if table._kept is not real[name]._kept:
                table._keep(real[name]._kept)
            table._utc_digest = None
            # The copy of a list shares its blocks with the original.
            table._rows = copy.deepcopy(real[name]._rows) if self._base is List else _DraftRows(real[name]._rows)
        if self._base is Queue:
            own["_ready"] = _DraftReady(real["_ready"])
        return self._object

    def __exit__(self, *_: object) -> None:
        """Let go of the state, which `clear` or a restore may replace."""
        self._object.__dict__.pop("_ready", None)
        for table in self._tables.values():
            table._rows = None


class _DraftRows:
    """What `Table` and `Deadlines` use of `Rows`, with the changes beside the original."""

    __slots__ = ("added", "base", "changed", "removed")

    def __init__(self, base: Rows) -> None:
        self.base = base
        self.changed: dict[Any, bytes] = {}
        self.removed: set[Any] = set()
        self.added: dict[Any, bytes] = {}
        """These come after all rows of `base`. A key that was removed and put again is among them."""

    def __len__(self) -> int:
        return len(self.base) - len(self.removed) + len(self.added)

    def get(self, key: Any) -> bytes | None:
        if key in self.added:
            return self.added[key]
        return None if key in self.removed else self.changed.get(key) or self.base.get(key)

    def has(self, key: Any) -> bool:
        return key in self.added or (key not in self.removed and self.base.has(key))

    def put(self, key: Any, value: bytes) -> bool:
        is_new = not self.has(key)
        (self.added if is_new or key in self.added else self.changed)[key] = value
        return is_new

    def remove(self, key: Any) -> bool:
        if not self.has(key):
            return False
        if self.added.pop(key, None) is None:
            self.removed.add(key)
        return True

    def emptied(self) -> _DraftRows:
        return _DraftRows(self.base.emptied())

    def newest(self, count: int) -> list[Any]:
        kept = [key for key in self.base.newest(len(self.removed) + count) if key not in self.removed]
        return [*reversed(self.added), *kept][:count]

    def sorted_keys(self, prefix: str, after: str | None, limit: int) -> list[str]:
        kept = [it for it in self.base.sorted_keys(prefix, after, limit + len(self.removed)) if it not in self.removed]
        added = [key for key in self.added if key.startswith(prefix) and (after is None or key > after)]
        return sorted(kept + added)[:limit]

    def items_under(self, prefix: str) -> Iterator[tuple[Any, bytes]]:
        for keys, values in iter(self.base.under(prefix).read, None):
            rows = zip(keys, values, strict=True)
            yield from ((key, self.changed.get(key, data)) for key, data in rows if key not in self.removed)
        yield from ((key, data) for key, data in self.added.items() if not prefix or key.startswith(prefix))

    def first_time(self) -> None:
        """Nothing becomes due in a draft."""


class _DraftTable(Table[Any, Any]):
    __slots__ = ()

    if TYPE_CHECKING:
        _rows: Any

    def _new_utc_digest(self) -> None:
        """A draft has no digest, also after `clear`."""

    def __iter__(self) -> Iterator[Any]:
        return (key for key, _ in self._rows.items_under(""))

    def _under(self, prefix: str) -> Iterator[tuple[Any, Any]]:
        return ((key, self._read(data)) for key, data in self._rows.items_under(prefix))


class _DraftReady:
    """What the commands of a `Queue` use of `ReadyItems`."""

    def __init__(self, base: ReadyItems) -> None:
        self._base = base
        self._seen = 0
        self._heap: list[tuple[int, int]] = []
        """The added items, and the first `_seen` ones of `base`, each as (-priority, number)."""

    def __len__(self) -> int:
        return len(self._base) - self._seen + len(self._heap)

    def add(self, number: int, priority: int) -> None:
        heapq.heappush(self._heap, (-priority, number))

    def pop(self) -> int:
        if (item := self._base.nth(self._seen)) is not None:
            self._seen += 1
            self.add(*item)
        return heapq.heappop(self._heap)[1]
