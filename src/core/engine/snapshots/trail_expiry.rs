//! Shortens the trail as the log grows.
//!
//! The trail and the entries after the snapshot may each reach [`SnapshotPolicy::bytes`](super::SnapshotPolicy::bytes).
//! Together they would take twice the log's size. A follower needs only the newest entries, on whichever side of the
//! snapshot they are. So the oldest entries of the trail expire while new ones arrive.

use std::ops::Range;

use super::Snapshots;

/// How many times the trail is measured while the log grows by its whole size.
const STEPS: u64 = 8;

#[derive(Default)]
pub(super) struct TrailExpiry {
    /// The trail begins after this index, or later.
    pub expired_through: u64,
    /// The end of the trail and the applied bytes, when the trail was last measured.
    measured_at: Option<(u64, u64)>,
}

impl Snapshots {
    /// Lets so much of the trail expire that the log stays within its size for another step. Returns whether any did.
    ///
    /// The trail has the entries after `trail.start`, through `trail.end`. `bytes_of` measures the entries `low..high`.
    pub(super) fn expire_trail(
        &mut self,
        trail: Range<u64>,
        applied_bytes: u64,
        bytes_of: impl Fn(u64, u64) -> u64,
    ) -> bool {
        // The entries after the snapshot cannot be removed, so the log reaches `policy.bytes` in any case.
        let bytes_max = self.policy.log_bytes.max(self.policy.bytes);
        let step_bytes = bytes_max / STEPS;
        let (snapshot_index, snapshot_bytes) = self.last_position;
        // Bytes are counted from the last snapshot that was not a checkpoint.
        let end = trail.end.min(snapshot_index);
        let is_recent = |(at, bytes): (u64, u64)| at == end && applied_bytes.saturating_sub(bytes) < step_bytes;
        if end <= trail.start || self.trail_expiry.measured_at.is_some_and(is_recent) {
            return false;
        }
        self.trail_expiry.measured_at = Some((end, applied_bytes));
        let spare_bytes = (bytes_max - step_bytes).saturating_sub(applied_bytes.saturating_sub(snapshot_bytes));
        let start = earliest_start(trail.start..end, spare_bytes, bytes_of);
        let has_expired = start > trail.start.max(self.trail_expiry.expired_through);
        if has_expired {
            self.trail_expiry.expired_through = start;
        }
        has_expired
    }
}

/// The lowest index of `trail` after which its entries have at most `bytes_max`. Measuring takes time for each entry,
/// so this binary search never measures an entry again that is known to fit.
fn earliest_start(trail: Range<u64>, mut bytes_max: u64, bytes_of: impl Fn(u64, u64) -> u64) -> u64 {
    let Range { start: mut low, end: mut high } = trail;
    while low < high {
        let middle = low.midpoint(high);
        match bytes_max.checked_sub(bytes_of(middle + 1, high + 1)) {
            Some(rest) => (high, bytes_max) = (middle, rest),
            None => low = middle + 1,
        }
    }
    high
}

#[cfg(test)]
mod tests {
    use super::super::SnapshotPolicy;
    use super::*;

    const ENTRY_BYTES: u64 = 100;

    /// Starts from a snapshot at index 1000 with a trail of 80 entries, as after a restart. Returns the number of entries
    /// in the log after each of 80 more, and how often the log was compacted.
    fn log_lengths(log_bytes: u64) -> (Vec<u64>, usize) {
        let policy = SnapshotPolicy { bytes: 80 * ENTRY_BYTES, trail: 10_000, log_bytes, ..Default::default() };
        let mut snapshots = Snapshots { last_position: (1000, 0), ..Snapshots::new(policy, 1, None) };
        let (mut start, mut compactions, mut lengths) = (920, 0, Vec::new());
        for applied in 1..=80 {
            if snapshots.expire_trail(start..1000, applied * ENTRY_BYTES, |low, high| (high - low) * ENTRY_BYTES) {
                start = snapshots.trail_start(1000);
                compactions += 1;
            }
            lengths.push(1000 + applied - start);
        }
        (lengths, compactions)
    }

    #[test]
    fn the_trail_shrinks_in_few_steps_so_that_the_log_keeps_its_size() {
        for log_bytes in [10 * ENTRY_BYTES, 80 * ENTRY_BYTES] {
            let (lengths, compactions) = log_lengths(log_bytes);
            assert!(lengths.iter().all(|length| (70..=80).contains(length)), "{lengths:?}");
            assert_eq!(compactions, 8);
        }
    }

    #[test]
    fn the_trail_stays_while_the_log_has_room_for_it() {
        assert_eq!(log_lengths(200 * ENTRY_BYTES), ((81..=160).collect(), 0));
    }
}
