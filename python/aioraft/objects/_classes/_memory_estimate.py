"""How much memory a command needs, estimated from its encoded arguments. Decoding them could be too much already."""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Callable
from typing import Any, Final, TypeVar

from ..._binding._memory import ROW_BYTES, Need, check_spare
from ..._core import weigh_msgpack
from .._codec._memory_overhead import Surplus, no_surplus, surplus_of
from .._tables._table import Table

F = TypeVar("F", bound=Callable[..., object])

SMALL_BYTES: Final = 4096
"""Arguments up to this size are not measured: decoded, they take less than `UNCHECKED_BYTES`."""

SHORT_BYTES: Final = 512
"""Entries up to this size all count as this long, which saves each call some arithmetic."""

_NEW_ROW_BYTES: Final = ROW_BYTES + 24
"""A new row, with a key that is not among the arguments, such as a position."""

ENTRY_COPIES: Final = 6
"""How many copies of an entry a node has at once: in messages, in the log's buffer, and in Python."""


@dataclasses.dataclass(frozen=True, slots=True)
class Growth:
    """How a command of a ready-made object takes memory. `grows` and `handles` explain the fields."""

    rows: int = 0
    copies: int = 1
    is_bulk: bool = False
    has_ttl: bool = False
    unless: Callable[..., bool] | None = None
    ends: Callable[[Any, int], int] | None = None
    evicts: Callable[..., bool] | None = None
    handled_bytes: Callable[[Any], int] | None = None
    surplus: Surplus = no_surplus

    @property
    def has_fixed_rows(self) -> bool:
        """Whether `most_bytes` is all that a call with small arguments needs."""
        return not self.is_bulk and self.handled_bytes is None

    def most_bytes(self, encoded_bytes: int, items: int = 1) -> int:
        """Return how much a call with arguments of this size can add to the state."""
        return self.rows and self.copies * encoded_bytes + items * self.rows * _NEW_ROW_BYTES

    def need(self, target: object, arguments: bytes) -> Need:
        """Estimate the memory that a call with these encoded arguments adds to the state, and needs temporarily."""
        decoded, _, value_bytes = weigh_msgpack(arguments)
        surplus_bytes = self.surplus(arguments)
        transient_bytes = decoded + surplus_bytes + ENTRY_COPIES * len(arguments)
        if self.handled_bytes is not None:
            transient_bytes += self.handled_bytes(target)
        if not self.rows:
            return Need(0, transient_bytes)
        items = 1
        if self.is_bulk:
            header_bytes = {b"\xdc": 3, b"\xdd": 5}.get(arguments[:1], 1)  # of the array of all arguments
            rest = arguments[header_bytes:]
            _, items, value_bytes = weigh_msgpack(rest[_text_bytes(rest) :])
        value_bytes += surplus_bytes * value_bytes // max(decoded, 1)
        if self.has_ttl and not arguments.endswith(b"\xc0"):  # None
            items *= 2
        return Need(self.most_bytes(len(arguments), items), transient_bytes, value_bytes, can_wait=True)


def _text_bytes(data: bytes) -> int:
    """Return the encoded length of the string with which `data` begins; 0 if there is none."""
    if b"\xa0" <= data[:1] <= b"\xbf":
        return 1 + (data[0] & 0x1F)
    digits = {b"\xd9": 1, b"\xda": 2, b"\xdb": 4}.get(data[:1])
    return 0 if digits is None else 1 + digits + int.from_bytes(data[1 : 1 + digits])


_NOT_MARKED: Final = Growth()

_growth_by_function: dict[Callable[..., object], Growth] = {}


def grows(
    rows: int = 1,
    *,
    copies: int = 1,
    is_bulk: bool = False,
    has_ttl: bool = False,
    unless: Callable[..., bool] | None = None,
    ends: Callable[[Any, int], int] | None = None,
    evicts: Callable[..., bool] | None = None,
) -> Callable[[F], F]:
    """Mark a command, below its `@command`, that adds up to `rows` rows and stores its arguments `copies` times.

    With `is_bulk` it adds them for each item of its first argument, or of the second one after a string. With `has_ttl`
    it adds twice as many unless its last argument is None. At the memory limit, `unless(object, *arguments)` says
    whether this call may go on anyway; and `ends(object, first argument)` returns the bytes of the job that it ends.
    `evicts(object, *arguments)` says whether a cache drops as much for this call as that adds.
    """
    return _mark(Growth(rows, copies, is_bulk, has_ttl, unless, ends, evicts))


def handles(handled_bytes: Callable[[Any], int]) -> Callable[[F], F]:
    """Mark a command that adds no data, but needs `handled_bytes(object)` for the data that it moves or returns."""
    return _mark(Growth(handled_bytes=handled_bytes))


def _mark(growth: Growth) -> Callable[[F], F]:
    def mark(function: F) -> F:
        _growth_by_function[function] = growth
        return function

    return mark


def growth_of(function: Callable[..., object], surplus: Surplus = no_surplus) -> Growth:
    """Return the `Growth` from `grows` or `handles`.

    An unmarked command, such as an application's, counts as adding nothing.
    """
    mark = _growth_by_function.get(inspect.unwrap(function), _NOT_MARKED)
    return mark if surplus is no_surplus else dataclasses.replace(mark, surplus=surplus)


def is_no_longer(table: Table[Any, Any], key: object, value: object) -> bool:
    """Whether `value` would replace a value of the table that is at least as long."""
    row = table._find(key)
    return row is not None and len(table._write(value)) <= len(row)


def decoded_bytes(table: Table[Any, Any]) -> int:
    """Return the memory that all values of a table take, decoded and encoded once more."""
    surplus = surplus_of(table._hint)
    return sum(
        weigh_msgpack(row)[0] + surplus(row) + len(row) + ROW_BYTES for key in table if (row := table._find(key))
    )


def check_decodable(arguments: bytes, what: str, surplus: Surplus = no_surplus) -> None:
    """Raise `MemoryLimitError` if this process has no memory to decode the arguments of the method `what`."""
    if len(arguments) > SMALL_BYTES:
        check_spare(weigh_msgpack(arguments)[0] + surplus(arguments), f"the arguments of {what}")
