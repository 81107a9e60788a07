"""`LockHolder`: who holds which lock. Also the default lease of locks, and the checks of their arguments."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import os
import socket
from typing import Any, Final

from .._errors import ConfigError, shown

__all__ = [
    "DEFAULT_TTL",
    "LockHolder",
    "check_name",
    "check_note",
    "check_permits",
    "check_seconds",
    "check_ttl",
    "default_note",
    "holder_from_core",
]

_CLIENTS: Final = 1 << 63
"""The lowest id of a client."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class LockHolder:
    """The holder of a lock, a semaphore, an election or a timer, as far as this node knows."""

    kind: str
    """What is held: "lock", "semaphore", "election", "every" or "cron"."""
    name: str
    """The name of the lock, election or timer."""
    holder: int
    """The id of the node, or of the client (`Client.id`), whose highest bit is set."""
    token: int
    """The fencing token."""
    held_s: float | None
    """How long it has been held, in seconds of replicated time; None if an older version acquired it."""
    waiting: int
    """The number of calls that wait for it."""
    note: str = ""
    """Who holds it, and why: the `note` given to `Node.lock`. Empty if an older version acquired the lock."""

    @property
    def is_client(self) -> bool:
        """Whether the holder is a client, not a node."""
        return self.holder >= _CLIENTS

    @property
    def who(self) -> str:
        """The holder as text: "node 3", or "a client"."""
        return "a client" if self.is_client else f"node {self.holder}"

    def __str__(self) -> str:
        """Say who holds it, why, and for how long: "node 3 ('import of 2026-12-20') for 12 s"."""
        why = f" ({shown(self.note)})" if self.note else ""
        return f"{self.who}{why}" + ("" if self.held_s is None else f" for {self.held_s:.3g} s")


def holder_from_core(held: tuple[str, int, int, int | None, int, str]) -> LockHolder:
    key, holder, token, held_ns, waiting, note = held
    kind, _, name = key.partition(":")
    held_s = None if held_ns is None else held_ns / 1e9
    return LockHolder(kind=kind, name=name, holder=holder, token=token, held_s=held_s, waiting=waiting, note=note)


def default_note() -> str:
    """Return the host and the id of this process."""
    return f"{_host()}, process {os.getpid()}"


@functools.cache
def _host() -> str:
    return socket.gethostname()


DEFAULT_TTL: Final = 10.0
"""Default `ttl` of a lock, in seconds. Several times `Config.election_timeout`, so that locks survive a change of
leader."""

_NAME_BYTES_MAX = 1000


def check_name(name: Any) -> str:
    with contextlib.suppress(UnicodeEncodeError):  # half of a surrogate pair
        if isinstance(name, str) and 1 <= len(name.encode()) <= _NAME_BYTES_MAX:
            return name
    raise ConfigError(f"name = {shown(name)}: it must be 1 to {_NAME_BYTES_MAX} bytes of text in UTF-8")


def check_note(note: Any) -> str:
    """Return `note`, or the default if it is None."""
    if note is None:
        return default_note()
    with contextlib.suppress(UnicodeEncodeError):
        if isinstance(note, str) and len(note.encode()) <= _NAME_BYTES_MAX:
            return note
    raise ConfigError(f"note = {shown(note)}: it must be at most {_NAME_BYTES_MAX} bytes of text in UTF-8")


def check_permits(permits: Any) -> int:
    if not isinstance(permits, int) or isinstance(permits, bool) or not 1 <= permits < 2**32:
        raise ConfigError(f"permits = {shown(permits)}: it must be a whole number, 1 or more")
    return permits


def check_ttl(ttl: Any) -> float:
    return check_seconds("ttl", ttl, least=0.1, most=1e6)


def check_seconds(argument: str, value: Any, *, least: float, most: float) -> float:
    """Return `value` as a float if it is within the limits."""
    if isinstance(value, bool) or not isinstance(value, (int, float)) or not least <= value <= most:
        raise ConfigError(f"{argument} = {shown(value)}: it must be a number of seconds, from {least:g} to {most:g}")
    return float(value)
