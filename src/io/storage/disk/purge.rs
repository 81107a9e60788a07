//! Decides when to purge the log, and divides a purge into short steps (rule P4).
//!
//! A purge deletes the oldest files. What is still needed of them is first written again, at the log's end: the records
//! of all groups, and the entries of those groups that have any in these files. Such a group *moves*. It moves in one
//! batch, because entries replace all later ones. So a large group does not move: the log asks the node to compact it.
//!
//! The longer the log is, the more a purge may copy. It always frees more than it copies.
//!
//! | size of the log | a purge copies, of what it frees | the largest group that moves |
//! |---|---|---|
//! | over the threshold | a quarter | a 64th of the threshold |
//! | over 1.5 times the threshold | two thirds | a 16th of the log |
//! | any, if disk space is low | two thirds, and half of the free space | a quarter of the free space |
//!
//! Files that are kept for their retained entries (`retention.rs`) are not purged, and do not count for this size. With a
//! retention, a log below the threshold is purged too, because each retained entry takes memory until then.

use super::entry_offsets::FileKey;

/// No larger group moves, however long the log is.
const MOVE_BYTES_MAX: u64 = 256 << 20;

/// A group with entries in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Extent {
    /// The file with its first entry.
    pub oldest: FileKey,
    pub bytes: u64,
}

/// What the log's files hold.
pub(super) struct LogUsage {
    /// The size of all files.
    pub bytes: u64,
    /// The part of it that is kept for retained entries.
    pub retained_bytes: u64,
    /// The other append files that take no more batches, oldest first. Each has the bytes of itself and all older files.
    pub closed: Vec<(FileKey, u64)>,
    /// In ascending order.
    pub extents: Vec<Extent>,
    /// The size of the records of all groups.
    pub record_bytes: u64,
    /// The free bytes of the disk, if they are few.
    pub low_space: Option<u64>,
}

/// What to do about a log that is too long.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Purge this file and all older ones.
    Purge(FileKey),
    /// Ask the node to compact its large groups.
    Compact,
    Wait,
}

/// Decides about the purges of one log.
#[derive(Default)]
pub(super) struct PurgePlan {
    threshold_bytes: u64,
    has_retention: bool,
    /// The size of the log at the last decision, unless that was to purge.
    waited_at_bytes: Option<u64>,
    /// How many groups were compacted or removed since then.
    compactions: usize,
    /// The oldest file and the logarithm of the log's size at the last [`Decision::Compact`]. A group may be unable to
    /// take snapshots, so the log asks again only when one of the two has changed.
    asked_at: Option<(FileKey, u32)>,
}

impl PurgePlan {
    pub fn new(threshold_bytes: u64, has_retention: bool) -> Self {
        Self { threshold_bytes, has_retention, ..Self::default() }
    }

    /// How much a step copies after a write of `written_bytes`. A purge must be faster than the writes, or the log would
    /// grow far beyond its size meanwhile.
    pub fn step_bytes(&self, written_bytes: u64) -> u64 {
        written_bytes.saturating_mul(4).clamp(self.threshold_bytes / 64, self.threshold_bytes / 4)
    }

    pub fn record_compaction(&mut self) {
        self.compactions += 1;
    }

    /// Makes the next decision due, however little the log has changed.
    pub fn reconsider(&mut self) {
        self.waited_at_bytes = None;
    }

    /// Whether to [`decide`](Self::decide) about a log of this size. That looks at all `groups`, so it waits until the
    /// log has changed enough.
    pub fn is_due(&self, bytes: u64, groups: usize, is_space_low: bool) -> bool {
        let has_grown = self.waited_at_bytes.is_none_or(|before| bytes >= before + self.step_bytes(0));
        let was_compacted = self.compactions > if is_space_low { 0 } else { groups / 64 };
        (bytes > self.threshold_bytes || is_space_low || self.has_retention) && (has_grown || was_compacted)
    }

    /// Chooses the fewest files that are worth a purge.
    pub fn decide(&mut self, log: &LogUsage) -> Decision {
        let threshold = self.threshold_bytes;
        let bytes = log.bytes - log.retained_bytes;
        let movable_bytes = (bytes / 16).min(MOVE_BYTES_MAX);
        let (copied_percent, copied_max, group_bytes_max) = match log.low_space {
            // A full disk would stop the node, which is worse than one slow write.
            Some(free) => (66, free / 2, (free.min(threshold) / 4).min(MOVE_BYTES_MAX)),
            None if bytes > threshold + threshold / 2 => (66, u64::MAX, movable_bytes),
            None => (25, u64::MAX, self.step_bytes(0).min(MOVE_BYTES_MAX)),
        };
        // A purge that is not needed frees a whole file, because it also begins one, and each file needs a descriptor.
        let is_needed = bytes > threshold || log.low_space.is_some();
        let freed_min = if is_needed { freed_bytes_min(threshold) } else { threshold / 4 };
        (self.waited_at_bytes, self.compactions) = (None, 0);
        let mut extents = log.extents.iter().peekable();
        let mut moved = 0;
        for (file, freed) in &log.closed {
            while let Some(extent) = extents.next_if(|it| it.oldest <= *file && it.bytes <= group_bytes_max) {
                moved += extent.bytes;
            }
            if extents.peek().is_some_and(|large| large.oldest <= *file) || moved > copied_max {
                break;
            }
            if *freed >= freed_min && moved + log.record_bytes <= freed / 100 * copied_percent {
                return Decision::Purge(*file);
            }
        }
        self.waited_at_bytes = Some(log.bytes);
        // The small groups have yet to move, which makes the log still longer.
        let sizes = || log.extents.iter().map(|extent| extent.bytes);
        let peak_bytes = bytes + sizes().filter(|bytes| *bytes <= movable_bytes).sum::<u64>();
        let is_blocked = peak_bytes > 2 * threshold && sizes().any(|bytes| bytes > movable_bytes);
        let now = log.closed.first().map(|(file, _)| (*file, (peak_bytes / threshold.max(1)).max(1).ilog2()));
        match is_blocked && std::mem::replace(&mut self.asked_at, now) != now {
            true => Decision::Compact,
            false => Decision::Wait,
        }
    }
}

/// The least that a purge frees. Each purge closes a file, which must not be a reason for the next one.
pub(super) fn freed_bytes_min(threshold_bytes: u64) -> u64 {
    threshold_bytes / 32
}

#[cfg(test)]
mod tests {
    use super::super::directory::FileQueue;
    use super::*;

    const THRESHOLD: u64 = 64_000;

    fn file(number: u64) -> FileKey {
        FileKey::new(FileQueue::Append, number)
    }

    /// A log with `files` of a quarter of the threshold. Each group has its oldest file and its bytes.
    fn log(files: u64, groups: &[(u64, u64)]) -> LogUsage {
        let extents = groups.iter().map(|(oldest, bytes)| Extent { oldest: file(*oldest), bytes: *bytes });
        let closed = (1..files).map(|number| (file(number), number * THRESHOLD / 4)).collect();
        LogUsage {
            bytes: files * THRESHOLD / 4,
            retained_bytes: 0,
            closed,
            extents: extents.collect(),
            record_bytes: 0,
            low_space: None,
        }
    }

    fn decide(log: &LogUsage) -> Decision {
        PurgePlan::new(THRESHOLD, false).decide(log)
    }

    #[test]
    fn p4_a_longer_log_may_copy_more_but_never_more_than_it_frees() {
        assert_eq!(decide(&log(5, &[(1, 1000), (2, 60_000)])), Decision::Purge(file(1)));
        assert_eq!(decide(&log(5, &[(1, 1001)])), Decision::Wait);
        assert_eq!(decide(&log(5, &[(1, 1000); 30])), Decision::Wait);
        assert_eq!(decide(&log(7, &[(1, 1000); 30])), Decision::Purge(file(3)));
        assert_eq!(decide(&log(20, &[(1, 1000); 250])), Decision::Wait);
        assert_eq!(decide(&LogUsage { record_bytes: 250_000, ..log(20, &[]) }), Decision::Wait);
    }

    #[test]
    fn a_purge_does_not_fill_a_disk_that_is_almost_full() {
        let with_free = |free| decide(&LogUsage { low_space: Some(free), ..log(2, &[(1, 1000); 5]) });
        assert_eq!([10_000, 9000].map(with_free), [Decision::Purge(file(1)), Decision::Wait]);
        let after_purge = LogUsage { closed: vec![(file(1), 500)], low_space: Some(9000), ..log(1, &[]) };
        assert_eq!(decide(&after_purge), Decision::Wait);
    }

    #[test]
    fn a_large_group_is_asked_to_compact_each_time_that_the_log_has_doubled() {
        let mut plan = PurgePlan::new(THRESHOLD, false);
        let asked = (5..40).filter(|files| plan.decide(&log(*files, &[(1, 60_000)])) == Decision::Compact);
        assert_eq!(asked.collect::<Vec<_>>(), [9, 16, 32]);
    }

    #[test]
    fn a_decision_is_repeated_only_after_a_change() {
        let mut plan = PurgePlan::new(THRESHOLD, false);
        assert!(!plan.is_due(THRESHOLD, 1, false) && plan.is_due(THRESHOLD, 1, true));
        assert_eq!(plan.decide(&log(5, &[(1, 60_000)])), Decision::Wait);
        assert!(!plan.is_due(80_999, 1, true) && plan.is_due(81_000, 1, false));
        plan.record_compaction();
        assert!(plan.is_due(80_000, 1, false) && plan.is_due(80_000, 1000, true) && !plan.is_due(80_000, 1000, false));
    }
}
