"""Keeps the digests of a state comparable with those of earlier releases.

Otherwise replicas would seem to diverge after an upgrade, and a replay would fail after a rollback.

Earlier releases store a time with a UTC offset as a plain timestamp. Both forms are the same instant, so digests are
computed in UTC. Where an earlier release has another state after the same commands, that part of the state is
*revised*, and its digest is not compared with that release's.
"""

from __future__ import annotations

import copy
from typing import Any
from zlib import crc32

from ..._binding._codec._schemas import Schema
from ..._binding._codec._utc_offsets import HEADER, ZONED, in_utc, row_number
from ..._binding._compat.replay_record_format import REVISED
from ..._core import Rows


def revision_of(schema: Schema, *, compares_floats: bool) -> int:
    """Return what to add to the number that identifies a part's type: `REVISED` if the part is revised, otherwise 0.

    Earlier releases let hooks change stored fields, leave out hidden ones, and tell 0 from 0.0 in comparisons.
    """
    return REVISED * (compares_floats or schema.has_hooks or any(part.has_hidden_fields for part in schema.walk()))


class UtcDigest:
    """Tracks the digest that a table would have if its rows were `in_utc`, as a correction to its actual digest."""

    def __init__(self) -> None:
        self._sum = self._weighted_sum = 0

    def put(self, rows: Rows, key: Any, data: bytes | None) -> None:
        """Update the correction. Call this before the row of `key` becomes `data`. None removes the row."""
        for sign, row in (-1, rows.get(key)), (1, data):
            if row is not None and HEADER in row:
                number = row_number(key if isinstance(key, str) else int(key))
                change = sign * (crc32(in_utc(row), number) - crc32(row, number))
                self._sum += change
                self._weighted_sum += number * change

    def extend(self, rows: Rows, keys: list[Any], values: list[bytes]) -> None:
        for key, data in zip(keys, values, strict=True):
            self.put(rows, key, data)

    def of(self, rows: Rows) -> tuple[int, int]:
        """Return the digest of `rows` as it would be with all times in UTC."""
        plain, weighted = rows.digest()
        return plain + self._sum, weighted + self._weighted_sum


class UtcListDigest:
    """Tracks the digest that a `List` would have if its rows were `in_utc`.

    One insertion changes many keys, so a running correction would not do. From the first time with an offset on, it
    keeps a second set of all rows, in UTC.
    """

    def __init__(self) -> None:
        self.utc_rows: Rows | None = None

    def utc_rows_for(self, rows: Rows, data: bytes) -> Rows | None:
        """Return the rows in UTC, creating them if `data` is the first row with an offset. None while none has one."""
        if self.utc_rows is None and ZONED.search(data):
            self.utc_rows = copy.deepcopy(rows)
        return self.utc_rows

    def put(self, rows: Rows, key: Any, data: bytes | None) -> None:
        if data is not None and (utc_rows := self.utc_rows_for(rows, data)) is not None:
            utc_rows.put(key, in_utc(data))
        elif self.utc_rows is not None:
            self.utc_rows.remove(key)

    def extend(self, rows: Rows, keys: list[Any], values: list[bytes]) -> None:
        if (utc_rows := self.utc_rows_for(rows, b"".join(values))) is not None:
            utc_rows.extend(keys, [*map(in_utc, values)])

    def of(self, rows: Rows) -> tuple[int, int]:
        return (rows if self.utc_rows is None else self.utc_rows).digest()
