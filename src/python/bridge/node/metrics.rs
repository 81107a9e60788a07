//! Builds the result of `DriverHandle.metrics()`.

use pyo3::prelude::*;
use pyo3::types::{PyDict, PyTuple};

use crate::app_channel::measures::{BOUNDS_NS, Histogram, LIMITS};
use crate::app_channel::{PeerStatus, Progress, Status};
use crate::bridge::calls::stats::CallStats;
use crate::hints::dict;

/// The metrics that `DriverHandle` itself collects.
pub struct ApplicationMetrics {
    /// Counters of calls.
    pub calls: CallStats,
    /// The number of pending proposals.
    pub pending: usize,
    /// The bytes of the pending proposals.
    pub pending_bytes: usize,
    /// Calls that wait for capacity to propose.
    pub waiting: usize,
    /// Changes of the leader.
    pub leader_changes: u64,
    /// Calls that the driver has not taken yet.
    pub inbox: usize,
    /// Completions that the asyncio loop has not handled yet.
    pub completions: usize,
    /// The application's applied index.
    pub applied: u64,
    /// Bytes of committed entries that the application has not applied.
    pub unapplied_bytes: usize,
}

/// All metrics, in the shape of `aioraft.Metrics`. A histogram is (bounds, counts, sum), in seconds.
///
/// The additional key `writes` is for the dashboard.
pub fn to_dict<'py>(
    py: Python<'py>,
    status: &Status,
    application: &ApplicationMetrics,
) -> PyResult<Bound<'py, PyDict>> {
    let driver = &status.measured;
    let calls = &application.calls;
    let clients = &driver.for_clients;
    let limits = PyDict::new(py);
    for ((_, name), (in_bridge, in_driver)) in LIMITS.iter().zip(calls.refusals.iter().zip(driver.refusals)) {
        limits.set_item(name, in_bridge + in_driver)?;
    }
    let peers = status.peers.iter().map(|peer| peer_to_dict(py, status, peer)).collect::<PyResult<Vec<_>>>()?;
    Ok(dict!(py, {
        proposals: dict!(py, {
            applied: calls.applied + clients.applied,
            failed: calls.failed,
            refused: calls.refused + clients.refused,
            unknown: calls.unknown + clients.unknown,
            pending: application.pending,
            pending_bytes: application.pending_bytes,
            waiting: application.waiting,
            latency: histogram(py, &calls.latency.merged(&clients.latency))?,
        }),
        reads: dict!(py, {
            answered: calls.answered,
            failed: calls.unanswered,
            latency: histogram(py, &calls.read_latency)?,
        }),
        fsync: histogram(py, &driver.fsync)?,
        drain: histogram(py, &calls.drain)?,
        queues: dict!(py, {
            inbox: application.inbox,
            completions: application.completions,
            unapplied_entries: status.commit.saturating_sub(application.applied),
            unapplied_bytes: application.unapplied_bytes,
        }),
        elections: driver.elections,
        leader_changes: application.leader_changes,
        peers: peers,
        snapshots: dict!(py, {
            taken: driver.snapshots.taken,
            failed: driver.snapshots.failed,
            installed: driver.snapshots.installed,
            sent: driver.snapshots.sent,
        }),
        clients: dict!(py, {
            connected: driver.clients,
            sessions: driver.client_sessions,
            calls: driver.client_calls,
        }),
        limits: limits,
        writes: status.writes,
    }))
}

fn peer_to_dict<'py>(py: Python<'py>, status: &Status, peer: &PeerStatus) -> PyResult<Bound<'py, PyDict>> {
    let traffic = &peer.traffic;
    Ok(dict!(py, {
        id: peer.id,
        connected: peer.connected,
        connections: traffic.connections,
        lag_entries: peer.matched.map(|matched| status.last_index.saturating_sub(matched)),
        sent_bytes: traffic.sent_bytes,
        received_bytes: traffic.received_bytes,
        sending: traffic.sending.map(progress),
        receiving: traffic.receiving.map(progress),
    }))
}

/// (index, transferred bytes, total bytes).
fn progress(Progress { index, done_bytes, total_bytes }: Progress) -> (u64, u64, u64) {
    (index, done_bytes, total_bytes)
}

fn histogram<'py>(py: Python<'py>, histogram: &Histogram) -> PyResult<(Bound<'py, PyTuple>, Bound<'py, PyTuple>, f64)> {
    let bounds = PyTuple::new(py, BOUNDS_NS.map(seconds))?;
    Ok((bounds, PyTuple::new(py, histogram.counts)?, seconds(histogram.sum_ns)))
}

fn seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}
