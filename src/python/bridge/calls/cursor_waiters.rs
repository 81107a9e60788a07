//! Calls that wait until the application has applied an index.

use std::collections::BTreeMap;

/// Waiters ordered by index, then by arrival.
pub struct CursorWaiters<T> {
    waiting: BTreeMap<(u64, u64), TimedWaiter<T>>,
    insert_count: u64,
    deadline_count: usize,
}

struct TimedWaiter<T> {
    waiter: T,
    deadline_ns: Option<u64>,
}

impl<T> Default for CursorWaiters<T> {
    fn default() -> Self {
        Self { waiting: BTreeMap::new(), insert_count: 0, deadline_count: 0 }
    }
}

impl<T> CursorWaiters<T> {
    /// Adds a call that waits until the application has applied `index`.
    pub fn insert(&mut self, index: u64, deadline_ns: Option<u64>, waiter: T) {
        self.insert_count += 1;
        self.deadline_count += usize::from(deadline_ns.is_some());
        self.waiting.insert((index, self.insert_count), TimedWaiter { waiter, deadline_ns });
    }

    /// Removes and returns one waiter whose index is not above `applied`.
    pub fn pop_reached(&mut self, applied: u64) -> Option<T> {
        let first = self.waiting.first_entry()?;
        if first.key().0 > applied {
            return None;
        }
        let waiting = first.remove();
        self.deadline_count -= usize::from(waiting.deadline_ns.is_some());
        Some(waiting.waiter)
    }

    /// Whether `pop_reached` would return a waiter.
    pub fn has_reached(&self, applied: u64) -> bool {
        self.waiting.first_key_value().is_some_and(|(key, _)| key.0 <= applied)
    }

    /// Removes and returns the waiters whose deadline has passed. Calls `now_ns` only if a waiter has a deadline.
    pub fn take_expired(&mut self, now_ns: impl FnOnce() -> u64) -> Vec<T> {
        if self.deadline_count == 0 {
            return Vec::new();
        }
        let now_ns = now_ns();
        let is_expired = |waiting: &TimedWaiter<T>| waiting.deadline_ns.is_some_and(|deadline| deadline <= now_ns);
        let expired: Vec<_> =
            self.waiting.iter().filter(|(_, waiting)| is_expired(waiting)).map(|(key, _)| *key).collect();
        expired.into_iter().filter_map(|key| self.remove(key)).collect()
    }

    /// Removes and returns the waiters that `is_wanted` selects, given their index.
    pub fn take_where(&mut self, is_wanted: impl Fn(u64, &T) -> bool) -> Vec<T> {
        let wanted = self.waiting.iter().filter(|((index, _), waiting)| is_wanted(*index, &waiting.waiter));
        let keys: Vec<_> = wanted.map(|(key, _)| *key).collect();
        keys.into_iter().filter_map(|key| self.remove(key)).collect()
    }

    /// All waiters.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.waiting.values().map(|waiting| &waiting.waiter)
    }

    /// The waiters, with their keys, that the caller must check for cancellation. Cancelled waiters would accumulate
    /// while no entries are applied. To keep the checks rare, this is empty unless there are 64, 128, 256, ... waiters.
    pub fn due_for_cancellation_check<U>(&self, project: impl Fn(&T) -> U) -> Vec<((u64, u64), U)> {
        let count = self.waiting.len();
        let is_due = count >= 64 && count.is_power_of_two();
        let waiting = self.waiting.iter().take_while(|_| is_due);
        waiting.map(|(waiter_key, waiting)| (*waiter_key, project(&waiting.waiter))).collect()
    }

    /// Removes and returns a waiter, by the key that [`Self::due_for_cancellation_check`] has returned for it.
    pub fn remove(&mut self, waiter_key: (u64, u64)) -> Option<T> {
        let waiting = self.waiting.remove(&waiter_key)?;
        self.deadline_count -= usize::from(waiting.deadline_ns.is_some());
        Some(waiting.waiter)
    }

    /// Removes and returns all waiters.
    pub fn take_all(&mut self) -> Vec<T> {
        self.deadline_count = 0;
        std::mem::take(&mut self.waiting).into_values().map(|waiting| waiting.waiter).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiters_are_returned_by_index_then_by_arrival() {
        let mut waiters = CursorWaiters::default();
        waiters.insert(5, None, "b");
        waiters.insert(7, None, "c");
        waiters.insert(4, None, "a");
        waiters.insert(7, None, "d");
        assert_eq!(waiters.pop_reached(3), None);
        assert_eq!(waiters.pop_reached(5), Some("a"));
        assert_eq!(waiters.pop_reached(5), Some("b"));
        assert_eq!(waiters.pop_reached(5), None);
        assert_eq!(waiters.take_all(), ["c", "d"]);
    }

    #[test]
    fn expired_waiters_are_removed() {
        let mut waiters = CursorWaiters::default();
        waiters.insert(5, None, "without a deadline");
        assert!(waiters.take_expired(|| panic!("no waiter has a deadline")).is_empty());
        waiters.insert(4, Some(100), "first");
        waiters.insert(3, Some(200), "second");
        assert!(waiters.take_expired(|| 99).is_empty());
        assert_eq!(waiters.take_expired(|| 100), ["first"]);
        assert_eq!(waiters.pop_reached(3), Some("second"));
        assert!(waiters.take_expired(|| panic!("no waiter has a deadline")).is_empty());
    }
}
