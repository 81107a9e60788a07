"""`Table`: a dictionary for replicated state of any size."""

from __future__ import annotations

import inspect
import weakref
from collections import OrderedDict
from collections.abc import Callable, Generator, Iterator, MutableMapping
from itertools import islice
from typing import Any, Final, TypeAlias, TypeVar
from zlib import crc32

from .._core import RowDigest
from .._errors import ConfigError
from ._values import can_nest_deeply, decoder, has_floats, writer

__all__ = ["Rows", "Table", "frozen_state_error"]

K = TypeVar("K", bound=str | int)
V = TypeVar("V")

Rows: TypeAlias = tuple[list[Any], list[bytes]]
"""A part of a table in a snapshot: keys, and the encoded value of each."""

_ROWS_PER_PART: Final = 1000
"""Rows in a part of a snapshot. Reading them takes well under a millisecond."""

_SEARCH_ROWS_MAX: Final = 20_000
"""How many rows `_key_of` searches, which takes some milliseconds. The search runs only after a comparison of the
replicas has found a difference."""

_MERGES_PER_CHANGE: Final = 4
"""How many deferred changes each new change merges into `_rows`. Changes are deferred while a snapshot reads `_rows`,
and afterwards until all earlier ones are merged."""


class _Unfrozen:
    """The owner (`Home` in `_replicated`) of a table that belongs to no node yet. Such a table may be changed."""

    is_frozen = False


_UNFROZEN: Final = _Unfrozen()


def frozen_state_error(what: str) -> ConfigError:
    """Return the error for a change of the state outside of a command. Such a change would not be replicated."""
    return ConfigError(
        f"{what} would be changed on this node only: the state is changed inside commands, which run on every node; "
        "write a method with @aioraft.command, and await it. Declare fields that are not replicated as Local[...]"
    )


class Table(MutableMapping[K, V]):
    """A dictionary whose snapshot takes no time on the event loop, however many keys it has.

    Declare it as a field, and each object has one:

    ```python
    class Prices(aioraft.Replicated):
        prices: Table[str, float]
    ```

    Keys are strings or whole numbers, in the order in which they were added. Values are stored encoded, and each
    `table[key]` returns a new copy: to change a list in a table, change the copy and assign it again.
    """

    __slots__ = (
        "_added",
        "_changed",
        "_checksums",
        "_deleted",
        "_has_floats",
        "_home",
        "_keys_version",
        "_needs_reencoding",
        "_read",
        "_reader",
        "_rows",
        "_write",
    )

    def __init__(self) -> None:
        self._rows: dict[K, bytes] = {}
        self._home: Any = _UNFROZEN
        self._checksums = RowDigest()
        self._read: Callable[[bytes], V] = decoder(Any)
        self._write = writer(Any)
        self._has_floats = self._needs_reencoding = False
        self._keys_version = 0  # counts additions and removals of keys
        # While a snapshot reads `_rows`, changes are kept in the attributes below, and moved to `_rows` afterwards.
        self._reader: weakref.ref[Generator[Rows, None, None]] | None = None
        self._changed: dict[K, bytes] = {}
        self._deleted: set[K] = set()
        self._added: OrderedDict[K, bytes] = OrderedDict()  # these come after all of `_rows`

    def __getitem__(self, key: K) -> V:
        data = self._rows.get(key) if self._reader is None else self._find(key)
        if data is None:
            raise KeyError(key)
        return self._read(data)

    def __setitem__(self, key: K, value: V) -> None:
        if type(key) is not str and type(key) is not int:
            raise TypeError(f"a key of a Table is a str or an int, not {type(key).__name__}")
        data = self._write(value)
        if self._has_floats and type(value) is not float:
            # A restore turns an `int` into a declared `float`. Do the same, so that all replicas have the same digest.
            data = self._reencode(data)
        if self._home.is_frozen:
            raise frozen_state_error("a Table")
        if self._reader is None:
            before = self._rows.get(key)
            if before is None:
                self._keys_version += 1
            self._checksums.change(key, before, data)
            self._rows[key] = data
            return
        self._checksums.change(key, self._find(key), data)
        if key in self._added:
            self._added[key] = data
        elif key in self._rows and key not in self._deleted:
            self._changed[key] = data
            self._merge_deferred_values(_MERGES_PER_CHANGE)
        else:
            self._added[key] = data
            self._keys_version += 1
            self._merge_deferred(_MERGES_PER_CHANGE)

    def __delitem__(self, key: K) -> None:
        data = self._rows.get(key) if self._reader is None else self._find(key)
        if data is None:
            raise KeyError(key)
        if self._home.is_frozen:
            raise frozen_state_error("a Table")
        self._checksums.change(key, data, None)
        self._keys_version += 1
        if self._reader is None:
            del self._rows[key]
            return
        if self._added.pop(key, None) is None:
            self._changed.pop(key, None)
            self._deleted.add(key)
        self._merge_deferred(_MERGES_PER_CHANGE)

    def __contains__(self, key: object) -> bool:
        return key in self._rows if self._reader is None else self._find(key) is not None

    def __len__(self) -> int:
        return len(self._rows) - len(self._deleted) + len(self._added)

    def __iter__(self) -> Iterator[K]:
        # Raise if keys are added or removed during the iteration. The check of `dict` is not enough: during a snapshot
        # `_rows` does not change, so that check would raise on some nodes only.
        keys_version = self._keys_version
        for keys in (self._rows, self._added):
            for key in keys:
                if keys is self._added or key not in self._deleted:
                    yield key
                    if self._keys_version != keys_version:
                        raise RuntimeError("keys of a Table changed during iteration: iterate over list(table)")

    def clear(self) -> None:
        if self._home.is_frozen:
            raise frozen_state_error("a Table")
        self._rows, self._reader = {}, None  # a running snapshot continues with the former rows
        self._changed, self._deleted, self._added = {}, set(), OrderedDict()
        self._keys_version += 1
        self._checksums = RowDigest()

    def _pop_newest(self) -> K | None:
        """Remove the newest key and return it. `popitem` would remove the oldest one, after a search for it."""
        if not self:
            return None
        if self._reader is None:
            self._keys_version += 1
            key, data = self._rows.popitem()
            self._checksums.change(key, data, None)
            return key
        newest_first = reversed(self._added) if self._added else reversed(self._rows)
        key = next(key for key in newest_first if key in self)
        del self[key]
        return key

    def __repr__(self) -> str:
        shown = ", ".join(f"{key!r}: {self[key]!r}" for key in islice(self, 10))
        return f"Table({{{shown}{', ...' if len(self) > 10 else ''}}})"

    def _find(self, key: Any) -> bytes | None:
        if key in self._added:
            return self._added[key]
        if key in self._deleted:
            return None
        return self._changed[key] if key in self._changed else self._rows.get(key)

    # Snapshots

    def _is_new(self) -> bool:
        """Whether the table is not attached to a node yet."""
        return self._home is _UNFROZEN

    def _attach(self, home: Any, hint: Any) -> None:
        """Attach the table to `home`, with values of the type `hint`. It refuses changes while `home.is_frozen`."""
        self._home = home
        self._has_floats = hint is not Any and has_floats(hint)
        self._needs_reencoding = self._has_floats or (hint is not Any and can_nest_deeply(hint))
        self._read, self._write = decoder(hint), writer(hint)

    def _snapshot(self) -> Generator[Rows, None, None]:
        """Return the present rows in parts. The parts may be read later, and in another thread."""
        self._merge_deferred(len(self._changed) + len(self._deleted) + len(self._added))
        if self._reader is not None:  # an earlier snapshot is still being read
            self._rows = {key: data for key in self if (data := self._find(key)) is not None}
            self._changed, self._deleted, self._added = {}, set(), OrderedDict()
        reader = _parts(self._rows)
        self._reader = weakref.ref(reader)
        return reader

    def _restore(self, keys: list[K], values: list[bytes]) -> None:
        if self._needs_reencoding:
            values = [self._reencode(data) for data in values]
        # A snapshot repeats the rows of an object that is registered under several names.
        if not self._rows.keys().isdisjoint(keys):
            new = {key: data for key, data in zip(keys, values, strict=True) if key not in self._rows}
            keys, values = list(new), list(new.values())
        self._rows.update(zip(keys, values, strict=True))
        self._checksums.add(keys, values)

    def _digest(self) -> tuple[int, int]:
        """Return a digest of the rows, which depends neither on their order nor on the process.

        The first number is the sum of a checksum for each row. For the second, each checksum is multiplied by the row's
        number, a hash of its key. So if two tables differ in one row, the difference of their second numbers, divided
        by that of their first numbers, is the number of that row.
        """
        return self._checksums.numbers()

    def _key_of(self, number: int) -> K | None:
        """Return the key of the row with this number, if it is among the first `_SEARCH_ROWS_MAX` rows."""
        return next((key for key in islice(self, _SEARCH_ROWS_MAX) if _row_number(key) == number), None)

    def _reencode(self, data: bytes) -> bytes:
        """Encode a value again by its current type, which may have a new field, or declare `float` for an `int`."""
        try:
            return self._write(self._read(data))
        except (TypeError, ValueError, OverflowError):  # keep it: a command that reads it will get the error
            return data

    def _is_being_read(self) -> bool:
        reader = None if self._reader is None else self._reader()
        return reader is not None and inspect.getgeneratorstate(reader) != inspect.GEN_CLOSED

    def _merge_deferred(self, count: int) -> None:
        """Apply `count` deferred changes of each kind, if no snapshot reads the rows any more."""
        self._merge_deferred_values(count)
        if self._reader is None or self._changed or self._is_being_read():
            return
        for _ in range(min(count, len(self._deleted))):
            del self._rows[self._deleted.pop()]
        # Merge additions only after all deletions: a deleted key may have been added again, and then belongs last.
        if not self._deleted:
            for _ in range(min(count, len(self._added))):
                key, data = self._added.popitem(last=False)
                self._rows[key] = data
            if not self._added:
                self._reader = None

    def _merge_deferred_values(self, count: int) -> None:
        """Apply deferred values of existing keys. Unlike adding or removing keys, this is safe during an iteration."""
        if self._is_being_read():
            return
        for _ in range(min(count, len(self._changed))):
            key, data = self._changed.popitem()
            self._rows[key] = data
        if not (self._changed or self._deleted or self._added):
            self._reader = None


def _row_number(key: str | int) -> int:
    """Return a hash of a key, which is nearly always different for two rows. `RowDigest` computes the same one."""
    return crc32(str(key).encode("utf-8", "surrogatepass"))


def _parts(rows: dict[Any, bytes]) -> Generator[Rows, None, None]:
    keys, values = iter(rows), iter(rows.values())
    while part := list(islice(keys, _ROWS_PER_PART)):
        yield part, list(islice(values, _ROWS_PER_PART))
