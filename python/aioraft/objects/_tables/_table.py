"""`Table` is a dictionary for replicated state of any size, whose values are stored encoded.

In private names, *originals* are the `UnknownFields` of the rows, and a *twin* is a second set of a list's rows with
all datetimes in UTC, from which its digest is computed.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterable, Iterator, MutableMapping
from itertools import islice
from typing import Any, Final, Literal, TypeAlias, TypeVar, cast

from ..._binding._codec._schemas import schema_of
from ..._binding._codec._utc_offsets import in_utc, row_number
from ..._binding._codec._values import decoder, has_floats, writer
from ..._binding._errors import ConfigError
from ..._core import RowParts, Rows
from .._codec._derived_fields import Deriver, deriver_of
from .._compat.digests import UtcDigest, UtcListDigest
from .._evolution._convert._opaque_values import StoredValues, value_in
from .._evolution._convert._unknown_fields import UnknownFields

K = TypeVar("K", bound=str | int)
V = TypeVar("V")

How: TypeAlias = Literal[
    "add", "put", "remove", "move", "clear", "insert", "insert, earlier", "cut", "cut, earlier", "conflict"
]
"""How a table changes. With "conflict" no row does, but transactions that have read the key must run again."""

Record: TypeAlias = Callable[[How, object, bytes | None], None]

_PAGE_KEYS_MAX: Final = 1024
"""How many keys an iteration reads ahead. It begins with one, since it may need no more."""

_SEARCH_ROWS_MAX: Final = 20_000
"""How many rows `_key_of` searches, which takes some milliseconds. The search runs only after a comparison of the
replicas has found a difference."""


class _Unfrozen:
    """The owner (`Home` in `_replicated`) of a table that belongs to no node yet. Such a table may be changed."""

    _aioraft_is_frozen = False


_UNFROZEN: Final = _Unfrozen()


def frozen_state_error(what: str) -> ConfigError:
    """Return the error for a change of the state outside of a command. Such a change would not be replicated."""
    return ConfigError(
        f"{what} would be changed on this node only: the state is changed inside commands, which run on every node; "
        "write a method with @aioraft.command, and await it. Declare fields that are not replicated as Local[...]"
    )


def may_change_in_place(hint: Any) -> bool:
    """Whether the values of a type may be containers or records."""
    return any(it.parts or it.style or it.cls in (Any, bytearray) for it in schema_of(hint).members)


class Table(MutableMapping[K, V]):
    """A dictionary whose snapshot takes no time on the event loop, however many keys it has.

    Declare it as a field, and each object has one:

    ```python
    class Prices(aioraft.Replicated):
        prices: Table[str, float]
    ```

    Keys are strings or integers, kept in insertion order. Values are stored encoded. A command may change one in place,
    as in `table[key].append(item)`. That is stored when the command returns, unless it has assigned that value
    elsewhere, or returns one that did not come from `setdefault`. Outside of commands, each read is a new copy.
    """

    __slots__ = (
        "_aioraft_is_editable",
        "_deriver",
        "_encoded",
        "_has_floats",
        "_hint",
        "_home",
        "_is_list",
        "_is_undoable",
        "_keys_version",
        "_originals",
        "_read",
        "_record",
        "_rows",
        "_staged",
        "_utc_digest",
        "_write",
    )

    def __init__(self) -> None:
        self._rows = Rows()
        self._record: Record | None = None
        """Notifies the `Journal` of a change, with the key and its old value, while that row still has its place."""
        self._is_undoable = False
        """Whether a put passes the old value to `_record`. Otherwise it saves the search for that value."""
        self._staged: Table[K, V] | None = None
        """During a restore: the rows of the snapshot that have been read so far."""
        self._home: Any = _UNFROZEN
        self._read: Callable[[bytes], V] = decoder(Any)
        self._write = writer(Any)
        self._hint: Any = Any
        self._encoded: StoredValues | None = None
        """Set if the table has the values of an object in the registry. It then takes and returns them encoded."""
        self._originals: UnknownFields | None = None
        self._deriver: Deriver | None = None
        self._has_floats = self._is_list = False
        self._aioraft_is_editable = False
        """Whether a command's changes to its values are stored without an assignment."""
        self._utc_digest: UtcDigest | UtcListDigest | None = None
        """Set if the values have datetimes."""
        self._keys_version = 0  # counts additions and removals of keys

    def __getitem__(self, key: K) -> V:
        data = self._rows.get(key)
        if data is None:
            raise KeyError(key)
        if self._aioraft_is_editable and (edits := self._home._progress.edits) is not None:
            return cast("V", edits.read(self, key, data))
        if self._deriver is None and self._originals is None:
            return self._read(data)
        return self._aioraft_decode(key, data)

    def _aioraft_decode(self, key: K, data: bytes) -> V:
        """Decode the row of a key, and record where the value came from, in case a command writes it back."""
        value = self._read(data)
        if self._deriver is not None and not self._home._aioraft_is_frozen:
            self._deriver.origin(self._home._progress.entry, value, data)
        if self._originals is not None and not self._home._aioraft_is_frozen:
            self._originals.on_read(self._home._progress.entry, key)
        return value

    def __setitem__(self, key: K, value: V) -> None:
        if type(key) is not str and type(key) is not int:
            raise TypeError(f"a key of a Table is a str or an int, not {type(key).__name__}")
        data = self._encode(value) if self._has_floats and type(value) is not float else self._write(value)
        if self._home._aioraft_is_frozen:
            raise frozen_state_error("a Table")
        if self._aioraft_is_editable and (edits := self._home._progress.edits) is not None:
            edits.on_assign(self, key, value, data)
        if self._deriver is not None:
            data = self._deriver.derive(
                data, self._deriver.origin(self._home._progress.entry, value, self._rows.get(key))
            )
        if self._utc_digest is not None:
            self._utc_digest.put(self._rows, key, data)
        if self._originals is not None:
            self._originals.on_put(self._home._progress.entry, key, data)
        before = self._rows.get(key) if self._is_undoable else None
        if is_new := self._rows.put(key, data):
            self._keys_version += 1
        if self._record is not None:
            self._record("add" if is_new else "put", key, before)

    def __delitem__(self, key: K) -> None:
        if self._home._aioraft_is_frozen and key in self:
            raise frozen_state_error("a Table")
        if self._utc_digest is not None:
            self._utc_digest.put(self._rows, key, None)
        if self._originals is not None:
            self._originals.rows.remove(key)
        if self._record is not None and (before := self._rows.get(key)) is not None:
            self._record("remove", key if isinstance(key, str) else int(key), before)
        if not self._rows.remove(key):
            raise KeyError(key)
        self._keys_version += 1
        if self._aioraft_is_editable and (edits := self._home._progress.edits) is not None:
            edits.on_remove(self, key)

    def __contains__(self, key: object) -> bool:
        return self._rows.has(key)

    def __len__(self) -> int:
        return len(self._rows)

    def __iter__(self) -> Iterator[K]:
        keys_version = self._keys_version
        keys, cursor = self._rows.page(0, 1)
        while keys:
            for key in keys:
                yield key
                if self._keys_version != keys_version:
                    raise RuntimeError("keys of a Table changed during iteration: iterate over list(table)")
            keys, cursor = self._rows.page(cursor, min(8 * len(keys), _PAGE_KEYS_MAX))

    def clear(self) -> None:
        self._rows, self._originals = self._rows_to_change("clear", None).emptied(), None
        if self._utc_digest is not None:
            self._utc_digest = self._new_utc_digest()
        if self._aioraft_is_editable and (edits := self._home._progress.edits) is not None:
            edits.on_clear(self)

    def setdefault(self, key: K, default: Any = None) -> V:
        """Return the value of a key, after storing `default` if it is missing."""
        is_new = key not in self
        if is_new:
            self[key] = default
        if self._aioraft_is_editable and (edits := self._home._progress.edits) is not None:
            # The command changes the table's own object, like that of each later read, and not a shared default.
            return cast("V", edits.read_to_change(self, key))
        return cast("V", default) if is_new else self[key]

    def _pop_newest(self) -> K | None:
        """Remove the newest key and return it. `popitem` would remove the oldest one."""
        key: K | None = next(iter(self._rows.newest(1)), None)
        if key is not None:
            del self[key]
        return key

    def __repr__(self) -> str:
        shown = ", ".join(f"{key!r}: {self[key]!r}" for key in islice(self, 10))
        return f"Table({{{shown}{', ...' if len(self) > 10 else ''}}})"

    def _find(self, key: Any) -> bytes | None:
        """Return the encoded value of a key, or None."""
        return self._rows.get(key)

    def _over(self, key: K, value: Any, shown: object = None) -> Any:
        """Return a value with those fields of the key's present one that its writer does not know (rule E7).

        Raises `UnknownFieldError`, about the key `shown` if that is given.
        """
        if self._encoded is None or not self._encoded.may_need_merge(value) or (row := self._rows.get(key)) is None:
            return value
        return self._encoded.merge(key if shown is None else shown, value_in(self._read(row)), value)

    def _equals(self, key: object, stored: Any, expected: Any, *, is_search: bool = False) -> bool:
        if self._encoded is None:
            return bool(stored == expected)
        return self._encoded.equals(key, stored, expected, is_search=is_search)

    def _encode(self, value: V) -> bytes:
        data = self._write(value)
        # Store an `int` as the declared `float`, as a replica does that has read the value from a restored field.
        return self._reencode(data) if self._has_floats and type(value) is not float else data

    def _rows_to_change(self, how: How, key: object) -> Rows:
        """Return the rows, for a change that adds or removes keys."""
        if self._home._aioraft_is_frozen:
            raise frozen_state_error("a Table")
        if self._record is not None:
            self._record(how, key, None if key is None else self._rows.get(key))
        self._keys_version += 1
        return self._rows

    def _move_to_end(self, key: K) -> None:
        if (data := self._rows.get(key)) is not None:
            self._rows_to_change("move", key).remove(key)
            self._rows.put(key, data)

    def _become_list(self) -> None:
        """Make the keys of this empty table consecutive positions, for `_insert` and `_cut`."""
        self._rows, self._is_list = Rows(is_list=True), True

    def _insert(self, place: int, value: V, *, moves_earlier: bool) -> None:
        data, digest = self._encode(value), self._utc_digest
        rows = self._rows_to_change("insert, earlier" if moves_earlier else "insert", place)
        if isinstance(digest, UtcListDigest) and (utc_rows := digest.utc_rows_for(rows, data)) is not None:
            utc_rows.insert(place, in_utc(data), moves_earlier=moves_earlier)
        rows.insert(place, data, moves_earlier=moves_earlier)
        if self._originals is not None:
            self._originals.shift(place.__ge__ if moves_earlier else place.__le__, -1 if moves_earlier else 1)

    def _cut(self, place: int, *, moves_earlier: bool) -> None:
        self._rows_to_change("cut, earlier" if moves_earlier else "cut", place).cut(place, moves_earlier=moves_earlier)
        if self._originals is not None:
            self._originals.rows.remove(place)
            if self._rows.has(place):  # otherwise it was at an end
                self._originals.shift(place.__gt__ if moves_earlier else place.__lt__, 1 if moves_earlier else -1)
        if (utc_rows := self._twin()) is not None:
            utc_rows.cut(place, moves_earlier=moves_earlier)

    def _twin(self) -> Rows | None:
        return self._utc_digest.utc_rows if isinstance(self._utc_digest, UtcListDigest) else None

    def _new_utc_digest(self) -> UtcDigest | UtcListDigest | None:
        if self._encoded is not None or not schema_of(self._hint).has_datetimes:
            return None
        return UtcListDigest() if self._is_list else UtcDigest()

    def _sorted_keys(
        self, prefix: str, after: Any = None, limit: int | None = None, end: Any = None, *, reverse: bool = False
    ) -> list[K]:
        """Return the first `limit` keys between `after` and `end` that begin with `prefix`. It visits no other keys."""
        most = len(self._rows) if limit is None else max(0, min(limit, len(self._rows)))
        return self._rows.sorted_keys(prefix, after, most, end, reverse)

    def _key_below(self, bound: K | None) -> K | None:
        """Return the highest key below `bound`, or of all."""
        keys: list[K] = self._rows.sorted_keys("", bound, 1, None, True)
        return keys[0] if keys else None

    def _under(self, prefix: str) -> Iterator[tuple[K, V]]:
        """Return the present items whose keys begin with `prefix`, in the table's order. It visits no other keys."""
        return self._decoded(self._rows.under(prefix))

    def _decoded(self, parts: RowParts) -> Iterator[tuple[K, V]]:
        for keys, values in iter(parts.read, None):
            yield from zip(keys, map(self._read, values), strict=True)

    def _size(self) -> tuple[int, int]:
        """Return the number of rows, and their bytes. A restore must not look like memory that is lost to the state."""
        rows, size_bytes = self._rows.size()
        more_rows, more_bytes = (0, 0) if self._originals is None else self._originals.rows.size()
        size = rows + more_rows, more_bytes + (size_bytes if self._twin() is None else 2 * size_bytes)
        return size if self._staged is None else max(size, self._staged._size())

    # Snapshots

    def _is_new(self) -> bool:
        """Whether the table is not attached to a node yet."""
        return self._home is _UNFROZEN

    def _attach(self, home: Any, hint: Any, *, is_own: bool = False) -> None:
        """Attach the table to `home`, with values of the type `hint`. It refuses changes while that is frozen.

        `is_own`: a class of the application declares it.
        """
        self._deriver = deriver_of(schema_of(hint), home) if is_own else None
        self._aioraft_is_editable = is_own and may_change_in_place(hint)
        self._home, self._hint = home, hint
        self._set_encoded(None)

    def _set_encoded(self, encoded: StoredValues | None) -> None:
        """Leave the values encoded from now on; or with None, decode them. The rows stay as they are."""
        self._encoded, self._originals, hint = encoded, None, self._hint
        self._has_floats = encoded is None and hint is not Any and has_floats(hint)
        self._utc_digest = self._new_utc_digest()
        self._read, self._write = (decoder(hint), writer(hint)) if encoded is None else (encoded.read, encoded.write)

    def _snapshot(self) -> Iterator[tuple[list[Any], list[bytes]]]:
        """Return the present keys and encoded values in parts. These may be read later, and in another thread."""
        return iter(self._rows.snapshot().read, None)

    def _stage(self, encoded: StoredValues | None = None) -> Table[K, V]:
        """Return an empty table of the same type, whose rows `_take_staged` will take."""
        staged = copy.copy(self)
        staged._rows, staged._home, staged._record = self._rows.emptied(), _UNFROZEN, None
        staged._utc_digest, staged._originals = self._new_utc_digest(), None
        staged._aioraft_is_editable = False
        if encoded is not self._encoded:
            staged._set_encoded(encoded)
        self._staged = staged
        return staged

    def _take_staged(self) -> None:
        if self._staged is not None:
            if self._staged._encoded is not self._encoded:
                self._set_encoded(self._staged._encoded)
            self._originals = self._staged._originals
            self._rows, self._utc_digest, self._staged = self._staged._rows, self._staged._utc_digest, None
            self._keys_version += 1

    def _restore(
        self, keys: list[K], values: list[bytes], *, has_new_type: bool = False, is_former: bool = False
    ) -> None:
        """Add rows. A snapshot repeats those of an object that is registered under several names.

        Unless `has_new_type`, they keep their bytes: the replicas that have not restored have the same ones.
        """
        if (
            has_new_type
            and self._encoded is None
            and (self._has_floats or any(it.style or it.is_set for it in schema_of(self._hint).walk()))
        ):
            values = [*map(self._reencode, values)]
        if is_former and self._deriver is not None:  # as a restore by that release does
            values = [self._deriver.derive(data, is_former=True) for data in values]
        if self._utc_digest is not None:
            self._utc_digest.extend(self._rows, keys, values)
        self._rows.extend(keys, values)

    def _with_originals(self, links: Iterable[Any] = ()) -> UnknownFields:
        self._originals = self._originals or UnknownFields(schema_of(self._hint), links)
        return self._originals

    def _restore_originals(self, keys: list[K], values: list[bytes], *, renews_rows: bool) -> None:
        """Add the tagged originals of restored rows. With `renews_rows`, those get the fields that have returned."""
        originals = self._with_originals()
        for key, original in zip(keys, values, strict=True):
            if key in self and (row := originals.as_row(original)) is not None:
                if renews_rows:
                    row = self._reencode(row)
                    if self._utc_digest is not None:
                        self._utc_digest.put(self._rows, key, row)
                    self._rows.put(key, row)
                originals.keep(key, original, row)

    def _digest(self) -> tuple[int, int]:
        """Return a digest of the rows, which depends neither on their order nor on the process.

        The first number is the sum of a checksum for each row. For the second, each checksum is multiplied by the row's
        number, a hash of its key. So if two tables differ in one row, the difference of their second numbers, divided
        by that of their first numbers, is the number of that row.
        """
        return self._rows.digest() if self._utc_digest is None else self._utc_digest.of(self._rows)

    def _key_of(self, number: int) -> K | None:
        """Return the key of the row with this number, if it is among the first `_SEARCH_ROWS_MAX` rows."""
        return next((key for key in islice(self, _SEARCH_ROWS_MAX) if row_number(key) == number), None)

    def _reencode(self, data: bytes) -> bytes:
        """Encode a value again by its current type, which may have a new field, or declare `float` for an `int`."""
        try:
            return self._write(self._read(data))
        except (TypeError, ValueError, OverflowError):  # keep it: a command that reads it will get the error
            return data
