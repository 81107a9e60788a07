"""`Metrics`: what a node or a client counts and measures, for graphs and alerts."""

from __future__ import annotations

import dataclasses
from typing import Any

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
    """Durations since the node's start, counted in buckets. `quantile(0.99)` estimates their 99th percentile."""

    bounds_s: tuple[float, ...] = ()
    """The longest duration in each bucket, in seconds, ascending."""
    counts: tuple[int, ...] = (0,)
    """The number of durations in each bucket, not cumulative. One more number counts those above the last bound."""
    sum_s: float = 0.0
    """The sum of all durations, in seconds."""

    @property
    def count(self) -> int:
        """The number of all durations."""
        return sum(self.counts)

    def quantile(self, part: float) -> float | None:
        """Return the approximate quantile in seconds: 99 % took at most `quantile(0.99)`. None if nothing was counted.

        The result is as exact as the buckets, and never above the last bound.
        """
        rank = part * self.count
        below, lower_s = 0, 0.0
        for bound_s, count in zip(self.bounds_s, self.counts, strict=False):
            if count and below + count >= rank:
                return lower_s + (bound_s - lower_s) * max(0.0, rank - below) / count
            below, lower_s = below + count, bound_s
        return lower_s if self.count else None

    def since(self, earlier: Histogram) -> Histogram:
        """Return what was counted since `earlier`, which is from the same node: for example for a live plot."""
        if earlier.bounds_s != self.bounds_s:
            return self
        counts = tuple(now - before for now, before in zip(self.counts, earlier.counts, strict=True))
        return Histogram(bounds_s=self.bounds_s, counts=counts, sum_s=self.sum_s - earlier.sum_s)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ProposalMetrics:
    """Proposals of this process, and of the clients connected to it, by outcome. Cancelled calls count as well.

    A node's outcomes and latency include the proposals to its copies of groups.
    """

    applied: int = 0
    """Proposals that were applied, by their own call or by an earlier one with the same idempotency key."""
    failed: int = 0
    """Proposals for which `apply` raised an exception."""
    refused: int = 0
    """Proposals that have certainly changed nothing. Their calls raised `NotCommittedError` or a similar error."""
    unknown: int = 0
    """Proposals that may or may not have been applied. Their calls raised `OutcomeUnknownError`."""
    pending: int = 0
    """Proposals that are under way at this moment."""
    pending_bytes: int = 0
    """Bytes of the pending proposals."""
    waiting: int = 0
    """Calls that wait because `Config.max_pending_proposals` or `max_pending_bytes` is reached."""
    latency: Histogram = Histogram()
    """The time from the call to its result, for proposals that were applied."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ReadMetrics:
    """Reads of this process: `read_barrier`, and `query` if it asks another process."""

    answered: int = 0
    """Reads that were answered."""
    failed: int = 0
    """Reads that were not answered in time."""
    latency: Histogram = Histogram()
    """The time from a read's call to its answer."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class QueueMetrics:
    """The present lengths of the node's internal queues. They stay near 0 while the node keeps up."""

    inbox: int = 0
    """Calls that the node's consensus thread has not taken yet."""
    completions: int = 0
    """Results and entries that the event loop has not taken yet. The number grows while the loop is blocked."""
    unapplied_entries: int = 0
    """Committed entries that are not applied yet. The number grows if `apply` is slower than the writes arrive."""
    unapplied_bytes: int = 0
    """The bytes of unapplied entries that wait in memory: `Config.max_unapplied_bytes` at most."""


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
    """The peer's id."""
    connected: bool
    """Whether this node is connected to the peer."""
    connections: int = 0
    """How often this node has connected or reconnected to the peer. The number grows if the network is unstable."""
    lag_entries: int | None = None
    """How many entries the peer is behind: those in this node's log that are not known to be on the peer's disk. None
    unless this node is the leader."""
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
    """Snapshots that this node has received, because it had fallen further behind than the leader's log reaches."""
    sent: int = 0
    """Snapshots that this node has sent completely to another member."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class LockMetrics:
    """Locks, semaphores, elections and timers of this process."""

    held: int = 0
    """How many locks, semaphores, elections and timers this process holds at this moment."""
    waiting: int = 0
    """Calls that wait for a lock, semaphore, election or timer."""
    lost: int = 0
    """How many locks were lost while the code that they protect was running."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class TaskMetrics:
    """Background work of this process, in all groups: `Queue.consume`, `Timer.run`, `Election.run` and `tasks=`."""

    running: int = 0
    """Loops that run at this moment. A `consume` with `concurrency=4` counts as four."""
    failures: int = 0
    """How often a handler has raised an exception. Its loop goes on."""
    hangs: int = 0
    """Calls of handlers that have reached their `time_limit`, run unusually long, or outlasted their cancellation."""
    lost: int = 0
    """Handlers that run at this moment although their lock or lease has ended. `/readyz` fails meanwhile."""
    ended: int = 0
    """The `tasks=` of a web application that have ended before their node. `/readyz` fails then."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class TransactionMetrics:
    """The transactions that this node or client has run, in all groups."""

    conflicts: int = 0
    """How often a transaction has found that something it read had changed, or has had to wait for an older
    transaction. docs/reference/transactions.md#conflicts says how to avoid that."""
    reruns: int = 0
    """How often the function of a transaction has run again."""


@dataclasses.dataclass(slots=True)
class TransactionCounts:
    conflicts: int = 0
    reruns: int = 0


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ClientMetrics:
    """The load from clients: processes that use the cluster through a node, without a copy of their own."""

    connected: int = 0
    """The clients that are connected to this node."""
    sessions: int = 0
    """The clients that the whole cluster knows, whichever node they use."""
    calls: int = 0
    """Pending calls of clients on this node: proposals, reads, and watches of locks."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class GroupMetrics:
    """The groups of one kind on this node: see `Node.groups`."""

    kind: str
    """The kind, as given to `Node.groups`."""
    known: int = 0
    """Groups that this node knows, also those of which it has no replica."""
    led: int = 0
    """Groups that this node leads. The sum over all nodes is lower than `known` while groups have no leader."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Metrics:
    """Counters of a node since its start, and its current load. For its role and indexes, see `Status`.

    A `Client` counts its own calls. Its metrics that apply only to nodes are 0, and `peers` is empty.
    """

    proposals: ProposalMetrics = ProposalMetrics()
    """The writes of this process and of its clients: how they ended, and how long they took."""
    reads: ReadMetrics = ReadMetrics()
    """The reads of this process: how many were answered, and how long they took."""
    fsync: Histogram = Histogram()
    """How long the disk took to make writes to the log durable. Every proposal takes at least as long as one fsync."""
    drain: Histogram = Histogram()
    """How long aioraft blocked the event loop each time that it handled new entries and results. That includes your
    `apply`, so look there first if these times are long."""
    queues: QueueMetrics = QueueMetrics()
    """How much work waits inside the node. These are not your `Queue` objects."""
    elections: int = 0
    """How often this node began to campaign for leadership. A candidate that keeps trying counts once."""
    leader_changes: int = 0
    """How often the leader changed. The first leader counts as a change."""
    peers: tuple[PeerMetrics, ...] = ()
    """This node's connection to each other member, and how far that member lags behind."""
    snapshots: SnapshotMetrics = SnapshotMetrics()
    """How many snapshots this node has taken, sent and received."""
    locks: LockMetrics = LockMetrics()
    """The locks, semaphores, elections and timers that this process holds, waits for or has lost."""
    tasks: TaskMetrics = TaskMetrics()
    """The loops that run this process's jobs, timers and elections, and the failures of their handlers."""
    transactions: TransactionMetrics = TransactionMetrics()
    """How often calls of `transact` have conflicted and run again."""
    clients: ClientMetrics = ClientMetrics()
    """The clients that use this node, and their pending calls."""
    groups: tuple[GroupMetrics, ...] = ()
    """For each kind of `Node.groups`, how many groups this node knows and leads."""
    idempotency_keys: int = 0
    """How many idempotency keys of transactions and commands this node remembers, in all groups. The number is up to a
    second old."""
    disk_bytes: int | None = None
    """The size of the volume of the data directory; None without a data directory."""
    disk_free_bytes: int | None = None
    """The free bytes on the volume of the data directory; None without a data directory."""
    limits: dict[str, int] = dataclasses.field(default_factory=dict[str, int])
    """How often each limit has refused or delayed something; docs/reference/guarantees.md#limits lists the limits."""


def from_core(figures: dict[str, Any], locks: LockMetrics, tasks: TaskMetrics, counts: TransactionCounts) -> Metrics:
    proposals, reads = figures["proposals"], figures["reads"]
    return Metrics(
        proposals=ProposalMetrics(**proposals | {"latency": _histogram_from_core(proposals["latency"])}),
        reads=ReadMetrics(**reads | {"latency": _histogram_from_core(reads["latency"])}),
        fsync=_histogram_from_core(figures["fsync"]),
        drain=_histogram_from_core(figures["drain"]),
        queues=QueueMetrics(**figures["queues"]),
        elections=figures["elections"],
        leader_changes=figures["leader_changes"],
        peers=tuple(_peer_from_core(peer) for peer in figures["peers"]),
        snapshots=SnapshotMetrics(**figures["snapshots"]),
        locks=locks,
        tasks=tasks,
        transactions=TransactionMetrics(conflicts=counts.conflicts, reruns=counts.reruns),
        clients=ClientMetrics(**figures["clients"]),
        limits=figures["limits"],
    )


def _histogram_from_core(figures: tuple[tuple[float, ...], tuple[int, ...], float]) -> Histogram:
    bounds_s, counts, sum_s = figures
    return Histogram(bounds_s=bounds_s, counts=counts, sum_s=sum_s)


def _peer_from_core(figures: dict[str, Any]) -> PeerMetrics:
    snapshots: dict[str, Any] = {
        direction: _progress_from_core(figures[direction]) for direction in ("sending", "receiving")
    }
    return PeerMetrics(**figures | snapshots)


def _progress_from_core(figures: tuple[int, int, int] | None) -> SnapshotProgress | None:
    if figures is None:
        return None
    index, done_bytes, total_bytes = figures
    return SnapshotProgress(index=index, done_bytes=done_bytes, total_bytes=total_bytes)
