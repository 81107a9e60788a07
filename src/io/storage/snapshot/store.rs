//! The snapshot store: the files in one directory.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use super::complete_file::CompleteFile;
use super::file_name::FileName;
use super::folder::Folder;
use super::part_file::PartFile;
use super::receiver::Receiver;
use super::space::{Space, TrialWriter};
use super::writer::Writer;
use super::{DiskFolder, MemoryFolder};
use super::{Head, SnapshotFile, SnapshotName, SnapshotReceiver, SnapshotStore, SnapshotWriter};
use crate::ids::GroupId;
use crate::storage::StorageError;
use crate::storage::file_error;

/// The store. Open files, writers and receivers can outlive it.
pub struct FolderStore(Arc<StoreState>);

/// Shared by the store, its writers and its receivers.
pub(super) struct StoreState {
    pub folder: Box<dyn Folder>,
    pub pinned: Mutex<PinnedFiles>,
    pub space: Mutex<Space>,
}

/// Files that [`SnapshotStore::retain`] must not remove.
#[derive(Default)]
pub(super) struct PinnedFiles {
    /// Files that are being written.
    pub writing: BTreeSet<String>,
    /// Snapshots that this store has finished, and that were not yet passed to [`SnapshotStore::retain`]. The log may
    /// be about to refer to them.
    pub finished: BTreeSet<SnapshotName>,
    /// Files in the directory that are not snapshots, and about which a warning was logged.
    warned_about: BTreeSet<OsString>,
}

impl FolderStore {
    /// The store for this directory.
    pub(crate) fn new(folder: impl Folder + 'static) -> Self {
        Self(Arc::new(StoreState { folder: Box::new(folder), pinned: Mutex::default(), space: Mutex::default() }))
    }
}

impl SnapshotStore for FolderStore {
    fn create(&self, head: &Head) -> Result<Box<dyn SnapshotWriter>, StorageError> {
        let part = PartFile::new(&self.0, &FileName::for_writing(head))?;
        if let Some(trial) = TrialWriter::if_too_large(&self.0, head, &part.path()) {
            return Ok(Box::new(trial));
        }
        Ok(Box::new(Writer::begin(part, head)?))
    }

    fn receive(&self, name: &SnapshotName) -> Result<Box<dyn SnapshotReceiver>, StorageError> {
        let part = PartFile::new(&self.0, &FileName::Receiving(*name))?;
        Ok(Box::new(Receiver::begin(part, name)?))
    }

    fn open(&self, name: &SnapshotName) -> Result<Arc<dyn SnapshotFile>, StorageError> {
        let file = FileName::Complete(*name).to_string();
        let path = self.0.folder.path(&file);
        let blob = self.0.folder.open(&file).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => StorageError::damaged(&path, "the log refers to this file, but it is missing"),
            _ => file_error::io(&path, "open", error),
        })?;
        Ok(Arc::new(CompleteFile::open(blob, path, *name)?))
    }

    fn retain(&self, names: &[SnapshotName]) -> Result<(), StorageError> {
        // While this is locked, no file is begun or finished.
        let mut pinned = self.0.pinned.lock();
        // There can be thousands of names, one for each group. Names sort by group and index.
        let names = names.iter().copied().collect::<BTreeSet<_>>();
        let highest_index = names.iter().map(|name| (name.group, name.index)).collect::<BTreeMap<GroupId, u64>>();
        let is_newer = |name: &SnapshotName| highest_index.get(&name.group).is_none_or(|highest| name.index > *highest);
        // A metadata snapshot, an export or a repair may have the index of the file in use.
        let is_older =
            |name: &SnapshotName| highest_index.get(&name.group).is_some_and(|highest| name.index < *highest);
        pinned.finished.retain(|name| !is_older(name) && !names.contains(name));
        let files = self.files(&mut pinned)?;
        let mut newest_received = BTreeMap::new();
        for (file, _) in &files {
            if let FileName::Receiving(name) = file {
                let newest = newest_received.entry(name.group).or_insert(*name);
                *newest = (*newest).max(*name);
            }
        }
        let is_kept = |file: &FileName, text: &String| match file {
            FileName::Complete(name) => names.contains(name) || pinned.finished.contains(name),
            FileName::Receiving(name) => {
                let is_newest = newest_received.get(&name.group) == Some(name);
                pinned.writing.contains(text) || (is_newest && is_newer(name))
            }
            FileName::Writing { .. } => pinned.writing.contains(text),
        };
        let mut first_failure = Ok(());
        for (_, text) in files.iter().filter(|(file, text)| !is_kept(file, text)) {
            match self.0.folder.remove(text) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    let failure = file_error::snapshot_io(self.0.folder.path(text), "remove", error);
                    first_failure = first_failure.and(Err(failure));
                }
                _ => tracing::debug!(file = text, "removed an unused snapshot file"),
            }
        }
        first_failure
    }
}

impl FolderStore {
    /// A store without a log: in `dir`, or else in memory.
    pub fn without_log(dir: Option<&Path>) -> Self {
        dir.map_or_else(|| Self::new(MemoryFolder::default()), |dir| Self::new(DiskFolder::new(dir)))
    }

    /// The newest complete snapshot of a directory with only one group. A real node reads the name of its snapshot from
    /// its log. The echo driver of tests and benchmarks (`src/python/bridge/test_doubles/echo_driver.rs`) has no log,
    /// so it calls this.
    pub fn newest(&self) -> Option<SnapshotName> {
        let files = self.files(&mut self.0.pinned.lock()).ok()?;
        let complete = files.into_iter().filter_map(|(file, _)| match file {
            FileName::Complete(name) => Some(name),
            FileName::Receiving(_) | FileName::Writing { .. } => None,
        });
        complete.max()
    }

    /// All snapshot files in the directory.
    fn files(&self, pinned: &mut PinnedFiles) -> Result<Vec<(FileName, String)>, StorageError> {
        let folder = &self.0.folder;
        let listed = folder.list().map_err(|error| file_error::snapshot_io(folder.path(""), "list", error))?;
        let mut files = Vec::new();
        for (name, is_file) in listed {
            match name.to_str().and_then(|text| Some((FileName::parse(text)?, text.to_owned()))) {
                Some(file) if is_file => files.push(file),
                _ => {
                    if pinned.warned_about.insert(name.clone()) {
                        let file = folder.path(&name.to_string_lossy());
                        tracing::warn!(file = %file.display(), "this is not a snapshot file: it is ignored");
                    }
                }
            }
        }
        Ok(files)
    }
}
