//! Snapshot files, on disk and in memory: their traits and their names.
//!
//! A file has a [`Head`] and the application's chunks. The log stores the name of each group's current snapshot, in a
//! record with the key [`SNAPSHOT_RECORD_KEY`]. A file is in use as long as that record names it.
//! [`SnapshotStore::retain`] removes all other files (rule D1). A snapshot is sent to other nodes as the unchanged
//! bytes of its file.

use std::sync::Arc;

use prost::Message;

use super::{GroupState, StorageError};
use crate::ids::GroupId;

/// The key of the record in the log that names the group's snapshot.
pub const SNAPSHOT_RECORD_KEY: &[u8] = b"snapshot";

/// Length of the shortest file: a head, an empty piece for the engine's state, and the end piece.
pub const FILE_BYTES_MIN: u64 = 85;

/// Identifies a snapshot file by its content.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Message)]
pub struct SnapshotName {
    /// The group.
    #[prost(fixed64, tag = "1")]
    pub group: GroupId,
    /// Index of the last entry that the snapshot contains.
    #[prost(fixed64, tag = "2")]
    pub index: u64,
    /// Term of that entry.
    #[prost(fixed64, tag = "3")]
    pub term: u64,
    /// Length of the file.
    #[prost(fixed64, tag = "4")]
    pub bytes: u64,
    /// CRC-32 of the whole file.
    #[prost(fixed32, tag = "5")]
    pub checksum: u32,
}

/// The snapshot that the group's record names, or `None` if it has no such record.
///
/// # Errors
///
/// [`StorageError::SnapshotRecord`] if the record is invalid, or its snapshot does not fit the log.
pub fn snapshot_name(state: &GroupState) -> Result<Option<SnapshotName>, StorageError> {
    let Some(record) = state.records.get(SNAPSHOT_RECORD_KEY) else { return Ok(None) };
    let record_error = |detail: String| Err(StorageError::SnapshotRecord { detail });
    let name = match SnapshotName::decode(record.as_slice()) {
        Ok(name) if name.encode_to_vec() == *record && name.bytes >= FILE_BYTES_MIN => name,
        _ => return record_error("its bytes are not a snapshot's name".to_owned()),
    };
    // The batch that wrote the record also made the log begin at or before the snapshot's index (rule D1).
    match state.term(name.index) {
        Some(term) if term == name.term => Ok(Some(name)),
        Some(term) => {
            record_error(format!("entry {} has term {term} in the log, and {} in the snapshot", name.index, name.term))
        }
        None => record_error(format!(
            "the snapshot has index {}, and the log begins after {} and ends at {}",
            name.index, state.truncated.0, state.last_index
        )),
    }
}

/// The type that the application's `snapshot()` has returned. `restore()` gets the same type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(u8)]
pub enum SnapshotForm {
    /// One value. The file's chunks have no meaning for the application.
    Bytes = 1,
    /// A sequence of chunks, whose boundaries are kept.
    Chunks = 2,
    /// An earlier state in one of those two forms, and the commands since ([`super::tail`]). No application returns this.
    WithTail = 3,
}

/// The part of a snapshot in front of the chunks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Head {
    /// The group.
    pub group: GroupId,
    /// Index of the last entry that the snapshot contains.
    pub index: u64,
    /// Term of that entry.
    pub term: u64,
    /// The type that the application has returned.
    pub form: SnapshotForm,
    /// The engine's state, exactly as of `index` (rule C2).
    pub meta: Vec<u8>,
}

/// The snapshot files of a node. The methods of the store and of its files block until the disk has finished.
///
/// If a file cannot be written or received, the log and other snapshots are unaffected, and the next attempt starts
/// over.
pub trait SnapshotStore: Send + Sync {
    /// Creates the file of a snapshot of this node. If the writer is dropped before it has finished, the file is
    /// removed.
    fn create(&self, head: &Head) -> Result<Box<dyn SnapshotWriter>, StorageError>;

    /// Begins or continues to receive a file from another node. If the receiver is dropped before it has finished, the
    /// next attempt for the same name checks the received part again and continues from there.
    fn receive(&self, name: &SnapshotName) -> Result<Box<dyn SnapshotReceiver>, StorageError>;

    /// Opens a complete file.
    fn open(&self, name: &SnapshotName) -> Result<Arc<dyn SnapshotFile>, StorageError>;

    /// Removes all files except those of `names`. Open files stay readable until they are dropped.
    ///
    /// The following files are also kept:
    ///
    /// - files that are being written;
    /// - new files, whose record may be about to be written to the log. A file is new if this store has finished it, no
    ///   earlier call had it in `names`, and its index is at least that of its group's file in `names`;
    /// - in each group, the partly received file with the highest index, if that index is higher than that of the
    ///   group's file in `names`;
    /// - files whose names are not those of snapshot files.
    fn retain(&self, names: &[SnapshotName]) -> Result<(), StorageError>;
}

/// A file that is being written.
pub trait SnapshotWriter: Send {
    /// Appends a chunk.
    fn write_chunk(&mut self, chunk: &[u8]) -> Result<(), StorageError>;

    /// Completes the file. It is durable under its name when this returns (fsync, rename, fsync of the directory).
    fn finish(self: Box<Self>) -> Result<Arc<dyn SnapshotFile>, StorageError>;
}

/// A file that is being received.
pub trait SnapshotReceiver: Send {
    /// Received bytes: the sender continues from this offset.
    fn offset(&self) -> u64;

    /// Appends received bytes. Damage is detected here or in [`Self::finish`].
    fn write(&mut self, bytes: &[u8]) -> Result<(), StorageError>;

    /// Checks that all bytes have arrived and match the name. The file is durable when this returns.
    fn finish(self: Box<Self>) -> Result<Arc<dyn SnapshotFile>, StorageError>;
}

/// A complete file, open for reading.
pub trait SnapshotFile: std::fmt::Debug + Send + Sync {
    /// The snapshot's name.
    fn name(&self) -> &SnapshotName;

    /// The part in front of the chunks.
    fn head(&self) -> &Head;

    /// Reads at most `bytes_max` bytes of the file at `offset`. Returns no bytes at the file's end.
    fn read_at(&self, offset: u64, bytes_max: usize) -> Result<Vec<u8>, StorageError>;

    /// Reads the chunks in order, and checks each.
    fn chunks(self: Arc<Self>) -> Box<dyn Iterator<Item = Result<Vec<u8>, StorageError>> + Send>;
}
