"""The kinds of log entries, the two parts of a log index, and the encoding of idempotency keys."""

from __future__ import annotations

import hashlib
from typing import Final, TypeAlias

from .._errors import (
    ConfigError,
    safe_repr,
)

Data: TypeAlias = bytes | bytearray | memoryview
"""The types that can be proposed. A call copies mutable data before it first waits, so the buffer can then be reused.
`asyncio.create_task` does not run the call yet: pass a task its own `bytes`."""

APPLICATION: Final = 1
"""The kind of an entry that `Node.propose` has written."""
OBJECT: Final = 4
"""The kind of an entry that holds a command of a replicated object."""
TIME: Final = 5
"""The kind of an entry that advances replicated time, the clock that the leader's timestamps in the log define."""
NOTE: Final = TIME
"""The kind of a *note*: a `TIME` entry with data, in which a node sends all others its state digests, or the commands
that its replicated objects have."""
UPGRADE: Final = 12
"""The kind of the entry that upgrades the state machine to its next version."""

REGISTER_OBJECTS: Final = b"\x01d"
"""The header of the `OBJECT` entry that declares ready-made objects and their types. It stores no values."""

_DIGEST_BYTES: Final = 16

UNREACHABLE_INDEX: Final = 2**64 - 1
"""An index that no log reaches. So a wait for it ends only when the node ends, with the node's error."""


def epoch_of(index: int) -> int:
    """Return the upper bits of an index, which grow with each `aioraft recover` and `aioraft restore`."""
    return index >> 48


def plain_index(index: int) -> int:
    """Return an index without its epoch, as the status and the driver's callbacks have it."""
    return index & ((1 << 48) - 1)


def check_key(key: str) -> str:
    """Return `key` if it is a valid idempotency key; otherwise raise TypeError or `ConfigError`.

    An empty key, as from a missing header, would make all requests duplicates of one.
    """
    if not isinstance(key, str):
        raise TypeError(f"key = {safe_repr(key)}: it must be a string, such as a request ID; nothing was proposed")
    if not key:
        raise ConfigError("key = '': give each request a unique key, or None; nothing was proposed")
    return key


def digest_in(encoded_key: bytes) -> bytes:
    """Return the digest that identifies an idempotency key, given the result of `encode_key`."""
    return encoded_key[:_DIGEST_BYTES]


def encode_key(key: str, lifetime: float) -> bytes:
    """Encode an idempotency key: a digest of `key`, and how long the cluster remembers it.

    These bytes precede the command in its entry. If two keys had the same digest, the second command
    would be dropped as a duplicate. With 128 bits, that is practically impossible.
    """
    digest = hashlib.blake2b(key.encode("utf-8", "surrogatepass"), digest_size=_DIGEST_BYTES).digest()
    return digest + round(lifetime * 1e9).to_bytes(8, "little")
