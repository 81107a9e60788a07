//! How many bytes of requests a node or a client may have in flight: sent, and not answered yet.
//!
//! The budget is a minimum, plus the bytes that were answered in the last one or two *periods*. It doubles with each
//! round trip until the disks or the link are the limit. From then on a request is in flight for about a period
//! (Little's law), however much waits behind it. What waits stays with its sender, which can drop it at its deadline,
//! and can send a renewal first.

/// The budget of a sender that has received no answers lately.
pub const BUDGET_BYTES_MIN: usize = 256 << 10;

/// The smallest share of that budget, if several senders use the same disks.
const SHARE_BYTES_MIN: usize = 4 << 10;

/// When a request was made and when it was last sent, in nanoseconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestTimes {
    /// When the caller made it.
    pub made_ns: u64,
    /// When it was last sent.
    pub sent_ns: u64,
}

/// The budget of one sender.
#[derive(Clone, Debug, Default)]
pub struct SendBudget {
    bytes_min: usize,
    /// This sender's share of `bytes_min`.
    share_bytes: usize,
    period_ns: u64,
    period_start_ns: u64,
    /// The bytes that were answered in the current period, and in the one before.
    answered_bytes: [usize; 2],
    /// The time in flight of the last answered request, if that had waited for a period before it was sent; else 0.
    overloaded_latency_ns: u64,
}

impl SendBudget {
    /// A budget of at least `bytes_min`, which keeps requests in flight for about `period_ns`.
    pub fn new(bytes_min: usize, period_ns: u64) -> Self {
        Self { bytes_min, share_bytes: bytes_min, period_ns: period_ns.max(1), ..Self::default() }
    }

    /// Divides the minimum among this many senders. The rest of their budgets adds up to what the disks can write.
    pub fn set_sharers(&mut self, sharers: usize) {
        self.share_bytes = (self.bytes_min / sharers.max(1)).max(SHARE_BYTES_MIN).min(self.bytes_min);
    }

    /// No further request may be sent while this many bytes are in flight.
    pub fn bytes(&mut self, now_ns: u64) -> usize {
        self.advance(now_ns);
        self.answered_bytes.iter().fold(self.share_bytes, |sum, bytes| sum.saturating_add(*bytes))
    }

    /// Records that a request of this size was answered.
    pub fn record_answer(&mut self, bytes: usize, times: RequestTimes, now_ns: u64) {
        self.advance(now_ns);
        let latency_ns = now_ns.saturating_sub(times.sent_ns);
        // One long write answers many requests at once. Only the share of one period counts: otherwise each write would
        // be longer than the one before.
        let bytes = if latency_ns > self.period_ns {
            (bytes as u128 * u128::from(self.period_ns) / u128::from(latency_ns)) as usize
        } else {
            bytes
        };
        self.answered_bytes[0] = self.answered_bytes[0].saturating_add(bytes);
        let has_waited = times.sent_ns.saturating_sub(times.made_ns) > self.period_ns;
        self.overloaded_latency_ns = if has_waited { latency_ns } else { 0 };
    }

    /// Whether a request has used most of its time waiting, and would probably be answered after its deadline. Under
    /// lasting overload that holds for the oldest requests. If they were sent, no caller would get an answer in time.
    pub fn is_too_late(&self, made_ns: u64, deadline_ns: u64, now_ns: u64) -> bool {
        let left_ns = deadline_ns.saturating_sub(now_ns);
        left_ns < self.overloaded_latency_ns.saturating_mul(2) && left_ns < now_ns.saturating_sub(made_ns)
    }

    /// Begins a new period if the current one is over. After two periods or more, all earlier answers are forgotten.
    fn advance(&mut self, now_ns: u64) {
        let elapsed_ns = now_ns.saturating_sub(self.period_start_ns);
        if elapsed_ns < self.period_ns {
            return;
        }
        if elapsed_ns / 2 < self.period_ns {
            self.answered_bytes = [0, self.answered_bytes[0]];
            self.period_start_ns += self.period_ns;
        } else {
            self.period_start_ns = now_ns;
            self.answered_bytes = [0, 0];
            self.overloaded_latency_ns = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends the whole budget `rounds` times to a disk that writes one byte in a nanosecond. Returns the last size.
    fn size_after(rounds: usize, budget: &mut SendBudget) -> usize {
        let (mut now_ns, mut bytes) = (0, 0);
        for _ in 0..rounds {
            bytes = budget.bytes(now_ns);
            let times = RequestTimes { made_ns: now_ns, sent_ns: now_ns };
            now_ns += bytes as u64;
            budget.record_answer(bytes, times, now_ns);
        }
        bytes
    }

    #[test]
    fn the_budget_doubles_until_a_round_trip_takes_about_a_period() {
        assert_eq!(size_after(5, &mut SendBudget::new(100, 10_000)), 1600);
        let mut budget = SendBudget::new(100, 10_000);
        assert!((5000..=20_100).contains(&size_after(10_000, &mut budget)));
        assert_eq!(budget.bytes(u64::MAX), 100, "nothing was answered lately");
    }

    #[test]
    fn senders_share_the_minimum() {
        let mut budget = SendBudget::new(BUDGET_BYTES_MIN, 1);
        let shares = [0, 1, 16, 10_000].map(|sharers| {
            budget.set_sharers(sharers);
            budget.bytes(0) >> 10
        });
        assert_eq!(shares, [256, 256, 16, 4]);
    }

    #[test]
    fn only_overload_makes_a_request_too_late() {
        let mut budget = SendBudget::new(100, 10);
        budget.record_answer(1, RequestTimes { made_ns: 0, sent_ns: 0 }, 90);
        assert!(!budget.is_too_late(0, 100, 90), "a pause says nothing about the next request");
        budget.record_answer(1, RequestTimes { made_ns: 0, sent_ns: 70 }, 90);
        assert!(budget.is_too_late(0, 100, 90));
        assert!(!budget.is_too_late(0, 140, 90), "there is time for it");
        assert!(!budget.is_too_late(89, 100, 90), "its timeout is short, but it has not waited");
    }
}
