"""`Statement` and `Result`: what the application passes to a `Connection`, and what it gets back."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence
from typing import Generic, TypeAlias, TypeVar

from ._row_types import Row as Row
from ._row_types import convert_rows

T = TypeVar("T")
V = TypeVar("V")

Parameters: TypeAlias = Sequence[object] | Mapping[str, object]


@dataclasses.dataclass(frozen=True, slots=True)
class Statement:
    """One statement of `Connection.batch` or `Connection.fetch_batch`."""

    sql: str
    """Exactly one statement."""
    parameters: Parameters = dataclasses.field(default=(), repr=False)
    """A sequence for `?` placeholders, or a mapping for named ones."""
    expect: int | None = dataclasses.field(default=None, kw_only=True)
    """The number of rows that it must change or return. Otherwise the batch raises `RowCountError`."""
    recursive: bool = dataclasses.field(default=False, kw_only=True)
    """Allows a recursive query in a write. It must terminate for any data, because it cannot be interrupted."""


@dataclasses.dataclass(frozen=True)
class Result(Generic[T]):
    """The result of one statement. `T` is the type of its rows."""

    rows: list[T]
    """The rows of a `SELECT`, or of a `RETURNING` clause."""
    rowcount: int
    """The number of rows returned or changed, excluding changes made by triggers and cascades."""
    lastrowid: int | None
    """The rowid of the last row that this statement inserted; None if there is none."""

    def rows_as(self: Result[Row], row: type[V]) -> list[V]:
        """Convert the rows as `row=` of `Connection.fetch` does. Raises `UnreadableValueError`."""
        return convert_rows(self.rows, row)
