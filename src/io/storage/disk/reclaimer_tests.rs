//! Purged files and removed snapshots are freed in another thread (rule P4).

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::directory::file_name;
use super::faults::DiskFaults;
use super::tests::{SMALL, crash_copy, open_small};
use super::*;
use crate::storage::conformance::{batch, entries};
use crate::storage::snapshot::{Head, SnapshotForm};
use crate::storage::{GroupWrite, LogReader, LogWriter};

/// A log whose reclaimer does nothing until it is resumed.
struct SlowLog {
    writer: DiskWriter,
    reclaimer: Reclaimer,
    last_index: u64,
}

impl SlowLog {
    fn open(dir: &Path) -> Self {
        let (writer, ..) = open_with(dir, LogOptions { waits_for_deletions: false, ..SMALL }).unwrap();
        let reclaimer = writer.store.files.reclaimer().clone();
        reclaimer.suspend();
        Self { writer, reclaimer, last_index: 0 }
    }

    /// Appends ten entries, and compacts the earlier ones.
    fn append(&mut self) -> Result<(), StorageError> {
        let truncated = (self.last_index > 0).then_some((self.last_index, 1));
        let appended = entries(1, self.last_index + 1..self.last_index + 11, 1, 700);
        self.writer.write(batch([GroupWrite { truncated, ..appended }]))?;
        self.last_index += 10;
        self.writer.maintain().map(drop)
    }

    fn append_until_purged(&mut self) {
        let before = self.reclaimer.backlog_bytes();
        while self.reclaimer.backlog_bytes() == before {
            self.append().unwrap();
        }
    }
}

impl Drop for SlowLog {
    fn drop(&mut self) {
        self.reclaimer.resume();
    }
}

fn append_file(dir: &Path, number: u64) -> PathBuf {
    dir.join("log").join(file_name(FileQueue::Append, number))
}

/// Runs `work`, which must wait for the reclaimer, and resumes that once it does. Returns the backlog at that time.
fn backlog_that_blocks(reclaimer: &Reclaimer, work: impl FnOnce() + Send) -> u64 {
    std::thread::scope(|scope| {
        let worker = scope.spawn(work);
        while !reclaimer.is_awaited() {
            assert!(!worker.is_finished(), "it has not waited");
            std::thread::yield_now();
        }
        let backlog_bytes = reclaimer.backlog_bytes();
        reclaimer.resume();
        backlog_bytes
    })
}

#[test]
fn p4_writes_continue_before_purged_files_are_deleted_and_a_crash_then_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = SlowLog::open(dir.path());
    log.append_until_purged();
    log.append_until_purged();
    log.append().unwrap();
    assert!(append_file(dir.path(), 1).exists());

    // The process ends after each deletion in turn.
    let (first_kept, _) = log.writer.store.files.span(FileQueue::Append).unwrap();
    for first_left in 1..=first_kept {
        let copy = crash_copy(dir.path());
        (1..first_left).for_each(|number| fs::remove_file(append_file(copy.path(), number)).unwrap());
        let (mut writer, reader, found) = open_small(copy.path());
        assert_eq!((found.groups[&1].truncated.0, found.groups[&1].last_index), (log.last_index - 10, log.last_index));
        assert_eq!(reader.entries(1, log.last_index - 9, log.last_index + 1, u64::MAX).unwrap().len(), 10);
        writer.maintain().unwrap();
        assert!(writer.stats().bytes <= SMALL.purge_threshold_bytes, "the next purge deletes what was left");
    }

    log.reclaimer.resume();
    assert_eq!(Listing::read(&dir.path().join("log")).unwrap().append.first(), Some(&first_kept));
    assert_eq!(log.reclaimer.backlog_bytes(), 0);
}

#[test]
fn p4_a_purge_waits_if_the_disk_frees_space_more_slowly_than_the_log_fills_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = SlowLog::open(dir.path());
    let backlog_bytes = backlog_that_blocks(&log.reclaimer.clone(), || (0..200).for_each(|_| log.append().unwrap()));
    assert_eq!(backlog_bytes / SMALL.purge_threshold_bytes, 2);
}

#[test]
fn a_write_to_a_full_disk_is_retried_once_the_purged_files_are_freed() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = SlowLog::open(dir.path());
    log.append_until_purged();
    // After the failure, this disk has space for a small batch.
    log.writer.store.files.set_faults(DiskFaults { bytes_left: Some(0), ..Default::default() });
    let next = log.last_index + 1;
    backlog_that_blocks(&log.reclaimer.clone(), || {
        log.writer.write(batch([entries(1, next..next + 1, 1, 1)])).unwrap()
    });
    assert_eq!(open_small(crash_copy(dir.path()).path()).2.groups[&1].last_index, next);
}

#[test]
fn a_disk_counts_as_full_only_after_the_purged_files_are_freed() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = SlowLog::open(dir.path());
    log.append_until_purged();
    let reclaimer = &log.reclaimer;
    let measure = || Some(if reclaimer.backlog_bytes() > 0 { 100 } else { 900 });
    assert_eq!(reclaimer.free_bytes(100, measure), Some(100), "enough space causes no wait");
    backlog_that_blocks(reclaimer, || assert_eq!(reclaimer.free_bytes(101, measure), Some(900)));
}

#[test]
fn the_log_stays_locked_until_its_purged_files_are_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let (writer, reader, _) = open_small(dir.path());
    let reclaimer = writer.store.files.reclaimer().clone();
    reclaimer.suspend();
    backlog_that_blocks(&reclaimer, || drop((writer, reader)));
}

#[test]
fn a_purged_file_is_truncated_only_if_it_has_no_other_name() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = SlowLog::open(dir.path());
    log.append_until_purged();
    log.append_until_purged();
    let link = dir.path().join("backup");
    fs::hard_link(append_file(dir.path(), 1), &link).unwrap();
    let content = fs::read(&link).unwrap();
    let without_link = File::open(append_file(dir.path(), 2)).unwrap();
    log.reclaimer.resume();
    assert!(!append_file(dir.path(), 1).exists());
    assert!(fs::read(&link).unwrap() == content);
    assert_eq!(without_link.metadata().unwrap().len(), 0);
}

#[test]
fn a_failed_deletion_stops_the_log_and_leaves_no_gap() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = SlowLog::open(dir.path());
    log.append_until_purged();
    log.append_until_purged();
    // A directory cannot be removed like a file.
    let (first, moved) = (append_file(dir.path(), 1), dir.path().join("moved"));
    fs::rename(&first, &moved).unwrap();
    fs::create_dir(&first).unwrap();
    log.reclaimer.resume();
    let error = log.writer.maintain().unwrap_err().to_string();
    assert!(error.contains("delete") && error.contains(first.to_str().unwrap()), "{error}");
    assert!(log.append().is_err());
    assert!(append_file(dir.path(), 2).exists());
}

#[test]
fn p4_a_removed_snapshot_is_closed_by_the_reclaimer() {
    let dir = tempfile::tempdir().unwrap();
    let parts = open_small(dir.path());
    let reclaimer = parts.0.store.files.reclaimer().clone();
    let store = into_open_log(dir.path(), parts).unwrap().snapshots;
    let take = |index| {
        let head = Head { group: 1, index, term: 1, form: SnapshotForm::Bytes, meta: Vec::new() };
        store.create(&head).unwrap().finish().unwrap()
    };
    let mut files = (1..=100).map(take).collect::<Vec<Arc<_>>>();
    let newest = *files.pop().unwrap().name();
    reclaimer.suspend();
    store.retain(&[newest]).unwrap();
    drop(store.open(&newest).unwrap());
    assert_eq!(reclaimer.backlog_bytes(), 0, "a file with a name is closed at once");

    let oldest = files.remove(0);
    let bytes = oldest.name().bytes;
    drop(oldest);
    assert_eq!(reclaimer.backlog_bytes(), bytes);
    drop(files);
    assert_eq!(reclaimer.backlog_bytes() / bytes, 32, "the descriptors that wait are limited");
    reclaimer.resume();
    assert_eq!(reclaimer.backlog_bytes(), 0);
}
