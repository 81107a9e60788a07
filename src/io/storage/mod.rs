//! The durable log and the snapshot files. Their traits and names are the core's, and are exported here too.
//!
//! | file | content |
//! |---|---|
//! | [`disk`] | the log on disk, in raft-engine, and the data directory |
//! | [`snapshot`] | snapshot files and backups |
//! | `file_error` | makes a [`StorageError`] of an error of the operating system |
//! | `conformance` | tests that the logs on disk and in memory must both pass |

use std::collections::BTreeMap;
use std::sync::Arc;

pub use aioraft_core::storage::*;

use self::snapshot::SnapshotStore;
use crate::ids::GroupId;

pub mod disk;
pub(crate) mod file_error;
pub mod snapshot;

#[cfg(test)]
mod conformance;

/// An open log.
pub struct OpenLog {
    /// The persist thread's writer.
    pub writer: Box<dyn LogWriter>,
    /// The engine's reader.
    pub reader: Arc<dyn LogReader>,
    /// The state of each group in the log.
    pub groups: BTreeMap<GroupId, GroupState>,
    /// The node's own records.
    pub node_records: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The snapshot files.
    pub snapshots: Arc<dyn SnapshotStore>,
}

impl OpenLog {
    /// Opens an empty log in memory.
    pub fn in_memory() -> Self {
        Self::in_memory_retaining(None)
    }

    /// As [`Self::in_memory`], for a log that may retain compacted entries.
    pub fn in_memory_retaining(retention: Option<Retention>) -> Self {
        let memory::MemoryLog { writer, reader } = memory::open_retaining(retention);
        let snapshots = Arc::new(snapshot::FolderStore::new(snapshot::MemoryFolder::default()));
        Self { writer, reader, groups: BTreeMap::new(), node_records: BTreeMap::new(), snapshots }
    }
}
