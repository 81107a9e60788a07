//! Checks whether the disk has little free space, and whether compacting and purging the log helps.
//!
//! A compaction drops a group's old entries. A purge then deletes the log files that are no longer needed. The reserve
//! is a file that holds some space back. It is released (deleted) when a write fails because the disk is full.

use super::directory::FileQueue;
use super::files::LogFiles;
use super::purge::freed_bytes_min;

/// How many more compactions the log requests when disk space is low and the first one did not free enough. There is a
/// limit because a group that cannot be compacted may keep all files in use, and then another compaction frees nothing.
const RETRIES_MAX: u32 = 2;

/// What is known about the disk's free space.
#[derive(Default)]
pub(super) struct DiskSpace {
    /// Files were created or deleted since the last check.
    pub must_check: bool,
    pub is_low: bool,
    /// Disk space is low, and the log was not purged since the check that found this.
    pub needs_purge: bool,
    /// A group was compacted since the last call of [`LogWriter::maintain`](crate::storage::LogWriter::maintain).
    pub was_compacted: bool,
    /// How many compactions the log has requested
    /// ([`LogStats::compaction_requests`](crate::storage::LogStats::compaction_requests)).
    pub compaction_requests: u64,
    pub retries_left: u32,
    pub free_bytes: u64,
}

impl DiskSpace {
    /// Creates the reserve if it is missing, and checks whether fewer bytes are free than the log's purge threshold.
    /// Returns false if no check was due.
    pub fn check(&mut self, files: &LogFiles, threshold_bytes: u64) -> bool {
        let Some(reserve) = files.reserve() else { return false };
        let was_released = reserve.take_was_released();
        if !std::mem::take(&mut self.must_check) && !was_released {
            return false;
        }
        let (_, last) = files.span(FileQueue::Append).unwrap_or_default();
        // A log with only one file needs no reserve yet. A reserve that was just released is not created again here,
        // because a purge must free space first.
        if last > 1 && !was_released {
            reserve.allocate();
        }
        let Some(free) = files.reclaimer().free_bytes(threshold_bytes, || reserve.free_bytes()) else { return true };
        let can_free = files.closed_files().last().is_some_and(|(_, bytes)| *bytes >= freed_bytes_min(threshold_bytes));
        self.is_low = was_released || (can_free && free < threshold_bytes);
        self.needs_purge = self.is_low && can_free;
        // The write that released the reserve may have exceeded a quota. Then the volume has more free space than this
        // node may use, so only the reserve's size counts as free.
        self.free_bytes = if was_released { free.min(reserve.bytes()) } else { free };
        self.compaction_requests += u64::from(self.is_low);
        self.retries_left = RETRIES_MAX;
        true
    }

    /// The free bytes once the deleted files are freed; `None` if unknown.
    pub fn eventual_free_bytes(&self, files: &LogFiles) -> Option<u64> {
        if self.is_low {
            return Some(self.free_bytes);
        }
        // In this order, a file that is freed meanwhile is not missed.
        let backlog_bytes = files.reclaimer().backlog_bytes();
        Some(files.reserve()?.free_bytes()?.saturating_add(backlog_bytes))
    }

    /// The log was compacted, but still cannot be purged: requests another compaction.
    pub fn request_another_compaction(&mut self) {
        if let Some(left) = self.retries_left.checked_sub(1) {
            self.retries_left = left;
            self.compaction_requests += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_disk_space_causes_a_limited_number_of_compaction_requests() {
        let mut space = DiskSpace { compaction_requests: 1, retries_left: RETRIES_MAX, ..Default::default() };
        (0..100).for_each(|_| space.request_another_compaction());
        assert_eq!(space.compaction_requests, 1 + u64::from(RETRIES_MAX));
    }
}
