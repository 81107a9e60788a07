"""`Listing`: the result of a query that grows with a table. It is measured first, and then built in parts (rule B2)."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator
from functools import reduce
from itertools import chain
from typing import Any, Final, Self, TypeAlias, TypeVar, cast

from ..._binding._codec._values import decoder_of, encoder
from ..._binding._errors import UnreadableValueError
from ..._binding._memory import UNCHECKED_BYTES, check_read
from ..._binding._wire._outcomes import ANSWER_BYTES_MAX, ENVELOPE, Envelope, too_long_error
from ..._core import LongAnswer
from ._table import Table

T = TypeVar("T")

_PART_ROWS: Final = 2000
_PART_BYTES: Final = 256 << 10

_WHOLE_BYTES: Final = UNCHECKED_BYTES
_ROW_BYTES: Final = 32
"""A result up to this size, with this much added for each row, is built at once."""

_Part: TypeAlias = tuple[list[Any], list[bytes]]
"""Keys, and their stored values."""


class Selection:
    """Some rows of a table. Its results are for a query to return: a long one is really a `Listing`."""

    def __init__(self, table: Table[Any, Any], parts: Callable[[], Iterator[_Part]]) -> None:
        """`parts` must not use the table: a draft lets go of its rows when the query returns."""
        self._read = table._read
        self._parts = parts

    @classmethod
    def at(cls, table: Table[Any, Any], keys: Iterable[Any]) -> Self:
        """Select rows by key. `keys` is iterated several times. Keys without a row are left out."""
        rows = table._rows
        return cls(table, lambda: in_parts(keys, map(rows.get, keys)))

    @classmethod
    def under(cls, table: Table[Any, Any], prefix: str = "") -> Self:
        """Select the rows whose keys begin with `prefix`, in the table's order."""
        rows = table._rows
        return cls(table, lambda: iter(rows.under(prefix).read, None))

    @classmethod
    def between(
        cls,
        table: Table[Any, Any],
        prefix: str,
        after: str | None,
        limit: int | None,
        end: str | None,
        *,
        reverse: bool,
        has_values: bool,
    ) -> Self:
        """Select the first `limit` rows between `after` and `end` that begin with `prefix`, sorted by key."""
        rows = table._rows

        def parts() -> Iterator[_Part]:
            cursor = after
            left = len(rows) if limit is None else limit
            while left > 0 and (keys := rows.sorted_keys(prefix, cursor, min(left, _PART_ROWS), end, reverse)):
                yield from in_parts(keys, map(rows.get, keys)) if has_values else [(keys, [])]
                cursor, left = keys[-1], left - len(keys) if len(keys) == _PART_ROWS else 0

        return cls(table, parts)

    def keys(self) -> list[Any]:
        return _result(self._parts, lambda keys, _: keys)

    def items(self) -> dict[Any, Any]:
        return _result(self._parts, lambda keys, values: dict(zip(keys, map(self._read, values), strict=True)))

    def values(self, build: Callable[[Iterator[Any]], T]) -> T:
        """Return the values as `build` collects them, in a list or a dict."""
        return _result(lambda: (([], it) for _, it in self._parts()), lambda _, values: build(map(self._read, values)))


def in_parts(keys: Iterable[Any], values: Iterable[bytes | None]) -> Iterator[_Part]:
    """Yield the keys that have values, with these, in parts of limited size."""
    part: _Part = [], []
    budget_bytes = _PART_BYTES
    for key, value in zip(keys, values, strict=True):
        if value is not None:
            part[0].append(key)
            part[1].append(value)
            if (budget_bytes := budget_bytes - len(value) - _PART_BYTES // _PART_ROWS) <= 0:
                yield part
                part = [], []
                budget_bytes = _PART_BYTES
    if part[0]:
        yield part


def _result(parts: Callable[[], Iterator[_Part]], build: Callable[[list[Any], list[bytes]], T]) -> T:
    """Build the result at once if it is short. Otherwise return a `Listing`, typed as that result."""
    found = parts()
    first: _Part = next(found, None) or ([], [])
    if (second := next(found, None)) is None:
        return build(*first)
    whole: _Part = [], []
    size_bytes = 0
    for keys, values in chain((first, second), found):
        if (size_bytes := size_bytes + _bytes_of(keys, values) + len(keys or values) * _ROW_BYTES) > _WHOLE_BYTES:
            return cast("T", Listing(parts, build))
        whole[0].extend(keys)
        whole[1].extend(values)
    return build(*whole)


def _bytes_of(keys: list[Any], values: list[bytes]) -> int:
    return len(encoder()(keys)) + sum(map(len, values))


class Listing:
    """A long query result that has not been built yet.

    Use it before the next entry is applied, and call `written_by` first. Its methods raise `MemoryLimitError`.
    """

    def __init__(self, parts: Callable[[], Iterator[_Part]], build: Callable[[list[Any], list[bytes]], Any]) -> None:
        self._parts = parts
        self._build = build
        self._is_map = type(build([], [])) is dict

    def written_by(self, write: Callable[[Any], bytes]) -> Self:
        self._write = write
        return self

    def decoded(self, read: Callable[[bytes], Any]) -> Any:
        """Return the result, for a caller in this process."""
        self._measure(copies=1)
        join: Any = dict[Any, Any].__ior__ if self._is_map else list[Any].__iadd__
        with contextlib.suppress(UnreadableValueError):  # that error has to describe the whole result
            # A variable would keep the unfinished result alive, in the traceback of a refusal.
            return reduce(join, (read(self._write(self._build(*part))) for part in self._parts()))
        return read(self.encoded(copies=3))

    def encoded(self, *, copies: int) -> bytes:
        """Return the encoded result. `copies` is how many times its size must be free in memory."""
        self._measure(copies=copies)
        pieces: list[bytes] = []
        head = self._encode(pieces.append)
        return b"".join([head, *pieces])

    def answer(self, *, copies: int) -> LongAnswer:
        """Return the encoded result as an answer for a client. Raises ValueError if it is too long for one."""
        size_bytes = self._measure(copies=copies, is_sent=True)
        answer = LongAnswer(size_bytes + size_bytes // 64)
        answer.prepend(self._encode(answer.append))
        return answer

    def _measure(self, *, copies: int, is_sent: bool = False) -> int:
        """Return the size of the result, and raise if it does not fit into memory or into an answer.

        The time until it raises depends on the available memory, not on the size of the table.
        """
        size_bytes = 0
        next_check_bytes = UNCHECKED_BYTES
        for keys, values in self._parts():
            size_bytes += _bytes_of(keys, values)
            if is_sent and size_bytes > ANSWER_BYTES_MAX:
                raise too_long_error(size_bytes, ANSWER_BYTES_MAX)
            if size_bytes > next_check_bytes:
                check_read(copies * size_bytes, is_long=True)
                next_check_bytes = 2 * size_bytes
        check_read(copies * size_bytes, is_long=size_bytes > UNCHECKED_BYTES)
        return size_bytes

    def _encode(self, append: Callable[[bytes], None]) -> bytes:
        """Pass on the encoded items, and return what precedes them in MessagePack."""
        count = size_bytes = 0
        envelope: Envelope | None = None
        for part in self._parts():
            data = self._write(items := self._build(*part))
            if data[:1] == ENVELOPE:
                envelope = cast("Envelope", decoder_of(Envelope)(data[1:]))
                data = envelope.result
            check_read(len(data))  # in the reader's schema, values may be longer than their rows
            append(data := data[len(_head(len(items), is_map=self._is_map)) :])
            count, size_bytes = count + len(items), size_bytes + len(data)
        head = _head(count, is_map=self._is_map)
        if envelope is None:
            return head
        around = encoder()(envelope._replace(result=b"")).removesuffix(encoder()(b""))
        return ENVELOPE + around + b"\xc6" + (len(head) + size_bytes).to_bytes(4) + head


def _head(count: int, *, is_map: bool) -> bytes:
    """Return the beginning of a map or an array in MessagePack."""
    short, medium, long = b"\x80\xde\xdf" if is_map else b"\x90\xdc\xdd"
    if count < 16:
        return bytes([short + count])
    return bytes([medium]) + count.to_bytes(2) if count < 1 << 16 else bytes([long]) + count.to_bytes(4)
