"""`Dict`: a dictionary that all nodes share."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import islice, repeat
from typing import Any, Final, Generic, TypeVar

from ._replicated import Local, Replicated, command, query
from ._values import Table
from ._waiting import GONE, Changes, Deadlines, RemoteChanges, Update, Watch

__all__ = ["Dict"]

V = TypeVar("V")

_PART: Final = 1000
"""About how many keys a part of `_Order` has. Sorting them takes well under a millisecond."""


class _Order:
    """The keys of a table in order, for reading them page by page without going over all of them.

    The first page divides the keys into parts, each of which has a range of keys. Each page sorts only the parts that
    it reads. Until then a part may contain deleted and repeated keys.
    """

    def __init__(self, items: Table[str, Any]) -> None:
        self._items = items
        self._bounds: list[str] = []
        """The lower bounds of all parts but the first."""
        self.parts: list[list[str]] = []
        """Empty until the first page is read."""
        self._room = 0
        """How many keys can still be added. After that the parts are dropped: either they are too long, or no call
        reads them."""

    def add(self, key: str) -> None:
        """Add a key. Called before it is put into the table, if there are `parts`."""
        if key in self._items:
            return
        self.parts[bisect_right(self._bounds, key)].append(key)
        self._room -= 1
        if not self._room:
            self.forget()

    def forget(self) -> None:
        """Drop the parts: the next page divides the keys again."""
        self._bounds, self.parts = [], []

    def behind(self, after: str | None, prefix: str) -> Iterator[str]:
        """Iterate over the keys after `after` that begin with `prefix`."""
        if not self.parts:
            self._divide()
        first = prefix if after is None else max(after, prefix)
        for place in range(bisect_right(self._bounds, first), len(self.parts)):
            self.parts[place].sort()
            part = self.parts[place] = [key for key in dict.fromkeys(self.parts[place]) if key in self._items]
            for key in islice(part, bisect_left(part, first), None):
                if not key.startswith(prefix):
                    return
                if key != after:
                    yield key

    def _divide(self) -> None:
        keys = list(self._items)
        bounds = sorted(keys[_PART::_PART])
        parts: list[list[str]] = [[] for _ in range(len(bounds) + 1)]
        self._room = len(keys) + _PART
        for place, key in zip(map(bisect_right, repeat(bounds), keys), keys, strict=True):
            parts[place].append(key)
        self._bounds, self.parts = bounds, parts


class Dict(Replicated, Generic[V]):
    """A dictionary whose keys are strings: `prices = Dict[float]()`. Keys can expire, and changes can be watched.

    ```python
    await prices.put("eu/bolt", 0.25)
    await prices.compare_and_set("eu/bolt", 0.25, 0.3)
    async for update in prices.watch("eu/"):
        update.into(mirror)
    ```
    """

    _items: Table[str, V]
    _ends: Table[str, float]
    """The replicated time at which a key expires, for keys that do."""
    _deadlines: Local[Deadlines[str]]
    _changes: Local[Changes[V]]
    _order: Local[_Order]

    def __init__(self) -> None:
        self._deadlines = Deadlines(self, self._ends)
        self._changes = Changes(self, self._under)
        self._order = _Order(self._items)

    @command
    def put(self, key: str, value: V, ttl: float | None = None) -> None:
        """Store a value, for `ttl` seconds if given."""
        self._put(key, value, ttl)

    @command
    def compare_and_set(self, key: str, expected: V | None, value: V, ttl: float | None = None) -> bool:
        """Store `value` if the present value is `expected` (None: there is no value); return whether it was stored."""
        if self._items.get(key) != expected:
            return False
        self._put(key, value, ttl)
        return True

    @command
    def delete(self, key: str) -> bool:
        """Remove a key; return whether it was there."""
        if key not in self._items:
            return False
        self._deadlines.drop(key)
        self._remove(key)
        return True

    @command
    def compare_and_delete(self, key: str, expected: V) -> bool:
        """Remove a key if it has the value `expected`; return whether it was removed."""
        if key not in self._items or self._items[key] != expected:
            return False
        self._deadlines.drop(key)
        self._remove(key)
        return True

    @command
    def pop(self, key: str) -> V | None:
        """Remove a key; return its value, or None."""
        value = self._items.get(key)
        if key in self._items:
            self._deadlines.drop(key)
            self._remove(key)
        return value

    @command
    def setdefault(self, key: str, value: V, ttl: float | None = None) -> V:
        """Store a value if the key has none; return the value that it has now."""
        if key not in self._items:
            self._put(key, value, ttl)
        return self._items[key]

    @command
    def update(self, items: dict[str, V], ttl: float | None = None) -> None:
        """Store several values, for `ttl` seconds if given."""
        for key, value in items.items():
            self._put(key, value, ttl)

    @command
    def clear(self) -> None:
        """Remove everything. Readers of `watch` get an update with `is_whole`."""
        self._items.clear()
        self._ends.clear()
        self._deadlines.restart()
        self._changes.begin_anew()
        self._order.forget()

    @query
    def get(self, key: str) -> V | None:
        """Return the value, or None."""
        return self._items.get(key)

    @query
    def items(self, prefix: str = "") -> dict[str, V]:
        """Return all items whose keys begin with `prefix`."""
        return self._under(prefix)

    @query
    def keys(self, prefix: str = "", after: str | None = None, limit: int | None = None) -> list[str]:
        """Return the keys that begin with `prefix`, sorted.

        For one page, pass its size as `limit`, and the last key of the page before as `after`.
        """
        if limit is None:
            return sorted(key for key in self._items if key.startswith(prefix) and (after is None or key > after))
        return list(islice(self._order.behind(after, prefix), max(limit, 0)))

    @query
    def size(self) -> int:
        """Return how many keys there are."""
        return len(self._items)

    def watch(self, prefix: str = "", *, after: int | None = None) -> Watch[V]:
        """Iterate over updates: first the whole content on this node, then each change, without a gap.

        `after` is the `index` of an update, from any node: the iteration continues after it. It starts again with the
        whole content if this is the first `watch` on its node, or if more than 10,000 changes or 16 MiB of them have
        followed that update. The same happens to a reader that is so far behind.
        """
        remote = self._home.remote
        return Watch(self._changes if remote is None else RemoteChanges(remote, self), prefix, after)

    @query
    def _changed(self, prefix: str, after: int | None) -> list[Update[V]]:
        self._changes.watch()
        return self._changes.after(after, prefix)

    def _under(self, prefix: str) -> dict[str, V]:
        return {key: self._items[key] for key in self._items if key.startswith(prefix)}

    def _put(self, key: str, value: V, ttl: float | None) -> None:
        if ttl is None:
            self._deadlines.drop(key)
        else:
            self._deadlines.set(key, ttl)
        if self._order.parts:
            self._order.add(key)
        self._items[key] = value
        if self._changes.is_watched:
            self._changes.add(key, value)

    def _remove(self, key: str) -> None:
        del self._items[key]
        if self._changes.is_watched:
            self._changes.add(key, GONE)

    def wake(self) -> None:
        """Remove expired keys."""
        for key in self._deadlines.due():
            self._remove(key)

    def load(self, saved: None) -> None:
        self._deadlines.restart()
        self._changes.begin_anew()
        self._order.forget()
