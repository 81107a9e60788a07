//! Counts and times the application's calls, on the thread of Python's event loop.

use super::pending::{Call, Waiter};
use crate::app_channel::measures::{Histogram, Limit, Refusals};
use crate::engine::Failure;

/// How a call ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallOutcome {
    /// The proposal was applied, or the read answered.
    Done,
    /// The proposal was applied, and `apply` raised.
    Raised,
    /// The proposal was applied, but without a result on this node, so its latency is unknown.
    AppliedWithoutResult,
    /// The proposal is certainly not committed.
    Refused,
    /// It is unknown whether the proposal is or will be applied.
    Unknown,
}

impl CallOutcome {
    /// The outcome of a failed call.
    pub fn of_failure(failure: &Failure) -> Self {
        match failure {
            Failure::AppliedWithoutResult { .. } => Self::AppliedWithoutResult,
            Failure::TimedOutUnsent { .. }
            | Failure::Refused { .. }
            | Failure::TooLong { .. }
            | Failure::Declined
            | Failure::ClosedUnsent
            | Failure::Snapshot { .. }
            | Failure::Transfer { .. } => Self::Refused,
            Failure::TimedOut | Failure::ChangeTimedOut { .. } | Failure::Unknown { .. } | Failure::Closed => {
                Self::Unknown
            }
        }
    }
}

/// Counters since the node's start.
#[derive(Clone, Copy, Debug, Default)]
pub struct CallStats {
    /// Proposals that were applied.
    pub applied: u64,
    /// Proposals for which `apply` raised.
    pub failed: u64,
    /// Proposals that are certainly not committed.
    pub refused: u64,
    /// Proposals whose outcome is unknown.
    pub unknown: u64,
    /// From the call to the result, for applied proposals.
    pub latency: Histogram,
    /// Reads that were answered.
    pub answered: u64,
    /// Reads that failed.
    pub unanswered: u64,
    /// From the call to the answer, for answered reads.
    pub read_latency: Histogram,
    /// How long each slice blocked the event loop. A slice is one run of [`crate::bridge::node::completions`], which
    /// applies entries and resolves futures.
    pub drain: Histogram,
    /// The longest of these slices.
    pub longest_drain_ns: u64,
    /// How often each limit of the bridge was reached.
    pub refusals: Refusals,
}

impl CallStats {
    /// Counts a call that ended at `now_ns`.
    pub fn record_call(&mut self, waiter: &Waiter, outcome: CallOutcome, now_ns: u64) {
        match waiter {
            Waiter::Call(_, Call::Proposal(sent)) | Waiter::Item { sent, .. } => {
                self.record_proposal(sent.begun_ns, outcome, now_ns);
            }
            Waiter::Call(_, Call::Query(begun_ns) | Call::Barrier(_, begun_ns)) => {
                self.record_read(*begun_ns, outcome, now_ns);
            }
            _ => {}
        }
    }

    /// Counts a read that began at `begun_ns` and ended at `now_ns`.
    pub fn record_read(&mut self, begun_ns: u64, outcome: CallOutcome, now_ns: u64) {
        if matches!(outcome, CallOutcome::Done | CallOutcome::Raised) {
            self.answered += 1;
            self.read_latency.observe(now_ns.saturating_sub(begun_ns));
        } else {
            self.unanswered += 1;
        }
    }

    /// Adds the proposals that `other` has counted.
    pub fn with_proposals_of(self, other: &Self) -> Self {
        Self {
            applied: self.applied + other.applied,
            failed: self.failed + other.failed,
            refused: self.refused + other.refused,
            unknown: self.unknown + other.unknown,
            latency: self.latency.merged(&other.latency),
            ..self
        }
    }

    /// Counts that a limit was reached.
    pub fn record_limit(&mut self, limit: Limit) {
        if let Some(count) = self.refusals.get_mut(limit as usize) {
            *count += 1;
        }
    }

    /// Records how long one slice of [`crate::bridge::node::completions`] blocked the event loop.
    pub fn record_dispatch(&mut self, took_ns: u64) {
        self.drain.observe(took_ns);
        self.longest_drain_ns = self.longest_drain_ns.max(took_ns);
    }

    /// Counts a proposal that began at `begun_ns`. Its latency counts only if this node has its result.
    fn record_proposal(&mut self, begun_ns: u64, outcome: CallOutcome, now_ns: u64) {
        let count = match outcome {
            CallOutcome::Done | CallOutcome::AppliedWithoutResult => &mut self.applied,
            CallOutcome::Raised => &mut self.failed,
            CallOutcome::Refused => &mut self.refused,
            CallOutcome::Unknown => &mut self.unknown,
        };
        *count += 1;
        if matches!(outcome, CallOutcome::Done | CallOutcome::Raised) {
            self.latency.observe(now_ns.saturating_sub(begun_ns));
        }
    }
}
