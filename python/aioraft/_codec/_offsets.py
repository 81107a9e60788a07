"""Datetimes with an offset from UTC. A timestamp of MessagePack has none, so they are stored as text (RFC 3339).

Former releases read that text, and store a timestamp. Both are the same moment, so digests and the keys of a `Map` are
computed from timestamps: otherwise copies would differ after an upgrade, and a replay would fail after a rollback.
"""

from __future__ import annotations

import copy
import datetime
import re
from typing import Any, Final
from zlib import crc32

from .._core import Rows
from .._runtime._frozen import thawed, unfrozen
from ._hints import msgspec

__all__ = ["ZONED", "UtcDigest", "UtcListDigest", "Zoned", "encode_in_utc", "in_utc", "keep_offset", "row_number"]

_HEADER: Final = b"\xda\x00"
"""Comes before the length of the text. msgspec writes a shorter header, so no `str` is taken for a time."""

ZONED: Final = re.compile(_HEADER + rb"[\x19\x20](\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d{6})?[+-]\d\d:\d\d)")

_REAL: Final = (unfrozen(datetime, "datetime"),)


class Zoned(datetime.datetime):
    """A datetime that keeps its offset without a declared type. msgspec passes subclasses to its `enc_hook`."""

    __slots__ = ()

    def lowered(self) -> Any:
        return keep_offset(datetime.datetime.combine(self, self.timetz()))


def keep_offset(value: Any) -> Any:
    """Lower a datetime. RFC 3339 has whole minutes only, so one with another offset stays a timestamp."""
    if type(value) not in _REAL and type(value := thawed(value)) not in _REAL:
        return value
    if not (offset := value.utcoffset()) or offset.seconds % 60:
        return value
    module = msgspec()
    text = module.to_builtins(value).encode()
    return module.Raw(b"%b%c%b" % (_HEADER, len(text), text))


def in_utc(data: bytes) -> bytes:
    """Return an encoded value with timestamps for its times. Only compare the result: `bytes` in it may be damaged."""
    return ZONED.sub(_timestamp, data) if _HEADER in data else data


def encode_in_utc(value: object) -> bytes:
    """Encode builtin types, with a timestamp for each `Zoned`."""

    def lower(time: Zoned) -> Any:
        return msgspec().Raw(in_utc(bytes(time.lowered())))

    data: bytes = msgspec().msgpack.encode(value, enc_hook=lower)
    return data


def _timestamp(found: re.Match[bytes]) -> bytes:
    try:
        data: bytes = msgspec().msgpack.encode(_REAL[0].fromisoformat(found[1].decode()))
    except ValueError:
        return found[0]
    return data


def row_number(key: str | int) -> int:
    """Return a hash of a key, which is nearly always different for two rows. `Rows` computes the same one."""
    return crc32(str(key).encode("utf-8", "surrogatepass"))


class UtcDigest:
    """The digest that a table's rows would have `in_utc`, as a correction of their own."""

    def __init__(self) -> None:
        self._sum = self._weighted_sum = 0

    def put(self, rows: Rows, key: Any, data: bytes | None) -> None:
        """Call this before a row changes. None removes it."""
        for sign, row in (-1, rows.get(key)), (1, data):
            if row is not None and _HEADER in row:
                number = row_number(key if isinstance(key, str) else int(key))
                change = sign * (crc32(in_utc(row), number) - crc32(row, number))
                self._sum += change
                self._weighted_sum += number * change

    def extend(self, rows: Rows, keys: list[Any], values: list[bytes]) -> None:
        for key, data in zip(keys, values, strict=True):
            self.put(rows, key, data)

    def of(self, rows: Rows) -> tuple[int, int]:
        plain, weighted = rows.digest()
        return plain + self._sum, weighted + self._weighted_sum


class UtcListDigest:
    """The same for a `List`. One insertion changes many keys, so from the first offset on it keeps all rows in UTC."""

    def __init__(self) -> None:
        self.twin: Rows | None = None

    def twin_for(self, rows: Rows, data: bytes) -> Rows | None:
        if self.twin is None and ZONED.search(data):
            self.twin = copy.deepcopy(rows)
        return self.twin

    def put(self, rows: Rows, key: Any, data: bytes | None) -> None:
        if data is not None and (twin := self.twin_for(rows, data)) is not None:
            twin.put(key, in_utc(data))
        elif self.twin is not None:
            self.twin.remove(key)

    def extend(self, rows: Rows, keys: list[Any], values: list[bytes]) -> None:
        if (twin := self.twin_for(rows, b"".join(values))) is not None:
            twin.extend(keys, [*map(in_utc, values)])

    def of(self, rows: Rows) -> tuple[int, int]:
        return (rows if self.twin is None else self.twin).digest()
