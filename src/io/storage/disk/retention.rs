//! Which compacted entries the log on disk retains (rule A1).
//!
//! Retained entries are never copied. They stay where they were written, and a purge leaves their files alone until
//! those are too old, or too many. It then removes the entries from the front of each group, and deletes the files.
//!
//! A group's bounds say where its log begins for Raft, as they do without a retention. One more record says where its
//! retained entries begin. Earlier releases ignore that record, and remove the entries when they open the log.

use std::time::SystemTime;

use super::entry_offsets::FileKey;
use crate::storage::{EarlyLoss, GroupState, Retention};

/// The key of the record in [`GroupState::records`]. Its value is the index and the term before the first retained entry.
pub(super) const KEY: &[u8] = b"retained";

/// The memory that one entry takes at most: raft-engine's index and `entry_offsets.rs` know where it is, and their
/// queues grow by doubling.
const ENTRY_MEMORY_BYTES: u64 = 128;

/// The index and term of the entry before the first one that a group has, retained ones included.
pub(super) fn start_of(state: &GroupState) -> (u64, u64) {
    let decode = |record: &Vec<u8>| {
        let (index, term) = record.split_first_chunk()?;
        Some((u64::from_le_bytes(*index), u64::from_le_bytes(term.try_into().ok()?)))
    };
    state.records.get(KEY).and_then(decode).map_or(state.truncated, |start| start.min(state.truncated))
}

/// Records that a group retains the entries after `start`. Returns the record; `None` if there are no such entries.
pub(super) fn set_start(state: &mut GroupState, start: (u64, u64)) -> Option<Vec<u8>> {
    forget(state);
    let record = (start < state.truncated).then(|| [start.0.to_le_bytes(), start.1.to_le_bytes()].concat())?;
    state.records.insert(KEY.to_vec(), record.clone());
    Some(record)
}

/// Makes a group retain nothing.
pub(super) fn forget(state: &mut GroupState) {
    state.records.remove(KEY);
}

/// Checks the record against the first and last entry that raft-engine has found. An earlier release may have run since,
/// and have removed the entries but not the record.
pub(super) fn forget_unless_stored(state: &mut GroupState, stored: Option<(u64, u64)>) {
    let (start, _) = start_of(state);
    if stored.is_none_or(|(first, last)| first > start.saturating_add(1) || last != state.last_index) {
        forget(state);
    }
}

/// What a log retains, and how much space there is for it.
pub(super) struct Retained<'a> {
    /// As [`LogUsage::closed`](super::purge::LogUsage::closed).
    pub closed: &'a [(FileKey, u64)],
    /// The oldest file with a retained entry.
    pub oldest: FileKey,
    /// The number of retained entries, in all groups.
    pub entries: u64,
    /// How many more bytes the disk should have free.
    pub missing_disk_bytes: u64,
}

impl Retained<'_> {
    /// Returns how many of the oldest files a purge may take, and the tightest limit, which takes those that have not
    /// expired. `written_at` is the time of a file's last write.
    pub fn released_files(
        &self,
        limits: Retention,
        now: SystemTime,
        written_at: impl Fn(FileKey) -> Option<SystemTime>,
    ) -> (usize, EarlyLoss) {
        let unneeded = self.closed.partition_point(|(file, _)| *file < self.oldest);
        let bytes_before = |position: usize| position.checked_sub(1).map_or(0, |previous| self.closed[previous].1);
        let bytes_from = |position| bytes_before(self.closed.len()) - bytes_before(position);
        let bytes = bytes_from(unneeded);
        // This assumes that the entries are spread evenly over the files. If not, the next decision releases more.
        let memory_bytes = self.entries.saturating_mul(ENTRY_MEMORY_BYTES).max(1);
        let within_memory = u128::from(bytes) * u128::from(limits.memory_bytes) / u128::from(memory_bytes);
        let within_disk = bytes_from(0).saturating_sub(self.missing_disk_bytes);
        let others =
            [(within_disk, EarlyLoss::Disk), (u64::try_from(within_memory).unwrap_or(u64::MAX), EarlyLoss::Memory)];
        let tighter = |one: (u64, _), other: (u64, _)| if other.0 < one.0 { other } else { one };
        let (bytes_max, tightest) = others.into_iter().fold((limits.bytes, EarlyLoss::Size), tighter);
        let is_expired = |file| has_expired(written_at(file), limits, now);
        let is_kept = |position: &usize| bytes_from(*position) <= bytes_max && !is_expired(self.closed[*position].0);
        ((unneeded..self.closed.len()).find(is_kept).unwrap_or(self.closed.len()), tightest)
    }
}

/// Whether the entries of a file whose last write was at this time are old enough to go.
pub(super) fn has_expired(written_at: Option<SystemTime>, limits: Retention, now: SystemTime) -> bool {
    written_at.and_then(|written_at| now.duration_since(written_at).ok()).is_some_and(|age| age > limits.duration)
}
