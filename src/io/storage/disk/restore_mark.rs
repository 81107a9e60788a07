//! The marker file that records that `aioraft restore` has begun in a directory (rule M7).
//!
//! It is durable before any other file exists. Without the node's record, which is the restore's last write, it means
//! that the restore is unfinished. The binding removes it when the restored node first serves.

use std::fs::{self, File};
use std::path::Path;

use super::{SNAPSHOTS_DIR, directory, reserve};
use crate::storage::{StorageError, file_error};

const FILE_NAME: &str = "RESTORED";

/// Creates `dir` if it is missing, and marks it.
///
/// # Errors
/// The directory cannot be written.
pub fn write(dir: &Path) -> Result<(), StorageError> {
    directory::create(dir, fs::DirBuilder::new())?;
    let path = dir.join(FILE_NAME);
    File::create(&path).and_then(|file| file.sync_all()).map_err(|error| file_error::io(&path, "write", error))?;
    directory::sync(dir)
}

/// Whether `dir` has the mark.
pub fn exists(dir: &Path) -> bool {
    dir.join(FILE_NAME).exists()
}

/// Removes the files of a restore that has failed, and no others. The mark goes last, and only if all of them are gone.
pub fn remove_with_files(dir: &Path) {
    let folders = [SNAPSHOTS_DIR, "log"].map(|name| fs::remove_dir_all(dir.join(name)));
    let files = ["FORMAT", "FORMAT.new", "guard", "guard.new", reserve::FILE_NAME, "LOCK"];
    let removals = folders.into_iter().chain(files.map(|name| fs::remove_file(dir.join(name))));
    if removals.map(directory::if_exists).all(|removal| removal.is_ok()) {
        let _ = fs::remove_file(dir.join(FILE_NAME));
    }
}
