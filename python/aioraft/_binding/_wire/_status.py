"""`Status`: the role, indexes and counters of a node. `GroupInfo`: a row in the list of a cluster's groups.

A field of `Status` is also in src/core/app_channel/status.rs,
src/core/node/application/channels/status.rs and src/python/bridge/node/status.rs.
A field of `Metrics` is in src/python/bridge/node/metrics.rs, `_metrics` and `prometheus` as well.
"""

from __future__ import annotations

import dataclasses
from typing import Any, Final, Literal, TypeAlias

from .._pickled_fields import restore_fields

Role: TypeAlias = Literal[
    "leader", "follower", "candidate", "pre-candidate", "learner", "forming", "client", "closed", "stopped"
]
"""The role of a node in its cluster. It is "forming" until all initial members have been connected once. A "learner"
does not vote. A client has the role "client", and its status contains values from the node that serves it. A node that
has shut down is "closed", or "stopped" if it stopped on a fatal error. Its status then shows no leader and no
connection."""

PeerState: TypeAlias = Literal["probe", "replicate", "snapshot"]
"""The leader's replication state for a follower. "probe": it is searching for the last entry that both logs share.
"replicate": it is streaming entries. "snapshot": it is sending a snapshot."""

Impairment: TypeAlias = Literal["disconnected", "hung disk", "stalled", "refused", "catching up", "starting", "cut off"]
"""Why a member cannot be relied on to keep the cluster available, so that `Status.failures_tolerated` does not count
it. "disconnected": the reporting node has no connection to it. "hung disk": one of its writes has taken ten election
timeouts. "stalled": its application has made no progress for ten election timeouts, and at least ten seconds.
"refused": its build is incompatible with the stored values of a group. "catching up": it has just returned and is
missing entries, or it is five election timeouts behind, in the main log or in a group's log. "starting": it has yet to
check its replay, or to check its new types against the stored values. "cut off": it has no connection to another voter
that counts."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class PeerStatus:
    """A node's view of another member."""

    id: int
    """The peer's ID."""
    address: str
    """The address at which other nodes reach it."""
    votes: bool
    """Whether it is a voter; otherwise it is a learner."""
    metadata: dict[str, str]
    """Its metadata, set by the node itself or by the call that added it."""
    connected: bool
    """Whether this node is connected to it."""
    trouble: str | None
    """Why there is no connection, in one sentence, if this node knows the reason."""
    matched: int | None
    """The highest index that is known to be on its disk; None unless this node is the leader."""
    state: PeerState | None
    """Its replication state; None unless this node is the leader."""
    impairment: Impairment | None = None
    """Why it does not count toward fault tolerance; None if it is healthy. A client reports only "stalled"."""
    known_version: int | None = None
    """The newest version of the state machine that its build supports; None unless it is connected to this node, or to
    the host of this client."""
    stall: str | None = None
    """Like `Status.stall`, for this peer."""

    def __setstate__(self, state: list[object]) -> None:
        restore_fields(self, state)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class GroupCounts:
    """How many groups there are: see `Node.groups`. `Node.list_groups` and `aioraft groups` list them."""

    known: int
    """Groups of the cluster."""
    copies: int
    """Groups with a replica on this node."""
    led: int
    """Groups led by this node."""
    leaderless: int
    """Groups with a replica on this node and no known leader."""
    failed: int
    """Groups whose state machine has failed on this node, until they are rebuilt or the node restarts."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class GroupHealth:
    """The health of all groups in the cluster, including those without a local replica. It is about a second old."""

    leaderless: int
    """Groups without a connected majority, or in which no replica has known a leader for `Config.election_timeout`."""
    failed: int
    """Groups whose state has failed on at least one node."""
    failures_tolerated: int
    """How many more nodes may fail before the weakest group loses its quorum, or its last working replica."""
    commits_per_s: int
    """The entries that all groups have committed in the last second."""
    trouble: str | None
    """Names the first leaderless and failed groups, and nodes whose event loop hangs; None if there are none."""


def reserve_bytes(limit_bytes: int) -> int:
    """Return the part of a memory limit that new data must leave for reads, deletions, snapshots and restarts.

    A small limit needs a larger part, because the buffers of a snapshot and of the log have fixed sizes.
    """
    return max(limit_bytes // 5, min(64 << 20, 2 * limit_bytes // 5))


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class MemoryStatus:
    """The memory of a node's process, and the size of its replicated objects. The values are up to a second old."""

    limit_bytes: int
    """The process's lowest memory limit: a cgroup limit, RLIMIT_DATA, RLIMIT_AS, or the machine's memory."""
    used_bytes: int
    """The memory usage that counts against that limit, excluding the page cache."""
    spare_bytes: int
    """How much memory one call may use temporarily, for example to decode its arguments."""
    state_bytes: int
    """The size of all tables of replicated objects on this node, in all groups: the keys, the encoded values, and 224
    bytes per row."""
    common_bytes: int
    """The part of `state_bytes` that is replicated on every node."""
    capacity_bytes: int
    """The `state_bytes` at which only the reserve would be left: a fifth of the limit, and more below 320 MiB."""
    max_state_bytes: int | None
    """The node's `Config.max_state_bytes`."""

    @property
    def state_limit_bytes(self) -> int:
        """The `state_bytes` threshold at which commands that add data are rejected."""
        return self.capacity_bytes if self.max_state_bytes is None else min(self.capacity_bytes, self.max_state_bytes)

    @property
    def fill(self) -> float:
        """How close the node is to rejecting commands that add data: from 0, to 1 or more when it rejects all of
        them.
        """
        of_memory = 1 - (self.capacity_bytes - self.state_bytes) / (self.limit_bytes - reserve_bytes(self.limit_bytes))
        return max(0.0, of_memory, self.state_bytes / self.max_state_bytes if self.max_state_bytes else 0.0)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class MigrationStatus:
    """The schema migrations of an `aioraft.sqlite.Database`, on one node. Names are shortened to 80 characters."""

    latest: str | None = None
    """The name of the last migration that has succeeded; None if there is none."""
    running: str | None = None
    """The name of the migration that the node is running. Later entries wait for it."""
    failed: str | None = None
    """The name of a migration that has failed, until the next attempt or migration begins, or the node restarts."""
    index: int | None = None
    """The log index of the running or failed migration."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class MachineStatus:
    """The application's state machines on one node, including those of its groups. The values are about a second old,
    and contain no command data.
    """

    folder_bytes: int | None
    """The total size of the files in the state machine's directory; None if it has no directory."""
    undeclared_exceptions: int
    """How many commands have raised an exception that `raises` does not declare, since the node's start. Entries that
    the node has replayed count too."""
    last_exception: str | None
    """The class and the entry of the last such exception, such as "KeyError at entry 12"."""
    has_recent_exception: bool
    """Whether that entry is less than five minutes old."""
    schedule_trouble: str | None
    """Why a scheduled command fails on this node or a connected member, in one sentence; None if none does."""
    readiness_trouble: str | None = None
    """Why `/readyz` fails on this node although it has caught up: its state differs from that of a majority that
    agrees. None otherwise."""
    sqlite_releases: dict[int, str] = dataclasses.field(default_factory=dict[int, str], hash=False)
    """For a state in SQLite: the release on this node and on each connected member, by member ID."""
    snapshot_trouble: str | None = None
    """Names this node or a connected member if it lacked the disk space to copy its SQLite database for a peer or a
    backup, and says how much it needs. None again once that space is free."""
    migrations: MigrationStatus | None = None
    """None unless the state machine is an `aioraft.sqlite.Database`."""

    def __setstate__(self, state: list[object]) -> None:
        restore_fields(self, state)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Status:
    """A node's role, indexes and counters. Times are in nanoseconds, and counters are reset at startup."""

    id: int
    """This node's ID."""
    role: Role
    """The role of this node in its cluster."""
    term: int
    """The current term."""
    leader: int | None
    """The leader of this term, if known."""
    commit: int
    """The highest index known to be committed."""
    applied: int
    """The last index that aioraft itself has applied, to its sessions, members and time."""
    python_applied: int
    """The last index that the state machine has applied."""
    first_index: int
    """The first index in the log."""
    last_index: int
    """The last index in the log."""
    snapshot_index: int
    """The index of the newest snapshot on this node's disk, from which a restart continues; 0 without one."""
    snapshot_bytes: int
    """The size of that snapshot's file, in bytes."""
    timestamp_ns: int
    """The timestamp that the leader wrote into the last applied entry (cluster time)."""
    identity: str
    """The random identity of this node's data directory, 32 hexadecimal digits."""
    address: str
    """The address at which other nodes reach it."""
    votes: bool
    """Whether it votes; otherwise it is a learner, or not a member yet."""
    metadata: dict[str, str]
    """Its metadata, set by the node itself or by the call that added it."""
    incarnation: int
    """Counts recoveries of the cluster in its upper 32 bits, and member removals in the lower 32 bits."""
    boot: int
    """How many times a node was started with this data directory."""
    pending_proposals: int
    """Proposals of this node that are not resolved."""
    reproposals: int
    """The number of times this node resent one of its proposals."""
    duplicates_skipped: int
    """Entries that this node skipped, because their command had been applied before."""
    fsyncs: int
    """The number of log fsyncs."""
    fsync_last_ns: int
    """How long the last fsync took."""
    fsync_max_ns: int
    """How long the longest fsync took."""
    log_bytes: int
    """The size of the log files on disk, in bytes."""
    longest_drain_ns: int
    """The longest time for which aioraft blocked the event loop, `apply` included."""
    peers: tuple[PeerStatus, ...]
    """The other members."""
    clock_ahead_ns: int = 0
    """How far this machine's clock is ahead of the median of the connected nodes' wall clocks; negative if it is
    behind. `cron` uses that median."""
    out_of_reach: str | None = None
    """Why the others cannot connect to this node, in one sentence. None if a peer has connected, or if the reason
    is unknown."""
    difference: str | None = None
    """Which part of the state differs on another node, which replicas agree, and how to repair the others; None if no
    divergence is known."""
    certificates_expire: int | None = None
    """When the first of this node's certificates expires, in seconds since 1970; None without TLS."""
    certificates_trouble: str | None = None
    """What an operator must do about the certificates: one expires within 30 days, peers would reject this node's, or
    the CA of a connected peer is no longer trusted."""
    groups: GroupCounts | None = None
    """Group counts, excluding the main log; None for a client, and in the status of a group."""
    group_health: GroupHealth | None = None
    """The state of all groups; None if there are none, after the node has shut down, and in the status of a group."""
    memory: MemoryStatus | None = None
    """The node's memory usage; None briefly after startup, and in the status of a group replica."""
    memory_trouble: str | None = None
    """Which voters are low on memory (a `MemoryStatus.fill` of 0.85 or more), in one sentence."""
    failed_jobs: int = 0
    """The number of dead-lettered jobs in all queues of the cluster, including queues in groups. It is a second or two
    old, and 0 in the status of a group."""
    impairment: Impairment | None = None
    """Why this node does not count toward fault tolerance; None if it is healthy. A node that has shut down is
    "disconnected"."""
    voters_trouble: str | None = None
    """Which connected voters do not count toward fault tolerance, and why; None in the status of a group."""
    retained_since_ns: int | None = None
    """How far back the main log and all group logs on this node reach, as a wall-clock time in nanoseconds since 1970.
    None without `Config.log_retention`, and while the log has no entry with a timestamp."""
    retention_ns: int | None = None
    """The configured retention period: `Config.log_retention`, or the value recorded in the data directory."""
    history_since_ns: int | None = None
    """How far back the cluster's retained log reaches: from this wall-clock time on, this node or a connected member
    has all entries of each log. 0 while no log has dropped any entries; None without log retention, and in the status
    of a group."""
    machine_version: int = 1
    """The version of the state machine that is in effect: see `StateMachine`."""
    known_version: int = 1
    """The newest version that this node's build supports. `PeerStatus.known_version` reports the same for the other
    members."""
    stall: str | None = None
    """What this node's application is running while it is stalled, such as "entry 42" or "a query"; otherwise None."""
    machine: MachineStatus | None = None
    """The node's state machines; None if it has none, briefly after startup, and in the status of a group."""
    gate_held_by: tuple[int, ...] = ()
    """The members that are not known to run this release of aioraft, including any that is down. While there is one,
    the cluster behaves as the previous release did, and can be rolled back to it. It is empty on a client or worker
    whose node runs that release."""

    @property
    def voters(self) -> int:
        """The number of voting members."""
        return self.votes + sum(peer.votes for peer in self.peers)

    @property
    def voters_connected(self) -> int:
        """How many voters this node is connected to, itself included."""
        is_running = self.role not in ("closed", "stopped")
        return (self.votes and is_running) + sum(peer.votes and peer.connected for peer in self.peers)

    @property
    def voters_working(self) -> int:
        """The number of connected voters that are healthy, that is, have no `Impairment`."""
        own = self.votes and self.role not in ("closed", "stopped") and self.impairment is None
        return own + sum(peer.votes and peer.connected and peer.impairment is None for peer in self.peers)

    @property
    def failures_tolerated(self) -> int:
        """How many more healthy voters can fail before the cluster, or its weakest group, becomes unavailable.

        It is also 0 if the cluster or a group is already unavailable.
        """
        in_groups = None if self.group_health is None else self.group_health.failures_tolerated
        return failures_tolerated(self.voters, self.voters_working, in_groups)

    def __setstate__(self, state: list[object]) -> None:
        restore_fields(self, state)


def failures_tolerated(voters: int, working: int, in_groups: int | None) -> int:
    """Return how many of the working voters may fail while the rest are a majority, and at most `in_groups`."""
    spare = max(0, working - voters // 2 - 1)
    return spare if in_groups is None else min(spare, in_groups)


def from_driver(figures: dict[str, Any]) -> Status:
    """Build a `Status` from the dict that the driver (the Rust side) returns. This removes keys from that dict."""
    peers = tuple(PeerStatus(**peer) for peer in figures.pop("peers"))
    groups = figures.pop("groups")
    health = figures.pop("group_health")
    memory = figures.pop("memory")
    machine = figures.pop("machine")
    gate_held_by = tuple(figures.pop("gate_held_by"))
    return Status(
        **figures,
        peers=peers,
        gate_held_by=gate_held_by,
        groups=None if groups is None else GroupCounts(**groups),
        group_health=None if health is None else GroupHealth(**health),
        memory=None if memory is None else MemoryStatus(**memory),
        machine=None if machine is None else _machine_from_driver(machine),
    )


def _machine_from_driver(figures: dict[str, Any]) -> MachineStatus:
    """Build a `MachineStatus` from its part of the driver's status."""
    migrations = figures.pop("migrations")
    return MachineStatus(**figures, migrations=None if migrations is None else MigrationStatus(**migrations))


def history_share(retention_ns: int | None, since_ns: int | None, now_ns: int) -> float | None:
    """Return which fraction of the log retention period the retained log covers, from 0 to 1; None without retention.

    `since_ns` is the wall-clock time to which the log reaches back.
    """
    if retention_ns is None or since_ns is None:
        return None
    return min(1.0, max(0, now_ns - since_ns) / retention_ns)


def impairments_of(status: Status) -> dict[int, Impairment]:
    """Return the impairment of each unhealthy member by its ID, which may include the node itself."""
    members: list[Status | PeerStatus] = [status, *status.peers]
    return {member.id: member.impairment for member in members if member.impairment is not None}


def describe_disconnected_peers(status: Status) -> str:
    """Return a text that lists the disconnected peers with a known reason; "" if there are none."""
    return "; ".join(f"node {peer.id}: {peer.trouble}" for peer in status.peers if peer.trouble is not None)


NO_LEADER: Final = "there was no leader: is a majority of the members running, and can they reach each other?"
"""The end of the error message if a call times out without a leader. With a `Status`, use `why_no_leader` instead."""


def why_no_leader(status: Status) -> str:
    """Return the likely reason why a node has no leader, or advice, for the end of a timeout's error message."""
    troubles = describe_disconnected_peers(status)
    if status.role == "forming" and troubles:
        return f"the cluster is not formed yet: all initial members must connect first; {troubles}"
    if status.role == "forming":
        return "the cluster is not formed yet; if that lasts, the node's log says why"
    if troubles:
        return f"it is not connected to {troubles}"
    return "check that a majority of members is up"


GroupOrder: TypeAlias = Literal["name", "size", "rate"]
"""The order of a list of groups: by kind and name, or the largest or the busiest first."""

ORDERS: Final[tuple[GroupOrder, ...]] = ("name", "size", "rate")

ReplicaRow: TypeAlias = tuple[int | None, int, int, float, bool]
"""A node's replica of a group, from the driver: `leader`, `log_bytes`, `snapshot_bytes`, `commands_per_s`,
`has_failed`."""

GroupRow: TypeAlias = tuple[int, str, str, list[int], ReplicaRow | None]
"""A group, from the driver: its id, kind, name and members, and the node's replica if it has one."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class GroupInfo:
    """A node's view of a group. Every node tracks all groups and their members. The remaining fields come from the
    node's replica of the group, and are None if it has no replica.
    """

    kind: str
    """The kind, as in `Node.groups`."""
    name: str
    """The name."""
    members: tuple[int, ...]
    """The IDs of the nodes that have a replica."""
    node: int | None
    """The ID of the node whose replica the following fields describe."""
    leader: int | None
    """The node ID of the group's leader; also None if there is no leader."""
    log_bytes: int | None
    """The approximate size in bytes of the commands in the group's log, not counting those that the node had applied
    before it was last started."""
    snapshot_bytes: int | None
    """The size of its snapshot on that node's disk, in bytes."""
    commands_per_s: float | None
    """Commands that the node has applied to it per second: a moving average weighted toward the last ten seconds."""
    has_failed: bool | None
    """Whether its state machine has failed on that node, where its calls raise `FatalError`. Until the node restarts,
    it applies no more commands to its replica."""

    @property
    def size_bytes(self) -> int | None:
        """The group's disk usage on that node (log and snapshot), in bytes."""
        return None if self.log_bytes is None or self.snapshot_bytes is None else self.log_bytes + self.snapshot_bytes


def group_info_from_driver(row: GroupRow, node: int) -> GroupInfo:
    """Build a `GroupInfo` from the driver's row for a group. `node` is the ID of the node that has sent it."""
    _, kind, name, members, replica = row
    leader, log_bytes, snapshot_bytes, commands_per_s, has_failed = replica or (None, None, None, None, None)
    return GroupInfo(
        kind=kind,
        name=name,
        members=tuple(members),
        node=None if replica is None else node,
        leader=leader,
        log_bytes=log_bytes,
        snapshot_bytes=snapshot_bytes,
        commands_per_s=None if commands_per_s is None else round(commands_per_s, 3),
        has_failed=has_failed,
    )


def describe_missing_report(node: int, group: str | None) -> str:
    """Return the `Status.difference` for a peer that has not yet reported its state after a migration."""
    where = "" if group is None else f" of group {group!r}"
    return f"the migrated state{where} may differ on node {node}, which has not answered yet"
