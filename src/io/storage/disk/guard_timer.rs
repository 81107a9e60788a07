//! Decides when to update the guard, the file that records how much of the log is durable (rule D3). If an update takes
//! long, updates are less frequent.

use std::time::{Duration, Instant};

use super::LogOptions;
use super::files::LogFiles;
use crate::storage::StorageError;

/// When the guard was last updated, and how long that took.
pub(super) struct GuardTimer {
    pub updated_at: Instant,
    pub last_duration: Duration,
}

impl GuardTimer {
    /// Updates the guard if that is due. If not, returns the time until then.
    pub fn update_if_due(&mut self, files: &LogFiles, options: &LogOptions) -> Result<Option<Duration>, StorageError> {
        if !files.guard_is_behind() {
            return Ok(None);
        }
        let delay = self.last_duration.saturating_mul(options.guard_interval_factor);
        let period = options.guard_period.max(delay);
        let start = Instant::now();
        let remaining = period.saturating_sub(start.duration_since(self.updated_at));
        if !remaining.is_zero() {
            return Ok(Some(remaining));
        }
        files.update_guard()?;
        self.updated_at = Instant::now();
        self.last_duration = start.elapsed();
        Ok(None)
    }
}
