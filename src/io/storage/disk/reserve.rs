//! The share of the volume that a log may use, and its reserve for when the disk is full.
//!
//! A log cannot continue on a full disk, and cannot be opened there either, because opening writes to it. So the log's
//! size is limited to a share of the volume, and a file reserves some space. If a write fails because the disk is full,
//! the file is removed and the write is retried. The freed space suffices to take a snapshot and then delete old log
//! files, now or when the node next starts.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use fs2::FileExt;

/// A log may use one eighth of its volume. Snapshots need space as well, and at times two of them exist.
const VOLUME_SHARE_DIVISOR: u64 = 8;

/// The name of the reserve's file.
pub(super) const FILE_NAME: &str = "reserve";

/// The bytes that a log may use on the volume of a data directory, which need not exist yet. Unlimited if the volume's
/// size is unknown.
pub(crate) fn log_bytes_max(dir: &Path) -> u64 {
    let or_current_dir = |dir: &Path| if dir.as_os_str().is_empty() { PathBuf::from(".") } else { dir.to_path_buf() };
    let total = dir.ancestors().find_map(|dir| fs2::total_space(or_current_dir(dir)).ok());
    // File systems without a size report 0.
    total.filter(|total| *total > 0).map_or(u64::MAX, |total| total / VOLUME_SHARE_DIVISOR)
}

/// Free bytes on the volume of a directory; `None` if unknown.
pub(crate) fn free_bytes(dir: &Path) -> Option<u64> {
    let volume = fs2::statvfs(dir).ok()?;
    // File systems without a size report 0.
    (volume.total_space() > 0).then(|| volume.available_space())
}

/// Disk space that a file reserves.
pub(super) struct Reserve {
    dir: PathBuf,
    bytes: u64,
    is_allocated: AtomicBool,
    /// Whether the space was released since the last call of [`Self::take_was_released`].
    was_released: AtomicBool,
}

impl Reserve {
    /// The reserve in this data directory. It may exist from an earlier start; a new one has this size.
    pub fn new(dir: &Path, bytes: u64) -> Self {
        // The file is empty if the previous process was killed while creating it.
        let is_allocated = fs::metadata(dir.join(FILE_NAME)).is_ok_and(|file| file.len() > 0);
        let is_allocated = AtomicBool::new(is_allocated);
        Self { dir: dir.to_path_buf(), bytes, is_allocated, was_released: AtomicBool::new(false) }
    }

    /// Free bytes on the volume, without the reserve; `None` if unknown.
    pub fn free_bytes(&self) -> Option<u64> {
        free_bytes(&self.dir)
    }

    /// Creates the reserve if it does not exist, and the free space is at least four times its size.
    pub fn allocate(&self) {
        let has_space = self.free_bytes().is_some_and(|free| free / 4 >= self.bytes);
        if self.is_allocated.load(Ordering::Acquire) || !has_space {
            return;
        }
        let path = self.dir.join(FILE_NAME);
        let allocated = File::create(&path).and_then(|file| FileExt::allocate(&file, self.bytes));
        match allocated {
            Ok(()) => self.is_allocated.store(true, Ordering::Release),
            // Not every file system can reserve space. The log also works without a reserve.
            Err(_) => drop(fs::remove_file(path)),
        }
    }

    /// Frees the reserved space, because the disk is full. Returns whether there was any.
    pub fn release(&self) -> bool {
        let is_released =
            self.is_allocated.swap(false, Ordering::AcqRel) && fs::remove_file(self.dir.join(FILE_NAME)).is_ok();
        self.was_released.fetch_or(is_released, Ordering::AcqRel);
        is_released
    }

    /// Whether the space was released since the last call.
    pub fn take_was_released(&self) -> bool {
        self.was_released.swap(false, Ordering::AcqRel)
    }

    /// The size of the reserve. A node needs as much free space to start.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// Whether an error means that the disk, or the user's quota, is full.
pub(crate) fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_is_released_only_once() {
        let dir = tempfile::tempdir().unwrap();
        let reserve = Reserve::new(dir.path(), 1 << 20);
        assert!(!reserve.release() && !reserve.take_was_released());
        reserve.allocate();
        assert_eq!(fs::metadata(dir.path().join(FILE_NAME)).unwrap().len(), 1 << 20);
        let reopened = Reserve::new(dir.path(), 1 << 20);
        assert!(reopened.release() && reopened.take_was_released() && !reopened.take_was_released());
        assert!(!reopened.release());
        assert!(!dir.path().join(FILE_NAME).exists());
    }

    #[test]
    fn no_reserve_is_created_on_a_nearly_full_volume() {
        let dir = tempfile::tempdir().unwrap();
        let free = fs2::available_space(dir.path()).unwrap();
        Reserve::new(dir.path(), free / 2).allocate();
        assert!(!dir.path().join(FILE_NAME).exists());
    }

    #[test]
    fn a_missing_directory_uses_the_volume_of_its_parent() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(log_bytes_max(&dir.path().join("a/b")), log_bytes_max(dir.path()));
        assert_eq!(log_bytes_max(Path::new("not/there")), log_bytes_max(Path::new(".")));
    }
}
