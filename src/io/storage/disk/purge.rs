//! Decides when to purge the log, so that a purge is always short (rule P4).
//!
//! raft-engine writes the log to *append files*, and its purge deletes those without live data. If a group still has
//! many entries in old files, the purge at first only reports that the group should be compacted. If that has not
//! happened by the tenth purge, raft-engine rewrites all these entries, up to 70 % of the log, at once and on the
//! calling thread. [`PurgePlan`] tracks which file holds which entries, and allows a purge only if no group would be
//! reported. The purge then deletes files, and rewrites fewer than [`REWRITE_ENTRIES_LIMIT`] entries of each group.
//!
//! A group that grows is compacted now and then. An idle group is not, and its old entries would prevent the deletion
//! of their file and all later ones. So the writer writes them again, at the log's end (`DiskWriter::reappend`).

use std::collections::{BTreeMap, VecDeque};

use crate::ids::GroupId;
use crate::storage::GroupState;

/// If a group has fewer entries than this in old files, raft-engine 0.4.2 rewrites them at once. The value is
/// raft-engine's.
const REWRITE_ENTRIES_LIMIT: u64 = 32;

/// An append file that takes no more entries.
struct ClosedFile {
    number: u64,
    /// Each group's last index when the file was closed. The group's entries in this and older files are not above it.
    last_index: BTreeMap<GroupId, u64>,
}

/// The closed append files, and which entries they can hold.
pub(super) struct PurgePlan {
    closed: VecDeque<ClosedFile>,
    threshold_bytes: u64,
    /// The first and last append file after the last purge. Until one of them changes, another purge has no effect.
    last_purge: Option<(u64, u64)>,
    /// The size of the append files after the last purge.
    pub bytes_after_purge: u64,
}

impl PurgePlan {
    /// The plan for a log that was just opened. It is unknown which file holds which entries, so each file counts as
    /// holding all of them. The rewrite queue, which holds the entries that purges have rewritten, counts as file 0.
    pub fn new(
        threshold_bytes: u64,
        span: Option<(u64, u64)>,
        has_rewritten_data: bool,
        groups: &BTreeMap<GroupId, GroupState>,
    ) -> Self {
        let mut plan = Self { closed: VecDeque::new(), threshold_bytes, last_purge: None, bytes_after_purge: 0 };
        if has_rewritten_data {
            plan.record_closed_files(0..1, groups);
        }
        if let Some((first, last)) = span {
            plan.record_closed_files(first..last, groups);
        }
        plan
    }

    /// Records that these files were closed.
    pub fn record_closed_files(&mut self, numbers: std::ops::Range<u64>, groups: &BTreeMap<GroupId, GroupState>) {
        for number in numbers {
            let last_index = groups.iter().map(|(group, state)| (*group, state.last_index)).collect();
            self.closed.push_back(ClosedFile { number, last_index });
        }
    }

    /// The groups whose old entries prevent a purge; empty if the log can be purged now, and `None` if no purge is
    /// needed. `bytes` is the size of all append files. If disk space is low, the log is purged even below the
    /// threshold.
    pub fn blocking_groups(
        &mut self,
        (first, last): (u64, u64),
        bytes: u64,
        is_space_low: bool,
        groups: &BTreeMap<GroupId, GroupState>,
    ) -> Option<Vec<GroupId>> {
        let files = last.saturating_sub(first).saturating_add(1);
        if first >= last || (bytes <= self.threshold_bytes && !is_space_low) || self.last_purge == Some((first, last)) {
            return None;
        }
        while self
            .closed
            .front()
            .is_some_and(|file| !groups.iter().any(|(group, state)| file.live_entries_max(*group, state) > 0))
        {
            self.closed.pop_front();
        }
        // raft-engine's watermarks: it reports groups with entries in the oldest 20 % of the files, and rewrites
        // entries in the oldest 70 %.
        let compact_below = (first + files / 5).min(last - 1);
        let rewrite_to = (first + files * 7 / 10).min(last - 1);
        let blocks_purge = |(group, state): &(&GroupId, &GroupState)| {
            let oldest = self
                .closed
                .iter()
                .find(|file| file.live_entries_max(**group, state) > 0)
                .map_or(last, |file| file.number);
            let old_entries = self
                .closed
                .iter()
                .rev()
                .find(|file| file.number <= rewrite_to)
                .map_or(0, |file| file.live_entries_max(**group, state));
            old_entries >= REWRITE_ENTRIES_LIMIT && (oldest < compact_below || oldest <= first)
        };
        Some(groups.iter().filter(blocks_purge).map(|(group, _)| *group).collect())
    }

    /// Records that all entries of these groups were written again, to file `number` and later ones.
    pub fn record_reappend(&mut self, groups: &[GroupId], number: u64) {
        for file in self.closed.iter_mut().filter(|file| file.number < number) {
            file.last_index.retain(|group, _| !groups.contains(group));
        }
    }

    /// Allows another purge of the same files, because the log was compacted.
    pub fn allow_repeat(&mut self) {
        self.last_purge = None;
    }

    /// Records a purge, the files that it has left, and their size.
    pub fn record_purge(&mut self, (first, last): (u64, u64), bytes: u64) {
        self.last_purge = Some((first, last));
        self.bytes_after_purge = bytes;
    }
}

impl ClosedFile {
    /// The largest possible number of the group's live entries in this and older files.
    fn live_entries_max(&self, group: GroupId, state: &GroupState) -> u64 {
        self.last_index.get(&group).copied().unwrap_or(0).min(state.last_index).saturating_sub(state.truncated.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn groups(bounds: &[(u64, u64)]) -> BTreeMap<GroupId, GroupState> {
        (1..)
            .zip(bounds)
            .map(|(group, (truncated, last_index))| {
                (group, GroupState { truncated: (*truncated, 1), last_index: *last_index, ..Default::default() })
            })
            .collect()
    }

    fn is_due(
        plan: &mut PurgePlan,
        span: (u64, u64),
        bytes: u64,
        is_space_low: bool,
        groups: &BTreeMap<GroupId, GroupState>,
    ) -> bool {
        plan.blocking_groups(span, bytes, is_space_low, groups).is_some_and(|obstacles| obstacles.is_empty())
    }

    /// Ten files with a hundred entries of one group in each, and a few of another in the first.
    fn plan() -> PurgePlan {
        let mut plan = PurgePlan::new(400, None, false, &BTreeMap::new());
        for file in 1..10 {
            plan.record_closed_files(file..file + 1, &groups(&[(0, file * 100), (0, 5)]));
        }
        plan
    }

    #[test]
    fn nothing_is_purged_while_raft_engine_would_report_a_group() {
        for (truncated, due) in [(0, false), (99, false), (150, false), (199, false), (200, true), (950, true)] {
            assert_eq!(
                is_due(&mut plan(), (1, 10), 1000, false, &groups(&[(truncated, 1000), (0, 5)])),
                due,
                "{truncated}"
            );
        }
    }

    #[test]
    fn a_short_log_is_not_purged_and_a_purge_is_not_repeated() {
        let all = groups(&[(1000, 1000), (5, 5)]);
        assert!(!is_due(&mut plan(), (7, 10), 400, false, &all));
        assert!(is_due(&mut plan(), (7, 10), 400, true, &all), "a short log is purged if disk space is low");
        let mut plan = plan();
        assert!(is_due(&mut plan, (1, 10), 1000, false, &all));
        plan.record_purge((1, 10), 1000);
        assert!(!is_due(&mut plan, (1, 10), 1000, true, &all));
        assert!(is_due(&mut plan, (1, 11), 1100, false, &all));
    }

    #[test]
    fn after_opening_everything_counts_as_old() {
        let mut plan = PurgePlan::new(400, Some((1, 10)), true, &groups(&[(0, 1000)]));
        assert!(!is_due(&mut plan, (1, 11), 1100, false, &groups(&[(960, 1500)])));
        assert!(is_due(&mut plan, (1, 11), 1100, false, &groups(&[(970, 1500)])));
    }

    #[test]
    fn uncompacted_groups_block_a_purge_until_their_entries_are_written_again() {
        let mut plan = plan();
        let all = groups(&[(950, 1000), (0, 5), (0, 40)]);
        for file in &mut plan.closed {
            file.last_index.insert(3, 40);
        }
        assert_eq!(plan.blocking_groups((1, 10), 1000, false, &all), Some(vec![3]));
        plan.record_reappend(&[3], 10);
        assert_eq!(plan.blocking_groups((1, 10), 1000, false, &all), Some(vec![]));
    }
}
