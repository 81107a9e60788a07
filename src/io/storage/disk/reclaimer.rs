//! Deletes purged log files, and frees the blocks of deleted files, in a thread of its own (rule P4).
//!
//! A file system frees a file's blocks when its last name and its last descriptor are gone. On ext4 with `discard`, that
//! takes 30 to 100 ms for a log file, and delays every fsync on the same disk. So a log file is truncated in steps, with
//! pauses in which the log's writes have the disk to themselves. That happens even if a reader such as `aioraft inspect`
//! has the file open: a slow reader must not keep the disk full. Its read then fails, and it starts again.
//!
//! A purged file holds nothing that is needed, and the guard already allows it to be missing. If the process ends
//! before the file is deleted, the log is as if it had not been purged, and the next purge deletes the file.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::path::PathBuf;
use std::sync::{Arc, MutexGuard};
use std::time::{Duration, Instant};

use crate::monitor::Monitor;
use crate::storage::{StorageError, file_error};
use crate::system::files::{Directory, is_unlinked};

/// How much of a log file is freed at once.
const STEP_BYTES: u64 = 4 << 20;

/// The pause after a step lasts as long as the step, up to this limit. A fixed pause would make a fast disk fall behind.
const PAUSE_MAX: Duration = Duration::from_millis(10);

/// How many snapshot files may wait to be closed. Each takes a descriptor, and a node can have thousands of groups.
const SNAPSHOT_FILES_MAX: usize = 32;

/// A log file that is no longer needed.
pub(super) struct PurgedFile {
    pub path: PathBuf,
    pub bytes: u64,
}

/// The reclaimer of one data directory. Its thread runs only while there is work. Clones share their state.
#[derive(Clone)]
pub(crate) struct Reclaimer(Arc<Shared>);

struct Shared {
    /// With more bytes of log files to free, the thread makes no pauses. With twice as many, the next purge waits.
    paced_bytes_max: u64,
    backlog: Monitor<Backlog>,
}

#[derive(Default)]
struct Backlog {
    /// The log files that still have a name, in the order of their deletion, each with its directory.
    purged: VecDeque<(PurgedFile, Arc<Directory>)>,
    unlinked: VecDeque<UnlinkedFile>,
    /// The size of all these log files, and of the one that the thread works on.
    log_bytes: u64,
    /// Snapshot files without a name, with their sizes.
    snapshots: VecDeque<(File, u64)>,
    snapshot_bytes: u64,
    is_running: bool,
    waiting_threads: usize,
    /// Whether a deletion has failed. Later files must then stay too, or the log would have a gap.
    has_failed: bool,
    /// The error of that deletion, until it is taken.
    failure: Option<StorageError>,
}

/// An open log file whose name was removed.
struct UnlinkedFile {
    file: File,
    /// Its share of [`Backlog::log_bytes`].
    bytes: u64,
    may_truncate: bool,
}

impl Reclaimer {
    pub fn new(paced_bytes_max: u64) -> Self {
        Self(Arc::new(Shared { paced_bytes_max, backlog: Monitor::default() }))
    }

    /// Queues files of `directory` for deletion, in this order. First waits while the backlog is too large, which
    /// happens only if the disk frees space more slowly than the log fills it.
    pub(super) fn delete(&self, directory: Directory, files: Vec<PurgedFile>) {
        let bytes_max = self.0.paced_bytes_max.saturating_mul(2);
        let mut backlog = self.wait_while(|backlog| backlog.log_bytes > bytes_max);
        let directory = Arc::new(directory);
        for file in files {
            backlog.log_bytes += file.bytes;
            backlog.purged.push_back((file, directory.clone()));
        }
        self.start(backlog);
    }

    /// Closes a snapshot file, in the thread if that frees its blocks. It is never truncated: others may still read it.
    pub fn close(&self, file: File) {
        let Some(metadata) = file.metadata().ok().filter(is_unlinked) else { return };
        let mut backlog = self.0.backlog.lock();
        if backlog.snapshots.len() < SNAPSHOT_FILES_MAX {
            backlog.snapshot_bytes += metadata.len();
            backlog.snapshots.push_back((file, metadata.len()));
            self.start(backlog);
        }
    }

    /// The bytes that will be free once the backlog is done.
    pub(super) fn backlog_bytes(&self) -> u64 {
        let backlog = self.0.backlog.lock();
        backlog.log_bytes + backlog.snapshot_bytes
    }

    /// Waits until the backlog is done.
    pub(super) fn finish(&self) {
        drop(self.wait_while(|backlog| backlog.is_running));
    }

    /// The free bytes that `measure` finds. If they are fewer than `wanted_bytes`, the backlog is freed first. So the
    /// backlog never makes a disk count as full.
    pub fn free_bytes(&self, wanted_bytes: u64, measure: impl Fn() -> Option<u64>) -> Option<u64> {
        let had_backlog = self.backlog_bytes() > 0;
        let free_bytes = measure()?;
        if free_bytes >= wanted_bytes || !had_backlog {
            return Some(free_bytes);
        }
        self.finish();
        measure()
    }

    /// The error with which a deletion has failed, once.
    pub(super) fn take_failure(&self) -> Option<StorageError> {
        self.0.backlog.lock().failure.take()
    }

    /// The thread makes no pauses meanwhile.
    fn wait_while(&self, must_wait: impl Fn(&Backlog) -> bool) -> MutexGuard<'_, Backlog> {
        let mut backlog = self.0.backlog.lock();
        backlog.waiting_threads += 1;
        while must_wait(&backlog) {
            backlog = self.0.backlog.wait(backlog, None);
        }
        backlog.waiting_threads -= 1;
        backlog
    }

    /// Starts the thread unless it runs. If none can be started, the caller does the work.
    fn start(&self, mut backlog: MutexGuard<'_, Backlog>) {
        if std::mem::replace(&mut backlog.is_running, true) {
            return;
        }
        drop(backlog);
        let shared = self.0.clone();
        let started =
            std::thread::Builder::new().name("aioraft-reclaim".to_owned()).spawn(move || shared.run(PAUSE_MAX));
        if started.is_err() {
            self.0.run(Duration::ZERO);
        }
    }
}

#[cfg(test)]
impl Reclaimer {
    /// Keeps the thread from starting until [`Self::resume`], as if the disk took that long.
    pub(super) fn suspend(&self) {
        self.finish();
        self.0.backlog.lock().is_running = true;
    }

    pub(super) fn resume(&self) {
        self.0.run(Duration::ZERO);
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.0.backlog.lock().waiting_threads > 0
    }
}

impl Shared {
    fn run(&self, pause_max: Duration) {
        loop {
            let mut backlog = self.backlog.lock();
            // Names go first, so that a reader such as `aioraft inspect` sees the directory change only briefly.
            if let Some((file, directory)) = backlog.purged.pop_front() {
                drop(backlog);
                self.unlink(&file, &directory);
            } else if let Some(file) = backlog.unlinked.pop_front() {
                drop(backlog);
                self.free_step(file, pause_max);
            } else if let Some((file, bytes)) = backlog.snapshots.pop_front() {
                drop(backlog);
                drop(file);
                self.backlog.lock().snapshot_bytes -= bytes;
            } else {
                backlog.is_running = false;
                return self.backlog.notify();
            }
        }
    }

    /// Removes a file's name durably. So after a power loss too, the files that are missing are the first in the order.
    fn unlink(&self, PurgedFile { path, bytes }: &PurgedFile, directory: &Directory) {
        if self.backlog.lock().has_failed {
            return self.subtract(*bytes);
        }
        // Without a descriptor, the removal itself frees the blocks.
        let open = OpenOptions::new().write(true).open(path);
        match (fs::remove_file(path).and_then(|()| directory.sync()), open) {
            (Ok(()), Ok(file)) => {
                // The file may have another name, in a copy of the directory that was made with hard links.
                let may_truncate = file.metadata().is_ok_and(|metadata| is_unlinked(&metadata));
                self.backlog.lock().unlinked.push_back(UnlinkedFile { file, bytes: *bytes, may_truncate });
            }
            (Ok(()), Err(_)) => self.subtract(*bytes),
            (Err(error), _) => {
                let mut backlog = self.backlog.lock();
                (backlog.has_failed, backlog.failure) = (true, Some(file_error::io(path, "delete", error)));
                drop(backlog);
                self.subtract(*bytes);
            }
        }
    }

    /// Frees the end of a file, or else closes it.
    fn free_step(&self, mut unlinked: UnlinkedFile, pause_max: Duration) {
        let began_at = Instant::now();
        let rest_bytes = unlinked.bytes.saturating_sub(STEP_BYTES);
        // The last step truncates too: a forked child may have inherited the descriptor.
        let is_truncated = unlinked.may_truncate && unlinked.file.set_len(rest_bytes).is_ok();
        if !is_truncated || rest_bytes == 0 {
            drop(unlinked.file);
            return self.subtract(unlinked.bytes);
        }
        unlinked.bytes = rest_bytes;
        self.subtract(STEP_BYTES);
        let mut backlog = self.backlog.lock();
        backlog.unlinked.push_front(unlinked);
        let is_urgent = backlog.waiting_threads > 0 || backlog.log_bytes > self.paced_bytes_max;
        drop(backlog);
        if !is_urgent {
            std::thread::sleep(began_at.elapsed().min(pause_max));
        }
    }

    fn subtract(&self, bytes: u64) {
        self.backlog.lock().log_bytes -= bytes;
        self.backlog.notify();
    }
}
