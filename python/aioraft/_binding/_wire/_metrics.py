"""`Metrics`: what a node or a client counts and measures, for graphs and alerts."""

from __future__ import annotations

import dataclasses
from typing import Any

from .._pickled_fields import restore_fields

__all__ = [
    "ClientMetrics",
    "GroupMetrics",
    "Histogram",
    "LockMetrics",
    "Metrics",
    "PeerMetrics",
    "ProposalMetrics",
    "QueueMetrics",
    "ReadMetrics",
    "SnapshotMetrics",
    "SnapshotProgress",
    "TaskMetrics",
    "TransactionMetrics",
]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Histogram:
    """Durations since node startup, counted in buckets. `quantile(0.99)` estimates their 99th percentile."""

    bounds_s: tuple[float, ...] = ()
    """The inclusive upper bound of each bucket, in seconds, in ascending order."""
    counts: tuple[int, ...] = (0,)
    """The number of durations in each bucket, not cumulative. An extra final item counts the durations above the last
    bound."""
    sum_s: float = 0.0
    """The sum of all durations, in seconds."""

    @property
    def count(self) -> int:
        """The total number of observations."""
        return sum(self.counts)

    def quantile(self, part: float) -> float | None:
        """Return the approximate quantile in seconds: 99% took at most `quantile(0.99)`. None if nothing was counted.

        The result is only as precise as the buckets, and never above the last bound.
        """
        rank = part * self.count
        below = 0
        lower_s = 0.0
        for bound_s, count in zip(self.bounds_s, self.counts, strict=False):
            if count and below + count >= rank:
                return lower_s + (bound_s - lower_s) * max(0.0, rank - below) / count
            below = below + count
            lower_s = bound_s
        return lower_s if self.count else None

    def since(self, earlier: Histogram) -> Histogram:
        """Return the observations since `earlier`, a histogram from the same node, for example for a live plot."""
        if earlier.bounds_s != self.bounds_s:
            return self
        counts = tuple(now - before for now, before in zip(self.counts, earlier.counts, strict=True))
        return Histogram(bounds_s=self.bounds_s, counts=counts, sum_s=self.sum_s - earlier.sum_s)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ProposalMetrics:
    """Proposals of this process, and of the clients connected to it, by outcome. Cancelled calls count as well.

    A node's outcomes and latency include the proposals to its group replicas.
    """

    applied: int = 0
    """Proposals that were applied, by their own call or by an earlier one with the same idempotency key."""
    failed: int = 0
    """Proposals for which `apply` raised an exception."""
    refused: int = 0
    """Proposals that definitely had no effect. Their calls raised `NotCommittedError` or a similar error."""
    unknown: int = 0
    """Proposals that may or may not have been applied. Their calls raised `OutcomeUnknownError`."""
    pending: int = 0
    """Proposals currently in flight."""
    pending_bytes: int = 0
    """The total size of the pending proposals, in bytes."""
    waiting: int = 0
    """Calls delayed by backpressure because `Config.max_pending_proposals` or `max_pending_bytes` is reached."""
    latency: Histogram = Histogram()
    """The time from the call to its result, for proposals that were applied."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ReadMetrics:
    """Reads of this process: `read_barrier`, and `query` if it is served by another process."""

    answered: int = 0
    """Reads that received a response."""
    failed: int = 0
    """Reads that did not receive a response in time."""
    latency: Histogram = Histogram()
    """The time from a read call to its response."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class QueueMetrics:
    """The current lengths of the node's internal queues. They stay near 0 while the node keeps up."""

    inbox: int = 0
    """Calls that the node's consensus thread has not dequeued yet."""
    completions: int = 0
    """Results and entries that the event loop has not dequeued yet. The number grows while the loop is blocked."""
    unapplied_entries: int = 0
    """Committed entries that are not applied yet. The number grows if `apply` cannot keep up with writes."""
    unapplied_bytes: int = 0
    """The size of the unapplied entries buffered in memory, in bytes; at most `Config.max_unapplied_bytes`."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotProgress:
    """A snapshot that is being transferred."""

    index: int
    """The index of the last entry that the snapshot includes."""
    done_bytes: int
    """The bytes that have been transferred so far."""
    total_bytes: int
    """The size of the whole snapshot, in bytes."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class PeerMetrics:
    """Another member, as this node sees it."""

    id: int
    """The peer's ID."""
    connected: bool
    """Whether this node is connected to the peer."""
    connections: int = 0
    """The number of times this node has connected or reconnected to the peer. The number grows if the network is
    unstable."""
    lag_entries: int | None = None
    """The peer's replication lag: the number of entries in this node's log that are not known to be on the peer's disk.
    None unless this node is the leader."""
    sent_bytes: int = 0
    """Bytes sent to the peer, snapshots included."""
    received_bytes: int = 0
    """Bytes received from the peer, snapshots included."""
    sending: SnapshotProgress | None = None
    """The snapshot that this node is sending to the peer, if any."""
    receiving: SnapshotProgress | None = None
    """The snapshot that the peer is sending to this node, if any."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotMetrics:
    """Snapshots of this node's state machine."""

    taken: int = 0
    """Snapshots that this node has taken."""
    failed: int = 0
    """Snapshots that failed, because `snapshot` raised or the file could not be written. The log grows until one
    succeeds."""
    installed: int = 0
    """Snapshots that this node received because the leader had already compacted the entries that it needed."""
    sent: int = 0
    """Snapshots that this node has sent completely to another member."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class LockMetrics:
    """Locks, semaphores, elections and timers of this process."""

    held: int = 0
    """The number of locks, semaphores, elections and timers that this process currently holds."""
    waiting: int = 0
    """Calls waiting for a lock, semaphore, election or timer."""
    lost: int = 0
    """How many locks were lost while the code that they protect was running."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class TaskMetrics:
    """Background work of this process, in all groups: `Queue.consume`, `Timer.run`, `Election.run` and `tasks=`."""

    running: int = 0
    """Loops that are currently running. A `consume` with `concurrency=4` counts as four."""
    failures: int = 0
    """The number of times a handler raised an exception. Its loop continues."""
    hangs: int = 0
    """Handler calls that reached their `time_limit`, ran unusually long, or kept running after cancellation."""
    lost: int = 0
    """Handlers that are still running although their lock or lease has ended. `/readyz` fails while there are any."""
    ended: int = 0
    """The `tasks=` of a web application that exited before their node stopped. They cause `/readyz` to fail."""

    def __setstate__(self, state: list[object]) -> None:
        restore_fields(self, state, {3: ("hangs", "lost")})


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class TransactionMetrics:
    """The transactions that this node or client has run, in all groups."""

    conflicts: int = 0
    """The number of times a transaction found that data it had read had changed, or had to wait for an older
    transaction. docs/reference/transactions.md#conflicts explains how to avoid conflicts."""
    reruns: int = 0
    """The number of times a transaction function was retried."""


@dataclasses.dataclass(slots=True)
class TransactionCounts:
    """The running counters from which `TransactionMetrics` is made."""

    conflicts: int = 0
    reruns: int = 0


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ClientMetrics:
    """The load from clients: processes that use the cluster through a node, without a local replica."""

    connected: int = 0
    """The clients that are connected to this node."""
    sessions: int = 0
    """Client sessions in the whole cluster, across all nodes."""
    calls: int = 0
    """Pending client calls on this node: proposals, reads, and lock watches."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class GroupMetrics:
    """The groups of one kind on this node: see `Node.groups`."""

    kind: str
    """The kind, as given to `Node.groups`."""
    known: int = 0
    """Groups known to this node, including groups without a local replica."""
    led: int = 0
    """Groups led by this node. The sum over all nodes is lower than `known` while any group has no leader."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Metrics:
    """A node's counters since startup, and its current load. For its role and indexes, see `Status`.

    A `Client` counts its own calls. Its metrics that apply only to nodes are 0, and `peers` is empty.
    """

    proposals: ProposalMetrics = ProposalMetrics()
    """Outcomes and latency of writes from this process and its clients."""
    reads: ReadMetrics = ReadMetrics()
    """Outcomes and latency of reads from this process."""
    fsync: Histogram = Histogram()
    """Disk latency for making log writes durable. Every proposal takes at least as long as one fsync."""
    drain: Histogram = Histogram()
    """How long aioraft blocked the event loop each time that it handled new entries and results. That includes your
    `apply`, so look there first if these times are long."""
    queues: QueueMetrics = QueueMetrics()
    """The backlog in the node's internal queues. These are not your `Queue` objects."""
    elections: int = 0
    """The number of times this node began to campaign for leadership. A candidate that keeps trying counts once."""
    leader_changes: int = 0
    """The number of times the leader changed. The first leader counts as a change."""
    peers: tuple[PeerMetrics, ...] = ()
    """This node's connection to each other member, and that member's replication lag."""
    snapshots: SnapshotMetrics = SnapshotMetrics()
    """How many snapshots this node has taken, sent and received."""
    locks: LockMetrics = LockMetrics()
    """The locks, semaphores, elections and timers that this process holds, waits for or has lost."""
    tasks: TaskMetrics = TaskMetrics()
    """The loops that run this process's jobs, timers and elections, and the failures of their handlers."""
    transactions: TransactionMetrics = TransactionMetrics()
    """Conflicts and retries of `transact` calls."""
    clients: ClientMetrics = ClientMetrics()
    """The clients that use this node, and their pending calls."""
    groups: tuple[GroupMetrics, ...] = ()
    """For each kind of `Node.groups`, how many groups this node knows and leads."""
    idempotency_keys: int = 0
    """How many idempotency keys of transactions and commands this node remembers, in all groups. The number is up to a
    second old."""
    disk_bytes: int | None = None
    """The size of the data directory's volume; None without a data directory."""
    disk_free_bytes: int | None = None
    """The free bytes on the data directory's volume; None without a data directory."""
    limits: dict[str, int] = dataclasses.field(default_factory=dict[str, int])
    """The number of times each limit rejected or delayed an operation; docs/reference/guarantees.md#limits lists the
    limits."""

    def __setstate__(self, state: list[object]) -> None:
        inserted = {
            12: ("groups", "disk_bytes", "disk_free_bytes"),
            15: ("tasks",),
            16: ("transactions", "idempotency_keys"),
        }
        restore_fields(self, state, inserted)


def from_driver(figures: dict[str, Any], locks: LockMetrics, tasks: TaskMetrics, counts: TransactionCounts) -> Metrics:
    """Build `Metrics` from the dict that the driver (the Rust side) returns, and from what Python counts itself."""
    proposals = figures["proposals"]
    reads = figures["reads"]
    return Metrics(
        proposals=ProposalMetrics(**proposals | {"latency": _histogram_from_driver(proposals["latency"])}),
        reads=ReadMetrics(**reads | {"latency": _histogram_from_driver(reads["latency"])}),
        fsync=_histogram_from_driver(figures["fsync"]),
        drain=_histogram_from_driver(figures["drain"]),
        queues=QueueMetrics(**figures["queues"]),
        elections=figures["elections"],
        leader_changes=figures["leader_changes"],
        peers=tuple(_peer_from_driver(peer) for peer in figures["peers"]),
        snapshots=SnapshotMetrics(**figures["snapshots"]),
        locks=locks,
        tasks=tasks,
        transactions=TransactionMetrics(conflicts=counts.conflicts, reruns=counts.reruns),
        clients=ClientMetrics(**figures["clients"]),
        limits=figures["limits"],
    )


def _histogram_from_driver(figures: tuple[tuple[float, ...], tuple[int, ...], float]) -> Histogram:
    """Build a `Histogram` from the driver's tuple of bounds, counts and sum."""
    bounds_s, counts, sum_s = figures
    return Histogram(bounds_s=bounds_s, counts=counts, sum_s=sum_s)


def _peer_from_driver(figures: dict[str, Any]) -> PeerMetrics:
    """Build `PeerMetrics` from the driver's dict for one peer."""
    snapshots: dict[str, Any] = {
        direction: _progress_from_driver(figures[direction]) for direction in ("sending", "receiving")
    }
    return PeerMetrics(**figures | snapshots)


def _progress_from_driver(figures: tuple[int, int, int] | None) -> SnapshotProgress | None:
    """Build a `SnapshotProgress` from the driver's tuple; None if no snapshot is being transferred."""
    if figures is None:
        return None
    index, done_bytes, total_bytes = figures
    return SnapshotProgress(index=index, done_bytes=done_bytes, total_bytes=total_bytes)
