"""A stored value of a registered object is its writer's bytes, after a *prefix* that says which schema they have.

The prefix lists numbers of revisions in the object's `SchemaHistory`. Values of revision 0 need none, so an object
whose type never changes stores nothing extra, and enters the registry without being rewritten.
"""

from __future__ import annotations

import struct
from typing import Final, TypeAlias

Writers: TypeAlias = tuple[int, ...]
"""The revision in which a value was written. If the value has kept fields of one that it has overwritten, the revisions
that describe those follow."""

NIL: Final = b"\xc0"
"""None, in MessagePack."""

_MARKER: Final = b"\xdc\x00\x02\xc4"
"""An array of two items, of which the first is `bytes`. msgspec writes a shorter header, so no value begins so. One
byte with the length of the list follows, then two bytes for each revision."""


def with_prefix(writers: Writers, data: bytes) -> bytes:
    """Return a value with a prefix, even if it is of revision 0."""
    return struct.pack(f">4sB{len(writers)}H", _MARKER, 2 * len(writers), *writers) + data


def prefix_of(writers: Writers) -> bytes:
    """Return what a stored value of these writers begins with."""
    return b"" if writers == (0,) else with_prefix(writers, b"")


def has_prefix(stored: bytes) -> bool:
    return stored.startswith(_MARKER)


def split_prefix(stored: bytes) -> tuple[Writers, bytes]:
    """Return the writers of a stored value, and its bytes without the prefix."""
    if not stored.startswith(_MARKER):
        return (0,), stored
    length = stored[4]
    return struct.unpack_from(f">{length // 2}H", stored, 5), stored[5 + length :]
