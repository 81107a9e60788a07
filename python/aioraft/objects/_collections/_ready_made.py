"""The ready-made objects `Counter`, `Set`, `List` and `Map`. For the command line, a new class needs a row in
`_cli/_data/_object_kinds.py`. CONTRIBUTING.md lists what a new command needs.
"""

from __future__ import annotations

import enum
import functools
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from typing import Any, Generic, TypeVar, Unpack, cast

from ..._binding._codec._schemas import schema_of
from ..._binding._codec._type_hints import fill_in
from ..._binding._codec._utc_offsets import in_utc
from ..._binding._codec._validation import looks_up
from ..._binding._codec._values import writer
from .._classes._memory_estimate import grows, is_no_longer
from .._classes._object_repr import ready_made_repr
from .._classes._replicated import Replicated
from .._classes._signature import Signature
from .._classes._typed_decorators import Reads, Writes, command, query
from .._evolution._describe._key_types import has_members
from .._tables._large_results import Selection
from .._tables._scan import Scan, page_of
from .._tables._table import Table
from .._wire._feature_levels import gated
from ._caller_side_evaluation import compares, removes
from ._collection import Collection
from ._equal_keys import EqualKeys, canonical_form, canonical_row_key, has_several_spellings, is_canonical
from ._unknown_keys import MembersSignature
from ._value_signature import K, V


class Counter(Replicated):
    """A replicated integer counter.

    ```python
    hits = Counter()
    async with aioraft.Node(..., objects={"hits": hits}):
        print(await hits.add(1))
    ```
    """

    total: int = 0

    def __repr__(self) -> str:
        return ready_made_repr(self, super().__repr__)

    @command
    def add(self, n: int = 1, **_: Unpack[Writes]) -> int:
        """Add `n`, which may be negative, and return the new total. If the total would not fit into a signed 64-bit
        integer, this raises `ApplyError`, caused by an OverflowError.
        """
        self._set(self.total + n)
        return self.total

    @command
    def set(self, total: int, **_: Unpack[Writes]) -> int:
        """Replace the total, and return the previous one: `await hits.set(0)` reads and resets it atomically."""
        before = self.total
        self._set(total)
        return before

    @query
    def value(self, **_: Unpack[Reads]) -> int:
        """Return the total."""
        return self.total

    def _set(self, total: int) -> None:
        if not -(2**63) <= total < 2**63:
            raise OverflowError(f"{total} needs over 64 bits, which is more than a snapshot can hold")
        self.total = total


E = TypeVar("E", bound=str | int)
_ELEMENT: Any = E
"""The type variable `E` as a value, which type checkers do not allow inside of `Set`."""


def _as_key(element: object, *, is_gate_open: bool = True) -> Any:
    """Return the table key for an element: an enum member's value, or else the element itself.

    Outside of the registry, a command gets the member. Format 6 could not store that, so it is converted only once the
    command gate is open (rule R2).
    """
    return element.value if is_gate_open and isinstance(element, enum.Enum) else element


def _has_element(target: Set[Any], element: object) -> bool:
    return _as_key(element) in target.elements


class Set(Replicated, Generic[E]):
    """A set that preserves insertion order: `Set[str]()`."""

    elements: Table[E, None]

    def __repr__(self) -> str:
        return ready_made_repr(self, super().__repr__)

    @classmethod
    def _signature_of(
        cls, function: Callable[..., Any], known: Mapping[Any, Any], what: str, raises: Any, *, is_command: bool
    ) -> Signature:
        element = schema_of(fill_in(_ELEMENT, dict(known)))
        returns_elements = function.__module__ == __name__ and function.__name__ in ("all", "pop", "_scan_page")
        if returns_elements and has_members(element):
            return MembersSignature(function, known, what, _ELEMENT)
        signature = Signature(function, known, what, raises)
        if function.__module__ == __name__ and function.__name__ in ("add", "discard", "update"):
            signature.is_gated_if_decoded = any(it.kind == "enum" for it in element.walk())
        return signature

    @command
    @grows(unless=_has_element)
    def add(self, element: E, **_: Unpack[Writes]) -> bool:
        """Add an element; return whether it is new."""
        element = _as_key(element, is_gate_open=self._home._is_gate_open)
        is_new = element not in self.elements
        self.elements[element] = None
        return is_new

    @command
    @looks_up("element")
    def discard(self, element: E, **_: Unpack[Writes]) -> bool:
        """Remove an element; return whether it was present."""
        return self.elements.pop(_as_key(element, is_gate_open=self._home._is_gate_open), False) is None

    @command
    @grows(is_bulk=True)
    def update(self, elements: list[E], **_: Unpack[Writes]) -> int:
        """Add several elements; return how many of them are new."""
        size = len(self.elements)
        for element in elements:
            self.elements[_as_key(element, is_gate_open=self._home._is_gate_open)] = None
        return len(self.elements) - size

    @command
    def pop(self, **_: Unpack[Writes]) -> E | None:
        """Remove the newest element and return it, or None if there is none."""
        return self.elements._pop_newest()

    @command
    def clear(self, **_: Unpack[Writes]) -> None:
        """Remove everything."""
        self.elements.clear()

    @query
    @looks_up("element")
    def has(self, element: E, **_: Unpack[Reads]) -> bool:
        """Return whether the element is in the set."""
        return _has_element(self, element)

    @query
    def size(self, **_: Unpack[Reads]) -> int:
        """Return the number of elements."""
        return len(self.elements)

    @query
    def all(self, **_: Unpack[Reads]) -> list[E]:
        """Return all elements, in insertion order."""
        return Selection.under(self.elements).keys()

    def scan(self, **options: Unpack[Reads]) -> AsyncIterator[E]:
        """Iterate over the elements, sorted, as `Dict.scan` does."""
        return Scan(lambda cursor: self._scan_page(cursor, **options), iter)

    @query
    def _scan_page(self, after: str | int | None, **_: Unpack[Reads]) -> tuple[list[E], str | int | None]:
        return page_of(self.elements, "", after)


def _replaces_item(target: List[Any], index: int, item: object) -> bool:
    return is_no_longer(target._items, target._place(index), item)


def _fail_as_format_6(target: List[Any]) -> None:
    """Raise TypeError where formats 5 and 6 did, until the command gate is open.

    In those formats, a list from an `ObjectFactory` could not move or search its items. Logs hold commands that have
    failed so, and members of those releases still fail at them. The check of a replay compares the exception's class.
    """
    if target._is_remade and not target._home._is_gate_open:
        raise TypeError(
            "under Node.from_env, List.insert, pop and remove fail while a member runs an aioraft before format 7: "
            "upgrade every member"
        )


class List(Collection[V]):
    """A list: `steps = List[str]()`.

    Indexes are as in Python: -1 is the last item. Changes are cheap at any index; `remove` searches the list.
    """

    _items: Table[int, V]
    """The items by their positions. These are consecutive, and begin with `_first`. An insertion or removal changes
    the positions on its shorter side."""
    _first: int = 0

    _list_tables = ("_items",)

    @command
    @grows()
    def append(self, item: V, **_: Unpack[Writes]) -> int:
        """Add an item at the end; return the new number of items."""
        self._items[self._first + len(self._items)] = item
        return len(self._items)

    @command
    @grows(is_bulk=True)
    def extend(self, items: list[V], **_: Unpack[Writes]) -> int:
        """Add several items at the end; return the new number of items."""
        for item in items:
            self._items[self._first + len(self._items)] = item
        return len(self._items)

    @command
    @gated
    @grows()
    def insert(self, index: int, item: V, **_: Unpack[Writes]) -> int:
        """Add an item before the one at `index`; return the new number of items."""
        _fail_as_format_6(self)
        size = len(self._items)
        index = max(0, index + size) if index < 0 else min(index, size)
        moves_earlier = index < size - index
        self._items._insert(self._first + index - moves_earlier, item, moves_earlier=moves_earlier)
        self._first -= moves_earlier
        return len(self._items)

    @command
    @grows(unless=_replaces_item)
    def set(self, index: int, item: V, **_: Unpack[Writes]) -> None:
        """Replace the item at `index`. If there is none, it raises `ApplyError`, caused by an IndexError."""
        place = self._place(index)
        if place is None:
            raise IndexError(f"the list has no item at {index}: it has {len(self._items)} items")
        self._items[place] = self._items._over(place, item, index)

    @command
    @gated
    @removes("get")
    def pop(self, index: int = -1, **_: Unpack[Writes]) -> V | None:
        """Remove the item at `index` and return it, or None if there is none."""
        place = self._place(index)
        return None if place is None else self._pop(place)

    @command
    @gated
    @looks_up("item")
    @compares
    def remove(self, item: V, **_: Unpack[Writes]) -> bool:
        """Remove the first item that equals `item`; return whether there was one."""
        place = self._place_of(item)
        if place is not None:
            self._pop(place)
        return place is not None

    @command
    def clear(self, **_: Unpack[Writes]) -> None:
        """Remove everything."""
        self._items.clear()
        self._first = 0

    @query
    def get(self, index: int, **_: Unpack[Reads]) -> V | None:
        """Return the item at `index`, or None if there is none."""
        place = self._place(index)
        return None if place is None else self._items[place]

    @query
    def items(self, start: int = 0, stop: int | None = None, **_: Unpack[Reads]) -> list[V]:
        """Return all items, or a slice of them."""
        return Selection.at(self._items, range(self._first, self._first + len(self._items))[start:stop]).values(list)

    @query
    def size(self, **_: Unpack[Reads]) -> int:
        """Return the number of items."""
        return len(self._items)

    @query
    def _stored(self) -> list[tuple[bytes, V]]:
        return Selection.under(self._items).values(self._with_tokens)

    def _place(self, index: int) -> int | None:
        """Return the table key of the item at `index`; None if there is no such item."""
        size = len(self._items)
        return self._first + index % size if -size <= index < size else None

    def _place_of(self, item: V) -> int | None:
        """Return the table key of the first item that equals `item`; None if there is none."""
        items = self._items
        hint = self._schema().tables["_items"]
        # Only such values are equal exactly if their encodings are: 1 equals 1.0, and dicts ignore their order.
        if items._encoded is not None:
            is_exact = items._encoded.has_one_encoding(item)
        else:
            is_exact = hint in (str, bytes, int) or (hint is Any and type(item) in (str, bytes))
        if is_exact:
            _fail_as_format_6(self)
            return items._rows.find(items._encode(item))
        found = (at for at, stored in items._under("") if items._equals(at - self._first, stored, item, is_search=True))
        return next(found, None)

    def _pop(self, place: int) -> V:
        item, end = self._items[place], self._first + len(self._items)
        _fail_as_format_6(self)
        moves_earlier = place - self._first < end - place
        self._items._cut(place, moves_earlier=moves_earlier)
        self._first += moves_earlier
        return item


def _replaces_pair(target: Map[Any, Any], key: object, value: object) -> bool:
    return is_no_longer(target._items, target._encode_key(key), (key, value))


def _swaps_pair(target: Map[Any, Any], key: object, _: object, value: object) -> bool:
    return _replaces_pair(target, key, value)


class Map(Collection[V], Generic[K, V]):
    """A dictionary whose keys can be numbers, tuples, dates, UUIDs or anything hashable:
    `seats = Map[tuple[int, str], str]()`.

    Declare both types. Equal keys of one type are one key, such as `Decimal("1.5")` and `Decimal("1.50")`, but 1 and
    1.0 are different. For strings there is `Dict`, which also has `ttl` and `watch`.
    """

    _items: Table[str, tuple[K, V]]
    """The key and the value, by the encoded key: see `_encode_key`."""

    @command
    @grows(copies=2, unless=_replaces_pair)
    def put(self, key: K, value: V, **_: Unpack[Writes]) -> None:
        """Store a value."""
        self._put_all([(key, value)])

    @command
    @grows(copies=2, is_bulk=True)
    def update(self, items: dict[K, V], **_: Unpack[Writes]) -> None:
        """Store several values."""
        self._put_all(items.items())

    @command
    @grows(copies=2, unless=_replaces_pair)
    def setdefault(self, key: K, value: V, **_: Unpack[Writes]) -> V:
        """Store a value if the key has none; return the resulting value."""
        return self._items.setdefault(self._encode_key(key), (key, value))[1]

    @command
    @grows(copies=2, unless=_swaps_pair)
    @looks_up(expected="expected")
    @compares
    def compare_and_set(self, key: K, expected: V | None, value: V, **_: Unpack[Writes]) -> bool:
        """Store `value` if the current value is `expected` (None: there is no value); return whether it was stored."""
        if not self._items._equals(key, self._get(key), expected):
            return False
        self._put_all([(key, value)])
        return True

    @command
    @looks_up("key")
    @removes("get")
    def pop(self, key: K, **_: Unpack[Writes]) -> V | None:
        """Remove a key; return its value, or None."""
        return self._items.pop(self._encode_key(key), (key, None))[1]

    @command
    @looks_up("key")
    def delete(self, key: K, **_: Unpack[Writes]) -> bool:
        """Remove a key; return whether it existed."""
        return self._items.pop(self._encode_key(key), None) is not None

    @command
    @looks_up("key", expected="expected")
    @compares
    def compare_and_delete(self, key: K, expected: V, **_: Unpack[Writes]) -> bool:
        """Remove a key if it has the value `expected`; return whether it was removed."""
        if self._encode_key(key) not in self._items or not self._items._equals(key, self._get(key), expected):
            return False
        del self._items[self._encode_key(key)]
        return True

    @command
    def clear(self, **_: Unpack[Writes]) -> None:
        """Remove everything."""
        self._items.clear()

    @query
    @looks_up("key")
    def get(self, key: K, **_: Unpack[Reads]) -> V | None:
        """Return the value, or None."""
        return self._get(key)

    @query
    @looks_up("keys")
    def get_many(self, keys: list[K], **_: Unpack[Reads]) -> dict[K, V]:
        """Return the items with these keys, in the given order. Missing keys are omitted."""
        return Selection.at(self._items, dict.fromkeys(map(self._encode_key, keys))).values(_as_dict)

    def scan(self, **options: Unpack[Reads]) -> AsyncIterator[tuple[K, V]]:
        """Iterate over the items as `Dict.scan` does, in the order of their encoded keys."""
        return Scan(lambda cursor: self._scan_page(cursor, **options), lambda page: page.items())

    @query
    def _scan_page(self, after: str | None, **_: Unpack[Reads]) -> tuple[dict[K, V], str | None]:
        keys, cursor = page_of(self._items, "", after)
        return _as_dict(self._items[key] for key in keys), cursor

    @query
    def items(self, **_: Unpack[Reads]) -> dict[K, V]:
        """Return all items."""
        return Selection.under(self._items).values(_as_dict)

    @query
    def size(self, **_: Unpack[Reads]) -> int:
        """Return the number of keys."""
        return len(self._items)

    @query
    @looks_up("key")
    def _stored(self, key: K) -> list[tuple[bytes, V]]:
        found = self._items.get(self._encode_key(key))
        return self._with_tokens([] if found is None else [found[1]])

    def _put_all(self, pairs: Iterable[tuple[K, V]]) -> None:
        rows = [(at := self._encode_key(key), (key, self._items._over(at, value, key))) for key, value in pairs]
        for at, (key, value) in rows:  # only now, because one may be refused
            self._items[at] = key if self._aioraft_equal_keys is None else self.__first_spelling(at, key), value

    def __first_spelling(self, at: str, key: K) -> K:
        """Return the key to store in the row `at`. As in a dict, an equal key does not replace it."""
        is_other_row = at in self._items and at != self._write_key(key).decode("latin-1")
        return self._items[at][0] if is_other_row else key

    def _get(self, key: K) -> V | None:
        found = self._items.get(self._encode_key(key))
        return None if found is None else found[1]

    def _encode_key(self, key: K) -> str:
        """Return the key of the row that has this key, or would get it. The keys of a `Table` are strings."""
        encoded = self._write_key(key).decode("latin-1")
        equal_keys = self._aioraft_equal_keys
        return encoded if equal_keys is None else equal_keys.row_key(self._items, key, encoded)

    def _aioraft_sole_row_key(self, key: K) -> str | None:
        """Return the key of the only row by which a command can change this key; None if there may be several."""
        at = self._encode_key(key)
        return at if self._aioraft_equal_keys is None or is_canonical(at) or canonical_form(key) is None else None

    @functools.cached_property
    def _write_key(self) -> Callable[[object], bytes]:
        hint, _ = self._schema().tables["_items"].__args__
        write = writer(hint)
        return (lambda key: in_utc(write(key))) if schema_of(hint).has_datetimes else write

    @functools.cached_property
    def _aioraft_equal_keys(self) -> EqualKeys | None:
        """None if equal keys of the declared type always have equal encodings."""
        hint, _ = self._schema().tables["_items"].__args__
        return EqualKeys(self, hint, self._write_key) if has_several_spellings(schema_of(hint)) else None

    def _prepare_load(self, tables: Mapping[str, Table[Any, Any]], *, has_new_types: bool) -> Iterator[None]:
        items = tables["_items"]
        if has_new_types:
            yield from self.__renew_row_keys(items)
        if self._aioraft_equal_keys is not None:
            for at in items:
                self._aioraft_equal_keys.note_restored(at)
                yield

    def __renew_row_keys(self, items: Table[str, Any]) -> Iterator[None]:
        """Encode the keys again: a key whose class has gained a field would not be found otherwise."""

        def renewed(at: str, key: K) -> str:
            canonical = canonical_row_key(key, self._write_key) if is_canonical(at) else None
            return canonical or self._write_key(key).decode("latin-1")

        for at, (key, _) in items._under(""):
            if renewed(at, key) != at:
                break
            yield
        else:
            return
        old_rows = items._under("")
        items.clear()
        for at, (key, value) in old_rows:
            items[renewed(at, key)] = (key, value)
            yield


def _as_dict(pairs: Iterable[tuple[K, V]]) -> dict[K, V]:
    return {_hashable(key): value for key, value in pairs}


def _hashable(key: Any) -> Any:
    """Turn a key back into a tuple. Without a declared type, the codec decodes tuples as lists."""
    return tuple(map(_hashable, cast("Iterable[Any]", key))) if isinstance(key, list) else key
