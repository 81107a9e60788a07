//! The calls that a node makes in one group without a request of an application, client or tool.

use std::time::Duration;

use crate::engine::{CallEnd, Effect};

/// Bounds of the time between the starts of a failed call and the next one. It doubles with each failure in a row.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// Counts the pending calls, and delays the next one after a failure. A change of the members that is refused when it
/// is applied would otherwise add an entry to the log at every tick.
#[derive(Debug, Default)]
pub(in crate::node) struct InternalCalls {
    pending: usize,
    /// When the last call began.
    begun_at: Duration,
    backoff: Duration,
}

impl InternalCalls {
    pub fn pending(&self) -> usize {
        self.pending
    }

    /// Whether the node may begin its next call.
    pub fn may_begin(&self, now: Duration) -> bool {
        self.pending == 0 && now >= self.begun_at + self.backoff
    }

    pub fn begin(&mut self, now: Duration) {
        self.pending += 1;
        self.begun_at = now;
    }

    /// A call has ended with this effect.
    pub fn finish(&mut self, effect: &Effect) {
        self.pending = self.pending.saturating_sub(1);
        self.backoff = match effect {
            Effect::Ended(_, CallEnd::Failed(_)) => (2 * self.backoff).clamp(BACKOFF_MIN, BACKOFF_MAX),
            _ => Duration::ZERO,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::Failure;

    #[test]
    fn a_call_that_keeps_failing_is_retried_less_and_less() {
        let mut calls = InternalCalls::default();
        let mut begun_at_ms = Vec::new();
        for ms in (0..17_000).step_by(50) {
            if calls.may_begin(Duration::from_millis(ms)) {
                begun_at_ms.push(ms);
                calls.begin(Duration::from_millis(ms));
                calls.finish(&Effect::Ended(0, CallEnd::Failed(Failure::Refused { reason: String::new() })));
            }
        }
        assert_eq!(begun_at_ms, [0, 100, 300, 700, 1500, 3100, 6300, 11_300, 16_300]);
        calls.begin(Duration::ZERO);
        assert!(!calls.may_begin(Duration::MAX), "one call at a time");
        calls.finish(&Effect::Ended(0, CallEnd::Barrier(0)));
        assert!(calls.may_begin(Duration::ZERO));
    }
}
