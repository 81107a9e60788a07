"""`Config`: everything that can be tuned, in seconds and bytes. `TLS`: certificates. `Timeout`: the limit of a call."""

from __future__ import annotations

import dataclasses
import enum
import math
import os
from typing import Any, Final, Literal, TypeAlias

from ._checks import warn_if_home, warn_if_milliseconds
from ._errors import ConfigError, holds_pem, kind_of, shown

__all__ = [
    "DEFAULT_TIMEOUT",
    "TLS",
    "Config",
    "DefaultTimeout",
    "Timeout",
    "check_timeout",
    "seconds_of",
]

_KIB = 1024
_MIB = 1024 * _KIB


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """The settings of a node. The defaults suit production on a local network.

    Times are in seconds, sizes in bytes. All nodes of a cluster should use the same values. Pre-vote and check-quorum
    are always on. Raises `ConfigError`, naming the field, its value and what would be right. Warns of a time that was
    probably meant in milliseconds.
    """

    election_timeout: float = 1.0
    """A follower starts an election when it has received nothing from the leader for this time, or up to twice as long,
    chosen at random."""
    heartbeat_interval: float = 0.1
    """How often a leader sends heartbeats; at most a third of `election_timeout`."""
    propose_timeout: float | None = 10.0
    """The default deadline of `propose`, `propose_many` and `transfer_leader`; None waits for ever."""
    read_timeout: float | None = 10.0
    """The default deadline of `read_barrier`; None waits for ever."""
    membership_timeout: float | None = 60.0
    """The default deadline of `add_learner`, `promote` and the other membership changes; None waits for ever. It is
    longer than for proposals, because a learner must first catch up, and may need a snapshot for that."""
    absence_timeout: float = 300.0
    """After this time out of reach, a node's copies of groups move to other nodes, if the groups were made with
    `replicas`."""
    key_lifetime: float = 3600.0
    """How long the cluster remembers the `key` of a proposal. It remembers a million keys at most."""
    close_timeout: float = 5.0
    """How long `aclose()` waits for pending calls; half of that is for the transfer of leadership."""
    max_entry_bytes: int = 8 * _MIB
    """The longest command; a longer one is refused with `ProposalTooLargeError`."""
    max_pending_proposals: int = 65_536
    """`propose` waits while this node has this many pending commands."""
    max_pending_bytes: int = 64 * _MIB
    """`propose` waits while the pending commands of this node have this many bytes."""
    max_message_bytes: int = 1 * _MIB
    """A leader puts entries of up to this many bytes into one message (always at least one entry)."""
    max_inflight_messages: int = 32
    """A leader sends a follower at most this many messages that are not acknowledged yet."""
    max_uncommitted_bytes: int = 256 * _MIB
    """A leader accepts no more commands while its uncommitted entries have this many bytes."""
    max_unapplied_bytes: int = 64 * _MIB
    """How many bytes of committed entries wait in memory for `apply`; the node reads the others from the log again. All
    groups besides the node's own log have as much together."""
    entry_cache_bytes: int = 64 * _MIB
    """How many bytes of the log's newest entries are kept in memory. All groups besides the node's own log have as much
    together."""
    snapshot_entries: int | None = 100_000
    """A node takes a snapshot when it has applied this many entries since the last one, with at least as many bytes as
    the last snapshot, so that it does not write a large state too often. None: their number does not matter."""
    snapshot_bytes: int | None = 256 * _MIB
    """A node takes a snapshot when the entries applied since the last one have this many bytes. None: their size does
    not matter."""
    snapshot_trail: int = 10_000
    """How many entries before a snapshot stay in the log, with about `snapshot_bytes` at most. A follower that lacks
    only these gets them, and not the whole snapshot."""
    log_bytes: int = 256 * _MIB
    """When the log's files have this many bytes, the node removes those that a snapshot replaces. On a volume of less
    than 2 GiB, this, `snapshot_bytes` and `max_uncommitted_bytes` are an eighth of the volume at most."""
    snapshot_rate: int = 64 * _MIB
    """A leader sends a follower at most this many bytes of a snapshot per second."""
    max_clients: int = 4096
    """A node serves this many clients at once; further ones are refused, and connect to another node."""
    max_clients_per_address: int = 1024
    """A node serves this many clients from one IP address; the `client_socket` counts as one address. Raise it if many
    clients share an address, such as that of a gateway."""
    handshake_timeout: float = 5.0
    """How long an incoming connection may take to identify itself. Raise it where latencies reach seconds."""
    tls: TLS | None = None
    """Encrypts all connections, and accepts only those with a suitable certificate. Either all nodes and clients of a
    cluster use TLS, or none; clients on a `client_socket` do not need it."""
    insecure: bool = False
    """Allows listening without TLS on an address that other machines can reach. Anyone there can then read and change
    the data."""
    admin_from: Literal["localhost", "anywhere"] = "localhost"
    """Where commands (`aioraft status` and so on) may come from: the node's own machine, or any that reaches its
    port."""

    def __post_init__(self) -> None:
        _seconds(self, "election_timeout", least=0.01, most=3600, usual=60)
        _seconds(self, "heartbeat_interval", least=0.001, most=1200, usual=20)
        _seconds(self, "propose_timeout", least=0.001, most=1e9, optional=True)
        _seconds(self, "read_timeout", least=0.001, most=1e9, optional=True)
        _seconds(self, "membership_timeout", least=0.001, most=1e9, optional=True)
        _seconds(self, "absence_timeout", least=1, most=1e9, usual=31 * 86_400)
        _seconds(self, "key_lifetime", least=1, most=1e9, usual=31 * 86_400)
        _seconds(self, "close_timeout", least=0, most=3600)
        _count(self, "max_entry_bytes", least=1 * _KIB, most=64 * _MIB)
        _count(self, "max_pending_proposals", least=1, most=2**31)
        _count(self, "max_pending_bytes", least=1 * _KIB, most=2**40)
        _count(self, "max_message_bytes", least=1 * _KIB, most=64 * _MIB)
        _count(self, "max_inflight_messages", least=1, most=65_536)
        _count(self, "max_uncommitted_bytes", least=1 * _KIB, most=2**40)
        _count(self, "max_unapplied_bytes", least=1 * _KIB, most=2**40)
        _count(self, "entry_cache_bytes", least=0, most=2**40)
        _count(self, "snapshot_entries", least=1, most=2**40, optional=True)
        _count(self, "snapshot_bytes", least=1 * _KIB, most=2**50, optional=True)
        _count(self, "snapshot_trail", least=0, most=2**40)
        _count(self, "log_bytes", least=4 * _MIB, most=2**50)
        _count(self, "snapshot_rate", least=1 * _KIB, most=2**40)
        _count(self, "max_clients", least=0, most=1_000_000)
        _count(self, "max_clients_per_address", least=0, most=1_000_000)
        _seconds(self, "handshake_timeout", least=0.1, most=600)
        if not isinstance(self.insecure, bool):
            raise ConfigError(f"Config.insecure = {shown(self.insecure)}: it must be True or False")
        if self.tls is not None and not isinstance(self.tls, TLS):
            raise ConfigError(f"Config.tls = {shown(self.tls)}: it must be an aioraft.TLS, or None")
        if self.tls is not None and self.insecure:
            raise ConfigError("Config.insecure = True beside tls: with TLS a node may listen anywhere, so leave it out")
        if self.admin_from not in ("localhost", "anywhere"):
            raise ConfigError(f"Config.admin_from = {shown(self.admin_from)}: it must be 'localhost' or 'anywhere'")
        if self.election_timeout < 3 * self.heartbeat_interval:
            raise ConfigError(
                f"Config.election_timeout = {self.election_timeout!r} is less than three times heartbeat_interval = "
                f"{self.heartbeat_interval!r}, so one lost heartbeat could start an election: make it at least "
                f"{3 * self.heartbeat_interval:g} seconds, or lower heartbeat_interval"
            )
        for limit in ("max_pending_bytes", "max_uncommitted_bytes"):
            if getattr(self, limit) < self.max_entry_bytes:
                raise ConfigError(
                    f"Config.{limit} = {getattr(self, limit)} is less than max_entry_bytes = {self.max_entry_bytes}, "
                    f"so the longest command would never fit: make it at least {self.max_entry_bytes}, "
                    "or lower max_entry_bytes"
                )


def _seconds(
    config: Config, field: str, *, least: float, most: float, optional: bool = False, usual: float | None = None
) -> None:
    """Check a time. Warn if it was probably meant in milliseconds, for example because it is above `usual`."""
    value: Any = getattr(config, field)
    if value is None and optional:
        return
    if isinstance(value, bool) or not isinstance(value, (int, float)) or not least <= value <= most:
        raise ConfigError(
            f"Config.{field} = {shown(value)}: it must be a number of seconds, from {least:g} to {most:g}"
            f"{', or None' if optional else ''}"
        )
    warn_if_milliseconds(f"Config.{field}", value, most=usual)


def _count(config: Config, field: str, *, least: int, most: int, optional: bool = False) -> None:
    value: Any = getattr(config, field)
    if value is None and optional:
        return
    if not isinstance(value, int) or isinstance(value, bool) or not least <= value <= most:
        raise ConfigError(
            f"Config.{field} = {shown(value)}: it must be a whole number{' of bytes' if 'bytes' in field else ''} "
            f"from {least} to {most}{', or None' if optional else ''}"
        )


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class TLS:
    """Files in PEM form, for TLS 1.3. Raises `ConfigError`, naming the field, its value and what would be right.

    ```python
    aioraft.Config(tls=aioraft.TLS(cert="node.pem", key="node.key", ca="ca.pem"))
    ```

    A node needs all three. Nodes show each other certificates of the same CA. A node's certificate must be valid for
    the host name or IP address at which the others connect to it.

    The owner of a certificate may act as a node or a client. Subject alternative names such as
    `URI:aioraft:role:client` limit that to one or several roles: `peer`, `client`, `read-only` and `admin`. Commands
    (`aioraft status` and so on) always need the role `admin`.

    A running node notices new files within about a second, and uses them for new connections. If the files do not fit
    together, it logs an error and keeps the old ones. docs/security.md shows how to make them.
    """

    ca: str | os.PathLike[str]
    """The certificates of the CAs that may have issued the other side's certificate."""
    cert: str | os.PathLike[str] | None = None
    """This side's certificate, followed by intermediate ones, if there are any. Only clients may leave it out, if the
    nodes allow that with `anonymous`."""
    key: str | os.PathLike[str] | None = None
    """The private key of `cert`, without a password."""
    anonymous: Literal["client", "read-only"] | None = None
    """What clients without a certificate may do at this node. None: they are refused."""

    def __post_init__(self) -> None:
        """Check every field; the files are read when they are used."""
        for field in ("ca", "cert", "key"):
            value: str | os.PathLike[str] | None = getattr(self, field)
            if isinstance(value, (str, os.PathLike)) and value != "":
                if holds_pem(str(value)) and not os.path.exists(value):
                    raise ConfigError(
                        f"TLS.{field} is the text of a file in PEM form, and must be its path: write it into a file "
                        "that only this process can read"
                    )
                warn_if_home(f"TLS.{field}", str(value))
            elif value is not None or field == "ca":
                given = kind_of(value) if value else shown(value)
                raise ConfigError(f"TLS.{field} = {given}: it must be the path of a file in PEM form")
        if (self.cert is None) != (self.key is None):
            missing, given = ("key", "cert") if self.key is None else ("cert", "key")
            raise ConfigError(f"TLS.{missing} is missing: {given} alone is of no use, so give both or neither")
        if self.anonymous not in (None, "client", "read-only"):
            raise ConfigError(f"TLS.anonymous = {shown(self.anonymous)}: it must be 'client', 'read-only' or None")


class DefaultTimeout(enum.Enum):
    """The type of `DEFAULT_TIMEOUT`, which is its only value."""

    AS_IN_CONFIG = "as in Config"

    def __repr__(self) -> str:
        return "aioraft.DEFAULT_TIMEOUT"


DEFAULT_TIMEOUT: Final = DefaultTimeout.AS_IN_CONFIG
"""Means a timeout that was not given, because None means to wait for ever. Use it in functions that pass a timeout
on:

```python
async def put(item: str, *, timeout: aioraft.Timeout = aioraft.DEFAULT_TIMEOUT) -> int:
    return await node.propose(item.encode(), timeout=timeout)
```
"""

Timeout: TypeAlias = float | Literal[DefaultTimeout.AS_IN_CONFIG] | None
"""Seconds (0: fail if the call would have to wait), None to wait for ever, or `DEFAULT_TIMEOUT` for that of
`Config`."""


def seconds_of(timeout: Timeout, default: float | None) -> float | None:
    """Return `timeout` as `check_timeout` does, or `default` for `DEFAULT_TIMEOUT`."""
    return default if timeout is DEFAULT_TIMEOUT else check_timeout(timeout)


def check_timeout(timeout: float | None) -> float | None:
    """Return `timeout` in seconds, or None to wait for ever; raises `ConfigError` for anything else."""
    if timeout is None:
        return None
    seconds = _number(timeout)
    if math.isnan(seconds) or seconds < 0:
        raise ConfigError(
            f"timeout = {shown(timeout)}: it must be a number of seconds, 0 or more, or None to wait for ever"
        )
    warn_if_milliseconds("timeout", seconds)
    return None if math.isinf(seconds) else seconds


def _number(value: Any) -> float:
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        return math.nan
    try:
        return float(value)
    except OverflowError:
        return math.inf if value > 0 else -math.inf
