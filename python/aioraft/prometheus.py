"""Prometheus metrics for nodes and clients. Requires the `prometheus` extra.

```python
from prometheus_client import REGISTRY, start_http_server

REGISTRY.register(aioraft.prometheus.RaftCollector(node))
start_http_server(9100)
```
"""

from __future__ import annotations

import dataclasses
import os
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, TypeAlias

from ._binding._cluster._calls import Calls
from ._binding._cluster._client import Client
from ._binding._cluster._node import Node
from ._binding._cluster._workers import Worker
from ._binding._errors import RaftError
from ._binding._runtime._accept_sync_nodes import SyncCalls, unwrapped
from ._binding._wire._metrics import Histogram, Metrics
from ._binding._wire._status import GroupHealth, MachineStatus, MemoryStatus, Status, history_share, impairments_of
from ._prometheus_object_metrics import SERIES, samples_of

try:
    from prometheus_client.metrics_core import (
        CounterMetricFamily,
        GaugeMetricFamily,
        HistogramMetricFamily,
        Metric,
    )
    from prometheus_client.registry import Collector
except ImportError as _missing:
    raise ImportError(
        "aioraft.prometheus needs prometheus-client 0.20 or newer, which is not installed: "
        "pip install 'aioraft[prometheus]'"
    ) from _missing

__all__ = ["RaftCollector"]

_COMMON_LABELS: Final = ["cluster", "node"]

Sample: TypeAlias = tuple[str, float]  # the value of the metric's own label, and the sample's value


class RaftCollector(Collector):
    """Collects the metrics of nodes and clients for prometheus-client at each scrape.

    Pass all nodes and clients of a process to one collector, because a registry accepts each metric only once. Every
    series has the labels `cluster` and `node`, which is the node ID, or "client" ("client-2" and so on for further
    clients). For a `Worker` it is "client-pid" with its process ID.

    Any thread may scrape, and never waits for the event loop. A node has no series before it starts; after it stops it
    keeps its last values, and `aioraft_up` is 0. Objects and timers can only be read on the event loop: each scrape
    requests their metrics, and returns the values that the previous scrape requested.
    """

    def __init__(self, *nodes: Calls[Any] | SyncCalls) -> None:
        """The nodes and clients may be started later, and may come from `aioraft.sync`."""
        self._given = nodes

    @property
    def _nodes(self) -> list[Calls[Any]]:
        return [unwrapped(node) for node in self._given]

    def describe(self) -> Iterator[Metric]:
        """Yield all metrics that `collect` may yield, without samples."""
        for family in _FAMILIES:
            yield family.empty()
        yield from _content_families().values()

    def collect(self) -> Iterator[Metric]:
        """Yield all metrics with their current values."""
        readings = list(self._read_nodes())
        for family in _FAMILIES:
            metric = family.empty()
            for labels, status, metrics in readings:
                family.fill(metric, labels, status, metrics)
            yield metric
        yield from self._collect_contents()

    def _collect_contents(self) -> Iterable[Metric]:
        families = _content_families()
        for node in dict.fromkeys(it._node_or_self() for it in self._nodes):
            if isinstance(node, Node) and _is_running(node):
                contents = node._inventory.latest
                node._inventory.renew_soon()
                for (name, *labels), value in samples_of(contents).items() if contents else ():
                    families[name].add_metric([node.cluster, str(node.id), *labels], value)
        return families.values()

    def _read_nodes(self) -> Iterator[tuple[list[str], Status, Metrics]]:
        clients = 0
        for node in dict.fromkeys(it for given in self._nodes for it in (given, given._node_or_self())):
            name = ""
            if isinstance(node, Client):
                clients += 1
                name = "client" if clients == 1 else f"client-{clients}"
            if isinstance(node, Worker):  # each scrape may reach another one, whose counters differ
                name += f"-pid{os.getpid()}"
            try:
                status, metrics = node.status(), node.metrics()
            except RaftError:  # it is not started, or belongs to the parent of this forked process
                continue
            yield [node.cluster, name or str(status.id)], status, metrics


def _is_running(node: Node[Any]) -> bool:
    try:
        return node.status().role not in ("closed", "stopped")
    except RaftError:
        return False


def _content_families() -> dict[str, GaugeMetricFamily]:
    return {name: GaugeMetricFamily(name, it.text, labels=[*_COMMON_LABELS, *it.labels]) for name, it in SERIES.items()}


@dataclasses.dataclass(frozen=True, slots=True)
class _ScalarFamily:
    """A counter or a gauge."""

    kind: type[CounterMetricFamily] | type[GaugeMetricFamily]
    name: str
    text: str
    label: str | None
    samples: Callable[[Status, Metrics], Iterable[Sample]]

    def empty(self) -> Metric:
        labels = _COMMON_LABELS if self.label is None else [*_COMMON_LABELS, self.label]
        return self.kind(self.name, self.text, labels=labels)

    def fill(self, metric: Metric, labels: list[str], status: Status, metrics: Metrics) -> None:
        assert isinstance(metric, (CounterMetricFamily, GaugeMetricFamily))  # noqa: S101 - what `empty` has made
        for label_value, value in self.samples(status, metrics):
            metric.add_metric(labels if self.label is None else [*labels, label_value], value)


@dataclasses.dataclass(frozen=True, slots=True)
class _HistogramFamily:
    """A histogram."""

    name: str
    text: str
    histogram: Callable[[Metrics], Histogram]

    def empty(self) -> Metric:
        return HistogramMetricFamily(self.name, self.text, labels=_COMMON_LABELS)

    def fill(self, metric: Metric, labels: list[str], _: Status, metrics: Metrics) -> None:
        assert isinstance(metric, HistogramMetricFamily)  # noqa: S101 - what `empty` has made
        histogram = self.histogram(metrics)
        total, buckets = 0, list[tuple[str, float]]()
        for bound, count in zip([*map(str, histogram.bounds_s), "+Inf"], histogram.counts, strict=True):
            total += count
            buckets.append((bound, total))
        metric.add_metric(labels, buckets, histogram.sum_s)


@dataclasses.dataclass(frozen=True, slots=True)
class _ImpairmentFamily:
    """A gauge with two labels of its own: a member, and why it does not work."""

    name: str
    text: str

    def empty(self) -> Metric:
        return GaugeMetricFamily(self.name, self.text, labels=[*_COMMON_LABELS, "member", "reason"])

    def fill(self, metric: Metric, labels: list[str], status: Status, _: Metrics) -> None:
        assert isinstance(metric, GaugeMetricFamily)  # noqa: S101 - what `empty` has made
        if status.role in ("client", "closed", "stopped"):
            return  # it knows nothing about the members
        for member, impairment in impairments_of(status).items():
            metric.add_metric([*labels, str(member), impairment], 1)


def _gauge(name: str, text: str, value: Callable[[Status, Metrics], float]) -> _ScalarFamily:
    return _ScalarFamily(GaugeMetricFamily, name, text, None, lambda status, metrics: [("", value(status, metrics))])


def _node_gauge(name: str, text: str, value: Callable[[Status, Metrics], float | None]) -> _ScalarFamily:
    """A gauge that only nodes have, and only while its value is known."""

    def samples(status: Status, metrics: Metrics) -> list[Sample]:
        found = None if status.role == "client" else value(status, metrics)
        return [] if found is None else [("", found)]

    return _ScalarFamily(GaugeMetricFamily, name, text, None, samples)


def _memory_gauge(name: str, text: str, value: Callable[[MemoryStatus], float]) -> _ScalarFamily:
    return _node_gauge(name, text, lambda status, _: None if status.memory is None else value(status.memory))


def _groups_gauge(name: str, text: str, value: Callable[[GroupHealth], float]) -> _ScalarFamily:
    """A gauge that running nodes have, in a cluster with groups."""
    return _node_gauge(
        name, text, lambda status, _: None if status.group_health is None else value(status.group_health)
    )


def _own_machine(status: Status) -> MachineStatus | None:
    """Return the state machine's status, or None for a client: that describes its host, which exports it itself."""
    return None if status.role == "client" else status.machine


def _machine_family(
    kind: type[CounterMetricFamily] | type[GaugeMetricFamily],
    name: str,
    text: str,
    value: Callable[[MachineStatus], float | None],
) -> _ScalarFamily:
    """A metric that only nodes with a state machine have, and only while its value is known."""

    def samples(status: Status, _: Metrics) -> list[Sample]:
        machine = _own_machine(status)
        found = None if machine is None else value(machine)
        return [] if found is None else [("", found)]

    return _ScalarFamily(kind, name, text, None, samples)


def _gauges(name: str, text: str, label: str, samples: Callable[[Status, Metrics], Iterable[Sample]]) -> _ScalarFamily:
    return _ScalarFamily(GaugeMetricFamily, name, text, label, samples)


def _counter(name: str, text: str, value: Callable[[Metrics], float]) -> _ScalarFamily:
    return _ScalarFamily(CounterMetricFamily, name, text, None, lambda _, metrics: [("", value(metrics))])


def _counters(name: str, text: str, label: str, samples: Callable[[Metrics], Iterable[Sample]]) -> _ScalarFamily:
    return _ScalarFamily(CounterMetricFamily, name, text, label, lambda _, metrics: samples(metrics))


def _proposals(metrics: Metrics) -> list[Sample]:
    figures = metrics.proposals
    return [(outcome, getattr(figures, outcome)) for outcome in ("applied", "failed", "refused", "unknown")]


def _snapshots(metrics: Metrics) -> list[Sample]:
    figures = metrics.snapshots
    return [(event, getattr(figures, event)) for event in ("taken", "failed", "installed", "sent")]


def _progress(_: Status, metrics: Metrics) -> Iterator[Sample]:
    for peer in metrics.peers:
        if peer.sending is not None:
            yield str(peer.id), peer.sending.done_bytes / max(1, peer.sending.total_bytes)


def _lag(_: Status, metrics: Metrics) -> Iterator[Sample]:
    for peer in metrics.peers:
        if peer.lag_entries is not None:
            yield str(peer.id), peer.lag_entries


def _voters(status: Status, _: Metrics) -> list[Sample]:
    if status.role == "client":
        return []
    connected = status.voters_connected
    return [("connected", connected), ("missing", status.voters - connected)]


def _known_versions(status: Status, _: Metrics) -> Iterator[Sample]:
    if _own_machine(status) is None:
        return
    yield str(status.id), status.known_version
    for peer in status.peers:
        if peer.known_version is not None:
            yield str(peer.id), peer.known_version


_FAMILIES: Final[list[_ScalarFamily | _HistogramFamily | _ImpairmentFamily]] = [
    _gauge("aioraft_up", "1 while this node is running.", lambda status, _: status.role not in ("closed", "stopped")),
    _gauge("aioraft_is_leader", "1 while this node is the leader.", lambda status, _: status.role == "leader"),
    _gauge("aioraft_has_leader", "1 while this node has a known leader.", lambda status, _: status.leader is not None),
    _gauges(
        "aioraft_voters",
        "Voters by state: connected to this node (itself included), or missing.",
        "state",
        _voters,
    ),
    _node_gauge(
        "aioraft_failures_tolerated",
        "Healthy voters that can fail before the cluster, or its weakest group, loses its quorum.",
        lambda status, _: status.failures_tolerated,
    ),
    _ImpairmentFamily(
        "aioraft_member_impaired",
        "1 for an impaired member, labeled with its aioraft.Impairment, such as disconnected, hung disk or stalled.",
    ),
    _node_gauge(
        "aioraft_certificates_expire_timestamp_seconds",
        "Earliest expiry time of the node's certificates.",
        lambda status, _: status.certificates_expire,
    ),
    _node_gauge(
        "aioraft_certificates_warning",
        "1 while the node warns that a certificate is near the end of its lifetime, or that new connections may fail.",
        lambda status, _: None if status.certificates_expire is None else status.certificates_trouble is not None,
    ),
    _node_gauge("aioraft_disk_bytes", "Size of the data directory's volume.", lambda _, metrics: metrics.disk_bytes),
    _node_gauge(
        "aioraft_disk_free_bytes",
        "Free bytes on the data directory's volume.",
        lambda _, metrics: metrics.disk_free_bytes,
    ),
    _memory_gauge("aioraft_memory_limit_bytes", "The tightest memory limit of the process.", lambda it: it.limit_bytes),
    _memory_gauge(
        "aioraft_memory_used_bytes", "Memory usage that counts against the memory limit.", lambda it: it.used_bytes
    ),
    _memory_gauge("aioraft_state_bytes", "Size of the replicated objects' tables.", lambda it: it.state_bytes),
    _memory_gauge(
        "aioraft_memory_fill_ratio",
        "Usage as a fraction of the memory limit or max_state_bytes. At 1, commands that add data are rejected.",
        lambda it: it.fill,
    ),
    _gauge(
        "aioraft_idempotency_keys",
        "Idempotency keys of transactions and commands that the node retains.",
        lambda _, metrics: metrics.idempotency_keys,
    ),
    _gauge(
        "aioraft_state_differs",
        "1 while another node's state is known to have diverged from this node's.",
        lambda status, _: status.difference is not None,
    ),
    _node_gauge(
        "aioraft_machine_version",
        "The active state machine version.",
        lambda status, _: None if status.machine is None else status.machine_version,
    ),
    _gauges(
        "aioraft_machine_known_version",
        "The newest state machine version that a member's build supports, for this node and its connected peers.",
        "member",
        _known_versions,
    ),
    _machine_family(
        GaugeMetricFamily,
        "aioraft_machine_folder_bytes",
        "Size of the state machine's directory; absent if it has none.",
        lambda machine: machine.folder_bytes,
    ),
    _machine_family(
        CounterMetricFamily,
        "aioraft_machine_undeclared_exceptions",
        "Commands that raised an undeclared exception on this node, including replayed entries and groups.",
        lambda machine: machine.undeclared_exceptions,
    ),
    _machine_family(
        GaugeMetricFamily,
        "aioraft_machine_has_recent_exception",
        "1 while the last command that raised an undeclared exception is less than 5 minutes old.",
        lambda machine: machine.has_recent_exception,
    ),
    _machine_family(
        GaugeMetricFamily,
        "aioraft_machine_schedule_failing",
        "1 while scheduled_command is failing on this node or a connected member.",
        lambda machine: machine.schedule_trouble is not None,
    ),
    _gauge("aioraft_term", "The current term.", lambda status, _: status.term),
    _gauge("aioraft_commit_index", "The highest index known to be committed.", lambda status, _: status.commit),
    _gauge(
        "aioraft_applied_index",
        "The highest index applied to the state machine.",
        lambda status, _: status.python_applied,
    ),
    _gauge("aioraft_log_bytes", "Size of the log files.", lambda status, _: status.log_bytes),
    _node_gauge(
        "aioraft_history_ratio",
        "Fraction of Config.log_retention retained by the node and its connected members; 1 while nothing is lost.",
        lambda status, _: history_share(status.retention_ns, status.history_since_ns, time.time_ns()),
    ),
    _gauge("aioraft_snapshot_bytes", "Size of the latest snapshot.", lambda status, _: status.snapshot_bytes),
    _counters("aioraft_proposals", "Proposals made by this process, by outcome.", "outcome", _proposals),
    _HistogramFamily(
        "aioraft_proposal_duration_seconds",
        "Latency of applied proposals, from call to result.",
        lambda metrics: metrics.proposals.latency,
    ),
    _gauge(
        "aioraft_pending_proposals",
        "Proposals that are not resolved yet.",
        lambda _, metrics: metrics.proposals.pending,
    ),
    _gauge(
        "aioraft_pending_bytes", "Size of the pending proposals.", lambda _, metrics: metrics.proposals.pending_bytes
    ),
    _gauge(
        "aioraft_waiting_proposals",
        "Calls waiting to propose because of backpressure.",
        lambda _, metrics: metrics.proposals.waiting,
    ),
    _counters(
        "aioraft_reads",
        "Reads made by this process, by outcome.",
        "outcome",
        lambda metrics: [("answered", metrics.reads.answered), ("failed", metrics.reads.failed)],
    ),
    _HistogramFamily(
        "aioraft_read_duration_seconds",
        "Latency of successful reads, from call to result.",
        lambda metrics: metrics.reads.latency,
    ),
    _HistogramFamily("aioraft_fsync_duration_seconds", "Latency of log fsyncs.", lambda metrics: metrics.fsync),
    _HistogramFamily(
        "aioraft_drain_duration_seconds",
        "How long aioraft held the event loop without yielding, including apply.",
        lambda metrics: metrics.drain,
    ),
    _gauges(
        "aioraft_queue_length",
        "Lengths of internal queues: calls for the driver, completions for the event loop, entries for apply.",
        "queue",
        lambda _, metrics: [
            ("inbox", metrics.queues.inbox),
            ("completions", metrics.queues.completions),
            ("unapplied", metrics.queues.unapplied_entries),
        ],
    ),
    _gauge(
        "aioraft_unapplied_bytes",
        "Size of the in-memory entries waiting to be applied.",
        lambda _, metrics: metrics.queues.unapplied_bytes,
    ),
    _counter("aioraft_elections", "Leader elections started by this node.", lambda metrics: metrics.elections),
    _counter(
        "aioraft_leader_changes",
        "Leader changes, including the first leader.",
        lambda metrics: metrics.leader_changes,
    ),
    _gauges(
        "aioraft_peer_connected",
        "1 while there is a connection to the peer.",
        "peer",
        lambda _, metrics: [(str(peer.id), peer.connected) for peer in metrics.peers],
    ),
    _counters(
        "aioraft_peer_connections",
        "Transitions of the peer from disconnected to connected.",
        "peer",
        lambda metrics: [(str(peer.id), peer.connections) for peer in metrics.peers],
    ),
    _gauges(
        "aioraft_peer_lag_entries",
        "Replication lag: entries in the leader's log that are not on the peer's disk.",
        "peer",
        _lag,
    ),
    _counters(
        "aioraft_peer_sent_bytes",
        "Bytes sent to the peer, snapshots included.",
        "peer",
        lambda metrics: [(str(peer.id), peer.sent_bytes) for peer in metrics.peers],
    ),
    _counters(
        "aioraft_peer_received_bytes",
        "Bytes received from the peer, snapshots included.",
        "peer",
        lambda metrics: [(str(peer.id), peer.received_bytes) for peer in metrics.peers],
    ),
    _gauges(
        "aioraft_peer_snapshot_progress_ratio",
        "Progress of the snapshot that is being sent to the peer, from 0 to 1; absent while none is being sent.",
        "peer",
        _progress,
    ),
    _counters("aioraft_snapshots", "Snapshots of the state machine, by outcome.", "event", _snapshots),
    _gauges(
        "aioraft_locks",
        "Locks, semaphores, elections and timers of this process.",
        "state",
        lambda _, metrics: [("held", metrics.locks.held), ("waiting", metrics.locks.waiting)],
    ),
    _counter(
        "aioraft_locks_lost", "Locks lost while their critical section was running.", lambda metrics: metrics.locks.lost
    ),
    _counter(
        "aioraft_transaction_conflicts",
        "Transactions in this process that conflicted on a read, or yielded to another transaction.",
        lambda metrics: metrics.transactions.conflicts,
    ),
    _counter(
        "aioraft_transaction_reruns",
        "Retries of transaction functions.",
        lambda metrics: metrics.transactions.reruns,
    ),
    _gauges(
        "aioraft_tasks",
        "Running background loops, and application tasks that exited before their node stopped.",
        "state",
        lambda _, metrics: [("running", metrics.tasks.running), ("ended", metrics.tasks.ended)],
    ),
    _counter("aioraft_task_failures", "Exceptions in background loops.", lambda metrics: metrics.tasks.failures),
    _counter("aioraft_task_hangs", "Handler calls that did not finish in time.", lambda metrics: metrics.tasks.hangs),
    _gauge(
        "aioraft_tasks_lost",
        "Handlers still running after their lock or lease ended.",
        lambda _, metrics: metrics.tasks.lost,
    ),
    _gauges(
        "aioraft_groups",
        "Groups known to this node, including those without a local replica.",
        "kind",
        lambda _, metrics: [(groups.kind, groups.known) for groups in metrics.groups],
    ),
    _gauges(
        "aioraft_groups_led",
        "Groups that this node leads.",
        "kind",
        lambda _, metrics: [(groups.kind, groups.led) for groups in metrics.groups],
    ),
    _groups_gauge("aioraft_groups_leaderless", "Groups of the cluster without a leader.", lambda it: it.leaderless),
    _groups_gauge("aioraft_groups_failed", "Groups whose state has failed on any node.", lambda it: it.failed),
    _gauge("aioraft_clients", "Clients connected to this node.", lambda _, metrics: metrics.clients.connected),
    _gauge("aioraft_client_sessions", "Clients known to the cluster.", lambda _, metrics: metrics.clients.sessions),
    _gauge("aioraft_client_calls", "Pending calls of clients on this node.", lambda _, metrics: metrics.clients.calls),
    _counters(
        "aioraft_limit_refusals",
        "Requests and connections that were rejected or delayed, per limit.",
        "limit",
        lambda metrics: metrics.limits.items(),
    ),
]
