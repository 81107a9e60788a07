//! The log on disk. Each defect of raft-engine 0.4.2 in the list of `disk.rs` has a test that fails without the code
//! that works around it.
//!
//! The *guard* is a small file that records how much of the log was durable (`guard.rs`). It *covers* that part.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use proptest::prelude::*;
use raft::eraftpb::{Entry, HardState};

use super::directory::file_name;
use super::faults::DiskFaults;
use super::stored_entry::{Entries, StoredEntry};
use super::*;
use crate::storage::conformance::{self, batch, entries, truncated};
use crate::storage::{GroupWrite, LogReader, LogWriter, WriteBatch};
use crate::system::files::Directory;
use raft_engine::LogBatch;

pub(super) const SMALL: LogOptions = LogOptions {
    file_bytes: 64 << 10,
    purge_threshold_bytes: 256 << 10,
    reserve_bytes: 0,
    guard_period: Duration::ZERO,
    guard_interval_factor: 10,
    presence_period: None,
    retention: None,
    retention_setting: None,
    waits_for_deletions: true,
};

pub(super) fn open_small(dir: &Path) -> (DiskWriter, DiskReader, Recovered) {
    open_with(dir, SMALL).unwrap()
}

fn open_error(dir: &Path) -> StorageError {
    match open_with(dir, SMALL) {
        Ok(_) => panic!("{} was opened", dir.display()),
        Err(error) => error,
    }
}

/// A copy of the directory as a crash of the process leaves it now: with the page cache, and without any destructor.
pub(super) fn crash_copy(dir: &Path) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    copy_dir(dir, copy.path());
    copy
}

pub(super) fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &to.join(entry.file_name()));
        } else {
            fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

pub(super) fn log_contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let log = fs::read_dir(dir.join("log")).unwrap();
    log.map(|entry| entry.unwrap().path()).map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

pub(super) fn newest_log_file(dir: &Path) -> PathBuf {
    let listing = Listing::read(&dir.join("log")).unwrap();
    dir.join("log").join(file_name(FileQueue::Append, *listing.append.last().unwrap()))
}

/// Copies all live data to the rewrite queue, and deletes the append files.
pub(super) fn purge_as_earlier_release(writer: &DiskWriter) {
    writer.store.peek(|engine| engine.purge_manager().must_rewrite_append_queue(None, None));
    writer.store.files.delete_purged(Directory::open(&writer.store.log_dir).unwrap()).unwrap();
    writer.store.files.reclaimer().finish();
    writer.store.files.find_places(&read_records(&writer.store, 0).unwrap().groups).unwrap();
}

fn last_index_of(found: &Recovered, group: GroupId) -> u64 {
    found.groups.get(&group).map_or(0, |state| state.last_index)
}

/// Calls `maintain` until the guard is up to date. On a slow disk, the next update may not be due at once.
fn write_guard(writer: &mut DiskWriter) {
    while let Some(wait) = writer.maintain().unwrap() {
        std::thread::sleep(wait);
    }
}

pub(super) fn write_small(writer: &mut DiskWriter, indexes: std::ops::Range<u64>) {
    for index in indexes {
        writer.write(batch([entries(1, index..index + 1, 1, 40)])).unwrap();
    }
}

#[test]
fn defect_14_a_rotation_is_retried_after_a_shortage_but_not_after_a_failed_fsync() {
    crate::system::descriptors::allow_waiting(|| true);
    // A rotation syncs the old file, and then the new one.
    for (syncs_left, last_index) in [(None, 2), (Some(2), 1)] {
        let dir = tempfile::tempdir().unwrap();
        let (mut writer, _reader, _) = open_small(dir.path());
        writer.write(batch([entries(1, 1..2, 1, 70_000)])).unwrap();
        writer.store.files.set_faults(DiskFaults { syncs_until_shortage: Some(1), syncs_left, bytes_left: None });
        let written = writer.write(batch([entries(1, 2..3, 1, 40)]));
        assert_eq!(written.is_ok(), syncs_left.is_none(), "{written:?}");
        let copy = crash_copy(dir.path());
        assert_eq!(last_index_of(&open_small(copy.path()).2, 1), last_index);
    }
}

#[test]
fn defect_14_a_log_that_is_closed_during_a_rotation_opens_again() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    writer.write(batch([entries(1, 1..2, 1, 70_000)])).unwrap();
    writer.store.files.set_faults(DiskFaults { syncs_until_shortage: Some(1), ..Default::default() });
    writer.write(batch([entries(1, 2..3, 1, 40)])).unwrap_err();
    drop((writer, reader));
    assert_eq!(last_index_of(&open_small(dir.path()).2, 1), 1);
}

#[test]
fn the_disk_conforms() {
    let root = tempfile::tempdir().unwrap();
    let next = std::cell::Cell::new(0);
    conformance::conformance(|| {
        next.set(next.get() + 1);
        open_for_node(&root.path().join(next.get().to_string()), LOG_BYTES, RetentionSetting::Off).unwrap()
    });
}

#[test]
fn written_data_survives_reopening() {
    let dir = tempfile::tempdir().unwrap();
    conformance::reopening(|| open_for_node(dir.path(), LOG_BYTES, RetentionSetting::Off).unwrap());
}

#[test]
fn the_directory_is_locked_by_one_node_at_a_time() {
    let dir = tempfile::tempdir().unwrap();
    let (writer, reader, _) = open_small(dir.path());
    let error = open_error(dir.path());
    assert!(matches!(error, StorageError::Locked { .. }), "{error}");
    assert!(error.to_string().contains("another node"), "{error}");
    drop(writer);
    assert!(matches!(open_error(dir.path()), StorageError::Locked { .. }));
    drop(reader);
    open_small(dir.path());
}

/// Releases up to 0.6.0 lock the directory with fs2.
#[test]
fn the_lock_of_a_directory_excludes_that_of_an_earlier_release_both_ways() {
    let dir = tempfile::tempdir().unwrap();
    let opened = open_small(dir.path());
    let earlier = fs::File::options().write(true).open(dir.path().join("LOCK")).unwrap();
    fs2::FileExt::try_lock_exclusive(&earlier).unwrap_err();
    drop(opened);
    fs2::FileExt::try_lock_exclusive(&earlier).unwrap();
    assert!(matches!(open_error(dir.path()), StorageError::Locked { .. }));
}

#[test]
fn a_newer_format_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    drop(open_small(dir.path()));
    fs::write(dir.path().join("FORMAT"), "aioraft data directory, format 99\n").unwrap();
    let error = open_error(dir.path());
    assert!(matches!(error, StorageError::NewerFormat { found: 99, supported: 10, .. }), "{error}");
    for other in [&b"something else"[..], b"aioraft\xa0data directory, format 1", b""] {
        fs::write(dir.path().join("FORMAT"), other).unwrap();
        let error = open_error(dir.path());
        assert!(matches!(error, StorageError::Damaged { .. }), "{error}");
        assert!(error.to_string().contains("should say 'aioraft data directory, format 1', and says \""), "{error}");
    }
    fs::remove_file(dir.path().join("FORMAT")).unwrap();
    assert!(matches!(open_error(dir.path()), StorageError::Damaged { .. }));
}

#[test]
fn r3_the_format_is_raised_and_logged_before_the_write_that_needs_it() {
    let (dir, log) = (tempfile::tempdir().unwrap(), crate::test_log::TestLog::default());
    let _logging = tracing::dispatcher::set_default(&log.dispatch());
    let (mut writer, _reader, _) = open_small(dir.path());
    let write = |indexes, format| batch([GroupWrite { format, ..entries(9, indexes, 1, 10) }]);
    writer.write(write(1..4, 5)).unwrap();
    writer.write(write(4..6, 3)).unwrap();
    writer.store.files.set_faults(DiskFaults { bytes_left: Some(0), ..Default::default() });
    assert!(writer.write(write(6..9, 7)).is_err());
    assert_eq!(fs::read_to_string(dir.path().join("FORMAT")).unwrap(), "aioraft data directory, format 7\n");
    let lines = log.lines("now has format");
    assert_eq!(lines.iter().map(|line| line.field("format")).collect::<Vec<_>>(), [Some("5"), Some("7")]);
}

#[test]
fn only_a_directory_with_earlier_data_warns_of_its_new_format() {
    let log = crate::test_log::TestLog::default();
    let _logging = tracing::dispatcher::set_default(&log.dispatch());
    let format = crate::state::feature_level::OLDEST_PEER + 1;
    for is_reopened in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let mut opened = open_small(dir.path());
        opened.0.write(batch([entries(1, 1..4, 1, 10)])).unwrap();
        if is_reopened {
            drop(opened);
            opened = open_small(dir.path());
        }
        opened.0.write(batch([GroupWrite { format, ..entries(1, 4..6, 1, 10) }])).unwrap();
    }
    let levels = log.lines("now has format").iter().map(|line| line.level).collect::<Vec<_>>();
    assert_eq!(levels, [tracing::Level::INFO, tracing::Level::WARN]);
}

#[test]
fn a_second_group_raises_the_format_so_that_older_builds_refuse_the_directory() {
    let dir = tempfile::tempdir().unwrap();
    let format = || fs::read_to_string(dir.path().join("FORMAT")).unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    writer.write(batch([entries(1, 1..4, 1, 10)])).unwrap();
    assert_eq!(format(), "aioraft data directory, format 1\n");
    writer.write(batch([entries(9, 1..4, 1, 10)])).unwrap();
    assert_eq!(format(), "aioraft data directory, format 2\n");
    writer.write(batch([GroupWrite { group: 9, is_removed: true, ..Default::default() }])).unwrap();
    drop((writer, reader));
    let groups = open(dir.path()).unwrap().groups;
    assert_eq!(groups.into_keys().collect::<Vec<_>>(), [1], "a removed group does not come back");
}

#[test]
fn the_error_names_a_file_in_the_path_of_the_directory() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("data");
    fs::write(&file, "").unwrap();
    for data_dir in [file.clone(), file.join("deeper/still")] {
        match open_error(&data_dir) {
            StorageError::NotADirectory { path } => assert_eq!(path, file),
            error => panic!("{error}"),
        }
    }
}

#[test]
fn a_creation_that_was_interrupted_is_finished() {
    let dir = tempfile::tempdir().unwrap();
    drop(open_small(dir.path()));
    // The order of creation is lock, guard, format, snapshots, log.
    for left in [vec![], vec!["LOCK"], vec!["LOCK", "guard"], vec!["LOCK", "guard", "FORMAT"]] {
        let copy = tempfile::tempdir().unwrap();
        drop(GuardFile::create(&copy.path().join("guard")).unwrap());
        for name in ["LOCK", "guard", "FORMAT"] {
            if !left.contains(&name) {
                let _ = fs::remove_file(copy.path().join(name));
            } else if name != "guard" {
                fs::copy(dir.path().join(name), copy.path().join(name)).unwrap();
            }
        }
        open_small(copy.path());
    }
}

#[test]
fn defect_1_a_failed_fsync_stops_the_log_permanently() {
    for good_syncs in 0..4 {
        let dir = tempfile::tempdir().unwrap();
        let (mut writer, reader, _) = open_small(dir.path());
        write_small(&mut writer, 1..5);
        writer.store.files.set_faults(DiskFaults { syncs_left: Some(good_syncs), ..Default::default() });
        write_small(&mut writer, 5..5 + good_syncs);
        let error = writer.write(batch([entries(1, 5 + good_syncs..6 + good_syncs, 1, 40)])).unwrap_err();
        assert!(matches!(&error, StorageError::Io { operation: "sync", .. }), "{error}");
        // The disk works again, but the log must not continue.
        writer.store.files.set_faults(DiskFaults::default());
        let before = log_contents(dir.path());
        for _ in 0..3 {
            let error = writer.write(batch([entries(1, 5 + good_syncs..6 + good_syncs, 1, 40)])).unwrap_err();
            assert!(matches!(error, StorageError::Failed { .. }), "{error}");
            assert!(matches!(writer.maintain(), Err(StorageError::Failed { .. })));
        }
        assert_eq!(reader.entries(1, 1, 5 + good_syncs, u64::MAX).unwrap().len() as u64, 4 + good_syncs);
        let copy = crash_copy(dir.path());
        drop(writer);
        drop(reader);
        assert!(before == log_contents(dir.path()), "the log was written to after its failure");
        assert!(matches!(open_error(dir.path()), StorageError::Locked { .. }));
        assert!(last_index_of(&open_small(copy.path()).2, 1) >= 4 + good_syncs);
    }
}

#[test]
fn a_full_disk_uses_the_reserved_space_until_log_files_can_be_purged() {
    let dir = tempfile::tempdir().unwrap();
    let options = LogOptions { reserve_bytes: 1 << 20, ..SMALL };
    let (mut writer, _reader, _) = open_with(dir.path(), options).unwrap();
    let has_reserve = || dir.path().join("reserve").exists();
    let files = |writer: &DiskWriter| writer.store.files.span(FileQueue::Append).unwrap();
    writer.maintain().unwrap();
    assert!(!has_reserve(), "a log with only one file has no reserve");
    let mut last = 0;
    while files(&writer).1 < 3 {
        writer.write(batch([entries(1, last + 1..last + 11, 1, 700)])).unwrap();
        writer.maintain().unwrap();
        last += 10;
    }
    assert!(has_reserve() && writer.stats().compaction_requests == 0);

    writer.store.files.set_faults(DiskFaults { bytes_left: Some(0), ..Default::default() });
    writer.write(batch([entries(1, last + 1..last + 2, 1, 700)])).unwrap();
    writer.maintain().unwrap();
    assert!(!has_reserve() && writer.stats().compaction_requests == 1, "{:?}", writer.stats());
    assert_eq!(files(&writer).0, 1, "no file is purged before the log is compacted");
    writer.write(batch([truncated(1, last, 1)])).unwrap();
    writer.maintain().unwrap();
    assert!(files(&writer).0 > 1, "files are purged long before the log reaches its size limit");
    writer.maintain().unwrap();
    assert!(has_reserve(), "there is room again");
}

/// A panic in raft-engine would print a stack trace, as if aioraft had a bug.
#[test]
fn defect_1_a_disk_error_causes_no_panic() {
    thread_local!(static PANICS: std::cell::Cell<u32> = const { std::cell::Cell::new(0) });
    let previous_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        PANICS.set(PANICS.get() + 1);
        previous_hook(info);
    }));
    for faults in [
        DiskFaults { syncs_left: Some(0), ..Default::default() },
        DiskFaults { bytes_left: Some(0), ..Default::default() },
        DiskFaults { bytes_left: Some(64 << 10), ..Default::default() },
    ] {
        let dir = tempfile::tempdir().unwrap();
        let (mut writer, reader, _) = open_small(dir.path());
        writer.store.files.set_faults(faults);
        let failed = (1..).step_by(3).find(|next| writer.write(batch([entries(1, *next..next + 3, 1, 700)])).is_err());
        assert!(failed.is_some());
        drop((writer, reader));
    }
    super::group_tests::fail_purges();
    assert_eq!(PANICS.get(), 0);
}

#[test]
fn a_sync_that_fails_while_closing_does_not_abort() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    write_small(&mut writer, 1..5);
    writer.store.files.set_faults(DiskFaults { syncs_left: Some(0), ..Default::default() });
    drop((writer, reader));
}

#[test]
fn defect_2_a_full_disk_at_any_fill_level_leaves_a_log_that_opens() {
    // With some of these limits, the disk is full when the log changes to another file.
    for level in (0..140_000).step_by(4_999) {
        let dir = tempfile::tempdir().unwrap();
        let (mut writer, reader, _) = open_small(dir.path());
        writer.store.files.set_faults(DiskFaults { bytes_left: Some(level), ..Default::default() });
        let mut next = 1;
        let (error, files) = loop {
            let files = Listing::read(&dir.path().join("log")).unwrap().append.len();
            match writer.write(batch([entries(1, next..next + 3, 1, 700)])) {
                Ok(()) => next += 3,
                Err(error) => break (error, files),
            }
        };
        assert!(matches!(error, StorageError::DiskFull { .. }), "{level}: {error}");
        writer.store.files.set_faults(DiskFaults::default());
        for _ in 0..40 {
            assert!(writer.write(batch([entries(1, next..next + 3, 1, 700)])).is_err());
        }
        // At most one file may be new, the next regular one: on a full disk, raft-engine would begin another file after
        // each failure.
        let after = Listing::read(&dir.path().join("log")).unwrap().append.len();
        assert!(after == files || (after == files + 1 && level / (64 << 10) >= files as u64), "{files}, then {after}");
        let copy = crash_copy(dir.path());
        drop((writer, reader));
        let (_, reader, found) = open_small(copy.path());
        assert!(last_index_of(&found, 1) + 1 >= next, "{level}");
        assert_eq!(reader.entries(1, 1, next, u64::MAX).unwrap_or_default().len() as u64, next - 1);
    }
}

/// A log as a crash leaves it: the guard covers the first batches, but not the last ones.
fn crashed_log(guarded: u64, unguarded: u64) -> (tempfile::TempDir, u64) {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, _reader, _) = open_small(dir.path());
    write_small(&mut writer, 1..guarded + 1);
    write_guard(&mut writer);
    let end = fs::metadata(newest_log_file(dir.path())).unwrap().len().min(writer.store.files.bytes());
    write_small(&mut writer, guarded + 1..guarded + unguarded + 1);
    (crash_copy(dir.path()), end)
}

/// Opens a damaged copy. Either it has all that the guard covers, or it is refused and left unchanged.
fn opens_without_loss(dir: &Path, guarded: u64) -> bool {
    let before = log_contents(dir);
    match open_with(dir, SMALL) {
        Ok((_writer, reader, found)) => {
            let last = last_index_of(&found, 1);
            assert!(last >= guarded, "lost {last}..{guarded} in silence");
            // raft-engine's checksum does not cover a batch's compression type. That damage is found when the batch is
            // read.
            let all = match reader.entries(1, 1, last + 1, u64::MAX) {
                Ok(all) => all,
                Err(error) => {
                    assert!(matches!(error, StorageError::Damaged { .. }), "{error}");
                    return false;
                }
            };
            assert!(all.iter().all(|entry| entry.data == vec![entry.index as u8; 40]));
            true
        }
        Err(error) => {
            assert!(matches!(error, StorageError::LostTail { .. } | StorageError::Damaged { .. }), "{error}");
            // raft-engine may have created its lock and the first file of its other queue. No file is missing or
            // changed.
            let after = log_contents(dir);
            assert!(before.iter().all(|(path, bytes)| after.get(path) == Some(bytes)), "a refused log was changed");
            false
        }
    }
}

#[test]
fn defect_3_a_truncated_tail_is_refused_if_the_guard_covers_it() {
    let (dir, _) = crashed_log(10, 5);
    let intact = fs::read(newest_log_file(dir.path())).unwrap();
    // The file is allocated in advance, so zeros follow its data.
    let end = intact.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    let (mut refused, mut opened) = (0, 0);
    for length in (0..=end).rev().step_by(13) {
        let copy = crash_copy(dir.path());
        fs::write(newest_log_file(copy.path()), &intact[..length]).unwrap();
        match opens_without_loss(copy.path(), 10) {
            true => opened += 1,
            false => refused += 1,
        }
    }
    assert!(refused > 50 && opened > 20, "{refused} refused, {opened} opened");
}

#[test]
fn defect_3_the_refusal_names_the_file_and_what_is_missing() {
    let (dir, _) = crashed_log(10, 0);
    let path = newest_log_file(dir.path());
    let intact = fs::read(&path).unwrap();
    fs::write(&path, &intact[..700]).unwrap();
    for _ in 0..2 {
        match open_error(dir.path()) {
            StorageError::LostTail { file, expected: 12, found } => {
                assert_eq!(file, path);
                assert!(found < 12, "{found}");
            }
            error => panic!("{error}"),
        }
    }
    // The refusals changed nothing: once the truncated file is restored, the log opens.
    fs::write(&path, intact).unwrap();
    assert_eq!(last_index_of(&open_small(dir.path()).2, 1), 10);
}

#[test]
fn defect_3_a_flipped_bit_is_never_a_silent_loss() {
    let (dir, _) = crashed_log(10, 5);
    let intact = fs::read(newest_log_file(dir.path())).unwrap();
    let end = intact.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    for at in (0..end).step_by(7) {
        let copy = crash_copy(dir.path());
        let mut flipped = intact.clone();
        flipped[at] ^= 1 << (at % 8);
        fs::write(newest_log_file(copy.path()), flipped).unwrap();
        opens_without_loss(copy.path(), 10);
    }
}

/// Power loss while a batch is written: its beginning and its end are on the disk, a page between them is not.
#[test]
fn defect_11_a_batch_torn_in_its_middle_is_truncated_if_unacknowledged() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, _reader, _) = open_small(dir.path());
    write_small(&mut writer, 1..6);
    write_guard(&mut writer);
    let begin = writer.store.files.bytes() as usize;
    writer.write(batch([entries(1, 6..9, 1, 4000)])).unwrap();
    let torn = |page: std::ops::Range<usize>, guarded: bool| {
        let copy = crash_copy(dir.path());
        if guarded {
            fs::copy(dir.path().join("guard"), copy.path().join("guard")).unwrap();
        }
        let path = newest_log_file(copy.path());
        let mut bytes = fs::read(&path).unwrap();
        bytes[page].fill(0);
        fs::write(&path, bytes).unwrap();
        copy
    };
    let page = begin + 3000..begin + 7000;
    for _ in 0..2 {
        let copy = torn(page.clone(), false);
        let (mut writer, reader, found) = open_small(copy.path());
        assert_eq!(last_index_of(&found, 1), 5);
        assert_eq!(reader.entries(1, 1, 6, u64::MAX).unwrap().len(), 5);
        // The log continues where it was truncated.
        writer.write(batch([entries(1, 6..8, 2, 40)])).unwrap();
        drop((writer, reader));
        let (_writer, reader, found) = open_small(copy.path());
        assert_eq!(last_index_of(&found, 1), 7);
        assert_eq!(reader.entries(1, 1, 8, u64::MAX).unwrap()[6].term, 2);
    }
    // The same damage to data that the guard covers is not a torn end.
    write_guard(&mut writer);
    let copy = torn(page, true);
    let before = log_contents(copy.path());
    match open_error(copy.path()) {
        StorageError::LostTail { file, .. } => assert_eq!(file, newest_log_file(copy.path())),
        error => panic!("{error}"),
    }
    let after = log_contents(copy.path());
    assert!(before.iter().all(|(path, bytes)| after.get(path) == Some(bytes)), "a refused log was changed");
}

/// The power failed between the creation of a file and its header.
#[test]
fn a_newest_file_without_a_header_can_be_written_and_reopened() {
    for left in [&[][..], &[0; 200], b"RAFT-LOG"] {
        let dir = tempfile::tempdir().unwrap();
        let (mut writer, reader, _) = open_small(dir.path());
        write_small(&mut writer, 1..6);
        drop((writer, reader));
        fs::write(dir.path().join("log").join(file_name(FileQueue::Append, 2)), left).unwrap();
        for last in 6..10 {
            let (mut writer, reader, found) = open_small(dir.path());
            assert_eq!(last_index_of(&found, 1), last - 1);
            assert_eq!(reader.entries(1, 1, last, u64::MAX).unwrap().len() as u64, last - 1);
            write_small(&mut writer, last..last + 1);
            assert_eq!(newest_log_file(dir.path()), dir.path().join("log").join(file_name(FileQueue::Append, 2)));
        }
        // raft-engine has given the file a header of an older version. A torn batch is detected in such a file, too.
        let (mut writer, _reader, _) = open_small(dir.path());
        write_guard(&mut writer);
        let begin = writer.store.files.written_bytes(FileQueue::Append, 2) as usize;
        writer.write(batch([entries(1, 10..13, 1, 4000)])).unwrap();
        let copy = crash_copy(dir.path());
        let mut bytes = fs::read(newest_log_file(copy.path())).unwrap();
        bytes[begin + 3000..begin + 7000].fill(0);
        fs::write(newest_log_file(copy.path()), bytes).unwrap();
        assert_eq!(last_index_of(&open_small(copy.path()).2, 1), 9);
    }
}

#[test]
fn the_error_for_an_unreadable_entry_names_the_entry_and_its_file() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    for index in 1..200 {
        writer.write(WriteBatch { sync: false, ..batch([entries(1, index..index + 1, 1, 1000)]) }).unwrap();
    }
    drop((writer, reader));
    let path = dir.path().join("log").join(file_name(FileQueue::Append, 2));
    let mut bytes = fs::read(&path).unwrap();
    // In the middle of the first batch of this file.
    bytes[500] ^= 1;
    let first = u64::from(bytes[600]);
    fs::write(&path, bytes).unwrap();
    let (_writer, reader, _) = open_small(dir.path());
    match reader.entries(1, 1, 200, u64::MAX) {
        Err(StorageError::Damaged { path: reported, detail }) => {
            assert_eq!(reported, path);
            assert!(detail.starts_with(&format!("entry {first} of group 1 cannot be read (")), "{detail}");
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_log_without_its_guard_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    write_small(&mut writer, 1..5);
    drop((writer, reader));
    fs::remove_file(dir.path().join("guard")).unwrap();
    for _ in 0..2 {
        assert!(matches!(open_error(dir.path()), StorageError::MissingGuard { .. }));
    }
}

#[test]
fn a_guard_without_its_log_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    write_small(&mut writer, 1..5);
    drop((writer, reader));
    fs::remove_dir_all(dir.path().join("log")).unwrap();
    for _ in 0..2 {
        assert!(matches!(open_error(dir.path()), StorageError::LostTail { expected: 6, found: 0, .. }));
    }
}

#[test]
fn the_guard_covers_only_synced_batches() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, _reader, _) = open_small(dir.path());
    write_small(&mut writer, 1..5);
    let synced = writer.store.files.bytes();
    writer.write(WriteBatch { sync: false, ..batch([entries(1, 5..6, 1, 40)]) }).unwrap();
    writer.maintain().unwrap();
    let copy = crash_copy(dir.path());
    let guard = GuardFile::open(&copy.path().join("guard")).unwrap().unwrap().get();
    assert_eq!(guard.sequence, 6);
    // Simulate a power loss: remove the batch that was not synced.
    let path = newest_log_file(copy.path());
    let rewrite = fs::metadata(copy.path().join("log").join(file_name(FileQueue::Rewrite, 1))).unwrap().len();
    let bytes = fs::read(&path).unwrap();
    fs::write(&path, &bytes[..(synced - rewrite) as usize]).unwrap();
    assert_eq!(last_index_of(&open_small(copy.path()).2, 1), 4);
}

#[test]
fn the_guard_is_written_once_a_period() {
    let dir = tempfile::tempdir().unwrap();
    let options = LogOptions { guard_period: Duration::from_secs(3600), ..SMALL };
    let (mut writer, _reader, _) = open_with(dir.path(), options).unwrap();
    assert_eq!(writer.maintain().unwrap(), None);
    write_small(&mut writer, 1..3);
    let wait = writer.maintain().unwrap().unwrap();
    assert!(wait > Duration::from_secs(3000) && wait <= Duration::from_secs(3600), "{wait:?}");
    let on_disk = || GuardFile::open(&dir.path().join("guard")).unwrap().unwrap().get().sequence;
    assert_eq!(on_disk(), 2);
    drop(writer);
    assert_eq!(on_disk(), 4, "after a clean close, the guard covers every batch");
}

#[test]
fn defect_4_a_file_missing_anywhere_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    for index in 1..400 {
        writer.write(WriteBatch { sync: false, ..batch([entries(1, index..index + 1, 1, 1000)]) }).unwrap();
    }
    drop((writer, reader));
    let files = Listing::read(&dir.path().join("log")).unwrap().append;
    assert!(files.len() >= 5, "{files:?}");
    for number in files {
        let copy = crash_copy(dir.path());
        fs::remove_file(copy.path().join("log").join(file_name(FileQueue::Append, number))).unwrap();
        for _ in 0..2 {
            let error = open_error(copy.path());
            assert!(matches!(error, StorageError::Damaged { .. } | StorageError::LostTail { .. }), "{number}: {error}");
        }
    }
}

#[test]
fn defect_4_the_bounds_record_alone_reveals_missing_entries() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    for index in 1..400 {
        writer.write(WriteBatch { sync: false, ..batch([entries(1, index..index + 1, 1, 1000)]) }).unwrap();
    }
    // Write the group's records (among them its bounds: first and last index) to the newest file, as before a purge.
    let mut all = LogBatch::default();
    for (key, value) in
        records::encode_group(1, &GroupState { last_index: 399, terms: vec![first_term_run()], ..Default::default() })
    {
        all.put(1, key, value).unwrap();
    }
    writer.store.write(&mut all, true).unwrap();
    drop((writer, reader));
    // The guard records that the first file was purged.
    let mut guard = GuardFile::open(&dir.path().join("guard")).unwrap().unwrap();
    guard.update(|guard| guard.append_first = 2).unwrap();
    open_small(dir.path());
    fs::remove_file(dir.path().join("log").join(file_name(FileQueue::Append, 1))).unwrap();
    let error = open_error(dir.path());
    assert!(error.to_string().contains("group 1 has entries 1 to 399"), "{error}");
}

fn first_term_run() -> crate::storage::TermRun {
    crate::storage::TermRun { first_index: 1, term: 1 }
}

#[test]
fn defect_4_a_vote_in_a_file_before_the_missing_one_is_not_forgotten() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    let hard_state = Some(HardState { term: 1, vote: 3, commit: 0 });
    writer.write(batch([GroupWrite { group: 1, hard_state, ..Default::default() }])).unwrap();
    for index in 1..200 {
        writer.write(WriteBatch { sync: false, ..batch([entries(1, index..index + 1, 1, 1000)]) }).unwrap();
    }
    // The newest file has all of the group's data except the hard state.
    writer.write(batch([truncated(1, 199, 1)])).unwrap();
    drop((writer, reader));
    assert_eq!(open_small(dir.path()).2.groups[&1].hard_state.vote, 3);
    fs::remove_file(dir.path().join("log").join(file_name(FileQueue::Append, 2))).unwrap();
    assert!(matches!(open_error(dir.path()), StorageError::Damaged { .. }));
}

#[test]
fn defect_4_a_closed_file_that_lost_its_last_batch_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    // Each group has only one batch, so no later batch shows that it is missing.
    for group in 1..200 {
        writer.write(WriteBatch { sync: false, ..batch([entries(group, 1..2, 1, 1000)]) }).unwrap();
    }
    drop((writer, reader));
    let path = dir.path().join("log").join(file_name(FileQueue::Append, 1));
    let mut bytes = fs::read(&path).unwrap();
    let at = bytes.len() - 600;
    bytes[at] ^= 1;
    fs::write(&path, bytes).unwrap();
    match open_error(dir.path()) {
        StorageError::Damaged { path: reported, .. } => assert_eq!(reported, path),
        error => panic!("{error}"),
    }
}

#[test]
fn defect_4_a_closed_file_that_was_truncated_between_two_batches_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    let before_vote = writer.store.files.newest_append_file().1;
    let hard_state = Some(HardState { term: 1, vote: 3, commit: 0 });
    writer.write(batch([GroupWrite { group: 1, hard_state, ..Default::default() }])).unwrap();
    // Each group has only one batch, so no later batch shows that it is missing.
    for group in 2..200 {
        writer.write(WriteBatch { sync: false, ..batch([entries(group, 1..2, 1, 1000)]) }).unwrap();
    }
    drop((writer, reader));
    let path = dir.path().join("log").join(file_name(FileQueue::Append, 1));
    fs::OpenOptions::new().write(true).open(&path).unwrap().set_len(before_vote).unwrap();
    assert!(matches!(view(dir.path()).unwrap().damage[..], [StorageError::Damaged { .. }]));
    match open_error(dir.path()) {
        StorageError::Damaged { path: reported, .. } => assert_eq!(reported, path),
        error => panic!("{error}"),
    }
}

#[test]
fn defect_5_a_gap_is_refused_before_the_write_and_the_log_opens() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    write_small(&mut writer, 1..5);
    let before = log_contents(dir.path());
    assert!(matches!(writer.write(batch([entries(1, 6..7, 1, 40)])), Err(StorageError::Gap { .. })));
    assert!(before == log_contents(dir.path()));
    drop((writer, reader));
    assert_eq!(last_index_of(&open_small(dir.path()).2, 1), 4);
}

#[test]
fn defect_6_new_directory_entries_are_made_durable() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("a").join("b");
    directory::SYNCED.take();
    open_small(&dir);
    let synced = directory::SYNCED.take();
    for path in [root.path(), &root.path().join("a"), &dir] {
        assert!(synced.iter().any(|synced| synced == path), "{} was not synced: {synced:?}", path.display());
    }
    // raft-engine creates the first files of the log late, so their directory is synced last.
    assert_eq!(synced.last(), Some(&dir.join("log")));
}

/// After a failed fsync, the page cache has data that the disk lacks.
#[test]
fn opening_the_log_drops_possibly_unsynced_files_from_the_page_cache() {
    let dir = tempfile::tempdir().unwrap();
    open_small(dir.path());
    page_cache::DROPPED.take();
    open_small(dir.path());
    let newest = ["log/0000000000000001.raftlog", "log/0000000000000001.rewrite", "guard"];
    assert_eq!(page_cache::DROPPED.take(), newest.map(|file| dir.path().join(file)));
}

#[test]
fn defect_7_a_log_that_is_compacted_stays_small() {
    assert!(LogOptions::default().purge_threshold_bytes <= 256 << 20);
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    let node_records = vec![(b"identity".to_vec(), b"abc".to_vec())];
    let hard_state = Some(HardState { term: 1, vote: 1, commit: 0 });
    let first = GroupWrite { hard_state, ..entries(2, 1..4, 1, 40) };
    // These records are written only once. They must not keep the first file from being deleted.
    let records = GroupWrite { group: 1, records: vec![(b"conf".to_vec(), b"one".to_vec())], ..Default::default() };
    writer.write(WriteBatch { node_records, ..batch([first, records]) }).unwrap();
    let mut largest = 0;
    for index in (1..6_000).step_by(10) {
        writer.write(WriteBatch { sync: false, ..batch([entries(1, index..index + 10, 1, 400)]) }).unwrap();
        if index > 300 {
            writer.write(WriteBatch { sync: false, ..batch([truncated(1, index - 300, 1)]) }).unwrap();
        }
        writer.maintain().unwrap();
        largest = largest.max(writer.stats().bytes);
    }
    assert!(largest < 640 << 10, "{largest} bytes");
    assert_eq!(reader.entries(1, 5_950, 6_001, u64::MAX).unwrap().len(), 51);
    assert_eq!(reader.entries(2, 1, 4, u64::MAX).unwrap().len(), 3);
    assert_eq!(reader.entries(2, 1, 4, u64::MAX).unwrap()[2].data, vec![3; 40]);
    let copy = crash_copy(dir.path());
    drop((writer, reader));
    for dir in [copy.path(), dir.path()] {
        for _ in 0..2 {
            let (_writer, reader, found) = open_small(dir);
            assert_eq!((found.groups[&1].truncated, last_index_of(&found, 1)), ((5_691, 1), 6_000));
            assert_eq!(found.groups[&2].hard_state.vote, 1);
            assert_eq!(found.node_records[&b"identity".to_vec()], b"abc");
            let all = reader.entries(1, 5_692, 6_001, u64::MAX).unwrap();
            assert_eq!(found.groups[&1].records[&b"conf".to_vec()], b"one");
            assert!(all.iter().all(|entry| entry.data == vec![entry.index as u8; 400]));
            assert_eq!(reader.entries(2, 1, 4, u64::MAX).unwrap()[2].data, vec![3; 40]);
        }
    }
}

/// An idle group is never compacted. Its old entries must not prevent the deletion of log files.
#[test]
fn defect_7_a_hibernating_group_does_not_prevent_purges() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    writer.write(batch([entries(2, 1..41, 1, 40)])).unwrap();
    let mut largest = 0;
    for index in (1..6_000).step_by(10) {
        writer.write(WriteBatch { sync: false, ..batch([entries(1, index..index + 10, 1, 400)]) }).unwrap();
        if index > 300 {
            writer.write(WriteBatch { sync: false, ..batch([truncated(1, index - 300, 1)]) }).unwrap();
        }
        if index == 3_001 {
            writer.write(batch([entries(3, 1..101, 1, 40)])).unwrap();
        }
        writer.maintain().unwrap();
        largest = largest.max(writer.stats().bytes);
    }
    // The log may double before the entries of idle groups are written again.
    assert!(largest < 1 << 20, "{largest} bytes");
    let copy = crash_copy(dir.path());
    drop((writer, reader));
    for dir in [copy.path(), dir.path()] {
        let (_writer, reader, _) = open_small(dir);
        for (group, last) in [(2, 40), (3, 100)] {
            let all = reader.entries(group, 1, last + 1, u64::MAX).unwrap();
            assert_eq!(all.len() as u64, last);
            assert!(all.iter().all(|entry| entry.data == vec![entry.index as u8; 40]));
        }
    }
}

#[test]
fn defect_7_a_large_group_that_cannot_be_compacted_does_not_prevent_purges() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, ..) = open_small(dir.path());
    writer.write(batch([entries(2, 1..41, 1, 2 << 10)])).unwrap();
    for index in 1..2_000 {
        writer.write(WriteBatch { sync: false, ..batch([entries(1, index..index + 1, 1, 4 << 10)]) }).unwrap();
        if index > 4 {
            writer.write(WriteBatch { sync: false, ..batch([truncated(1, index - 4, 1)]) }).unwrap();
        }
        writer.maintain().unwrap();
    }
    let bytes = writer.stats().bytes;
    assert!(bytes < 4 << 20, "{bytes} bytes");
    assert!(writer.stats().compaction_requests > 0, "the log still requests compaction");
}

#[test]
fn compacted_entries_that_reappear_after_a_purge_are_dropped_again() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    writer.write(batch([entries(2, 1..20, 1, 40)])).unwrap();
    purge_as_earlier_release(&writer);
    writer.write(batch([truncated(2, 19, 1)])).unwrap();
    purge_as_earlier_release(&writer);
    drop((writer, reader));
    let (writer, _reader, found) = open_small(dir.path());
    assert_eq!((found.groups[&2].truncated, last_index_of(&found, 2)), ((19, 1), 19));
    assert_eq!(writer.store.peek(|engine| engine.first_index(2)), None);
}

#[test]
fn a_log_that_is_not_compacted_is_never_rewritten() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    for index in (1..3_000).step_by(10) {
        writer.write(WriteBatch { sync: false, ..batch([entries(1, index..index + 10, 1, 400)]) }).unwrap();
        writer.maintain().unwrap();
    }
    assert_eq!(writer.store.files.span(FileQueue::Append).unwrap().0, 1);
    assert!((1_200_000..1_300_000).contains(&writer.stats().bytes));
    assert_eq!(reader.entries(1, 1, 3_001, u64::MAX).unwrap().len(), 3_000);
}

#[test]
fn a_rewrite_queue_that_lost_its_end_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    writer.write(batch([entries(2, 1..20, 1, 40)])).unwrap();
    purge_as_earlier_release(&writer);
    write_small(&mut writer, 1..2);
    drop((writer, reader));
    let path = dir.path().join("log").join(file_name(FileQueue::Rewrite, 1));
    let intact = fs::read(&path).unwrap();
    assert!(intact.len() > 800, "{} bytes", intact.len());
    for length in [0, 40, 100, intact.len() / 2, intact.len() - 1] {
        let copy = crash_copy(dir.path());
        let path = copy.path().join("log").join(file_name(FileQueue::Rewrite, 1));
        fs::write(path, &intact[..length]).unwrap();
        assert!(matches!(open_error(copy.path()), StorageError::Damaged { .. }), "{length}");
    }
}

#[test]
fn defect_8_one_thread_reads_two_logs_of_the_same_shape() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let logs = [0, 1].map(|term| {
        let (mut writer, reader, _) = open_small(dirs[term as usize].path());
        for index in 1..10 {
            let entry = Entry { index, term: 1 + term, data: vec![term as u8; 20], ..Default::default() };
            let write = GroupWrite { group: 1, entries: [entry].into(), ..Default::default() };
            writer.write(batch([write])).unwrap();
        }
        (writer, reader)
    });
    for index in [1, 5, 9, 5] {
        for (term, (_, reader)) in (1..).zip(&logs) {
            assert_eq!(reader.entries(1, index, index + 1, u64::MAX).unwrap()[0].term, term);
        }
    }
}

#[test]
fn defect_8_a_thread_reads_no_cached_block_after_the_log_was_truncated() {
    let (dir, _) = crashed_log(3, 1);
    let copy = crash_copy(dir.path());
    let path = newest_log_file(copy.path());
    let intact = fs::read(&path).unwrap();
    let end = intact.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    {
        let (_writer, reader, _) = open_small(dir.path());
        assert_eq!(reader.entries(1, 4, 5, u64::MAX).unwrap()[0].term, 1);
    }
    fs::write(&path, &intact[..end - 1]).unwrap();
    let (mut writer, reader, found) = open_small(copy.path());
    assert_eq!(last_index_of(&found, 1), 3);
    writer.write(batch([entries(1, 4..5, 2, 40)])).unwrap();
    assert_eq!(reader.entries(1, 4, 5, u64::MAX).unwrap()[0].term, 2);
}

#[test]
fn defect_8_a_probe_can_share_a_block_with_entries() {
    let stored = StoredEntry::new(Entry { index: 1, data: vec![9; 20], ..Default::default() });
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let logs = [0, 1].map(|probe_position| {
        let (writer, ..) = open_small(dirs[probe_position].path());
        // A purge can rewrite a probe (`block_cache.rs`) into one block with entries. Here the probe is first in the
        // block in one log, and last in the other.
        let mut batch = LogBatch::default();
        for at in 0..2 {
            match at == probe_position {
                true => block_cache::add_probe(&mut batch, block_cache::GROUPS[0]).unwrap(),
                false => batch.add_entries::<Entries>(7, std::slice::from_ref(&stored)).unwrap(),
            }
        }
        writer.store.write(&mut batch, false).unwrap();
        writer
    });
    for writer in &logs {
        let found = writer.store.read(|engine| engine.get_entry::<Entries>(7, 1)).unwrap();
        assert_eq!(found, Some(stored.clone()));
    }
}

#[test]
fn a_crash_after_any_batch_leaves_that_batch() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, _reader, _) = open_small(dir.path());
    let mut copies = Vec::new();
    for index in 1..30 {
        writer.write(batch([entries(1, index..index + 1, index / 5, 900)])).unwrap();
        if index % 7 == 0 {
            writer.maintain().unwrap();
        }
        copies.push((index, crash_copy(dir.path())));
    }
    for (index, copy) in copies {
        // Twice, because the first opening repairs the log.
        for _ in 0..2 {
            let (_writer, reader, found) = open_small(copy.path());
            assert_eq!(last_index_of(&found, 1), index);
            assert_eq!(reader.entries(1, 1, index + 1, u64::MAX).unwrap().len() as u64, index);
        }
    }
}

#[test]
fn a_reader_in_another_thread_follows_the_writer() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    let (send, receive) = std::sync::mpsc::channel::<u64>();
    let reads = std::thread::spawn(move || {
        let mut count = 0;
        for last in receive {
            let low = last.saturating_sub(80).max(1);
            match reader.entries(1, low, last + 1, u64::MAX) {
                Ok(all) => count += u64::from(all.iter().all(|e| e.data == vec![e.index as u8; 400])),
                // The writer may have compacted or replaced the entry.
                Err(error) => assert!(matches!(error, StorageError::Compacted { .. }), "{error}"),
            }
        }
        count
    });
    for index in (1..6_000).step_by(10) {
        writer.write(WriteBatch { sync: false, ..batch([entries(1, index..index + 10, 1, 400)]) }).unwrap();
        if index > 300 {
            writer.write(WriteBatch { sync: false, ..batch([truncated(1, index - 300, 1)]) }).unwrap();
        }
        writer.maintain().unwrap();
        send.send(index + 9).unwrap();
    }
    drop(send);
    assert!(reads.join().unwrap() > 0);
}

#[test]
fn defect_13_replaced_entries_stay_gone_when_their_replacements_are_compacted() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, _, _) = open_with(dir.path(), SMALL).unwrap();
    writer.write(batch([entries(1, 1..6, 1, 20)])).unwrap();
    purge_as_earlier_release(&writer);
    let hard_state = HardState { term: 2, vote: 3, commit: 3 };
    writer.write(batch([GroupWrite { hard_state: Some(hard_state.clone()), ..entries(1, 3..4, 2, 20) }])).unwrap();
    writer.write(batch([with_snapshot_record(truncated(1, 3, 2))])).unwrap();
    drop(writer);

    let (writer, reader, first) = open_with(dir.path(), SMALL).unwrap();
    assert_eq!((last_index_of(&first, 1), &first.groups[&1].hard_state), (3, &hard_state));
    assert!(reader.entries(1, 4, 5, u64::MAX).is_err());
    assert_eq!(writer.store.peek(|engine| engine.last_index(1)), None, "they would keep their file from a purge");
    drop((writer, reader));

    let (mut writer, _, second) = open_with(dir.path(), SMALL).unwrap();
    assert_eq!(second.groups, first.groups);
    let next = entries(1, 4..5, 2, 30);
    writer.write(batch([next.clone()])).unwrap();
    drop(writer);
    let (_writer, reader, found) = open_with(dir.path(), SMALL).unwrap();
    assert_eq!((last_index_of(&found, 1), reader.entries(1, 4, 5, u64::MAX).unwrap()), (4, next.entries.to_vec()));
}

#[derive(Clone, Debug)]
enum Step {
    Append { group: u64, back: u64, count: u64, term: u64, bytes: usize, sync: bool },
    Compact { group: u64, keep: u64 },
    Snapshot { group: u64, ahead: u64 },
    HardState { group: u64, term: u64 },
    Maintain,
    LegacyPurge,
    Reopen,
    Crash,
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (1..4u64, 0..4u64, 1..40u64, 0..2u64, prop_oneof![Just(20usize), Just(600)], any::<bool>())
            .prop_map(|(group, back, count, term, bytes, sync)| Step::Append { group, back, count, term, bytes, sync }),
        3 => (1..4u64, 0..50u64).prop_map(|(group, keep)| Step::Compact { group, keep }),
        1 => (1..4u64, 0..20u64).prop_map(|(group, ahead)| Step::Snapshot { group, ahead }),
        1 => (1..4u64, 0..9u64).prop_map(|(group, term)| Step::HardState { group, term }),
        3 => Just(Step::Maintain),
        1 => Just(Step::LegacyPurge),
        1 => Just(Step::Reopen),
        1 => Just(Step::Crash),
    ]
}

/// Adds a snapshot's record to a truncation: one atomic write must contain both (rule D1).
fn with_snapshot_record(write: GroupWrite) -> GroupWrite {
    let record = format!("{:?}", write.truncated).into_bytes();
    GroupWrite { records: vec![(b"snapshot".to_vec(), record)], ..write }
}

/// The batch that a step writes to a log in this state.
fn batch_for(step: &Step, groups: &BTreeMap<GroupId, GroupState>) -> Option<WriteBatch> {
    let state = |group: &u64| groups.get(group).cloned().unwrap_or_default();
    match step {
        Step::Append { group, back, count, term, bytes, sync } => {
            let state = state(group);
            let first = (state.last_index + 1).saturating_sub(*back).max(state.truncated.0 + 1);
            let term = state.term(first - 1).unwrap_or(1).max(state.truncated.1) + term;
            Some(WriteBatch { sync: *sync, ..batch([entries(*group, first..first + count, term, *bytes)]) })
        }
        Step::Compact { group, keep } => {
            let state = state(group);
            let index = state.last_index.saturating_sub(*keep).max(state.truncated.0);
            Some(batch([with_snapshot_record(truncated(*group, index, state.term(index)?))]))
        }
        Step::Snapshot { group, ahead } => {
            let state = state(group);
            let term = state.term(state.last_index)? + 1;
            // After the log's end, or in its middle with another term.
            let index = (state.last_index + ahead + 1).saturating_sub(10).max(state.truncated.0 + 1);
            let hard_state = Some(HardState { term, vote: 2, commit: index });
            Some(batch([GroupWrite { hard_state, ..with_snapshot_record(truncated(*group, index, term)) }]))
        }
        Step::HardState { group, term } => {
            let hard_state = Some(HardState { term: *term, vote: 1, commit: 0 });
            Some(batch([GroupWrite { group: *group, hard_state, ..Default::default() }]))
        }
        Step::Maintain | Step::LegacyPurge | Step::Reopen | Step::Crash => None,
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..Default::default() })]

    #[test]
    fn the_disk_log_equals_the_memory_log_after_any_steps(steps in proptest::collection::vec(any_step(), 1..120)) {
        let options = LogOptions { file_bytes: 8 << 10, purge_threshold_bytes: 32 << 10, ..SMALL };
        let mut dir = tempfile::tempdir().unwrap();
        let mut memory_log = crate::storage::OpenLog::in_memory();
        let mut model: BTreeMap<GroupId, GroupState> = BTreeMap::new();
        let (mut writer, mut reader, _) = open_with(dir.path(), options).unwrap();
        for step in &steps {
            if let Some(batch) = batch_for(step, &model) {
                for write in &batch.groups {
                    model.entry(write.group).or_default().apply(write).unwrap();
                }
                memory_log.writer.write(batch.clone()).unwrap();
                writer.write(batch).unwrap();
            }
            match step {
                Step::Maintain => {
                    writer.maintain().unwrap();
                }
                Step::LegacyPurge => purge_as_earlier_release(&writer),
                Step::Reopen | Step::Crash => {
                    if matches!(step, Step::Crash) {
                        let copy = crash_copy(dir.path());
                        drop((writer, reader));
                        dir = copy;
                    } else {
                        drop((writer, reader));
                    }
                    let (new_writer, new_reader, found) = open_with(dir.path(), options).unwrap();
                    prop_assert_eq!(&found.groups, &model);
                    (writer, reader) = (new_writer, new_reader);
                }
                _ => {}
            }
        }
        for (group, state) in &model {
            let range = (state.truncated.0 + 1, state.last_index + 1);
            prop_assert_eq!(
                reader.entries(*group, range.0, range.1, u64::MAX).unwrap(),
                memory_log.reader.entries(*group, range.0, range.1, u64::MAX).unwrap()
            );
        }
    }
}

/// `cargo test --release --no-default-features storage -- --ignored --nocapture measure`
#[test]
#[ignore = "a measurement"]
fn measure_reading_writing_and_opening() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_with(dir.path(), LogOptions::default()).unwrap();
    let start = std::time::Instant::now();
    for first in (1..100_000).step_by(256) {
        writer.write(batch([entries(1, first..first + 256, 1, 64)])).unwrap();
    }
    println!("write in batches of 256, synced: {:?} an entry", start.elapsed() / 100_000);
    for max_bytes in [u64::MAX, 64 << 10, 0] {
        let start = std::time::Instant::now();
        let mut next = 1;
        while next < 100_001 {
            next += reader.entries(1, next, 100_001, max_bytes).unwrap().len() as u64;
        }
        println!("read 100k entries, {max_bytes} bytes at once: {:?} an entry", start.elapsed() / 100_000);
    }
    for index in 100_097..105_097 {
        writer.write(WriteBatch { sync: false, ..batch([entries(1, index..index + 1, 1, 64)]) }).unwrap();
    }
    let start = std::time::Instant::now();
    reader.entries(1, 100_097, 105_097, u64::MAX).unwrap();
    println!("read 5k entries written one by one: {:?} an entry", start.elapsed() / 5_000);
    let start = std::time::Instant::now();
    for index in 105_097..107_097 {
        writer.write(batch([entries(1, index..index + 1, 1, 64)])).unwrap();
    }
    println!("write one by one, synced: {:?} an entry", start.elapsed() / 2_000);
    for first in (107_097..1_000_000).step_by(256) {
        writer.write(WriteBatch { sync: false, ..batch([entries(1, first..first + 256, 1, 64)]) }).unwrap();
    }
    println!("{:?}", writer.stats());
    drop((writer, reader));
    let start = std::time::Instant::now();
    let (_writer, _reader, found) = open_with(dir.path(), LogOptions::default()).unwrap();
    println!("open a log of {} entries: {:?}", last_index_of(&found, 1), start.elapsed());
    let status = fs::read_to_string("/proc/self/status").unwrap();
    println!("{}", status.lines().find(|line| line.starts_with("VmRSS")).unwrap());
}
