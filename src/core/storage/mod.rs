//! The traits and names of the durable log and of the snapshot files. `aioraft_io::storage` has them on disk.
//!
//! Only the persist thread writes the log, and any thread reads it. A batch is atomic: after a crash, the log holds all
//! of it or nothing.
//!
//! | file | content |
//! |---|---|
//! | `mod` | the log's traits, [`LogWriter`] and [`LogReader`], and the types that they take and return |
//! | [`memory`] | the log in memory |
//! | `state` | how a write changes a [`GroupState`], in memory and on disk |
//! | [`snapshot`] | the traits and names of snapshot files |
//! | [`tail`] | the content of a snapshot that has an earlier state, and the commands since |
//! | `early_loss` | warns when retained entries go early |
//! | `error` | [`StorageError`] |

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft::eraftpb::{Entry, EntryType, HardState};

use crate::ids::GroupId;

pub mod memory;
pub mod snapshot;
pub mod tail;

mod early_loss;
mod error;
mod state;

pub use early_loss::{EarlyLoss, EarlyLosses, warn_if_unreadable};
pub use error::{MULTIPLE_WORKERS_ADVICE, StorageError};
pub use state::LogChange;

/// One group's part of a batch.
#[derive(Clone, Debug, Default)]
pub struct GroupWrite {
    /// The group's id.
    pub group: GroupId,
    /// Index and term of the last entry before the log's first one. Written at bootstrap, by compaction and by the
    /// installation of a snapshot.
    pub truncated: Option<(u64, u64)>,
    /// Removes the group's retained entries ([`Retention`]), also those that this write compacts.
    pub drops_retained: bool,
    /// Contiguous entries. They replace all entries from the first one's index on.
    pub entries: Arc<[Entry]>,
    /// The new hard state, in the same atomic batch as the entries (rule P2).
    pub hard_state: Option<HardState>,
    /// Other records of the group: keys and values.
    pub records: Vec<(Vec<u8>, Vec<u8>)>,
    /// Removes the group with its entries and records. A removed group is never written again.
    pub is_removed: bool,
    /// The directory gets at least this format first, so that releases that cannot read this write refuse to open it.
    pub format: u64,
}

/// How long a log *retains* entries that were compacted (rule A1). Raft no longer sees them, and [`GroupState`] does not
/// count them, but [`LogReader::entries`] still returns them. The oldest go first, once any of these limits is passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// For how long after it was written an entry is retained.
    pub duration: Duration,
    /// The most bytes that retained entries take, in all groups together.
    pub bytes: u64,
    /// The most memory that they take.
    pub memory_bytes: u64,
}

impl Retention {
    /// For tools that write to the log of a node, and do not know its settings.
    pub const UNLIMITED: Self = Self { duration: Duration::MAX, bytes: u64::MAX, memory_bytes: u64::MAX };
}

/// An atomic write.
#[derive(Clone, Debug, Default)]
pub struct WriteBatch {
    /// The parts of the groups.
    pub groups: Vec<GroupWrite>,
    /// Records of the node itself: its identity, its boot number, and the stage of its cluster's formation.
    pub node_records: Vec<(Vec<u8>, Vec<u8>)>,
    /// Whether the batch must be durable before [`LogWriter::write`] returns. Otherwise a power loss may remove it,
    /// together with all later batches.
    pub sync: bool,
}

/// Consecutive entries of one term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TermRun {
    /// Index of the first of them.
    pub first_index: u64,
    /// The term.
    pub term: u64,
}

/// Returns an upper bound for the index of the log's last configuration change after `appended` was added. `before` is
/// the same bound before the append. The appended entries replace all from their first index on, so the bound can fall.
pub fn last_conf_change_bound(before: u64, appended: &[Entry]) -> u64 {
    let Some(first) = appended.first() else { return before };
    let is_change = |entry: &&Entry| entry.entry_type != EntryType::EntryNormal as i32;
    let newest = appended.iter().rev().find(is_change).map(|entry| entry.index);
    newest.unwrap_or_else(|| before.min(first.index.saturating_sub(1)))
}

/// The state of a group's log, without its entries.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct GroupState {
    /// The last durable hard state.
    pub hard_state: HardState,
    /// Index and term of the last entry before the log's first one.
    pub truncated: (u64, u64),
    /// Index of the last entry, or `truncated.0` if the log has no entries.
    pub last_index: u64,
    /// The terms of all entries in the log, ascending.
    pub terms: Vec<TermRun>,
    /// No entry after this index is a configuration change ([`last_conf_change_bound`]). So the log need not be
    /// searched for one.
    pub last_conf_change: u64,
    /// Other records of the group.
    pub records: BTreeMap<Vec<u8>, Vec<u8>>,
}

/// Writes the log. Used only by the persist thread.
pub trait LogWriter: Send {
    /// Writes a batch atomically. After the first error, every further call fails: which data a failed fsync has
    /// written is unknown, so the node must stop.
    fn write(&mut self, batch: WriteBatch) -> Result<(), StorageError>;

    /// Updates the tail guard (the file that records how much of the log is durable, rule D3), and deletes old log
    /// files. Called between writes, and does a limited amount of work each time. Returns the time until the next call
    /// is due, or `None` if none is due before the next write.
    fn maintain(&mut self) -> Result<Option<Duration>, StorageError>;

    /// Takes the snapshots that the log names, and whose files [`Self::maintain`] has not found (rule D11).
    fn take_missing_snapshots(&mut self) -> Vec<snapshot::SnapshotName> {
        Vec::new()
    }

    /// Drops the writer without a final write, so that the files stay as a kill leaves them. Used if the node stops
    /// because of a fault: the node's earlier writes may have caused the fault.
    fn abandon(self: Box<Self>);

    /// Returns the log's statistics for the node's status.
    fn stats(&self) -> LogStats;
}

/// Reads the log. Shared between threads.
pub trait LogReader: Send + Sync {
    /// Reads the entries `low..high` of a group: as many as fit into `max_bytes`, but at least one.
    fn entries(&self, group: GroupId, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, StorageError>;

    /// The index and term of the entry before the first one that can be read, retained ones included. `None` if the log
    /// has no [`Retention`], or lacks the group. It only grows, and may do so at any moment.
    fn retained_after(&self, _group: GroupId) -> Option<(u64, u64)> {
        None
    }

    /// About how many bytes the entries `low..high` of a group take; 0 if they are not in the log.
    fn bytes(&self, group: GroupId, low: u64, high: u64) -> u64 {
        let entries = self.entries(group, low, high, u64::MAX).unwrap_or_default();
        entries.iter().map(|entry| prost::Message::encoded_len(entry) as u64).sum()
    }
}

/// Counters and durations of the log.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogStats {
    /// Synced writes since the start.
    pub fsyncs: u64,
    /// Duration of the last synced write.
    pub last_fsync: Duration,
    /// Longest synced write since the start.
    pub max_fsync: Duration,
    /// Bytes in the log's files.
    pub bytes: u64,
    /// The number of the last batch that the log had when it was opened. Peers use it to detect a disk that was rolled
    /// back (rule S2). The batches of all groups share one sequence. Always 0 for the log in memory.
    pub found_batch: u64,
    /// The number of the last durable batch.
    pub durable_batch: u64,
    /// How many times the log has requested a compaction: because free disk space was low, or because a large group
    /// kept old files from being deleted. The node compacts the log each time this grows.
    pub compaction_requests: u64,
    /// Free bytes on the disk at the last check.
    pub free_bytes: u64,
    /// Its retained entries.
    pub history: LogHistory,
}

/// What a log says about its retained entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogHistory {
    /// For how long they are to stay; zero if none are retained.
    pub retention: Duration,
    /// The main log has lost no entry from after this wall time; 0 if it has lost none.
    pub main_log_since_ns: u64,
    /// The same for all other groups.
    pub groups_since_ns: u64,
}

/// The highest id of a group. The log itself uses the ids above it.
pub const MAX_GROUP: GroupId = GroupId::MAX - 16;

/// Refuses the ids that the log itself uses.
pub fn check_group(group: GroupId) -> Result<(), StorageError> {
    if group > MAX_GROUP {
        return Err(StorageError::ReservedGroup { group, highest: MAX_GROUP });
    }
    Ok(())
}

/// Limits a read: accepts entries up to a total encoded size, and the first one whatever its size.
pub struct ByteLimit {
    /// The bytes that may still be read.
    pub bytes_left: u64,
    has_admitted: bool,
}

impl ByteLimit {
    /// A limit of `max_bytes`.
    pub fn new(max_bytes: u64) -> Self {
        Self { bytes_left: max_bytes, has_admitted: false }
    }

    /// Whether the read takes `entry`, which then counts against the limit.
    pub fn admits(&mut self, entry: &Entry) -> bool {
        let bytes = prost::Message::encoded_len(entry) as u64;
        let fits = bytes <= self.bytes_left || !self.has_admitted;
        self.has_admitted = true;
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        fits
    }
}
