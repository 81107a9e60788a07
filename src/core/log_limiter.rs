//! Limits how often the same message is logged.

use std::collections::HashMap;
use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hash};
use std::ops::Add;
use std::time::Duration;

/// The same message is logged at most once in this interval.
pub const INTERVAL: Duration = Duration::from_secs(10);

/// The default number of remembered messages. If all are recent, new messages are not logged.
const ENTRIES_MAX: usize = 1024;

/// Whether a message is new, or has occurred before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occurrence {
    /// The message was not logged in the previous interval.
    First,
    /// The message was also logged in the previous interval: the condition persists.
    Repeated,
}

/// Remembers when each message was last logged. `T` is a point in time, or the time since a fixed one.
pub struct LogLimiter<T> {
    entries_max: usize,
    logged: HashMap<u64, T>,
    hasher: RandomState,
}

impl<T: Copy + PartialOrd + Add<Duration, Output = T>> Default for LogLimiter<T> {
    fn default() -> Self {
        Self::new(ENTRIES_MAX)
    }
}

impl<T: Copy + PartialOrd + Add<Duration, Output = T>> LogLimiter<T> {
    /// Allows at most this many different messages in an interval.
    pub fn new(entries_max: usize) -> Self {
        Self { entries_max, logged: HashMap::new(), hasher: RandomState::new() }
    }

    /// Whether `message` may be logged now.
    pub fn may_log(&mut self, message: impl Hash, now: T) -> bool {
        self.occurrence(message, now).is_some()
    }

    /// `None` if `message` may not be logged now. Otherwise, whether it was also logged in the previous interval.
    pub fn occurrence(&mut self, message: impl Hash, now: T) -> Option<Occurrence> {
        let key = self.hasher.hash_one(message);
        let is_recent = |logged: &T| now < *logged + INTERVAL;
        let before = self.logged.get(&key).copied();
        if before.as_ref().is_some_and(is_recent) {
            return None;
        }
        if self.logged.len() >= self.entries_max {
            self.logged.retain(|_, logged| is_recent(logged));
            if self.logged.len() >= self.entries_max {
                return None;
            }
        }
        self.logged.insert(key, now);
        let persists = before.is_some_and(|before| now < before + INTERVAL * 2);
        Some(if persists { Occurrence::Repeated } else { Occurrence::First })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_logged_once_per_interval_and_memory_is_bounded() {
        let mut limiter = LogLimiter::default();
        let start = Duration::ZERO;
        assert!(limiter.may_log((1, "a"), start));
        assert!(!limiter.may_log((1, "a"), start + INTERVAL / 2));
        assert!(limiter.may_log((2, "a"), start));
        assert_eq!(limiter.occurrence((1, "a"), start + INTERVAL), Some(Occurrence::Repeated));
        assert_eq!(limiter.occurrence((1, "a"), start + INTERVAL * 4), Some(Occurrence::First));
        for other in 0..2 * ENTRIES_MAX {
            limiter.may_log(("other", other), start);
        }
        assert_eq!(limiter.logged.len(), ENTRIES_MAX);
        assert!(limiter.may_log("later", start + 2 * INTERVAL));
    }
}
