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
    return module.Raw(b"%b%c%b" % (HEADER, len(text), text))


def in_utc(data: bytes) -> bytes:
    """Return an encoded value with timestamps for its times. Only compare the result: `bytes` in it may be damaged."""
    return ZONED.sub(_timestamp, data) if HEADER in data else data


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
