"""What a program may configure, and its checks: `Config`, `TLS`, `Timeout`, and ids, addresses, names and paths."""

from __future__ import annotations

import dataclasses
import datetime
import enum
import ipaddress
import math
import os
import re
import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final, Literal, TypeAlias, TypeGuard, TypeVar, overload

from ._errors import ConfigError, contains_pem, describe_type, safe_repr
from ._paths import expand_path
from ._pickled_fields import restore_fields
from ._usage_warnings import warn_of_usage

T = TypeVar("T")

_KIB = 1024
DEFAULT_SNAPSHOT_TRAIL: Final = 10_000

_MIB = 1024 * _KIB

_RETAINED_LOGS_MAX: Final = 32
"""A file of the log has a quarter of `log_bytes`. So retained entries take 128 file descriptors, of a common 1,024."""

Duration: TypeAlias = float | datetime.timedelta
"""A number of seconds, or a `timedelta`."""


@overload
def as_seconds(value: Duration) -> float: ...
@overload
def as_seconds(value: T | datetime.timedelta) -> T | float: ...
def as_seconds(value: object) -> object:
    """Return a `timedelta` in seconds, and anything else as it is, for the caller to check."""
    return value.total_seconds() if isinstance(value, datetime.timedelta) else value


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """The settings of a node. The defaults suit production on a local network.

    Times are in seconds (a `timedelta` is converted); sizes are in bytes. All nodes of a cluster should use the same
    values. Pre-vote and check-quorum are always on. Raises `ConfigError`, naming the field, its value and the valid
    values. Warns about a duration that was probably meant in milliseconds.
    """

    election_timeout: float = 1.0
    """A follower starts a leader election after receiving nothing from the leader for a random time between this value
    and twice this value. A lower value speeds up failover, but a slow network can then cause unnecessary elections."""
    heartbeat_interval: float = 0.1
    """How often the leader sends heartbeats to its followers. It must be at most a third of `election_timeout`."""
    propose_timeout: float | None = 10.0
    """The default timeout for writes, transactions and `transfer_leader`, used if the call has no `timeout=`. None
    waits indefinitely."""
    read_timeout: float | None = 10.0
    """The default timeout for queries and `read_barrier`, used if the call has no `timeout=`. None waits
    indefinitely."""
    membership_timeout: float | None = 60.0
    """The default timeout for `add_learner`, `promote` and the other membership changes; None waits indefinitely. It is
    longer than for proposals, because a learner must first catch up, and may need a snapshot for that."""
    absence_timeout: float = 300.0
    """How long the cluster waits for an unreachable node to return. After this time, the node's replicas of groups
    created with `replicas` (see `Node.groups`) move to other nodes. In any cluster, an absent voter's memory limit and
    `max_state_bytes` then stop limiting the state, which can grow too large for that voter."""
    key_lifetime: float = 3600.0
    """How long the cluster remembers an idempotency key in order to detect duplicate requests. If a client and its node
    have different values, the longer one applies."""
    close_timeout: float = 5.0
    """How long `aclose()` waits for pending calls during a graceful shutdown. A leader uses up to half of this time to
    transfer its leadership."""
    join_only: bool = False
    """If True, a node with an empty data directory waits for an existing cluster, and never bootstraps a new one. Set
    this once your cluster exists. Otherwise, if all initial members lose their disks while they are partitioned from
    the rest of the cluster, they bootstrap a second, empty cluster (split brain)."""
    leave_on_close: bool = False
    """If True, the node leaves the cluster whenever it closes, as with `aclose(leave=True)`. Use it for nodes whose
    disks are deleted when they stop. Nodes whose address is in `seeds` ignore it, because a stopped cluster restarts
    from them."""
    release_locks_on_exit: bool = False
    """If True, the locks of a killed process are released before their `ttl` expires, as soon as the cluster detects
    that the process has exited. This happens when the process's node restarts, or when the leader (for a client, its
    node) observes the exit, which requires the same Linux machine, user and PID namespace. Set it only if no work
    under a lock can outlive the process, as a subprocess or a statement in another database does."""
    consistency_checks: bool = True
    """If True, a node whose state is in SQLite compares its rows with the other replicas in the background, using at
    most 3% of a core. If False, this node does not participate. Other divergence checks, such as `state_digest`, are
    not affected."""
    max_entry_bytes: int = 8 * _MIB
    """The maximum size of a command or transaction. A larger one is rejected with `ProposalTooLargeError`."""
    max_state_bytes: int | None = None
    """The maximum total size of all replicated objects on a voter, as measured by `MemoryStatus.state_bytes`. A command
    of a ready-made object that would exceed it raises `MemoryLimitError`. With None, only the process's memory limit
    applies. So that a full cluster can still drain its queues, job leases and errors may exceed the limit, and a
    transaction that finishes a job may exceed it by up to 3%."""
    max_pending_proposals: int = 65_536
    """The maximum number of in-flight proposals from this node. Further `propose` calls wait for capacity
    (backpressure)."""
    max_pending_bytes: int = 64 * _MIB
    """The maximum total size of in-flight proposals from this node. Further `propose` calls wait for capacity."""
    max_message_bytes: int = 1 * _MIB
    """The maximum size of the entries that the leader batches into one message. It always includes at least one
    entry."""
    max_inflight_messages: int = 32
    """The maximum number of unacknowledged messages from the leader to a follower. If memory is limited, the node uses
    fewer (but at least 4), so that messages of `max_entry_bytes` take at most 1/16 of the process's memory limit."""
    max_uncommitted_bytes: int = 256 * _MIB
    """The leader stops accepting commands while its uncommitted entries total this many bytes."""
    max_unapplied_bytes: int = 64 * _MIB
    """When `apply` falls behind, this many bytes of committed entries are buffered in memory, and the node reads the
    rest from disk later. All groups of `Node.groups` together may use the same amount again. The node uses at most 1/32
    of the process's memory limit."""
    entry_cache_bytes: int = 64 * _MIB
    """While a follower or `apply` lags behind, the node caches this many bytes of the newest entries in memory, to
    avoid reading them from disk. Otherwise it keeps 2 MiB at most. All groups of `Node.groups` together may use the
    same amount again. The node uses at most 1/32 of the process's memory limit."""
    snapshot_entries: int | None = 100_000
    """The number of entries between snapshots, which allow log compaction. Snapshots are staggered across nodes, so a
    node's first snapshot can come sooner. To avoid writing a large state too often, the entries since the last snapshot
    must also total at least that snapshot's size. None disables this trigger."""
    snapshot_bytes: int | None = 256 * _MIB
    """A node also takes a snapshot when the entries applied since the last one total this many bytes. If the last
    snapshot was larger than this and the disk has enough space, the node waits until the entries are as large as that
    snapshot. To stagger snapshots across nodes, the first such snapshot can come after half as much. None disables this
    trigger."""
    snapshot_trail: int = DEFAULT_SNAPSHOT_TRAIL
    """The number of entries before a snapshot that log compaction keeps, up to a size of about `snapshot_bytes`. The
    oldest of them go earlier if the log would exceed both that size and `log_bytes`. A follower that is only this far
    behind can catch up from the log, and does not need the whole snapshot. Unless you lower this value, a node also
    keeps the entries that an absent or slow member is missing, as long as they are smaller than the state. See
    docs/operations/running.md for the limits."""
    log_bytes: int = 256 * _MIB
    """When the log files reach this total size, the node deletes the files whose entries are all covered by a snapshot.
    `log_bytes`, `snapshot_bytes` and `max_uncommitted_bytes` are each capped at an eighth of the data directory's
    volume. If you use `Node.groups`, groups take snapshots so that all their entries together fit into half of
    `log_bytes`."""
    log_retention: float | None = None
    """How long the log retains entries that are already covered by a snapshot, such as `timedelta(days=2)`. Set it to
    enable point-in-time recovery: from an earlier backup, `aioraft backup --base` can reconstruct the state at any time
    in this window. `commits()` can also start that far back. The oldest entries are deleted sooner if
    `log_retention_bytes` is reached, if the disk fills up, or if their index would take an eighth of the memory limit.
    The node then logs a warning, and `Status.retained_since_ns` reports how far back the log reaches. With 0, only
    `snapshot_trail` is kept, and any retained log is deleted at startup. With None, the retention configured in an
    earlier run continues for one more retention period, with a warning. A lagging member that is missing at most
    `log_bytes` of retained entries catches up from them, and so keeps its own retained log."""
    log_retention_bytes: int = 1024 * _MIB
    """How much disk space `log_retention` may take in addition to `log_bytes`, for all groups together. It may be at
    most 32 times `log_bytes`, because the log would otherwise keep too many files open."""
    snapshot_rate: int = 64 * _MIB
    """The maximum snapshot transfer rate from a node to all followers combined, in bytes per second. Lower it if a
    follower that is catching up uses too much bandwidth."""
    max_clients: int = 4096
    """The maximum number of concurrent clients per node. Further clients are rejected, and connect to another node."""
    max_clients_per_address: int = 1024
    """The maximum number of clients that a node serves per IP address; the `client_socket` counts as one address.
    Increase it if many clients share an address, for example behind a gateway."""
    handshake_timeout: float = 5.0
    """How long an incoming connection may take to identify itself. Increase it where latencies reach seconds."""
    tls: TLS | None = None
    """Encrypts all connections, and accepts only those with a suitable certificate (mutual TLS). Either all nodes and
    clients of a cluster use TLS, or none; clients on a `client_socket` do not need it."""
    insecure: bool = False
    """Allows listening without TLS on an address that other machines can reach. Anyone who can reach it can then read
    and change the data."""
    admin_from: Literal["localhost", "anywhere"] = "localhost"
    """Restricts admin commands such as `aioraft status` and `backup`: "localhost" accepts them only from the node's own
    machine, and "anywhere" from any machine that can reach its port. It does not limit clients, nor the commands that
    connect as clients, such as `aioraft put` and `clear`."""

    if TYPE_CHECKING:  # the arguments take a `timedelta`, but the fields always have seconds

        def __init__(
            self,
            *,
            election_timeout: Duration = ...,
            heartbeat_interval: Duration = ...,
            propose_timeout: Duration | None = ...,
            read_timeout: Duration | None = ...,
            membership_timeout: Duration | None = ...,
            absence_timeout: Duration = ...,
            key_lifetime: Duration = ...,
            close_timeout: Duration = ...,
            join_only: bool = ...,
            leave_on_close: bool = ...,
            release_locks_on_exit: bool = ...,
            consistency_checks: bool = ...,
            max_entry_bytes: int = ...,
            max_state_bytes: int | None = ...,
            max_pending_proposals: int = ...,
            max_pending_bytes: int = ...,
            max_message_bytes: int = ...,
            max_inflight_messages: int = ...,
            max_uncommitted_bytes: int = ...,
            max_unapplied_bytes: int = ...,
            entry_cache_bytes: int = ...,
            snapshot_entries: int | None = ...,
            snapshot_bytes: int | None = ...,
            snapshot_trail: int = ...,
            log_bytes: int = ...,
            log_retention: Duration | None = ...,
            log_retention_bytes: int = ...,
            snapshot_rate: int = ...,
            max_clients: int = ...,
            max_clients_per_address: int = ...,
            handshake_timeout: Duration = ...,
            tls: TLS | None = ...,
            insecure: bool = ...,
            admin_from: Literal["localhost", "anywhere"] = ...,
        ) -> None: ...

    def __post_init__(self) -> None:
        """Check each field and their combinations, and convert durations to seconds. Raises `ConfigError`."""
        _check_seconds_field(self, "election_timeout", least=0.01, most=3600, usual_max=60)
        _check_seconds_field(self, "heartbeat_interval", least=0.001, most=1200, usual_max=20)
        _check_seconds_field(self, "propose_timeout", least=0.001, most=1e9, optional=True)
        _check_seconds_field(self, "read_timeout", least=0.001, most=1e9, optional=True)
        _check_seconds_field(self, "membership_timeout", least=0.001, most=1e9, optional=True)
        _check_seconds_field(self, "absence_timeout", least=1, most=1e9, usual_max=31 * 86_400)
        _check_seconds_field(self, "key_lifetime", least=1, most=1e9, usual_max=31 * 86_400)
        _check_seconds_field(self, "close_timeout", least=0, most=3600)
        _check_int_field(self, "max_entry_bytes", least=1 * _KIB, most=64 * _MIB)
        _check_int_field(self, "max_state_bytes", least=1 * _KIB, most=2**50, optional=True)
        _check_int_field(self, "max_pending_proposals", least=1, most=2**31)
        _check_int_field(self, "max_pending_bytes", least=1 * _KIB, most=2**40)
        _check_int_field(self, "max_message_bytes", least=1 * _KIB, most=64 * _MIB)
        _check_int_field(self, "max_inflight_messages", least=1, most=65_536)
        _check_int_field(self, "max_uncommitted_bytes", least=1 * _KIB, most=2**40)
        _check_int_field(self, "max_unapplied_bytes", least=1 * _KIB, most=2**40)
        _check_int_field(self, "entry_cache_bytes", least=0, most=2**40)
        _check_int_field(self, "snapshot_entries", least=1, most=2**40, optional=True)
        _check_int_field(self, "snapshot_bytes", least=1 * _KIB, most=2**50, optional=True)
        _check_int_field(self, "snapshot_trail", least=0, most=2**40)
        _check_int_field(self, "log_bytes", least=4 * _MIB, most=2**50)
        _check_seconds_field(self, "log_retention", least=0, most=1e9, optional=True, usual_max=31 * 86_400)
        _check_int_field(self, "log_retention_bytes", least=1 * _MIB, most=2**50)
        _check_int_field(self, "snapshot_rate", least=1 * _KIB, most=2**40)
        _check_int_field(self, "max_clients", least=0, most=1_000_000)
        _check_int_field(self, "max_clients_per_address", least=0, most=1_000_000)
        _check_seconds_field(self, "handshake_timeout", least=0.1, most=600)
        for flag in ("join_only", "leave_on_close", "release_locks_on_exit", "consistency_checks", "insecure"):
            if not isinstance(getattr(self, flag), bool):
                raise ConfigError(f"Config.{flag} = {safe_repr(getattr(self, flag))}: it must be True or False")
        if self.tls is not None and not isinstance(self.tls, TLS):
            raise ConfigError(f"Config.tls = {safe_repr(self.tls)}: it must be an aioraft.TLS, or None")
        if self.tls is not None and self.insecure:
            raise ConfigError("Config.insecure = True with tls: with TLS a node may listen anywhere, so leave it out")
        if self.admin_from not in ("localhost", "anywhere"):
            raise ConfigError(f"Config.admin_from = {safe_repr(self.admin_from)}: it must be 'localhost' or 'anywhere'")
        if self.election_timeout < 3 * self.heartbeat_interval * (1 - 1e-9):  # 3 * 0.1 is more than 0.3
            raise ConfigError(
                f"Config.election_timeout = {self.election_timeout!r} is less than three times heartbeat_interval = "
                f"{self.heartbeat_interval!r}, so one lost heartbeat could start an election: make it at least "
                f"{3 * self.heartbeat_interval:g} seconds, or lower heartbeat_interval"
            )
        if self.log_retention and self.log_retention_bytes > _RETAINED_LOGS_MAX * self.log_bytes:
            raise ConfigError(
                f"Config.log_retention_bytes = {self.log_retention_bytes} is more than {_RETAINED_LOGS_MAX} times "
                f"log_bytes = {self.log_bytes}, so the log would keep too many files open: make log_bytes at least "
                f"{-(-self.log_retention_bytes // _RETAINED_LOGS_MAX)}, or lower log_retention_bytes"
            )
        for limit in ("max_pending_bytes", "max_uncommitted_bytes"):
            if getattr(self, limit) < self.max_entry_bytes:
                raise ConfigError(
                    f"Config.{limit} = {getattr(self, limit)} is less than max_entry_bytes = {self.max_entry_bytes}, "
                    f"so the longest command would never fit: make it at least {self.max_entry_bytes}, "
                    "or lower max_entry_bytes"
                )

    def __setstate__(self, state: list[object]) -> None:
        inserted = {
            25: ("absence_timeout", "release_locks_on_exit", "log_bytes"),
            28: ("max_state_bytes",),
            29: ("join_only", "leave_on_close"),
            31: ("log_retention", "log_retention_bytes"),
            33: ("consistency_checks",),
        }
        restore_fields(self, state, inserted)


def _check_seconds_field(
    config: Config, field: str, *, least: float, most: float, optional: bool = False, usual_max: float | None = None
) -> None:
    """Check that a field of `config` is a duration from `least` to `most` seconds, and store it as a number.

    Raises `ConfigError`. Warns if it was probably meant in milliseconds, for example if it is above `usual_max`.
    """
    value: Duration | None = getattr(config, field)
    if value is None and optional:
        return
    if value is None or not least <= _to_float(value) <= most:
        raise ConfigError(
            f"Config.{field} = {safe_repr(value)}: it must be a number of seconds, from {least:g} to {most:g}"
            f"{', or None' if optional else ''}"
        )
    warn_if_milliseconds(f"Config.{field}", value, most=usual_max)
    object.__setattr__(config, field, as_seconds(value))


def is_whole(value: object, least: int, most: int = 2**63 - 1) -> TypeGuard[int]:
    """Whether `value` is an int from `least` to `most`, and no bool."""
    return isinstance(value, int) and not isinstance(value, bool) and least <= value <= most


def _check_int_field(config: Config, field: str, *, least: int, most: int, optional: bool = False) -> None:
    """Raise `ConfigError` unless a field of `config` is an int from `least` to `most`, or None if it is `optional`."""
    value: object = getattr(config, field)
    if value is None and optional:
        return
    if not is_whole(value, least, most):
        raise ConfigError(
            f"Config.{field} = {safe_repr(value)}: it must be a whole number{' of bytes' if 'bytes' in field else ''} "
            f"from {least} to {most}{', or None' if optional else ''}"
        )


@dataclasses.dataclass(frozen=True, kw_only=True)
class TLS:
    """PEM files for TLS 1.3. Raises `ConfigError`, naming the field, its value and the valid values.

    ```python
    aioraft.Config(tls=aioraft.TLS(cert="node.pem", key="node.key", ca="ca.pem"))
    ```

    A node needs all three files. Nodes authenticate each other with certificates from the same CA (mutual TLS). A
    node's certificate must be valid for the host name or IP address at which the others connect to it.

    The owner of a certificate may act as a node or a client. Subject alternative names such as
    `URI:aioraft:role:client` limit that to one or several roles: `peer`, `client`, `read-only` and `admin`. Admin
    commands such as `aioraft status` need the role `admin`, and data commands such as `aioraft get` need `client`.
    Roles must be URIs: docs/operations/security.md describes the effect of a role that is stored as a DNS name, and
    lists the supported algorithms.

    A running node reloads changed files within 30 seconds, and uses them for new connections. If the files do not
    match each other, it logs an error and keeps the old ones. docs/guide/production.md shows how to create them.

    Relative paths refer to the working directory in which the files are first found, when this object is created or
    used. A later `os.chdir` does not affect them.
    """

    ca: str | os.PathLike[str]
    """The certificates of the CAs that are trusted to issue the other side's certificate."""
    cert: str | os.PathLike[str] | None = None
    """This side's certificate, followed by any intermediate certificates. Only clients may omit it, if the nodes allow
    that with `anonymous`."""
    key: str | os.PathLike[str] | None = None
    """The private key of `cert`, without a password."""
    anonymous: Literal["client", "read-only"] | None = None
    """The access level of clients without a certificate on this node: "client" allows reads and writes, and "read-only"
    allows only reads. With None, the node rejects such clients."""

    _directory = ""  # not a field, so that comparisons and `dataclasses.asdict` see only the arguments

    def __post_init__(self) -> None:
        """Check every field; the files are read when they are used."""
        for field in ("ca", "cert", "key"):
            value: str | os.PathLike[str] | None = getattr(self, field)
            if isinstance(value, (str, os.PathLike)) and value != "":
                # A key that was given in place of its path gets an error that does not quote it.
                if contains_pem(str(value)) and not os.path.exists(value):
                    raise ConfigError(
                        f"TLS.{field} contains PEM data, but must be a path: write the data to a file that only this "
                        "process can read"
                    )
                if (expanded := expand_path(f"TLS.{field}", str(value))) != str(value):
                    object.__setattr__(self, field, expanded)
            elif value is not None or field == "ca":
                given = describe_type(value) if value else safe_repr(value)
                raise ConfigError(f"TLS.{field} = {given}: it must be the path of a PEM file")
        if (self.cert is None) != (self.key is None):
            missing, given = ("key", "cert") if self.key is None else ("cert", "key")
            raise ConfigError(f"TLS.{missing} is missing: {given} cannot be used alone, so set both or neither")
        if self.anonymous not in (None, "client", "read-only"):
            raise ConfigError(f"TLS.anonymous = {safe_repr(self.anonymous)}: it must be 'client', 'read-only' or None")
        self._base_directory()

    def __setstate__(self, state: dict[str, Any] | list[Any]) -> None:
        """Load a pickle: a dict of the attributes, or from releases up to 0.4.0, a list of the fields' values."""
        if isinstance(state, list):
            state = dict(zip((field.name for field in dataclasses.fields(self)), state, strict=False))
        for name, value in state.items():
            object.__setattr__(self, name, value)

    def _base_directory(self) -> str:
        """Return the directory to which relative paths refer, so that a later `os.chdir` does not affect them.

        It is set to the working directory as soon as one of those files exists there. Until then it is empty.
        """
        relative = [path for path in (self.ca, self.cert, self.key) if path is not None and not os.path.isabs(path)]
        if not self._directory and any(os.path.exists(path) for path in relative):
            object.__setattr__(self, "_directory", os.getcwd())
        return self._directory

    def _arguments(self) -> dict[str, Any]:
        """Return the arguments for a `TLS` with the same files, in the current working directory."""
        arguments = {field.name: getattr(self, field.name) for field in dataclasses.fields(self)}
        if self._directory and self._directory != os.getcwd():
            for field in ("ca", "cert", "key"):
                if arguments[field] is not None:
                    arguments[field] = os.path.join(self._directory, arguments[field])
        return arguments


class DefaultTimeout(enum.Enum):
    """The type of `DEFAULT_TIMEOUT`, which is its only value."""

    AS_IN_CONFIG = "as in Config"

    def __repr__(self) -> str:
        return "aioraft.DEFAULT_TIMEOUT"


DEFAULT_TIMEOUT: Final = DefaultTimeout.AS_IN_CONFIG
"""A sentinel that selects the timeout from `Config`. None cannot be used for this, because it means to wait
indefinitely. Use it as the default in functions that pass a timeout on:

```python
async def put(item: str, *, timeout: aioraft.Timeout = aioraft.DEFAULT_TIMEOUT) -> int:
    return await node.propose(item.encode(), timeout=timeout)
```
"""

Timeout: TypeAlias = Duration | Literal[DefaultTimeout.AS_IN_CONFIG] | None
"""A `Duration` (0: fail if the call would have to wait), None to wait indefinitely, or `DEFAULT_TIMEOUT` for the
default from `Config`."""


def resolve_timeout(timeout: Timeout, default: float | None) -> float | None:
    """Return `timeout` as `check_timeout` does, or `default` for `DEFAULT_TIMEOUT`."""
    return default if timeout is DEFAULT_TIMEOUT else check_timeout(timeout)


def check_timeout(timeout: Duration | None, *, warns: bool = True) -> float | None:
    """Return `timeout` in seconds, or None to wait for ever; raises `ConfigError` for anything else."""
    if timeout is None:
        return None
    seconds = timeout if type(timeout) is float else _to_float(timeout)
    if math.isnan(seconds) or seconds < 0:
        raise ConfigError(
            f"timeout = {safe_repr(timeout)}: it must be a number of seconds, 0 or more, or None to wait indefinitely"
        )
    if warns and seconds >= _MILLISECONDS_STEP:
        warn_if_milliseconds("timeout", timeout)
    return None if math.isinf(seconds) else seconds


def _to_float(value: object) -> float:
    """Return a number or a `timedelta` as a float of seconds. Return NaN for any other value, which fails every range
    check.
    """
    value = as_seconds(value)
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        return math.nan
    try:
        return float(value)
    except OverflowError:
        return math.inf if value > 0 else -math.inf


_HOST_NAME_PATTERN = re.compile(r"(?=.{1,253}\Z)(?!-)[A-Za-z0-9_-]{1,63}(\.(?!-)[A-Za-z0-9_-]{1,63})*\.?\Z")
_PORT_PATTERN = re.compile(r"[0-9]{1,5}\Z")
_ID_PATTERN = re.compile(r"[1-9][0-9]{0,17}\Z")
_MAX_ID = 2**63 - 1
_MAX_TEXT_BYTES = 255
_SOCKET_PATH_BYTES_MAX = 103 if sys.platform == "darwin" else 107  # the longest that the system accepts
WORKERS_PIPE_PREFIX = r"\\.\pipe\aioraft-"  # on Windows, `Node.from_env` has a named pipe in place of a socket


def parse_address(what: str, address: object, *, least_port: int = 1) -> tuple[str, int]:
    """Split "host:port" or "[ipv6]:port"; `what` names the argument in the `ConfigError`."""
    hint = 'it must be "host:port", such as "10.0.0.1:7400", "node-1.example:7400" or "[fd00::1]:7400"'
    given = f"{what} = {safe_repr(address)}"
    if not isinstance(address, str):
        raise ConfigError(f"{given}: {hint}")
    if "/" in address:
        raise ConfigError(f"{given} has a scheme or a path: {hint}")
    host, colon, port = address.rpartition(":")
    if not colon:
        raise ConfigError(f"{given} has no port: {hint}")
    if not (_PORT_PATTERN.match(port) and least_port <= int(port) <= 65535):
        raise ConfigError(f"{given}: the port must be a number from {least_port} to 65535")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
        if not _is_ip(host, version=6):
            raise ConfigError(f"{given}: the part in brackets must be an IPv6 address")
    elif _is_ip(host, version=6):
        raise ConfigError(f'{given}: an IPv6 address needs brackets, such as "[{host}]:{port}"')
    elif not _HOST_NAME_PATTERN.match(host) or (host.replace(".", "").isdigit() and not _is_ip(host, version=4)):
        raise ConfigError(f"{given}: {safe_repr(host)} is neither an IP address nor a host name; {hint}")
    return host, int(port)


def check_reachable(what: str, address: object, *, least_port: int = 1) -> tuple[str, int]:
    """Split `address` like `parse_address`, and check that other nodes can connect to it."""
    host, port = parse_address(what, address, least_port=least_port)
    ip = parse_ip(host)
    if ip is None:
        return host, port
    if ip.is_unspecified:
        raise ConfigError(
            f"{what} = {safe_repr(address)}: {host} means all addresses of a machine, so no other node can dial it; "
            f'specify an address at which they can reach this node, and set listen="{address}" to accept connections '
            "on all interfaces"
        )
    if ip.is_multicast or str(ip) == "255.255.255.255":
        raise ConfigError(f"{what} = {safe_repr(address)}: {host} is a multicast or broadcast address, not a node's")
    return host, port


def check_id(what: str, value: object) -> int:
    """Return `value` if it is a valid node ID; `what` names the argument in the `ConfigError`."""
    if not is_whole(value, 1, _MAX_ID):
        hint = (
            f"; {value!r} is a string: give the number {value}"
            if isinstance(value, str) and _ID_PATTERN.match(value)
            else ""
        )
        raise ConfigError(f"{what} = {safe_repr(value)}: a node ID must be a whole number from 1 to 2**63 - 1{hint}")
    return value


def check_members(node_id: int, members: Mapping[int, str]) -> dict[int, str]:
    """Return a copy of `members` if it can bootstrap a cluster with `node_id` in it.

    The only member of a cluster may have port 0, so that the system chooses one: no other node has to know it.
    """
    if not isinstance(members, Mapping):
        raise ConfigError(
            f'members = {safe_repr(members)}: it must map node IDs to addresses, such as {{1: "10.0.0.1:7400", 2: '
            f'"10.0.0.2:7400"}}'
        )
    if not members:
        raise ConfigError(
            f"members = {members!r} is empty: it must hold the address of every node of the cluster, including this "
            f'one (id = {node_id}), such as {{{node_id}: "10.0.0.1:7400"}}'
        )
    checked: dict[int, str] = {}
    owners: dict[tuple[str, int], int] = {}
    for key, address in members.items():
        member = check_id("a key of members", key)
        has_ephemeral_port = len(members) == 1 and isinstance(address, str) and address.endswith(":0")
        host, port = check_reachable(f"members[{member}]", address, least_port=0 if has_ephemeral_port else 1)
        endpoint = (canonical_host(host), port)
        if endpoint in owners:
            raise ConfigError(
                f"members[{member}] = {safe_repr(address)} is the address of member {owners[endpoint]} as well: each "
                "node needs a unique address"
            )
        owners[endpoint] = member
        checked[member] = address
    if node_id not in checked:
        raise ConfigError(
            f"id = {node_id} is not in members, which has {safe_repr(sorted(checked))}: "
            "a node is a member of its own cluster"
        )
    return checked


def check_cluster(name: object) -> str:
    """Return `name` if it is a valid name for a cluster. Raises `ConfigError`."""
    return check_text("cluster", name)


def check_text(what: str, text: object) -> str:
    """Check a name that goes into the log or to other nodes; `what` names the argument in the `ConfigError`."""
    if not is_short_text(text, _MAX_TEXT_BYTES):
        raise ConfigError(f"{what} = {safe_repr(text)}: it must be 1 to {_MAX_TEXT_BYTES} bytes of text in UTF-8")
    return text


def check_data_dir(data_dir: str | os.PathLike[str] | None) -> str | None:
    """Return a data directory as an absolute path, or None for a log in memory. Raises `ConfigError`."""
    if data_dir is None:
        return None
    path = os.fspath(data_dir) if isinstance(data_dir, (str, os.PathLike)) else None
    if not isinstance(path, str) or not path or "\0" in path or not is_utf8(path):
        raise ConfigError(
            f"data_dir = {safe_repr(data_dir)}: it must be the path of a directory, as a string, or None for an "
            "in-memory log"
        )
    return os.path.abspath(expand_path("data_dir", path))


def _absolute_socket_path(path: str) -> str:
    """Return `path` as an absolute path, unless that would be too long for a socket."""
    if sys.platform == "win32" or os.path.isabs(path):
        return path
    absolute = os.path.join(os.getcwd(), path)
    if is_utf8(absolute) and len(absolute.encode()) <= _SOCKET_PATH_BYTES_MAX:
        return absolute
    return path


def check_socket_path(argument: str, path: str | os.PathLike[str]) -> str:
    """Check that a Unix socket can have `path`, and return it in a form that keeps its meaning after `os.chdir`."""
    text = os.fspath(path) if isinstance(path, (str, os.PathLike)) else None
    if sys.platform == "win32" and not str(text).startswith(WORKERS_PIPE_PREFIX):
        raise ConfigError(
            f"{argument} = {safe_repr(path)}: aioraft has no Unix sockets on Windows: connect to the node's "
            "'host:port', or use Node.from_env"
        )
    if isinstance(text, str) and "\0" not in text:
        text = expand_path(argument, text)
    if (
        isinstance(text, str)
        and is_utf8(text)
        and 0 < len(text.encode()) <= _SOCKET_PATH_BYTES_MAX
        and "\0" not in text
    ):
        return _absolute_socket_path(text)
    raise ConfigError(
        f"{argument} = {safe_repr(path)}: it must be the path of a Unix socket, such as '/run/app.sock', of "
        f"{_SOCKET_PATH_BYTES_MAX} bytes at most"
    )


def parse_ip(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Return the IP address in `host`, or None for a host name. An IPv4-mapped IPv6 address becomes IPv4."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return None
    mapped = address.ipv4_mapped if isinstance(address, ipaddress.IPv6Address) else None
    return mapped or address


def is_loopback(host: str) -> bool:
    """Whether `host` is an IP address that only this machine can reach."""
    address = parse_ip(host)
    return address is not None and address.is_loopback


def _is_ip(host: str, *, version: int) -> bool:
    """Whether `host` is an IP address of this version, 4 or 6."""
    try:
        return ipaddress.ip_address(host).version == version
    except ValueError:
        return False


def is_short_text(text: object, max_bytes: int) -> TypeGuard[str]:
    """Whether `text` is a string of 1 to `max_bytes` bytes in UTF-8."""
    return isinstance(text, str) and is_utf8(text) and 1 <= len(text.encode()) <= max_bytes


def is_utf8(text: str) -> bool:
    """Whether `text` can be encoded in UTF-8. A lone surrogate cannot."""
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True


def canonical_host(host: str) -> str:
    """Return a normal form of `host`, which is the same for all spellings of one address or name."""
    try:
        return str(ipaddress.ip_address(host))
    except ValueError:
        return host.rstrip(".").lower()


# Multiples of 500, such as 1000, 2500 and 30000, are common in milliseconds and rare in seconds, except for whole
# hours.
_MILLISECONDS_STEP: Final = 500
_MILLISECONDS_MAX: Final = 300_000
_HOUR_S: Final = 3600
_DAY_S: Final = 24 * _HOUR_S

_meant_seconds: Final = set[float]()
"""Durations that look like milliseconds, but were given as a `timedelta`. They are passed on as numbers, and must cause
no warning when they are checked again."""


def warn_if_milliseconds(what: str, given: Duration, *, most: float | None = None) -> None:
    """Warn if `given` is probably in milliseconds: above `most` or, if that is None, a multiple of 500.

    With `most`, a whole number of days causes no warning; without it, a whole number of hours causes none.
    """
    seconds = as_seconds(given)
    if most is None:
        looks_like_ms = (
            _MILLISECONDS_STEP <= seconds <= _MILLISECONDS_MAX
            and seconds % _MILLISECONDS_STEP == 0
            and seconds % _HOUR_S != 0
        )
    else:
        # A whole number of days is probably intended.
        looks_like_ms = seconds > most and (seconds % _DAY_S != 0 or seconds >= 1000 * _DAY_S)
    if looks_like_ms and isinstance(given, datetime.timedelta):
        _meant_seconds.add(seconds)
    elif looks_like_ms and seconds not in _meant_seconds:
        means = f"{what} = {seconds:.9g} means {seconds:.9g} seconds"
        warn_of_usage(f"{means}: write {seconds / 1000:.9g} if milliseconds were meant", UserWarning)
