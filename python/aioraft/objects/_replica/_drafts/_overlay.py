"""`Overlay`: a copy-on-write view of a table's rows. It keeps its differences apart, and never changes the rows."""

from __future__ import annotations

import math
from collections.abc import Iterable
from types import SimpleNamespace
from typing import Any, Final, TypeAlias

from ...._core import Rows
from ..._tables._large_results import in_parts

Row: TypeAlias = tuple[int, bytes]
"""A row's place in the table's order, and its value."""

_FIRST_ADDED: Final = 2**64
"""Follows the place of every row of `Rows`."""


class Overlay:
    """Implements the part of `Rows` that `Table` and `Deadlines` use.

    `base` may change only in the keys of `differences`.
    """

    __slots__ = ("_next_place", "_sorted", "base", "differences", "is_emptied", "length")

    def __init__(self, base: Rows | Overlay) -> None:
        self.base = base
        self.length = len(base)
        self.differences: dict[Any, Row | None] = {}
        """The row of each key that differs from `base`. None for a key that was removed."""
        self.is_emptied = False
        self._next_place = _FIRST_ADDED
        self._sorted: Rows | None = None
        """The keys of `differences` that have a row. Most overlays never need them."""

    def __len__(self) -> int:
        return self.length

    def get(self, key: Any) -> bytes | None:
        if key not in self.differences:
            return self.base.get(key)
        return None if (row := self.differences[key]) is None else row[1]

    def has(self, key: Any) -> bool:
        return self.differences[key] is not None if key in self.differences else self.base.has(key)

    def place(self, key: Any) -> int | None:
        if key not in self.differences:
            return self.base.place(key)
        return None if (row := self.differences[key]) is None else row[0]

    def differ(self, key: Any, row: Row | None) -> None:
        """Record that a key has this row here, or none. The caller updates `length`."""
        self.differences[key] = row
        if self._sorted is not None and row is None:
            self._sorted.remove(key)
        elif self._sorted is not None:
            self._sorted.put(key, b"")

    def put(self, key: Any, value: bytes) -> bool:
        place = self.place(key)
        self.differ(key, (self._next_place if place is None else place, value))
        self._next_place += 1
        self.length += place is None
        return place is None

    def remove(self, key: Any) -> bool:
        if not self.has(key):
            return False
        self.differ(key, None)
        self.length -= 1
        return True

    def hide(self, keys: Iterable[str]) -> None:
        """Remove many keys of `base`, before any other change."""
        self.differences = dict.fromkeys(keys)
        self.length -= len(self.differences)

    def emptied(self) -> Overlay:
        empty = Overlay(Rows())
        empty.is_emptied = True
        return empty

    def newest(self, count: int) -> list[Any]:
        same = [key for key in self.base.newest(len(self.differences) + count) if key not in self.differences]
        changed = [key for key, row in self.differences.items() if row is not None]
        return sorted(same[:count] + changed, key=self._order, reverse=True)[:count]

    def sorted_keys(self, prefix: str, after: Any, limit: int, end: Any = None, reverse: bool = False) -> list[Any]:
        found, cursor, step = list[Any](), after, limit
        while len(found) < limit and (keys := self.base.sorted_keys(prefix, cursor, step, end, reverse)):
            found += [key for key in keys if self.has(key)]
            cursor, step = keys[-1], 2 * step
        changed = self._changed_keys().sorted_keys(prefix, after, limit, end, reverse)
        return sorted({*found, *changed}, key=lambda key: (type(key) is int, key), reverse=reverse)[:limit]

    def count(self, prefix: str) -> int:
        hidden = sum(self.base.has(key) for key in self.differences if key.startswith(prefix))
        return self.base.count(prefix) - hidden + self._changed_keys().count(prefix)

    def page(self, cursor: int, limit: int) -> tuple[list[Any], int]:
        """Return all keys on the first page, since they must all be sorted for it anyway. Later pages are empty."""
        return [] if cursor else self._keys_under(""), 1

    def under(self, prefix: str) -> SimpleNamespace:
        """Return the rows whose keys begin with `prefix`, in an object that is read like `RowParts`."""
        keys = self._keys_under(prefix)
        parts = in_parts(keys, map(self.get, keys))
        return SimpleNamespace(read=lambda: next(parts, None))

    def _keys_under(self, prefix: str) -> list[Any]:
        """Return the keys that begin with `prefix`, in the table's order."""
        return sorted(self.sorted_keys(prefix, None, self.length), key=self._order)

    def first_time(self) -> None:
        """Return None: nothing becomes due in an overlay."""

    def _order(self, key: Any) -> float:
        return math.inf if (place := self.place(key)) is None else place

    def _changed_keys(self) -> Rows:
        if self._sorted is None:
            keys, self._sorted = [key for key, row in self.differences.items() if row is not None], Rows()
            self._sorted.extend(keys, [b""] * len(keys))
        return self._sorted
