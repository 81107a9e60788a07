//! Carries out the purges that `purge.rs` decides on, one step between two writes (rule P4).

use std::time::SystemTime;

use raft_engine::LogBatch;

use super::super::purge::{Decision, Extent, LogUsage};
use super::super::reader::DiskReader;
use super::super::retention::{self, Retained};
use super::super::stored_entry::{Entries, StoredEntry};
use super::super::{NODE_GROUP, records};
use super::{DiskWriter, put, put_all_records, retain_after, too_large_error};
use crate::ids::GroupId;
use crate::storage::disk::entry_offsets::FileKey;
use crate::storage::snapshot::snapshot_name;
use crate::storage::{EarlyLoss, LogReader, StorageError};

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
        if self.purge.is_none() {
            self.begin_purge()?;
        }
        let Some(mut purge) = self.purge.take() else { return Ok(false) };
        let mut batch = LogBatch::default();
        while let Some(group) = purge.groups.pop() {
            if !self.write_again(&mut batch, group, purge.through)? {
                return Ok(true);
            }
            if batch.approximate_size() as u64 >= step_bytes && !purge.groups.is_empty() {
                self.purge = Some(purge);
                // Without the sync, the next write's sync would wait for all steps together.
                return self.commit(&mut batch, true).map(|()| true);
            }
        }
        for (key, value) in &self.node_records {
            put(&mut batch, NODE_GROUP, records::record_key(key), records::seal(NODE_GROUP, value))?;
        }
        self.write_probes(batch)?;
        self.store.purge()?;
        if self.options.waits_for_deletions {
            self.store.files.reclaimer().finish();
        }
        (self.space.must_check, self.space.needs_purge) = (true, false);
        Ok(true)
    }

    fn begin_purge(&mut self) -> Result<(), StorageError> {
        if !self.plan.is_due(self.store.files.bytes(), self.groups.len(), self.space.is_low) {
            return Ok(());
        }
        self.unreadable
            .retain(|group, truncated| self.groups.get(group).is_some_and(|it| it.truncated.0 == *truncated));
        match self.plan.decide(&self.usage()) {
            Decision::Purge(through) => {
                self.release_retained(through)?;
                self.purge = Some(Purge { through, groups: self.groups.keys().copied().collect() });
            }
            Decision::Compact => self.space.compaction_requests += 1,
            Decision::Wait => {}
        }
        Ok(())
    }

    /// Removes the retained entries that are in the file `through`, or in an older one.
    fn release_retained(&mut self, through: FileKey) -> Result<(), StorageError> {
        let (_, tightest) = self.released_files(&self.store.files.closed_files());
        let mut batch = LogBatch::default();
        let mut touched = Vec::new();
        let reader = DiskReader(self.store.clone());
        for (group, state) in self.groups.iter_mut().filter(|(_, state)| retention::start_of(state) < state.truncated) {
            let Some(last) = self.store.files.places().read().last_index_through(*group, through) else { continue };
            // The term of the last removed entry is stored with its index. If it cannot be read, all the others go too.
            let read = (last < state.truncated.0).then(|| reader.entries(*group, last, last + 1, 0).ok()?.pop());
            let start = read.flatten().map_or(state.truncated, |entry| (entry.index, entry.term));
            retain_after(&mut batch, *group, state, start)?;
            touched.push(*group);
        }
        if !touched.is_empty() {
            let written_at = self.store.files.written_at(through);
            let now = SystemTime::now();
            let has_expired =
                self.options.retention.is_some_and(|limits| retention::has_expired(written_at, limits, now));
            if !has_expired && let Some(cause) = tightest {
                self.early_losses.note(cause);
            }
            let mut has_changed = false;
            for group in &touched {
                has_changed |= self.history.note_loss(*group, written_at.unwrap_or(now));
            }
            if has_changed {
                self.put_history(&mut batch)?;
            }
            // The purge syncs this before it deletes a file.
            self.commit(&mut batch, false)?;
            self.publish_bounds(touched);
        }
        Ok(())
    }

    /// Returns how many of the `closed` files are not kept for retained entries, and the tightest limit on those.
    fn released_files(&self, closed: &[(FileKey, u64)]) -> (usize, Option<EarlyLoss>) {
        let Some(limits) = self.options.retention else { return (closed.len(), None) };
        if self.history.has_ended(SystemTime::now()) {
            return (closed.len(), None);
        }
        let files = &self.store.files;
        let counts =
            self.groups.iter().map(|(group, state)| (*group, state.truncated.0 - retention::start_of(state).0));
        let counts = counts.filter(|(_, count)| *count > 0).collect::<Vec<_>>();
        let oldest = counts.iter().filter_map(|(group, _)| Some(files.places().read().extent(*group)?.0)).min();
        let Some(oldest) = oldest else { return (closed.len(), None) };
        // Retained entries are dropped long before the disk counts as almost full, and leave space for the next
        // snapshots.
        let snapshots = self.groups.values().filter_map(|state| snapshot_name(state).ok().flatten());
        let wanted_bytes =
            snapshots.fold(2 * self.options.purge_threshold_bytes, |sum, name| sum.saturating_add(name.bytes));
        let missing_disk_bytes =
            self.space.eventual_free_bytes(files).map_or(0, |free| wanted_bytes.saturating_sub(free));
        let entries = counts.iter().map(|(_, count)| count).sum();
        let retained = Retained { closed, oldest, entries, missing_disk_bytes };
        let (count, tightest) = retained.released_files(limits, SystemTime::now(), |file| files.written_at(file));
        (count, Some(tightest))
    }

    fn usage(&self) -> LogUsage {
        let files = &self.store.files;
        let mut closed = files.closed_files();
        let bytes_of = |closed: &[(FileKey, u64)]| closed.last().map_or(0, |(_, bytes)| *bytes);
        let closed_bytes = bytes_of(&closed);
        closed.truncate(self.released_files(&closed).0);
        let places = files.places().read();
        let extents = self.groups.iter().filter_map(|(group, state)| {
            let (oldest, bytes) = places.extent_after(*group, state.truncated.0)?;
            let bytes = if self.unreadable.contains_key(group) { u64::MAX } else { bytes };
            Some(Extent { oldest, bytes })
        });
        let mut extents = extents.collect::<Vec<_>>();
        extents.sort_unstable();
        let node_bytes = self.node_records.values().map(|value| value.len() as u64).sum::<u64>();
        LogUsage {
            bytes: files.bytes(),
            retained_bytes: closed_bytes - bytes_of(&closed),
            closed,
            extents,
            record_bytes: node_bytes + self.groups.values().map(records::group_bytes).sum::<u64>(),
            low_space: self.space.is_low.then_some(self.space.free_bytes),
        }
    }

    /// Adds a group's records to the batch, and its entries if any is in a file up to `through`. Returns false if they
    /// cannot be read. That does not stop the node, which may never need them.
    fn write_again(&mut self, batch: &mut LogBatch, group: GroupId, through: FileKey) -> Result<bool, StorageError> {
        let Some(state) = self.groups.get(&group) else { return Ok(true) };
        let extent = self.store.files.places().read().extent_after(group, state.truncated.0);
        if extent.is_some_and(|(oldest, _)| oldest <= through) {
            let truncated = state.truncated.0;
            let last = state.last_index;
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
