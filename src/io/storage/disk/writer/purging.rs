//! Carries out the purges that `purge.rs` decides on, one step between two writes (rule P4).

use raft_engine::LogBatch;

use super::super::places::FileKey;
use super::super::purge::{Decision, Extent, LogUsage};
use super::super::reader::DiskReader;
use super::super::stored_entry::{Entries, StoredEntry};
use super::super::{records, NODE_GROUP};
use super::{put, put_all_records, too_large_error, DiskWriter};
use crate::ids::GroupId;
use crate::storage::{LogReader, StorageError};

/// A purge that has begun.
pub(super) struct Purge {
    /// The newest file that it must free.
    through: FileKey,
    /// The groups that are not written again yet.
    groups: Vec<GroupId>,
}

impl DiskWriter {
    /// Does the next step of a purge, if one is due. Returns whether it did.
    pub(super) fn continue_purge(&mut self) -> Result<bool, StorageError> {
        let step_bytes = self.plan.step_bytes(std::mem::take(&mut self.written_bytes));
        let Some(mut purge) = self.purge.take().or_else(|| self.begin_purge()) else { return Ok(false) };
        let mut batch = LogBatch::default();
        while let Some(group) = purge.groups.pop() {
            if !self.write_again(&mut batch, group, purge.through)? {
                return Ok(true);
            }
            if batch.approximate_size() as u64 >= step_bytes && !purge.groups.is_empty() {
                self.purge = Some(purge);
                // Without the sync, the next write's sync would wait for all steps together.
                return self.commit(batch, true).map(|()| true);
            }
        }
        for (key, value) in &self.node_records {
            put(&mut batch, NODE_GROUP, records::record_key(key), records::seal(NODE_GROUP, value))?;
        }
        self.write_probes(batch)?;
        self.store.purge()?;
        (self.space.must_check, self.space.needs_purge) = (true, false);
        Ok(true)
    }

    fn begin_purge(&mut self) -> Option<Purge> {
        if !self.plan.is_due(self.store.files.bytes(), self.groups.len(), self.space.is_low) {
            return None;
        }
        self.unreadable
            .retain(|group, truncated| self.groups.get(group).is_some_and(|it| it.truncated.0 == *truncated));
        match self.plan.decide(&self.usage()) {
            Decision::Purge(through) => return Some(Purge { through, groups: self.groups.keys().copied().collect() }),
            Decision::Compact => self.space.compaction_requests += 1,
            Decision::Wait => {}
        }
        None
    }

    fn usage(&self) -> LogUsage {
        let files = &self.store.files;
        let places = files.places().read();
        let extents = self.groups.keys().filter_map(|group| {
            let (oldest, bytes) = places.extent(*group)?;
            let bytes = if self.unreadable.contains_key(group) { u64::MAX } else { bytes };
            Some(Extent { oldest, bytes })
        });
        let mut extents = extents.collect::<Vec<_>>();
        extents.sort_unstable();
        let node_bytes = self.node_records.values().map(|value| value.len() as u64).sum::<u64>();
        LogUsage {
            bytes: files.bytes(),
            closed: files.closed_files(),
            extents,
            record_bytes: node_bytes + self.groups.values().map(records::group_bytes).sum::<u64>(),
            low_space: self.space.is_low.then_some(self.space.free_bytes),
        }
    }

    /// Adds a group's records to the batch, and its entries if any is in a file up to `through`. Returns false if they
    /// cannot be read. That does not stop the node, which may never need them.
    fn write_again(&mut self, batch: &mut LogBatch, group: GroupId, through: FileKey) -> Result<bool, StorageError> {
        let Some(state) = self.groups.get(&group) else { return Ok(true) };
        if self.store.files.places().read().extent(group).is_some_and(|(oldest, _)| oldest <= through) {
            let (truncated, last) = (state.truncated.0, state.last_index);
            let read = DiskReader(self.store.clone()).entries(group, truncated + 1, last + 1, u64::MAX);
            // A part of the entries would replace all of them.
            let Some(entries) = read.ok().filter(|entries| entries.len() as u64 == last - truncated) else {
                self.unreadable.insert(group, truncated);
                return Ok(false);
            };
            let entries = entries.into_iter().map(StoredEntry::new).collect::<Vec<_>>();
            batch.add_entries::<Entries>(group, &entries).map_err(|error| too_large_error(&error))?;
        }
        put_all_records(batch, group, state)?;
        Ok(true)
    }
}
