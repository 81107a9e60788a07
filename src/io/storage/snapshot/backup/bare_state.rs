//! Presents a file that has only an application's state, such as a SQLite database, as a backup.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Backup, MissingGroups};
use crate::storage::snapshot::{Head, SnapshotFile, SnapshotName};
use crate::storage::{StorageError, file_error};

const CHUNK_BYTES: usize = 1 << 20;

/// Returns a backup without groups, whose chunks are the content of `file`. It can be restored, but not sent to a node.
pub fn of_bare_state(file: &Path, head: Head) -> Backup {
    let name = SnapshotName { group: head.group, index: head.index, term: head.term, ..Default::default() };
    let main_log = Arc::new(BareState { path: file.to_path_buf(), name, head });
    Backup {
        main_log,
        missing: MissingGroups::default(),
        has_tail: false,
        groups: Vec::new(),
        path: file.to_path_buf(),
    }
}

#[derive(Debug)]
struct BareState {
    path: PathBuf,
    name: SnapshotName,
    head: Head,
}

impl SnapshotFile for BareState {
    fn name(&self) -> &SnapshotName {
        &self.name
    }

    fn head(&self) -> &Head {
        &self.head
    }

    fn read_at(&self, offset: u64, bytes_max: usize) -> Result<Vec<u8>, StorageError> {
        let read = || -> io::Result<Vec<u8>> {
            let mut file = File::open(&self.path)?;
            file.seek(SeekFrom::Start(offset))?;
            let mut bytes = Vec::with_capacity(bytes_max.min(CHUNK_BYTES));
            file.take(bytes_max as u64).read_to_end(&mut bytes)?;
            Ok(bytes)
        };
        read().map_err(|error| file_error::io(&self.path, "read", error))
    }

    fn chunks(self: Arc<Self>) -> Box<dyn Iterator<Item = Result<Vec<u8>, StorageError>> + Send> {
        let chunks = (0..).step_by(CHUNK_BYTES).map(move |offset| self.read_at(offset, CHUNK_BYTES));
        Box::new(chunks.take_while(|chunk| !chunk.as_ref().is_ok_and(Vec::is_empty)))
    }
}
