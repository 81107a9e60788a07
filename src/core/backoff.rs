//! Exponential backoff between connection attempts.

use std::time::Duration;

/// Exponential backoff: the delay doubles up to a limit. Each delay is shortened at random (jitter), so that nodes do
/// not dial at the same time.
pub struct Backoff {
    min: Duration,
    max: Duration,
    next: Duration,
    rng: fastrand::Rng,
}

impl Backoff {
    /// Delays range from `min` up to `max`. `seed` decides the jitter.
    pub fn new(min: Duration, max: Duration, seed: u64) -> Self {
        Self { min, max: max.max(min), next: min, rng: fastrand::Rng::with_seed(seed) }
    }

    /// Starts again with the shortest delay.
    pub fn reset(&mut self) {
        self.next = self.min;
    }

    /// Returns the next delay: between half and all of the current length, but at least `min`. Then doubles the length.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.next;
        self.next = (delay * 2).min(self.max);
        delay.mul_f64(0.5 + self.rng.f64() / 2.0).max(self.min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_limit_and_start_again() {
        let (min, max) = (Duration::from_millis(50), Duration::from_secs(2));
        let mut backoff = Backoff::new(min, max, 1);
        for expected in [50, 100, 200, 400, 800, 1600, 2000, 2000] {
            let expected = Duration::from_millis(expected);
            let found = backoff.next_delay();
            assert!(found >= min && found >= expected / 2 && found <= expected, "{found:?} for {expected:?}");
        }
        backoff.reset();
        assert_eq!(backoff.next_delay(), min);
    }
}
