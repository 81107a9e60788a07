//! Decides when to update the guard: less often if an update takes long.

use std::time::{Duration, Instant};

use super::files::LogFiles;
use super::LogOptions;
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
        let pause = self.last_duration.saturating_mul(options.guard_pause_factor);
        let period = options.guard_period.max(pause);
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
