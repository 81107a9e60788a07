//! Limits the requests of one kind that are in flight to the host, or queued there.
//!
//! A connection delivers in order, so whatever is sent delays the renewals after it. And a request that was sent cannot
//! be dropped at its deadline.
//!
//! The `SendBudget` is the number of bytes that may be in flight. It adapts to how fast answers arrive.

use std::time::Duration;

use crate::engine::backpressure::{BUDGET_BYTES_MIN, RequestTimes, SendBudget};

/// About how long a request is in flight when the link or the cluster is overloaded. It is longer if the host has a
/// long election timeout, as for distant nodes.
const PERIOD_MIN: Duration = Duration::from_millis(500);

/// The size of a request's answer is unknown, and answers delay renewals too. So each request counts as at least this
/// many bytes, and each query as [`QUERY_BYTES_MIN`].
pub const REQUEST_BYTES_MIN: usize = 512;
pub const QUERY_BYTES_MIN: usize = 8 << 10;

/// The host has these requests in its memory before it can refuse them. A full host refuses quickly, so the budget
/// alone would grow just when that is scarce.
const BYTES_MAX: usize = 8 << 20;

/// The requests of one kind that were sent on the current connection, and have no answer.
#[derive(Debug)]
pub struct InFlight {
    budget: SendBudget,
    awaited_bytes: usize,
    /// Requests that were given up still occupy the link, until the host answers a heartbeat that was sent after them.
    /// These are their bytes after the pending heartbeat, and before it.
    given_up_bytes: usize,
    given_up_before_heartbeat_bytes: usize,
}

impl Default for InFlight {
    fn default() -> Self {
        Self::new(Duration::ZERO)
    }
}

impl InFlight {
    /// For a new connection, to a host with this keepalive interval.
    pub fn new(keepalive_interval: Duration) -> Self {
        let period_ns = u64::try_from(keepalive_interval.max(PERIOD_MIN).as_nanos()).unwrap_or(u64::MAX);
        let budget = SendBudget::new(BUDGET_BYTES_MIN, period_ns);
        Self { budget, awaited_bytes: 0, given_up_bytes: 0, given_up_before_heartbeat_bytes: 0 }
    }

    /// Whether another request may be sent.
    pub fn has_capacity(&mut self, now_ns: u64) -> bool {
        let bytes = self.awaited_bytes + self.given_up_bytes + self.given_up_before_heartbeat_bytes;
        bytes < self.budget.bytes(now_ns).min(BYTES_MAX)
    }

    /// Whether a request has used most of its time waiting, and would probably be answered after its deadline.
    pub fn is_too_late(&self, made_ns: u64, deadline_ns: u64, now_ns: u64) -> bool {
        self.budget.is_too_late(made_ns, deadline_ns, now_ns)
    }

    pub fn awaited_bytes(&self) -> usize {
        self.awaited_bytes
    }

    pub fn is_awaited(&self) -> bool {
        self.awaited_bytes > 0
    }

    pub fn record_sent(&mut self, bytes: usize) {
        self.awaited_bytes += bytes;
    }

    /// Frees the `bytes` with which the request was sent. They are 0 for a request that was never counted, which must
    /// not influence the budget.
    pub fn record_answer(&mut self, bytes: usize, times: RequestTimes, now_ns: u64) {
        if bytes > 0 {
            self.awaited_bytes -= bytes;
            self.budget.record_answer(bytes, times, now_ns);
        }
    }

    /// The client no longer waits for a request of this size, which may still occupy the link.
    pub fn record_given_up(&mut self, bytes: usize) {
        self.awaited_bytes -= bytes;
        self.given_up_bytes += bytes;
    }

    /// Whether a heartbeat would free a part of the budget.
    pub fn needs_heartbeat(&self) -> bool {
        self.given_up_bytes > 0
    }

    /// A heartbeat is sent, and no other is pending.
    pub fn record_heartbeat_sent(&mut self) {
        self.given_up_before_heartbeat_bytes += std::mem::take(&mut self.given_up_bytes);
    }

    pub fn record_heartbeat_answer(&mut self) {
        self.given_up_before_heartbeat_bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn b1_quick_answers_do_not_let_a_burst_fill_the_host() {
        let mut in_flight = InFlight::default();
        in_flight.record_sent(100 << 20);
        in_flight.record_answer(100 << 20, RequestTimes::default(), 0);
        in_flight.record_sent(4 << 20);
        assert!(in_flight.has_capacity(0));
        in_flight.record_sent(4 << 20);
        assert!(!in_flight.has_capacity(0));
    }
}
