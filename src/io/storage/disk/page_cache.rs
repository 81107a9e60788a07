//! Makes a starting node read its log from the disk, and not from the kernel's page cache.
//!
//! If the kernel cannot write a page, one fsync fails, and the kernel marks the page as clean. The page stays in memory
//! with data that the disk lacks, also after the process has ended. A node that read such pages would rely on writes
//! that never reached the disk. The next power loss would lose these writes, and everything that was acknowledged after
//! them.

use std::fs::File;
use std::path::{Path, PathBuf};

use super::directory::{FileQueue, Listing, file_name};
use crate::storage::StorageError;
use crate::storage::file_error;
use crate::system::files::SYNC_NEEDS_WRITE_ACCESS;

#[cfg(test)]
thread_local! {
    /// The files that this thread has dropped from memory.
    pub(super) static DROPPED: std::cell::RefCell<Vec<PathBuf>> = const { std::cell::RefCell::new(Vec::new()) };
}

/// The files that the previous process may have written without a successful fsync: the guard file (rule D3), and the
/// newest file of each of raft-engine's two queues. raft-engine syncs a file before it begins the next one.
pub(super) fn unsynced_files(dir: &Path, listing: &Listing) -> Vec<PathBuf> {
    let newest = |queue| listing.files_of(queue).last().map(|number| dir.join("log").join(file_name(queue, *number)));
    let newest = [FileQueue::Append, FileQueue::Rewrite].into_iter().filter_map(newest);
    newest.chain([dir.join("guard")].into_iter().filter(|guard| guard.exists())).collect()
}

/// Syncs a file, and then drops all its pages from the page cache.
pub(super) fn sync_and_drop(path: &Path) -> Result<(), StorageError> {
    #[cfg(test)]
    DROPPED.with_borrow_mut(|dropped| dropped.push(path.to_path_buf()));
    let synced = File::options().read(true).write(SYNC_NEEDS_WRITE_ACCESS).open(path).and_then(|file| file.sync_data());
    synced.map_err(|error| file_error::io(path, "sync", error))?;
    drop_clean_pages(path);
    Ok(())
}

/// Drops the file's clean pages, so that the next read comes from the disk. Not every file system can do this.
#[cfg(any(target_os = "linux", target_os = "android"))]
pub(super) fn drop_clean_pages(path: &Path) {
    let _ = File::open(path).map(|file| rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed));
}

/// macOS and Windows have no such call.
#[cfg(any(target_vendor = "apple", windows))]
pub(super) fn drop_clean_pages(_: &Path) {}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    /// Bytes that this thread has read from block devices; 0 if the kernel does not count them.
    fn bytes_from_disk() -> u64 {
        let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap_or_default();
        counters.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse().ok()).unwrap_or(0)
    }

    /// Whether a file that was just written is read from the disk after `evict`.
    ///
    /// A read with `RWF_NOWAIT` cannot show this: it starts readahead, which a fast disk completes within the call.
    fn is_read_from_disk(evict: impl Fn(&Path)) -> bool {
        const CONTENT: [u8; 10_000] = [7; 10_000];
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        // Several attempts, because the kernel does not evict a page that is in use at that moment.
        (0..100).any(|_| {
            std::fs::write(&path, CONTENT).unwrap();
            evict(&path);
            let before = bytes_from_disk();
            assert_eq!(std::fs::read(&path).unwrap(), CONTENT);
            bytes_from_disk() - before >= CONTENT.len() as u64
        })
    }

    #[test]
    fn the_next_read_comes_from_the_disk() {
        // Pages cannot be evicted in tmpfs, or in a sandbox that emulates the kernel.
        let file_system_evicts = is_read_from_disk(|path| {
            let file = File::open(path).unwrap();
            file.sync_all().unwrap();
            let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
        });
        if file_system_evicts {
            assert!(is_read_from_disk(|path| sync_and_drop(path).unwrap()));
        }
    }
}
