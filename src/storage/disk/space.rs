//! Checks whether the disk has little free space, and whether compacting and purging the log helps.

use super::directory::FileQueue;
use super::files::LogFiles;

/// How many more snapshots are requested when disk space is low, if the first one did not free enough. There is a limit
/// because a group that cannot be compacted may keep all files, and then another snapshot frees nothing.
const REPEATS_MAX: u32 = 2;

/// What is known about the disk's free space.
#[derive(Default)]
pub(super) struct Space {
    /// Files were created or deleted since the last check.
    pub must_check: bool,
    pub is_low: bool,
    /// Disk space is low, and no file was deleted since this was found.
    pub needs_purge: bool,
    /// A group was compacted since the last call of [`LogWriter::maintain`](crate::storage::LogWriter::maintain).
    pub is_compacted: bool,
    /// How many compactions the log has requested ([`LogFigures::shortages`](crate::storage::LogFigures::shortages)).
    pub shortages: u64,
    pub repeats_left: u32,
    pub free_bytes: u64,
}

impl Space {
    /// Creates the reserve if it is missing, and checks whether fewer than `low_bytes` are free.
    pub fn check(&mut self, files: &LogFiles, low_bytes: u64) {
        let Some(reserve) = files.reserve() else { return };
        let was_needed = reserve.take_needed();
        if !std::mem::take(&mut self.must_check) && !was_needed {
            return;
        }
        let (first, last) = files.span(FileQueue::Append).unwrap_or_default();
        // A log with only one file needs no reserve yet. On a disk that was just full, a purge comes first.
        if last > 1 && !was_needed {
            reserve.hold();
        }
        let Some(free) = reserve.free_bytes() else { return };
        self.is_low = was_needed || (first < last && free < low_bytes);
        self.needs_purge = self.is_low && first < last;
        // The failed write may have exceeded a quota. Then the volume has more free space than this node may use.
        self.free_bytes = if was_needed { free.min(reserve.bytes()) } else { free };
        self.shortages += u64::from(self.is_low);
        self.repeats_left = REPEATS_MAX;
    }

    /// The log was compacted, but still cannot be purged: requests another compaction.
    pub fn repeat(&mut self) {
        if let Some(left) = self.repeats_left.checked_sub(1) {
            self.repeats_left = left;
            self.shortages += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortage_requests_no_snapshots_without_end() {
        let mut space = Space { shortages: 1, repeats_left: REPEATS_MAX, ..Default::default() };
        (0..100).for_each(|_| space.repeat());
        assert_eq!(space.shortages, 1 + u64::from(REPEATS_MAX));
    }
}
