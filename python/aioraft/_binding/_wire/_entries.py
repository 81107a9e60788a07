"""The kinds of log entries, the two parts of a log index, and what a valid idempotency key is."""

from __future__ import annotations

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

RELEASE_LEVEL: Final = 10
"""The level of this release. Its rules apply to an entry whose `_level` is at least this (rule R2)."""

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
