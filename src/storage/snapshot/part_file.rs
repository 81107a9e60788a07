//! The incomplete file of a snapshot.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::file_name::FileName;
use super::folder::Blob;
use super::store::StoreState;
use super::SnapshotName;
use crate::storage::disk::if_exists;
use crate::storage::StorageError;

/// Exclusive access to a `.part` file. Until this is dropped, no other writer can open the file, and
/// [`SnapshotStore::retain`](super::SnapshotStore::retain) does not remove it.
pub(super) struct PartFile {
    shared: Arc<StoreState>,
    part: String,
    is_discarded: bool,
}

impl PartFile {
    /// Gets access to a file, or returns [`StorageError::SnapshotBusy`].
    pub fn new(shared: &Arc<StoreState>, part: &FileName) -> Result<Self, StorageError> {
        let part = part.to_string();
        if !shared.pinned.lock().writing.insert(part.clone()) {
            return Err(StorageError::SnapshotBusy { path: shared.folder.path(&part) });
        }
        Ok(Self { shared: shared.clone(), part, is_discarded: false })
    }

    pub fn path(&self) -> PathBuf {
        self.shared.folder.path(&self.part)
    }

    /// The path of another file in the same directory.
    pub fn path_of(&self, name: &FileName) -> PathBuf {
        self.shared.folder.path(&name.to_string())
    }

    /// Creates the file. An existing one is emptied.
    pub fn create(&self) -> io::Result<Arc<dyn Blob>> {
        self.shared.folder.create(&self.part)
    }

    /// Opens the file that an earlier attempt has left; `None` if there is none.
    pub fn reopen(&self) -> io::Result<Option<Arc<dyn Blob>>> {
        if_exists(self.shared.folder.reopen(&self.part))
    }

    /// Checks that the disk has space for the bytes of a snapshot after the first `received`. A snapshot that does not
    /// fit would fill the disk at each attempt, and the log needs the same disk.
    pub fn check_space(&self, name: &SnapshotName, received: u64) -> Result<(), StorageError> {
        let needed = name.bytes.saturating_sub(received);
        let is_too_small = || self.shared.folder.free_bytes().is_some_and(|free| free < needed);
        if !is_too_small() {
            return Ok(());
        }
        self.remove_other_parts(name).map_err(|error| StorageError::snapshot(self.path(), "make space for", error))?;
        if !is_too_small() {
            return Ok(());
        }
        // The text omits the free space, which changes with each attempt: the rate limit of log lines suppresses only
        // equal texts.
        let detail = format!("it needs {} MiB of free space", needed.div_ceil(1 << 20));
        Err(StorageError::snapshot(self.path(), "receive", io::Error::new(io::ErrorKind::StorageFull, detail)))
    }

    /// Removes what was received of the group's other snapshots: the peer sends this one now.
    fn remove_other_parts(&self, name: &SnapshotName) -> io::Result<()> {
        let writing = &self.shared.pinned.lock().writing;
        for (file, _) in self.shared.folder.list()? {
            let Some(file) = file.to_str().filter(|file| !writing.contains(*file)) else { continue };
            if matches!(FileName::parse(file), Some(FileName::Received(other)) if other.group == name.group) {
                self.shared.folder.remove(file)?;
            }
        }
        Ok(())
    }

    /// Opens the complete file, if it is already there under its final name. The file is then pinned like one that was
    /// just finished: otherwise `retain` could remove it before the log names it.
    pub fn open_whole(&self, name: &SnapshotName) -> io::Result<Arc<dyn Blob>> {
        // While this is locked, `retain` removes nothing.
        let mut pinned = self.shared.pinned.lock();
        let blob = self.shared.folder.open(&FileName::Whole(*name).to_string())?;
        pinned.finished.insert(*name);
        Ok(blob)
    }

    /// From now on, the file is removed when this value is dropped.
    pub fn discard_when_dropped(&mut self) {
        self.is_discarded = true;
    }

    /// Renames the complete and durable file to its final name. The new name is durable when this returns.
    pub fn publish(&mut self, name: &SnapshotName) -> Result<(), StorageError> {
        let whole = FileName::Whole(*name);
        let path = self.path_of(&whole);
        self.shared.pinned.lock().finished.insert(*name);
        self.shared
            .folder
            .rename(&self.part, &whole.to_string())
            .map_err(|error| StorageError::snapshot(&path, "rename a file to", error))?;
        // The log may already name a snapshot with the same content, so the file must stay even if the next step fails.
        self.is_discarded = false;
        self.sync_folder(&path)
    }

    /// Syncs a complete file that was found under its final name: an earlier attempt may not have made it durable.
    pub fn confirm(&self, blob: &dyn Blob, name: &SnapshotName) -> Result<(), StorageError> {
        let path = self.path_of(&FileName::Whole(*name));
        self.shared.pinned.lock().finished.insert(*name);
        blob.sync().map_err(|error| StorageError::snapshot(&path, "sync", error))?;
        self.sync_folder(&path)
    }

    fn sync_folder(&self, path: &Path) -> Result<(), StorageError> {
        self.shared.folder.sync().map_err(|error| StorageError::snapshot(path, "sync the directory of", error))
    }
}

impl Drop for PartFile {
    fn drop(&mut self) {
        if self.is_discarded {
            // If this fails, `retain` removes the file later.
            let _ = self.shared.folder.remove(&self.part);
        }
        self.shared.pinned.lock().writing.remove(&self.part);
    }
}
