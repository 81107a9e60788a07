//! Limits the rate at which bytes are sent.

use std::time::Duration;

use tokio::time::Instant;

/// After an idle time, senders may send as many bytes at once as the rate allows in this time.
const BURST: Duration = Duration::from_millis(50);

/// A token bucket. A sender reserves bytes, then waits until it may send them. Senders are served in the order of their
/// calls, so that they share the rate fairly.
#[derive(Debug)]
pub(super) struct RateLimiter {
    bytes_per_s: u64,
    /// The time at which all bytes reserved so far are sent.
    free_at: Option<Instant>,
}

impl RateLimiter {
    /// The rate is at least one byte a second, so that no sender waits forever.
    pub fn new(bytes_per_s: u64) -> Self {
        Self { bytes_per_s: bytes_per_s.max(1), free_at: None }
    }

    /// Reserves `bytes`, and returns when they may be sent, which may be in the past.
    pub fn reserve(&mut self, bytes: usize, now: Instant) -> Instant {
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        let send_at = self.free_at.map_or(earliest, |free_at| free_at.max(earliest));
        let duration_ns = (bytes as u128).saturating_mul(1_000_000_000).div_ceil(u128::from(self.bytes_per_s));
        let duration = Duration::from_nanos(u64::try_from(duration_ns).unwrap_or(u64::MAX));
        self.free_at = Some(send_at.checked_add(duration).unwrap_or(send_at));
        send_at
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Simulates senders that each reserve more bytes after sending the last ones. Returns the bytes that each sent.
    fn run(rate: &mut RateLimiter, senders: usize, bytes: usize, start: Instant, span: Duration) -> Vec<u64> {
        let mut sent = vec![0; senders];
        let mut ready = vec![start; senders];
        loop {
            let next = (0..senders).min_by_key(|sender| ready[*sender]).unwrap();
            let now = ready[next];
            let send_at = rate.reserve(bytes, now).max(now);
            if send_at > start + span {
                return sent;
            }
            sent[next] += bytes as u64;
            ready[next] = send_at;
        }
    }

    proptest! {
        #[test]
        fn throughput_is_close_to_the_rate_and_not_above_it(
            rate in 10_000..100_000_000_u64, bytes in 1_000..200_000_usize, senders in 1..5_usize,
        ) {
            let span = Duration::from_secs(20);
            let sent: u64 = run(&mut RateLimiter::new(rate), senders, bytes, Instant::now(), span).iter().sum();
            let allowed = rate as f64 * span.as_secs_f64();
            prop_assert!(sent as f64 <= allowed + rate as f64 * BURST.as_secs_f64() + 2.0 * bytes as f64, "{sent} of {allowed}");
            prop_assert!(sent as f64 >= 0.999 * allowed - bytes as f64 * senders as f64, "{sent} of {allowed}");
        }
    }

    #[test]
    fn senders_share_the_rate_fairly() {
        let sent = run(&mut RateLimiter::new(1_000_000), 3, 10_000, Instant::now(), Duration::from_secs(3));
        let (least, most) = (*sent.iter().min().unwrap(), *sent.iter().max().unwrap());
        // The first sender uses the burst.
        assert!(least > 900_000 && most - least <= 70_000, "{sent:?}");
    }

    #[test]
    fn a_long_idle_time_allows_only_a_short_burst() {
        let (mut rate, start) = (RateLimiter::new(1_000_000), Instant::now());
        rate.reserve(10_000, start);
        let later = start + Duration::from_secs(3600);
        let at_once = std::iter::from_fn(|| (rate.reserve(10_000, later) <= later).then_some(10_000)).sum::<u64>();
        assert!((40_000..=60_000).contains(&at_once), "{at_once}");
    }

    #[test]
    fn extreme_rates_and_sizes_do_not_panic() {
        let now = Instant::now();
        assert!(RateLimiter::new(0).reserve(usize::MAX, now) <= now);
        let mut slow = RateLimiter::new(1);
        for _ in 0..10 {
            slow.reserve(usize::MAX, now);
        }
    }
}
