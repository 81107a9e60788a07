//! The incomplete file of a snapshot.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::SnapshotName;
use super::file_name::FileName;
use super::folder::Blob;
use super::space::{Allowance, needed_bytes};
use super::store::StoreState;
use crate::ids::GroupId;
use crate::storage::StorageError;
use crate::storage::disk::if_exists;
use crate::storage::file_error;
use crate::system::files::SYNC_NEEDS_WRITE_ACCESS;

/// Exclusive access to a `.part` file. Until this is dropped, no other writer can open the file, and
/// [`SnapshotStore::retain`](super::SnapshotStore::retain) does not remove it.
pub(super) struct PartFile {
    shared: Arc<StoreState>,
    file_name: String,
    removes_on_drop: bool,
}

impl PartFile {
    /// Takes exclusive access to a file. Returns [`StorageError::SnapshotBusy`] if the file is already being written.
    pub fn new(shared: &Arc<StoreState>, file_name: &FileName) -> Result<Self, StorageError> {
        let file_name = file_name.to_string();
        if !shared.pinned.lock().writing.insert(file_name.clone()) {
            return Err(StorageError::SnapshotBusy { path: shared.folder.path(&file_name) });
        }
        Ok(Self { shared: shared.clone(), file_name, removes_on_drop: false })
    }

    pub fn path(&self) -> PathBuf {
        self.shared.folder.path(&self.file_name)
    }

    /// The path of another file in the same directory.
    pub fn path_of(&self, name: &FileName) -> PathBuf {
        self.shared.folder.path(&name.to_string())
    }

    /// Creates the file. An existing one is emptied.
    pub fn create(&self) -> io::Result<Arc<dyn Blob>> {
        self.shared.folder.create(&self.file_name)
    }

    /// Opens the file that an earlier attempt has left; `None` if there is none.
    pub fn reopen(&self) -> io::Result<Option<Arc<dyn Blob>>> {
        if_exists(self.shared.folder.reopen(&self.file_name))
    }

    /// Limits how far the file grows. `own_group` is the snapshot's group, unless it comes from another node.
    pub fn allowance(&self, own_group: Option<GroupId>) -> Allowance {
        Allowance::new(&self.shared, own_group)
    }

    /// Checks that the disk has space for the bytes of a snapshot after the first `received`. A snapshot that does not
    /// fit would fill the disk at each attempt, and the log needs the same disk.
    pub fn check_space(&self, name: &SnapshotName, received: u64) -> Result<(), StorageError> {
        let needed = needed_bytes(name.bytes.saturating_sub(received), name.bytes);
        let lacks_space = || self.shared.folder.free_bytes(needed).is_some_and(|free| free < needed);
        if !lacks_space() {
            return Ok(());
        }
        self.remove_other_parts(name).map_err(|error| file_error::snapshot_io(self.path(), "make space for", error))?;
        if !lacks_space() {
            return Ok(());
        }
        // The text omits the free space, which changes with each attempt: the rate limit of log lines suppresses only
        // equal texts.
        let detail = format!("it needs {} MiB of free space", needed.div_ceil(1 << 20));
        Err(file_error::snapshot_io(self.path(), "receive", io::Error::new(io::ErrorKind::StorageFull, detail)))
    }

    /// Removes the partly received files of the group's other snapshots, because the peer now sends `name`.
    fn remove_other_parts(&self, name: &SnapshotName) -> io::Result<()> {
        let writing = &self.shared.pinned.lock().writing;
        for (file, _) in self.shared.folder.list()? {
            let Some(file) = file.to_str().filter(|file| !writing.contains(*file)) else { continue };
            if matches!(FileName::parse(file), Some(FileName::Receiving(other)) if other.group == name.group) {
                self.shared.folder.remove(file)?;
            }
        }
        Ok(())
    }

    /// Opens the complete file, if it is already there under its final name. The file is then protected from removal,
    /// like a file that was just finished: otherwise `retain` could remove it before the log refers to it.
    pub fn open_complete(&self, name: &SnapshotName) -> io::Result<Arc<dyn Blob>> {
        // While this is locked, `retain` removes nothing.
        let mut pinned = self.shared.pinned.lock();
        let blob = self.shared.folder.open(&FileName::Complete(*name).to_string())?;
        pinned.finished.insert(*name);
        Ok(blob)
    }

    /// From now on, the file is removed when this value is dropped.
    pub fn discard_when_dropped(&mut self) {
        self.removes_on_drop = true;
    }

    /// Renames the complete and durable file to its final name. The new name is durable when this returns.
    pub fn publish(&mut self, name: &SnapshotName) -> Result<(), StorageError> {
        let final_name = FileName::Complete(*name);
        let path = self.path_of(&final_name);
        self.shared.pinned.lock().finished.insert(*name);
        self.shared
            .folder
            .rename(&self.file_name, &final_name.to_string())
            .map_err(|error| file_error::snapshot_io(&path, "rename a file to", error))?;
        // The log may already refer to a snapshot with the same content, so the file must stay even if the next step
        // fails.
        self.removes_on_drop = false;
        self.sync_folder(&path)
    }

    /// Syncs a complete file that was found under its final name: an earlier attempt may not have made it durable.
    pub fn sync_complete(&self, blob: &dyn Blob, name: &SnapshotName) -> Result<(), StorageError> {
        let path = self.path_of(&FileName::Complete(*name));
        self.shared.pinned.lock().finished.insert(*name);
        let synced = match SYNC_NEEDS_WRITE_ACCESS {
            true => self.shared.folder.reopen(&FileName::Complete(*name).to_string()).and_then(|blob| blob.sync()),
            false => blob.sync(),
        };
        synced.map_err(|error| file_error::snapshot_io(&path, "sync", error))?;
        self.sync_folder(&path)
    }

    fn sync_folder(&self, path: &Path) -> Result<(), StorageError> {
        self.shared.folder.sync().map_err(|error| file_error::snapshot_io(path, "sync the directory of", error))
    }
}

impl Drop for PartFile {
    fn drop(&mut self) {
        if self.removes_on_drop {
            // If this fails, `retain` removes the file later.
            let _ = self.shared.folder.remove(&self.file_name);
        }
        self.shared.pinned.lock().writing.remove(&self.file_name);
    }
}
