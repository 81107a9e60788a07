"""Datetimes with an offset from UTC. A timestamp of MessagePack has none, so they are stored as text (RFC 3339).

`in_utc` turns them into timestamps, for digests and keys, in which one moment must have one form.
"""

from __future__ import annotations

import datetime
import re
from typing import Any, Final
from zlib import crc32

from .._runtime._freezegun import thawed, unfrozen
from ._type_hints import msgspec

HEADER: Final = b"\xda\x00"
"""Comes before the length of the text. msgspec writes a shorter header, so no `str` is taken for a time."""

ZONED: Final = re.compile(HEADER + rb"[\x19\x20](\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d{6})?[+-]\d\d:\d\d)")
"""Matches an encoded datetime with an offset, and captures its text."""

_REAL: Final = (unfrozen(datetime, "datetime"),)
"""The real `datetime` class. It is in a tuple, because freezegun replaces global variables that hold it."""


class Zoned(datetime.datetime):
    """A datetime that keeps its offset without a declared type. msgspec passes subclasses to its `enc_hook`."""

    __slots__ = ()

    def lowered(self) -> Any:
        """Return what msgspec is to encode for this datetime, so that it keeps its offset."""
        return keep_offset(datetime.datetime.combine(self, self.timetz()))


def keep_offset(value: Any) -> Any:
    """Return a datetime with an offset from UTC as encoded text, for msgspec to insert; any other value as it is.

    RFC 3339 has whole minutes only, so a datetime with another offset stays a timestamp.
    """
    if type(value) not in _REAL:
        # While a test freezes time, a datetime has freezegun's class. `thawed` converts it to the real one.
        value = thawed(value)
        if type(value) not in _REAL:
            return value
    offset = value.utcoffset()
    if not offset or offset.seconds % 60:
        return value
    module = msgspec()
    text = module.to_builtins(value).encode()
    return module.Raw(b"%b%c%b" % (HEADER, len(text), text))


def in_utc(data: bytes) -> bytes:
    """Return encoded data with a timestamp in place of each datetime that has an offset.

    Only compare the result, and never decode it: a `bytes` value in it that looks like such a datetime is damaged.
    """
    return ZONED.sub(_timestamp, data) if HEADER in data else data


def encode_in_utc(value: object) -> bytes:
    """Encode builtin types, with a timestamp for each `Zoned`."""

    def lower(time: Zoned) -> Any:
        """Serve as msgspec's `enc_hook`: return a `Zoned` as an encoded timestamp."""
        return msgspec().Raw(in_utc(bytes(time.lowered())))

    data: bytes = msgspec().msgpack.encode(value, enc_hook=lower)
    return data


def _timestamp(found: re.Match[bytes]) -> bytes:
    """Return the MessagePack timestamp for a match of `ZONED`, or the matched bytes if they are no valid datetime."""
    try:
        data: bytes = msgspec().msgpack.encode(_REAL[0].fromisoformat(found[1].decode()))
    except ValueError:
        return found[0]
    return data


def row_number(key: str | int) -> int:
    """Return a hash of a table's key, which is nearly always different for two rows.

    Replicas use it to identify the row in which they differ. `Rows` computes the same one.
    """
    return crc32(str(key).encode("utf-8", "surrogatepass"))
