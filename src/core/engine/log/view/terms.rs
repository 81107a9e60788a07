//! The bounds of the log and the terms of its entries, in memory.

use std::collections::VecDeque;

use raft::StorageError;
use raft::eraftpb::Entry;

use crate::storage::TermRun;

pub(super) struct Terms {
    /// The log begins after this (index, term).
    pub truncated: (u64, u64),
    pub last_index: u64,
    /// The first index and the term of each run of entries with the same term, ascending.
    pub runs: VecDeque<TermRun>,
}

impl Terms {
    /// Adds entries. They replace those from their first index on.
    pub fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        while self.runs.back().is_some_and(|run| run.first_index >= first.index) {
            self.runs.pop_back();
        }
        for entry in entries {
            if self.runs.back().is_none_or(|run| run.term != entry.term) {
                self.runs.push_back(TermRun { first_index: entry.index, term: entry.term });
            }
            self.last_index = entry.index;
        }
    }

    /// The log now begins after `index`.
    pub fn compact(&mut self, index: u64, term: u64) {
        let runs_through_first = self.runs.partition_point(|run| run.first_index <= index + 1);
        self.runs.drain(..runs_through_first.saturating_sub(1));
        self.truncated = (index, term);
    }

    /// The log is empty, and begins after `index`.
    pub fn install(&mut self, index: u64, term: u64) {
        self.runs.clear();
        self.truncated = (index, term);
        self.last_index = index;
    }

    /// The term of an entry, or of the last compacted one. The errors are those that raft-rs expects of its `Storage`.
    pub fn term_at(&self, index: u64) -> raft::Result<u64> {
        if index == self.truncated.0 {
            return Ok(self.truncated.1);
        }
        if index < self.truncated.0 {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        if index > self.last_index {
            return Err(raft::Error::Store(StorageError::Unavailable));
        }
        let runs_through_index = self.runs.partition_point(|run| run.first_index <= index);
        match runs_through_index.checked_sub(1).and_then(|at| self.runs.get(at)) {
            Some(run) => Ok(run.term),
            None => Err(raft::Error::Store(StorageError::Unavailable)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_are_answered_from_memory_across_an_overwrite() {
        let entry = |index, term| Entry { index, term, ..Default::default() };
        let mut terms = Terms { truncated: (1, 1), last_index: 1, runs: VecDeque::new() };
        terms.append(&[entry(2, 2), entry(3, 2), entry(4, 3)]);
        terms.append(&[entry(3, 5)]);
        assert_eq!((1..=3).map(|index| terms.term_at(index).unwrap()).collect::<Vec<_>>(), [1, 2, 5]);
        assert!(matches!(terms.term_at(4), Err(raft::Error::Store(StorageError::Unavailable))));
        assert!(matches!(terms.term_at(0), Err(raft::Error::Store(StorageError::Compacted))));
    }
}
