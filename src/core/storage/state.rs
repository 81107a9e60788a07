//! How a write changes the state of a group's log, on disk and in memory alike.

use raft::eraftpb::Entry;

use crate::mutants::{self, Mutant};

use super::{GroupState, GroupWrite, StorageError, TermRun};

/// The effects of a write on the earlier entries, and which parts of [`GroupState`] it has changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogChange {
    /// All earlier entries are removed, because the log does not contain the last entry of the new snapshot.
    pub is_reset: bool,
    /// Entries below this index are removed.
    pub compact_below: Option<u64>,
    /// `terms` has changed.
    pub terms_changed: bool,
    /// `truncated` or `last_index` has changed.
    pub bounds_changed: bool,
    /// `last_conf_change` has changed.
    pub last_conf_change_changed: bool,
}

impl GroupState {
    /// Applies a write, or refuses it.
    ///
    /// If it refuses, the state may be half changed. The log then stops, and does not use the state again.
    pub fn apply(&mut self, write: &GroupWrite) -> Result<LogChange, StorageError> {
        let mut change = LogChange::default();
        if let Some(truncated) = write.truncated {
            self.truncate(write, truncated, &mut change)?;
        }
        if !write.entries.is_empty() {
            self.append(write, &mut change)?;
        }
        if let Some(hard_state) = &write.hard_state {
            self.hard_state.clone_from(hard_state);
        }
        for (key, value) in &write.records {
            self.records.insert(key.clone(), value.clone());
        }
        Ok(change)
    }

    /// The term of an entry in the log, or of the entry just before the log's first one.
    pub fn term(&self, index: u64) -> Option<u64> {
        if index == self.truncated.0 {
            return Some(self.truncated.1);
        }
        if index < self.truncated.0 || index > self.last_index {
            return None;
        }
        let run = self.terms.partition_point(|run| run.first_index <= index);
        self.terms.get(run.checked_sub(1)?).map(|run| run.term)
    }

    /// Removes the entries up to `truncated` from `terms`. A loaded state needs this too, because the stored `terms`
    /// can be older than the stored `truncated`.
    pub fn trim_terms(&mut self) {
        let first = self.truncated.0.saturating_add(1);
        if self.last_index < first {
            self.terms.clear();
            return;
        }
        let live = self.terms.partition_point(|run| run.first_index <= first);
        self.terms.drain(..live.saturating_sub(1));
        if let Some(run) = self.terms.first_mut() {
            run.first_index = run.first_index.max(first);
        }
    }

    /// Makes the log begin after `requested`, an index and a term. Refuses to move the beginning back, or to change its
    /// term.
    fn truncate(
        &mut self,
        write: &GroupWrite,
        requested: (u64, u64),
        change: &mut LogChange,
    ) -> Result<(), StorageError> {
        let current = self.truncated;
        if requested.0 < current.0 || (requested.0 == current.0 && requested.1 != current.1) {
            return Err(StorageError::Truncation { group: write.group, asked: requested, have: current });
        }
        if requested == current {
            return Ok(());
        }
        // Raft paper, section 7: if the log holds the snapshot's last entry, the entries after it are kept. Otherwise
        // all entries are discarded, because those after the snapshot may conflict with the leader's log.
        let is_stale = self.term(requested.0) != Some(requested.1);
        if !is_stale || (mutants::on(Mutant::KeepStaleSuffix) && requested.0 < self.last_index) {
            change.compact_below = Some(requested.0.saturating_add(1));
        } else {
            change.is_reset = true;
            self.last_index = requested.0;
        }
        self.truncated = requested;
        self.trim_terms();
        change.terms_changed = true;
        change.bounds_changed = true;
        Ok(())
    }

    /// Records the entries of `write`, which may replace the end of the log. Refuses a gap before or among them, and an
    /// entry that is compacted.
    fn append(&mut self, write: &GroupWrite, change: &mut LogChange) -> Result<(), StorageError> {
        let lowest = self.truncated.0.saturating_add(1);
        let highest = self.last_index.saturating_add(1);
        let mut next = None;
        for entry in write.entries.iter() {
            let (low, high) = next.map_or((lowest, highest), |next| (next, next));
            if entry.index < low || entry.index > high {
                return Err(StorageError::Gap { group: write.group, found: entry.index, lowest: low, highest: high });
            }
            next = Some(entry.index.saturating_add(1));
        }
        if let Some(first) = write.entries.first()
            && let Some(last) = write.entries.last()
        {
            change.terms_changed |= self.replace_terms(first.index, &write.entries);
            change.bounds_changed = true;
            self.last_index = last.index;
            let last_change = super::last_conf_change_bound(self.last_conf_change, &write.entries);
            change.last_conf_change_changed |=
                last_change != std::mem::replace(&mut self.last_conf_change, last_change);
        }
        Ok(())
    }

    /// Replaces the terms from `first_index` on by those of `entries`. Returns whether `terms` may have changed.
    fn replace_terms(&mut self, first_index: u64, entries: &[Entry]) -> bool {
        let kept = self.terms.partition_point(|run| run.first_index < first_index);
        let mut changed = kept != self.terms.len();
        self.terms.truncate(kept);
        for entry in entries {
            if self.terms.last().map(|run| run.term) != Some(entry.term) {
                self.terms.push(TermRun { first_index: entry.index, term: entry.term });
                changed = true;
            }
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::EntryType;

    use super::*;

    fn entries(range: std::ops::Range<u64>, term: u64) -> GroupWrite {
        let entries = range.map(|index| Entry { index, term, ..Default::default() }).collect();
        GroupWrite { group: 1, entries, ..Default::default() }
    }

    fn truncated(index: u64, term: u64) -> GroupWrite {
        GroupWrite { group: 1, truncated: Some((index, term)), ..Default::default() }
    }

    fn state(writes: &[GroupWrite]) -> GroupState {
        let mut state = GroupState::default();
        for write in writes {
            state.apply(write).unwrap();
        }
        state
    }

    fn runs(state: &GroupState) -> Vec<(u64, u64)> {
        state.terms.iter().map(|run| (run.first_index, run.term)).collect()
    }

    #[test]
    fn term_runs_follow_appends_overlaps_and_compaction() {
        let mut log = state(&[truncated(1, 1), entries(2..5, 1), entries(5..9, 2), entries(9..12, 4)]);
        assert_eq!(runs(&log), [(2, 1), (5, 2), (9, 4)]);
        assert_eq!([1, 2, 4, 5, 8, 9, 11].map(|i| log.term(i)), [1, 1, 1, 2, 2, 4, 4].map(Some));
        assert_eq!([0, 12].map(|i| log.term(i)), [None, None]);

        log.apply(&entries(7..8, 5)).unwrap();
        assert_eq!((runs(&log), log.last_index), (vec![(2, 1), (5, 2), (7, 5)], 7));

        let change = log.apply(&truncated(5, 2)).unwrap();
        assert_eq!((change.is_reset, change.compact_below), (false, Some(6)));
        assert_eq!((runs(&log), log.last_index), (vec![(6, 2), (7, 5)], 7));

        let change = log.apply(&truncated(7, 5)).unwrap();
        assert_eq!((change.is_reset, change.compact_below), (false, Some(8)));
        assert_eq!((runs(&log), log.last_index, log.term(7)), (vec![], 7, Some(5)));
    }

    #[test]
    fn the_last_conf_change_is_known_without_the_entries() {
        let with_change = |range, at| {
            let mut write = entries(range, 1);
            let change = std::sync::Arc::make_mut(&mut write.entries).iter_mut().find(|entry| entry.index == at);
            change.unwrap().set_entry_type(EntryType::EntryConfChangeV2);
            write
        };
        let mut log = state(&[truncated(1, 1), entries(2..5, 1)]);
        assert_eq!(log.last_conf_change, 0);
        let change = log.apply(&with_change(5..9, 6)).unwrap();
        assert_eq!((log.last_conf_change, change.last_conf_change_changed), (6, true));
        let change = log.apply(&entries(9..12, 1)).unwrap();
        assert_eq!((log.last_conf_change, change.last_conf_change_changed), (6, false));
        log.apply(&entries(6..8, 2)).unwrap();
        assert_eq!(log.last_conf_change, 5, "the change at 6 was overwritten: the bound is the last kept entry");
        log.apply(&with_change(8..12, 11)).unwrap();
        log.apply(&truncated(9, 2)).unwrap();
        assert_eq!(log.last_conf_change, 11);
    }

    #[test]
    fn a_snapshot_that_the_log_does_not_contain_replaces_it() {
        for requested in [(4, 3), (9, 1), (9, 3)] {
            let mut log = state(&[truncated(1, 1), entries(2..8, 1)]);
            let change = log.apply(&truncated(requested.0, requested.1)).unwrap();
            assert!(change.is_reset, "{requested:?}");
            assert_eq!((log.last_index, log.truncated, runs(&log)), (requested.0, requested, vec![]));
        }
    }

    #[test]
    fn gaps_and_backward_truncations_are_refused() {
        let log = state(&[truncated(3, 1), entries(4..8, 1)]);
        for bad in [entries(9..10, 1), entries(3..9, 1), entries(0..1, 1)] {
            assert!(matches!(log.clone().apply(&bad), Err(StorageError::Gap { .. })), "{bad:?}");
        }
        let mut hole = entries(8..9, 1);
        hole.entries = [hole.entries, entries(10..11, 1).entries].concat().into();
        let error = log.clone().apply(&hole).unwrap_err();
        assert!(matches!(error, StorageError::Gap { found: 10, lowest: 9, highest: 9, .. }), "{error}");
        for bad in [(2, 1), (3, 2)] {
            let error = log.clone().apply(&truncated(bad.0, bad.1)).unwrap_err();
            assert!(matches!(error, StorageError::Truncation { .. }), "{error}");
        }
    }
}
