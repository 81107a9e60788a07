//! Decides when to update the guard: less often if an update takes long.

use std::time::{Duration, Instant};

use super::files::LogFiles;
use super::LogOptions;
use crate::storage::StorageError;

/// The last update of the guard.
pub(super) struct GuardTimer {
    pub updated: Instant,
    pub took: Duration,
}

impl GuardTimer {
    /// Updates the guard if that is due. If not, returns the time until then.
    pub fn update_if_due(&mut self, files: &LogFiles, options: &LogOptions) -> Result<Option<Duration>, StorageError> {
        if !files.guard_is_behind() {
            return Ok(None);
        }
        let pause = self.took.saturating_mul(options.guard_pause_factor);
        let period = options.guard_period.max(pause);
        let start = Instant::now();
        let left = period.saturating_sub(start.duration_since(self.updated));
        if !left.is_zero() {
            return Ok(Some(left));
        }
        files.update_guard()?;
        self.updated = Instant::now();
        self.took = start.elapsed();
        Ok(None)
    }
}
