//! The path of a backup, and the temporary file beside it.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use fs2::FileExt;

use super::BackupError;
use crate::storage::snapshot::format::MAGIC;
use crate::storage::StorageError;

/// Checks that a backup can be written to this path: its directory exists, and a file that is already there is a
/// backup.
///
/// # Errors
/// No backup can be written there.
pub fn check_place(file: &Path) -> Result<(), BackupError> {
    let mut begin = Vec::new();
    match fs::metadata(file) {
        Ok(found) if found.is_dir() => {
            return Err(BackupError::new(file, "it is a directory: name a file in it"));
        }
        Ok(found) if !found.is_file() => {
            return Err(BackupError::new(file, "it is not a regular file: name another path"))
        }
        Ok(_) => {
            let opened = File::open(file).map_err(|error| StorageError::io(file, "open", error))?;
            let read = opened.take(MAGIC.len() as u64).read_to_end(&mut begin);
            read.map_err(|error| StorageError::io(file, "read", error))?;
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(StorageError::io(file, "look at", error).into()),
    }
    // An incomplete backup, even an empty one, may be replaced.
    if !MAGIC.starts_with(&begin) {
        return Err(BackupError::new(
            file,
            "it holds something other than a backup, so it is not overwritten: name another file",
        ));
    }
    let folder = folder_of(file);
    match folder.is_dir() {
        true => Ok(()),
        false => Err(BackupError::new(folder, "there is no such directory: make it first")),
    }
}

/// The path of a backup.
pub(super) struct Place(PathBuf);

impl Place {
    /// Resolves the path. If it is a symbolic link, the backup will replace the link's target.
    pub fn new(file: &Path) -> Self {
        Self(file.canonicalize().unwrap_or_else(|_| file.to_path_buf()))
    }

    /// The path of the temporary file.
    pub fn part(&self) -> PathBuf {
        let mut part = self.0.clone().into_os_string();
        part.push(".part");
        part.into()
    }

    /// Creates the temporary file. It is locked, so that only one backup at a time writes it.
    pub fn create(&self) -> io::Result<File> {
        let part = self.part();
        // Only the owner may read the file: it contains all data of the cluster.
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(false).mode(0o600).open(&part)?;
        let locked = FileExt::try_lock_exclusive(&file);
        // On file systems without locks, the backup continues without one.
        let is_contention = |error: &io::Error| error.raw_os_error() == fs2::lock_contended_error().raw_os_error();
        if locked.is_err_and(|error| is_contention(&error)) {
            return Err(io::Error::other("another backup is being written there"));
        }
        // Another backup may have renamed this file just before it was locked. It is then complete, and must not be
        // overwritten.
        let (ours, there) = (file.metadata()?, fs::metadata(&part)?);
        if (ours.dev(), ours.ino()) != (there.dev(), there.ino()) {
            return Err(io::Error::other("another backup was written there just now"));
        }
        file.set_len(0)?;
        Ok(file)
    }

    /// Replaces the previous backup with the temporary file, durably.
    pub fn publish(&self) -> io::Result<()> {
        // The backup gets the permissions of the one that it replaces.
        if let Ok(last) = fs::metadata(&self.0) {
            fs::set_permissions(self.part(), last.permissions())?;
        }
        // The directory is opened before the rename: if that fails, the previous backup stays.
        let folder = File::open(folder_of(&self.0))?;
        fs::rename(self.part(), &self.0)?;
        folder.sync_all()
    }
}

fn folder_of(file: &Path) -> &Path {
    file.parent().filter(|folder| *folder != Path::new("")).unwrap_or(Path::new("."))
}
