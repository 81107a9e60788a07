//! The path of a backup, and the temporary file beside it.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use super::BackupError;
use crate::storage::file_error;
use crate::storage::snapshot::format::MAGIC;
use crate::system::files::{Directory, FileId, private_file_options};

/// Checks that a backup can be written to this path: its directory must exist, and an existing file at the path must be
/// a backup.
///
/// # Errors
/// No backup can be written there.
pub fn check_backup_path(file: &Path) -> Result<(), BackupError> {
    let mut first_bytes = Vec::new();
    match fs::metadata(file) {
        Ok(metadata) if metadata.is_dir() => {
            return Err(BackupError::new(file, "it is a directory: name a file in it"));
        }
        Ok(metadata) if !metadata.is_file() => {
            return Err(BackupError::new(file, "it is not a regular file: name another path"));
        }
        Ok(_) => {
            let opened = File::open(file).map_err(|error| file_error::io(file, "open", error))?;
            let read = opened.take(MAGIC.len() as u64).read_to_end(&mut first_bytes);
            read.map_err(|error| file_error::io(file, "read", error))?;
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(file_error::io(file, "look at", error).into()),
    }
    // An incomplete backup, even an empty one, does not stop a new one.
    if !MAGIC.starts_with(&first_bytes) {
        return Err(BackupError::new(
            file,
            "it holds something other than a backup, so it is not overwritten: name another file",
        ));
    }
    let folder = parent_dir(file);
    match folder.is_dir() {
        true => Ok(()),
        false => Err(BackupError::new(folder, "there is no such directory: make it first")),
    }
}

/// The path of a backup.
pub(super) struct BackupPath(PathBuf);

impl BackupPath {
    /// Resolves the path. If it is a symbolic link, the backup will replace the link's target.
    pub fn new(file: &Path) -> Self {
        Self(file.canonicalize().unwrap_or_else(|_| file.to_path_buf()))
    }

    /// The path of the temporary file.
    pub fn temporary_path(&self) -> PathBuf {
        self.with_suffix(".part")
    }

    fn with_suffix(&self, suffix: &str) -> PathBuf {
        let mut path = self.0.clone().into_os_string();
        path.push(suffix);
        path.into()
    }

    /// Creates the temporary file. It is locked, so that only one backup at a time writes it.
    pub fn create(&self) -> io::Result<File> {
        let part = self.temporary_path();
        // Only the owner may read the file: it contains all data of the cluster.
        let file = private_file_options().read(true).write(true).create(true).truncate(false).open(&part)?;
        // On file systems without locks, the backup continues without one.
        if let Err(TryLockError::WouldBlock) = file.try_lock() {
            return Err(io::Error::other("another backup is being written there"));
        }
        // Another backup may have renamed this file just before it was locked. It is then complete, and must not be
        // overwritten.
        if FileId::of(&file)? != FileId::at(&part)? {
            return Err(io::Error::other("another backup was written there just now"));
        }
        file.set_len(0)?;
        Ok(file)
    }

    /// The path of the complete backup.
    pub fn final_path(&self) -> &Path {
        &self.0
    }

    /// Gives the temporary file the permissions of the previous backup, if there is one.
    pub fn inherit_permissions(&self) -> io::Result<()> {
        match fs::metadata(&self.0) {
            Ok(previous) => fs::set_permissions(self.temporary_path(), previous.permissions()),
            Err(_) => Ok(()),
        }
    }

    /// Gives the previous backup the first unused name of `FILE.kept-1`, `FILE.kept-2` and so on, durably. It has a
    /// name at every moment. The lock of the temporary file keeps other backups from choosing the same one.
    pub fn keep_previous(&self) -> io::Result<PathBuf> {
        let mut number = 1_u64;
        let kept = loop {
            let candidate = self.with_suffix(&format!(".kept-{number}"));
            match fs::symlink_metadata(&candidate) {
                Ok(_) => number += 1,
                Err(error) if error.kind() == io::ErrorKind::NotFound => break candidate,
                Err(error) => return Err(error),
            }
        };
        // A link leaves a backup at the usual path if this process is killed. Some file systems have no links.
        match fs::hard_link(&self.0, &kept) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => fs::rename(&self.0, &kept)?,
            linked => linked?,
        }
        Directory::open(parent_dir(&self.0))?.sync()?;
        Ok(kept)
    }

    /// Replaces the previous backup with the temporary file, durably.
    pub fn publish(&self) -> io::Result<()> {
        // The directory is opened before the rename: if that fails, the previous backup stays.
        let folder = Directory::open(parent_dir(&self.0))?;
        fs::rename(self.temporary_path(), &self.0)?;
        folder.sync()
    }
}

fn parent_dir(file: &Path) -> &Path {
    file.parent().filter(|folder| *folder != Path::new("")).unwrap_or(Path::new("."))
}
