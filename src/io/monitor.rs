//! A value with a mutex and a condition variable, for threads that wait for long.
//!
//! `parking_lot` links all waiting threads into one table of the process. A forked child inherits those links, but not
//! the threads, and would crash when a thread of its own waits. The types of the standard library have no such table.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A panic does not poison it. A wait may end without a notification.
#[derive(Debug, Default)]
pub struct Monitor<T> {
    value: Mutex<T>,
    changed: Condvar,
}

impl<T> Monitor<T> {
    /// Locks the value.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.value.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Unlocks the value until [`Self::notify`] is called, or `limit` has passed.
    pub fn wait<'a>(&self, guard: MutexGuard<'a, T>, limit: Option<Duration>) -> MutexGuard<'a, T> {
        match limit {
            Some(limit) => self.changed.wait_timeout(guard, limit).unwrap_or_else(PoisonError::into_inner).0,
            None => self.changed.wait(guard).unwrap_or_else(PoisonError::into_inner),
        }
    }

    /// Wakes one of the threads that wait.
    pub fn notify_one(&self) {
        self.changed.notify_one();
    }

    /// Wakes all threads that wait.
    pub fn notify(&self) {
        self.changed.notify_all();
    }
}
