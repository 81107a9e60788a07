//! Spans of `tracing` for what is slow and rare. A span lasts until it is dropped, and its subscriber has the clock.
//!
//! All spans are made here, from numbers alone, so none can contain a value of the application.

use tracing::field::Empty;
use tracing::{Span, debug_span};

use crate::ids::{GroupId, NodeId};

/// The target of all spans.
pub const TARGET: &str = "aioraft::spans";

/// The field of a span that is worth reporting only if it has lasted this many milliseconds.
pub const SLOW_MS: &str = "slow_ms";

/// Marks that the work of a span has succeeded.
pub fn succeed(span: &Span) {
    span.record("ok", true);
}

/// The time in which a replica knows no leader. Record `term` and `leader` at its end.
pub fn election(group: GroupId) -> Span {
    debug_span!(target: TARGET, "election", group, term = Empty, leader = Empty, ok = false)
}

/// A call that makes this many changes of a group's members.
pub fn change_members(group: GroupId, changes: usize) -> Span {
    debug_span!(target: TARGET, "change_members", group, changes, ok = false)
}

/// From the request for the application's state until its file is durable. Record `bytes` at its end.
pub fn take_snapshot(group: GroupId, index: u64) -> Span {
    debug_span!(target: TARGET, "take_snapshot", group, index, bytes = Empty, ok = false)
}

/// The transfer of a snapshot, until its file is durable at `peer`.
pub fn send_snapshot(group: GroupId, index: u64, bytes: u64, peer: NodeId) -> Span {
    debug_span!(target: TARGET, "send_snapshot", group, index, bytes, peer, ok = false)
}

/// A write of the log with its fsync.
pub fn fsync() -> Span {
    debug_span!(target: TARGET, "fsync", { SLOW_MS } = 100_u64, ok = false)
}
