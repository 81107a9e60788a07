"""The ready-made objects `Counter`, `Set`, `List` and `Map`. Add new ones to the lists in `_cli`, too: `_json_lines`,
`_export` and `_serve_routes`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Generic, TypeVar, cast

from ._replicated import Replicated, command, query
from ._values import Table, encoder

__all__ = ["Counter", "List", "Map", "Set"]


class Counter(Replicated):
    """A whole number that all nodes share.

    ```python
    hits = Counter()
    async with aioraft.Node(..., objects={"hits": hits}):
        print(await hits.add(1))
    ```
    """

    total: int = 0

    @command
    def add(self, n: int = 1) -> int:
        """Add `n`, which may be negative, and return the new total. Beyond 64 bits it raises
        `ApplyError`, caused by an OverflowError.
        """
        self._set(self.total + n)
        return self.total

    @command
    def set(self, total: int) -> int:
        """Replace the total, and return the former one: `await hits.set(0)` reads and resets it in one step."""
        before = self.total
        self._set(total)
        return before

    @query
    def value(self) -> int:
        """Return the total."""
        return self.total

    def _set(self, total: int) -> None:
        if not -(2**63) <= total < 2**63:
            raise OverflowError(f"{total} is more than a snapshot can hold")
        self.total = total


E = TypeVar("E", bound=str | int)


class Set(Replicated, Generic[E]):
    """A set, which keeps the order in which elements were added: `Set[str]()`."""

    elements: Table[E, None]

    @command
    def add(self, element: E) -> bool:
        """Add an element; return whether it is new."""
        is_new = element not in self.elements
        self.elements[element] = None
        return is_new

    @command
    def discard(self, element: E) -> bool:
        """Remove an element; return whether it was there."""
        return self.elements.pop(element, False) is None

    @command
    def update(self, elements: list[E]) -> int:
        """Add several elements; return how many of them are new."""
        size = len(self.elements)
        for element in elements:
            self.elements[element] = None
        return len(self.elements) - size

    @command
    def pop(self) -> E | None:
        """Remove the newest element and return it, or None if there is none."""
        return self.elements._pop_newest()

    @command
    def clear(self) -> None:
        """Remove everything."""
        self.elements.clear()

    @query
    def has(self, element: E) -> bool:
        """Return whether the element is there."""
        return element in self.elements

    @query
    def size(self) -> int:
        """Return the number of elements."""
        return len(self.elements)

    @query
    def all(self) -> list[E]:
        """Return all elements, in the order in which they were added."""
        return list(self.elements)


T = TypeVar("T")


class List(Replicated, Generic[T]):
    """A list: `steps = List[str]()`.

    Indexes are as in Python: -1 is the last item. Changes at both ends are cheap. An insertion or removal in between
    moves the items on the shorter side.
    """

    _items: Table[int, T]
    """The items by their positions. These are consecutive, and begin with `_first`."""
    _first: int = 0

    @command
    def append(self, item: T) -> int:
        """Add an item at the end; return the new number of items."""
        self._items[self._first + len(self._items)] = item
        return len(self._items)

    @command
    def extend(self, items: list[T]) -> int:
        """Add several items at the end; return the new number of items."""
        for item in items:
            self._items[self._first + len(self._items)] = item
        return len(self._items)

    @command
    def insert(self, index: int, item: T) -> int:
        """Add an item in front of the one at `index`; return the new number of items."""
        size = len(self._items)
        index = max(0, index + size) if index < 0 else min(index, size)
        if index < size - index:
            self._first -= 1
            for place in range(self._first, self._first + index):
                self._items[place] = self._items[place + 1]
        else:
            for place in range(self._first + size, self._first + index, -1):
                self._items[place] = self._items[place - 1]
        self._items[self._first + index] = item
        return len(self._items)

    @command
    def set(self, index: int, item: T) -> None:
        """Replace the item at `index`. If there is none, it raises `ApplyError`, caused by an IndexError."""
        place = self._place(index)
        if place is None:
            raise IndexError(f"the list has no item at {index}: it has {len(self._items)} items")
        self._items[place] = item

    @command
    def pop(self, index: int = -1) -> T | None:
        """Remove the item at `index` and return it, or None if there is none."""
        place = self._place(index)
        return None if place is None else self._pop(place)

    @command
    def remove(self, item: T) -> bool:
        """Remove the first item that is equal; return whether there was one."""
        for place in range(self._first, self._first + len(self._items)):
            if self._items[place] == item:
                self._pop(place)
                return True
        return False

    @command
    def clear(self) -> None:
        """Remove everything."""
        self._items.clear()
        self._first = 0

    @query
    def get(self, index: int) -> T | None:
        """Return the item at `index`, or None if there is none."""
        place = self._place(index)
        return None if place is None else self._items[place]

    @query
    def items(self, start: int = 0, stop: int | None = None) -> list[T]:
        """Return all items, or those of a slice."""
        return [self._items[self._first + index] for index in range(*slice(start, stop).indices(len(self._items)))]

    @query
    def size(self) -> int:
        """Return the number of items."""
        return len(self._items)

    def _place(self, index: int) -> int | None:
        size = len(self._items)
        return self._first + index % size if -size <= index < size else None

    def _pop(self, place: int) -> T:
        item, end = self._items[place], self._first + len(self._items)
        if place - self._first < end - place:
            for later in range(place, self._first, -1):
                self._items[later] = self._items[later - 1]
            del self._items[self._first]
            self._first += 1
        else:
            for earlier in range(place, end - 1):
                self._items[earlier] = self._items[earlier + 1]
            del self._items[end - 1]
        return item


K = TypeVar("K")
V = TypeVar("V")


class Map(Replicated, Generic[K, V]):
    """A dictionary whose keys can be numbers, tuples, dates, UUIDs or anything hashable: `seats = Map[tuple[int, str],
    str]()`.

    Declare both types. Keys are equal if the codec encodes them alike, so 1 and 1.0 are different. For strings there is
    `Dict`, which also has `ttl` and `watch`.
    """

    _items: Table[str, tuple[K, V]]
    """The key and the value, by the encoded key."""

    @command
    def put(self, key: K, value: V) -> None:
        """Store a value."""
        self._items[_written(key)] = (key, value)

    @command
    def update(self, items: dict[K, V]) -> None:
        """Store several values."""
        for key, value in items.items():
            self._items[_written(key)] = (key, value)

    @command
    def setdefault(self, key: K, value: V) -> V:
        """Store a value if the key has none; return the value that it has now."""
        return self._items.setdefault(_written(key), (key, value))[1]

    @command
    def compare_and_set(self, key: K, expected: V | None, value: V) -> bool:
        """Store `value` if the present value is `expected` (None: there is no value); return whether it was stored."""
        if self._get(key) != expected:
            return False
        self._items[_written(key)] = (key, value)
        return True

    @command
    def pop(self, key: K) -> V | None:
        """Remove a key; return its value, or None."""
        return self._items.pop(_written(key), (key, None))[1]

    @command
    def delete(self, key: K) -> bool:
        """Remove a key; return whether it was there."""
        return self._items.pop(_written(key), None) is not None

    @command
    def compare_and_delete(self, key: K, expected: V) -> bool:
        """Remove a key if it has the value `expected`; return whether it was removed."""
        if _written(key) not in self._items or self._get(key) != expected:
            return False
        del self._items[_written(key)]
        return True

    @command
    def clear(self) -> None:
        """Remove everything."""
        self._items.clear()

    @query
    def get(self, key: K) -> V | None:
        """Return the value, or None."""
        return self._get(key)

    @query
    def items(self) -> dict[K, V]:
        """Return all items."""
        return {_hashable(key): value for key, value in self._items.values()}

    @query
    def size(self) -> int:
        """Return how many keys there are."""
        return len(self._items)

    def _get(self, key: K) -> V | None:
        found = self._items.get(_written(key))
        return None if found is None else found[1]


def _written(key: object) -> str:
    """Return the encoded key as a string: the keys of a `Table` are strings or whole numbers."""
    return encoder()(key).decode("latin-1")


def _hashable(key: Any) -> Any:
    """Turn a key back into a tuple. Without a declared type, the codec decodes tuples as lists."""
    return tuple(map(_hashable, cast("Iterable[Any]", key))) if isinstance(key, list) else key
