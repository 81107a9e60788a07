//! Makes a [`StorageError`] of an error of the operating system.

use std::path::Path;

use super::{StorageError, disk};

/// Adds the file and the operation to an error of the operating system.
pub(crate) fn io(path: impl AsRef<Path>, operation: &'static str, source: std::io::Error) -> StorageError {
    let path = path.as_ref().to_path_buf();
    if disk::is_disk_full(&source) {
        let needed_mib = disk::free_bytes_needed_to_start(&path).div_ceil(1 << 20);
        StorageError::DiskFull { path, operation, source, needed_mib }
    } else {
        StorageError::Io { path, operation, source }
    }
}

/// As [`io()`], for an error that concerns only one snapshot file.
pub(super) fn snapshot_io(path: impl AsRef<Path>, operation: &'static str, source: std::io::Error) -> StorageError {
    let path = path.as_ref().to_path_buf();
    if disk::is_disk_full(&source) {
        StorageError::SnapshotDiskFull { path, operation, source }
    } else {
        StorageError::SnapshotFailed { path, operation, source }
    }
}
