//! The log as raft-rs reads it, from memory where possible.
//!
//! Entries can be read as soon as the engine has taken them from raft-rs in a `Ready`, before they are durable (Raft
//! thesis 10.2.1). Terms, hard state and conf state are in memory. Entries come from a bounded cache, or else from the
//! disk.

use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;

use prost::Message;
use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use crate::engine::{BOOTSTRAP, GroupId};
use crate::storage::snapshot::SnapshotName;
use crate::storage::{GroupState, LogReader, last_conf_change_bound};

mod entry_cache;
mod resending;
mod terms;

pub use self::entry_cache::SharedEntries;
use self::entry_cache::{EntryCache, memory_bytes};
use self::resending::Resending;
use self::terms::Terms;

/// How many bytes are read at most when raft-rs looks for membership changes before it campaigns.
const CONF_CHANGE_SCAN_BYTES_MAX: u64 = 1 << 20;

impl GroupState {
    /// The empty log with which a group begins, after this index and term.
    pub fn bootstrap((index, term): (u64, u64)) -> Self {
        let hard_state = HardState { term, commit: index, ..Default::default() };
        Self { truncated: (index, term), last_index: index, hard_state, ..Default::default() }
    }
}

/// The log, as raft-rs' `Storage`.
pub struct LogView {
    group: GroupId,
    reader: Arc<dyn LogReader>,
    /// The index after which the log began when its group was created.
    pub origin: u64,
    /// The newest hard state, durable or not.
    pub hard_state: HardState,
    conf_state: ConfState,
    terms: Terms,
    /// No entry through this (index, term) counts as retained, even if the write that removes them is still in
    /// progress.
    dropped_through: (u64, u64),
    resending: Resending,
    /// No entry after this index changes the members.
    last_change: u64,
    pub cache: EntryCache,
    /// Set while raft-rs makes a Ready: the committed entries that it has read. See [`Self::begin_sharing_committed`].
    committed: Cell<Option<Vec<SharedEntries>>>,
    /// The snapshot for followers that need entries which were compacted, with its voters and learners.
    pub snapshot: Option<(SnapshotName, ConfState)>,
    /// The newest snapshot is a metadata snapshot or is damaged, so followers need another one.
    pub has_unsendable_snapshot: bool,
    /// Whether a new member gets the snapshot even if the log still has all entries. The member may run a newer version
    /// of the application, which can no longer apply the commands from before the snapshot.
    pub new_members_get_snapshot: bool,
    /// The index of a failed upgrade, usually the last. A member that lacks it counts as new: see [`Self::sent_after`].
    pub failed_upgrade: u64,
    /// A follower needs a newer snapshot.
    pub needs_newer_snapshot: Cell<bool>,
    /// Why the log could not be read. raft-rs panics on such an error if it needs the entries.
    failure: parking_lot::Mutex<Option<crate::storage::StorageError>>,
}

impl LogView {
    /// Starts from the opened log, with the members at its beginning (rule C4).
    pub fn new(
        group: GroupId,
        state: GroupState,
        conf_state: ConfState,
        reader: Arc<dyn LogReader>,
        cache_bytes_max: usize,
    ) -> Self {
        Self {
            group,
            reader,
            origin: BOOTSTRAP.0,
            hard_state: state.hard_state,
            conf_state,
            terms: Terms { truncated: state.truncated, last_index: state.last_index, runs: state.terms.into() },
            dropped_through: (0, 0),
            resending: Resending::default(),
            last_change: state.last_conf_change,
            cache: EntryCache::new(cache_bytes_max),
            committed: Cell::new(None),
            snapshot: None,
            has_unsendable_snapshot: false,
            new_members_get_snapshot: true,
            failed_upgrade: 0,
            needs_newer_snapshot: Cell::new(false),
            failure: parking_lot::Mutex::default(),
        }
    }

    pub fn group(&self) -> GroupId {
        self.group
    }

    /// Appends the entries of a Ready, before they are durable.
    pub fn append(&mut self, ready: u64, entries: &Arc<[Entry]>) {
        self.last_change = last_conf_change_bound(self.last_change, entries);
        self.cache.append(ready, entries);
        self.terms.append(entries);
    }

    /// Removes entries through `index` from the log.
    pub fn compact(&mut self, index: u64, term: u64) {
        self.cache.compact(index);
        self.terms.compact(index, term);
    }

    /// Clears the log, which then begins after the last entry in a snapshot.
    pub fn install(&mut self, index: u64, term: u64) {
        self.cache.compact(u64::MAX);
        self.terms.install(index, term);
        self.drop_retained(index, term);
    }

    /// No entry through `index` is retained once it is compacted. The caller must also request that of the log on disk,
    /// with `drops_retained` in the write.
    pub fn drop_retained(&mut self, index: u64, term: u64) {
        self.dropped_through = (index, term);
    }

    /// The index and term of the entry before the first that [`Self::read`] returns. If the log retains compacted entries
    /// (rule A1), that may be before [`Self::truncated_index`].
    pub fn readable_after(&self) -> (u64, u64) {
        let truncated = self.terms.truncated;
        self.reader.retained_after(self.group).map_or(truncated, |start| start.max(self.dropped_through).min(truncated))
    }

    /// Whether the log retains compacted entries.
    pub fn has_retention(&self) -> bool {
        self.reader.retained_after(self.group).is_some()
    }

    /// Index of the last compacted entry.
    pub fn truncated_index(&self) -> u64 {
        self.terms.truncated.0
    }

    /// Followers can get all entries after this index. For earlier ones they need a snapshot, or retained entries. Those
    /// through a failed upgrade are for readers only, because a log of release 0.3.0 has no decision for it (rule E22).
    pub fn sent_after(&self) -> u64 {
        self.truncated_index().max(if self.new_members_get_snapshot { self.failed_upgrade } else { 0 })
    }

    /// Index of the last entry.
    pub fn end(&self) -> u64 {
        self.terms.last_index
    }

    pub fn last_change(&self) -> u64 {
        self.last_change
    }

    pub fn take_failure(&self) -> Option<crate::storage::StorageError> {
        self.failure.lock().take()
    }

    /// The term of an entry that is not compacted, or of the last one that is.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        self.terms.term_at(index).ok()
    }

    /// About how many bytes the entries `low..high` take on the disk.
    pub fn bytes(&self, low: u64, high: u64) -> u64 {
        self.reader.bytes(self.group, low, high)
    }

    /// Entries `low..high`, at least one, up to about `max_bytes`.
    pub fn read(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, crate::storage::StorageError> {
        let (mut entries, cached) = self.locate(low, high, max_bytes)?;
        entries.extend(self.cache.range(cached.start, cached.end).cloned());
        Ok(entries)
    }

    /// As [`Self::read`], without copying the cached entries.
    fn share(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<SharedEntries>, crate::storage::StorageError> {
        let (from_disk, cached) = self.locate(low, high, max_bytes)?;
        let mut shared = Vec::new();
        if !from_disk.is_empty() {
            shared.push(SharedEntries::all_of(from_disk.into()));
        }
        shared.extend(self.cache.share(cached.start, cached.end));
        Ok(shared)
    }

    /// Begins a read. Returns the entries that are only on the disk, and the indexes of the cached ones that follow.
    fn locate(
        &self,
        low: u64,
        high: u64,
        max_bytes: u64,
    ) -> Result<(Vec<Entry>, Range<u64>), crate::storage::StorageError> {
        let cached_from = self.cache.first_index().unwrap_or(self.terms.last_index + 1).max(low);
        let mut from_disk = Vec::new();
        let mut cached = cached_from..cached_from;
        if low < cached_from {
            let end = high.min(cached_from);
            from_disk = self.reader.entries(self.group, low, end, max_bytes)?;
            // `max_bytes` has ended the read, so cached entries would leave a gap.
            if (from_disk.len() as u64) < end - low {
                return Ok((from_disk, cached));
            }
        }
        let mut bytes = from_disk.iter().map(memory_bytes).sum::<usize>();
        for entry in self.cache.range(cached_from, high) {
            bytes += memory_bytes(entry);
            if bytes as u64 > max_bytes && entry.index > low {
                break;
            }
            cached.end += 1;
        }
        Ok((from_disk, cached))
    }

    /// Call this right before `RawNode::ready`, whose only read is that of the committed entries. raft-rs then gets a
    /// placeholder of the last one, and [`Self::take_committed`] returns the entries themselves.
    pub fn begin_sharing_committed(&self) {
        self.committed.set(Some(Vec::new()));
    }

    /// Call this right after `RawNode::ready`.
    pub fn take_committed(&self) -> Vec<SharedEntries> {
        self.committed.take().unwrap_or_default()
    }

    /// As `read`. But after `begin_sharing_committed`, it keeps the entries for `take_committed`, and returns only a
    /// placeholder.
    fn read_for_raft(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, crate::storage::StorageError> {
        if self.committed.take().is_none() {
            return self.read(low, high, max_bytes);
        }
        let committed = self.share(low, high, max_bytes)?;
        let last = committed.last().and_then(|shared| shared.as_slice().last());
        let placeholder = last.map(placeholder_of);
        self.committed.set(Some(committed));
        Ok(Vec::from_iter(placeholder))
    }
}

/// Stands for a batch that ends with `entry`, where raft-rs needs only to know how far the batch goes.
pub fn placeholder_of(entry: &Entry) -> Entry {
    Entry { index: entry.index, term: entry.term, ..Entry::default() }
}

impl Storage for LogView {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState { hard_state: self.hard_state.clone(), conf_state: self.conf_state.clone() })
    }

    /// raft-rs reads entries to send them to a follower, to apply them, or to search for conf changes. A follower that
    /// lacks compacted entries gets them if the disk retains them, and otherwise a snapshot.
    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        // Only a new member needs the log from its very first entry. `Compacted` makes raft-rs send it the snapshot
        // instead.
        let is_in_snapshot = low <= self.origin + 1
            && (self.has_unsendable_snapshot || self.snapshot.as_ref().is_some_and(|(it, _)| it.index >= low));
        // raft-rs allows an asynchronous read only when it builds an append for a follower.
        let is_for_follower = context.can_async();
        let max_bytes = max_size.into();
        if is_for_follower && low <= self.truncated_index() {
            let entries = self.entries_to_resend(low, max_bytes.unwrap_or(u64::MAX));
            return entries.ok_or(raft::Error::Store(StorageError::Compacted));
        }
        let begin = if is_for_follower { self.sent_after() } else { self.truncated_index() };
        if low <= begin || self.new_members_get_snapshot && is_in_snapshot {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        if high > self.terms.last_index + 1 {
            return Err(raft::Error::Store(StorageError::Unavailable));
        }
        let entries =
            self.read_for_raft(low, high, max_bytes.unwrap_or(CONF_CHANGE_SCAN_BYTES_MAX)).map_err(|error| {
                let text = error.to_string();
                *self.failure.lock() = Some(error);
                raft::Error::Store(if context.can_async() {
                    // raft-rs can continue without them, and the engine stops at the end of its poll.
                    StorageError::LogTemporarilyUnavailable
                } else {
                    StorageError::Other(text.into())
                })
            })?;
        // raft-rs reads without a limit in one case only (its `hup` and `maybe_commit_by_vote`). It must not campaign
        // while a committed membership change is not applied, so it searches all committed entries that are not
        // applied. That can be the whole log. If these entries exceed `CONF_CHANGE_SCAN_BYTES_MAX`, raft-rs gets a
        // dummy conf change instead, and does not campaign yet.
        if max_bytes.is_none() && (entries.len() as u64) < high - low {
            let change = Entry { entry_type: EntryType::EntryConfChangeV2 as i32, index: low, ..Default::default() };
            return Ok(vec![change]);
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index < self.truncated_index() {
            self.retained_term(index).ok_or(raft::Error::Store(StorageError::Compacted))
        } else {
            self.terms.term_at(index)
        }
    }

    /// This may be a compacted entry, so that raft-rs asks for retained entries before it falls back to a snapshot.
    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.resent_after() + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.terms.last_index)
    }

    /// The snapshot for the follower `to`. Its data is only the file's name: the node sends the file separately.
    /// Without a usable snapshot, this asks the engine for a newer one.
    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let is_member = |conf: &ConfState| {
            conf.voters.contains(&to) || conf.learners.contains(&to) || conf.voters_outgoing.contains(&to)
        };
        // A receiver refuses a snapshot in which it is not a member (raft-rs #472).
        let lowest = request_index.max(self.sent_after());
        let usable = self.snapshot.as_ref().filter(|(name, conf)| name.index >= lowest && is_member(conf));
        let Some((name, conf_state)) = usable else {
            self.needs_newer_snapshot.set(true);
            // raft-rs retries the request after this error.
            return Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        };
        let mut snapshot = Snapshot { data: name.encode_to_vec(), ..Default::default() };
        let metadata = snapshot.mut_metadata();
        metadata.index = name.index;
        metadata.term = name.term;
        metadata.set_conf_state(conf_state.clone());
        Ok(snapshot)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::entry_cache::ENTRY_OVERHEAD_BYTES;
    use super::*;
    use crate::storage::TermRun;

    /// A disk that holds what the test puts there.
    #[derive(Default)]
    struct Disk(parking_lot::Mutex<BTreeMap<u64, Entry>>);

    impl LogReader for Disk {
        fn entries(&self, _: GroupId, low: u64, high: u64, _: u64) -> Result<Vec<Entry>, crate::storage::StorageError> {
            Ok(self.0.lock().range(low..high).map(|(_, entry)| entry.clone()).collect())
        }
    }

    fn entry(index: u64, term: u64, byte: u8) -> Entry {
        Entry { index, term, data: vec![byte; 8], ..Default::default() }
    }

    #[test]
    fn p3_a_read_returns_the_new_entry_while_the_disk_still_has_the_old_one() {
        let disk = Arc::new(Disk::default());
        let state = GroupState { truncated: (1, 1), last_index: 1, ..Default::default() };
        let mut view = LogView::new(1, state, ConfState::default(), disk.clone(), 0);
        view.append(1, &[entry(2, 2, b'a'), entry(3, 2, b'a')].into());
        view.append(2, &[entry(3, 3, b'b')].into());
        // Ready 1 is on the disk, and Ready 2 is not.
        disk.0.lock().extend([(2, entry(2, 2, b'a')), (3, entry(3, 2, b'a'))]);
        view.cache.mark_durable(1);
        let terms = |view: &LogView| view.read(2, 4, u64::MAX).unwrap().iter().map(|it| it.term).collect::<Vec<_>>();
        assert_eq!(terms(&view), [2, 3]);
        disk.0.lock().insert(3, entry(3, 3, b'b'));
        view.cache.mark_durable(2);
        assert_eq!(terms(&view), [2, 3]);
    }

    #[test]
    fn a_read_spans_disk_and_cache_and_stops_at_its_limit() {
        let disk = Arc::new(Disk::default());
        disk.0.lock().extend((2..=5).map(|i| (i, entry(i, 2, 1))));
        let state = GroupState {
            truncated: (1, 1),
            last_index: 5,
            terms: vec![TermRun { first_index: 2, term: 2 }],
            ..Default::default()
        };
        let mut view = LogView::new(1, state, ConfState::default(), disk.clone(), usize::MAX);
        view.append(1, &[entry(6, 2, 2), entry(7, 2, 2)].into());
        let indexes = |low, high, max| view.read(low, high, max).unwrap().iter().map(|e| e.index).collect::<Vec<_>>();
        assert_eq!(indexes(2, 8, u64::MAX), [2, 3, 4, 5, 6, 7]);
        assert_eq!(indexes(4, 7, u64::MAX), [4, 5, 6]);
        assert_eq!(indexes(6, 8, 1), [6], "at least one, whatever the limit");
        assert_eq!(indexes(4, 8, 3 * (8 + ENTRY_OVERHEAD_BYTES as u64)), [4, 5, 6]);
    }
}
