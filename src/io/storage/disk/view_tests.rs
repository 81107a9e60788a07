//! Reading a data directory changes nothing, and finds the damage that opening it would find.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::directory::file_name;
use super::tests::{SMALL, crash_copy, newest_log_file, open_small, write_small};
use super::*;
use crate::storage::conformance::{batch, entries, truncated};
use crate::storage::{LogReader, LogWriter, WriteBatch};

/// Every file and directory, with its modification time and its bytes.
fn read_tree(dir: &Path) -> BTreeMap<PathBuf, (SystemTime, Vec<u8>)> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let modified = path.metadata().unwrap().modified().unwrap();
        if path.is_dir() {
            found.extend(read_tree(&path));
            found.insert(path, (modified, Vec::new()));
        } else {
            let bytes = fs::read(&path).unwrap();
            found.insert(path, (modified, bytes));
        }
    }
    found
}

/// Reads the directory, and checks that nothing in it has changed.
fn view_unchanged(dir: &Path) -> Result<DirectoryView, StorageError> {
    let before = read_tree(dir);
    let view = view(dir);
    assert!(before == read_tree(dir), "{} was changed by looking at it", dir.display());
    view
}

/// The view of an undamaged log. Checks that it equals the state that opening the log returns.
fn view_matching_open(dir: &Path) -> DirectoryView {
    let view = view_unchanged(dir).unwrap();
    assert!(view.damage.is_empty(), "{:?}", view.damage);
    let copy = crash_copy(dir);
    let (_, reader, found) = open_with(copy.path(), SMALL).unwrap();
    let log = view.log.as_ref().unwrap();
    assert_eq!((&log.groups, &log.node_records, log.sequence), (&found.groups, &found.node_records, found.sequence));
    for (group, state) in &found.groups {
        let (low, high) = (state.truncated.0 + 1, state.last_index + 1);
        let read = |reader: &dyn LogReader| reader.entries(*group, low, high, u64::MAX).unwrap();
        assert_eq!(read(log.reader.as_ref()), read(&reader));
    }
    view
}

/// A log that was compacted and purged, so that both of raft-engine's file queues (append and rewrite) have data.
fn purged_log(dir: &Path) -> (DiskWriter, DiskReader) {
    let (mut writer, reader, _) = open_small(dir);
    let record = vec![(b"node".to_vec(), b"its record".to_vec())];
    writer.write(WriteBatch { node_records: record, sync: true, ..Default::default() }).unwrap();
    writer.write(batch([truncated(2, 1, 1), entries(2, 2..9, 1, 40)])).unwrap();
    for next in (1..2000).step_by(5) {
        let mut group = entries(1, next..next + 5, next / 100, 400);
        group.truncated = (next > 500 && next % 100 == 1).then(|| (next - 300, (next - 301) / 100));
        writer.write(batch([group])).unwrap();
        while writer.maintain().unwrap().is_some_and(|delay| delay.is_zero()) {}
    }
    assert!(writer.store.files.span(FileQueue::Append).unwrap().0 > 1, "nothing was purged");
    super::tests::purge_as_earlier_release(&writer);
    (9..30).for_each(|index| writer.write(batch([entries(2, index..index + 1, 1, 8000)])).unwrap());
    (writer, reader)
}

#[test]
fn a_view_shows_what_a_node_would_find_and_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (writer, reader) = purged_log(dir.path());
    // The directory as a killed node leaves it. Its log has preallocated space at the end, which raft-engine truncates
    // when it opens the log.
    let killed = crash_copy(dir.path());
    let view = view_matching_open(killed.path());
    assert!(!view.is_locked && view.is_still_valid(killed.path()).unwrap());
    assert_eq!(view.format, Some(2), "a log with more than one group has format 2");
    let (guarded, found) = (view.guard.unwrap().sequence, view.log.unwrap().sequence);
    assert!(0 < guarded && guarded <= found, "{guarded} of {found}");
    drop((writer, reader));
    view_matching_open(dir.path());
}

#[test]
fn an_unacknowledged_torn_end_is_no_damage() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    write_small(&mut writer, 1..5);
    let guard = fs::read(dir.path().join("guard")).unwrap();
    write_small(&mut writer, 5..9);
    let copy = crash_copy(dir.path());
    drop((writer, reader));
    fs::write(copy.path().join("guard"), guard).unwrap();
    let path = newest_log_file(copy.path());
    let mut bytes = fs::read(&path).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    bytes[end - 20] ^= 1;
    fs::write(&path, bytes).unwrap();
    let log = view_matching_open(copy.path()).log.unwrap();
    assert_eq!(log.groups[&1].last_index, 7);
}

#[cfg(target_os = "linux")]
#[test]
fn a_view_of_a_killed_nodes_log_leaves_no_files_open() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, _reader, _) = open_small(dir.path());
    write_small(&mut writer, 1..5);
    let copy = crash_copy(dir.path());
    drop(view_unchanged(copy.path()).unwrap());
    let open = fs::read_dir("/proc/self/fd").unwrap().filter_map(|file| fs::read_link(file.ok()?.path()).ok());
    assert_eq!(open.filter(|path| path.starts_with(copy.path())).collect::<Vec<_>>(), Vec::<PathBuf>::new());
}

#[test]
fn a_log_in_use_is_shown_up_to_its_last_write() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    write_small(&mut writer, 1..50);
    let view = view_unchanged(dir.path()).unwrap();
    assert!(view.is_locked && view.damage.is_empty(), "{:?}", view.damage);
    let log = view.log.as_ref().unwrap();
    assert_eq!(log.groups[&1].last_index, 49);
    write_small(&mut writer, 50..60);
    assert!(view.is_still_valid(dir.path()).unwrap(), "the view stays valid while the log grows");
    assert_eq!(log.reader.entries(1, 1, 50, u64::MAX).unwrap().len(), 49);
    drop((writer, reader));
    assert!(!view.is_still_valid(dir.path()).unwrap(), "the view is invalid once the node has ended");
}

#[test]
fn a_view_becomes_invalid_when_the_list_of_files_changes() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader) = purged_log(dir.path());
    let view = view_unchanged(dir.path()).unwrap();
    let last = view.log.as_ref().unwrap().groups[&1].last_index;
    for next in last + 1..last + 200 {
        writer.write(batch([entries(1, next..next + 1, 900, 400)])).unwrap();
    }
    assert!(!view.is_still_valid(dir.path()).unwrap());
    drop((writer, reader));
}

#[test]
fn a_file_that_becomes_shorter_while_it_is_read_is_read_again() {
    let shortened = std::io::Cursor::new([0; 8]);
    let cause = super::torn_batch::find_first_torn_in(shortened, 4096, 0).unwrap_err();
    let error = |cause| crate::storage::file_error::io(std::path::Path::new("log"), "read", cause);
    assert!(error(cause).may_be_a_race());
    assert!(!error(std::io::ErrorKind::PermissionDenied.into()).may_be_a_race());
}

#[cfg(unix)] // on Windows, the reclaimer truncates no file
#[test]
fn reading_entries_of_a_file_that_the_node_has_freed_is_a_race() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, _reader, _) = open_small(dir.path());
    write_small(&mut writer, 1..50);
    let view = view(dir.path()).unwrap();
    for next in (50..2000).step_by(5) {
        let mut group = entries(1, next..next + 5, 1, 400);
        group.truncated = Some((next - 1, 1));
        writer.write(batch([group])).unwrap();
        while writer.maintain().unwrap().is_some_and(|delay| delay.is_zero()) {}
    }
    assert!(writer.store.files.span(FileQueue::Append).unwrap().0 > 1, "nothing was purged");

    let error = view.log.as_ref().unwrap().reader.entries(1, 1, 50, u64::MAX).unwrap_err();
    assert!(error.may_be_a_race(), "{error}");
    assert!(!view.is_still_valid(dir.path()).unwrap());
}

#[test]
fn a_newest_file_that_is_shortened_during_recovery_is_a_race_and_no_torn_end() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    write_small(&mut writer, 1..50);
    drop((writer, reader));
    let (log, path) = (dir.path().join("log"), newest_log_file(dir.path()));
    let listing = Listing::read(&log).unwrap();
    let bytes = fs::metadata(&path).unwrap().len();

    // raft-engine sees the size from before the truncation.
    let files = LogFiles::read_only(&log, Guard::default());
    files.truncate_before_opening(FileQueue::Append, *listing.append.last().unwrap(), bytes);
    fs::File::options().write(true).open(&path).unwrap().set_len(bytes / 2).unwrap();
    let error = super::view::recover_read_only(&log, &listing, files, None).err().unwrap();
    assert!(error.may_be_a_race(), "{error}");
}

#[test]
fn a_busy_log_is_never_reported_as_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    let data_dir = dir.path().to_path_buf();
    let stop = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let is_stopped = stop.clone();
    let viewer = std::thread::spawn(move || {
        let (mut valid_views, mut highest) = (0, 0);
        while !is_stopped.load(std::sync::atomic::Ordering::Acquire) || valid_views == 0 {
            let view = match view(&data_dir) {
                Ok(view) => view,
                Err(error) if error.may_be_a_race() => continue,
                Err(error) => panic!("{error}"),
            };
            if !view.is_still_valid(&data_dir).unwrap() {
                continue;
            }
            assert!(view.damage.is_empty(), "{:?}", view.damage);
            let Some(log) = view.log else { continue };
            let last = log.groups.get(&1).map_or(0, |state| state.last_index);
            assert!(last >= highest, "{last} after {highest}");
            (valid_views, highest) = (valid_views + 1, last);
        }
        valid_views
    });
    for next in (1..6000).step_by(5) {
        let mut group = entries(1, next..next + 5, 1, 400);
        group.truncated = (next > 500 && next % 100 == 1).then(|| (next - 300, 1));
        writer.write(batch([group])).unwrap();
        while writer.maintain().unwrap().is_some_and(|delay| delay.is_zero()) {}
    }
    assert!(writer.store.files.span(FileQueue::Append).unwrap().0 > 1, "nothing was purged");
    stop.store(true, std::sync::atomic::Ordering::Release);
    assert!(viewer.join().unwrap() > 0);
    drop((writer, reader));
}

#[test]
fn a_view_does_not_keep_a_node_from_starting() {
    let dir = tempfile::tempdir().unwrap();
    drop(open_small(dir.path()));
    // A view calls `is_locked`, which holds a shared lock for a moment. The test holds such a lock in its place.
    let shared_lock = fs::File::open(dir.path().join("LOCK")).unwrap();
    shared_lock.lock_shared().unwrap();
    assert!(!directory::is_locked(dir.path()).unwrap(), "the shared lock of a view does not count as a node");
    let data_dir = dir.path().to_path_buf();
    let node = std::thread::spawn(move || drop(open_small(&data_dir)));
    drop(shared_lock);
    node.join().unwrap();
}

/// A kind of damage: its description, and a function that causes it in a data directory.
type Corruption = (&'static str, fn(&Path));

fn flip(path: &Path, at: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at] ^= 1;
    fs::write(path, bytes).unwrap();
}

#[test]
fn damage_is_reported_as_by_the_node() {
    let dir = tempfile::tempdir().unwrap();
    drop(purged_log(dir.path()));
    let first = |dir: &Path| {
        let listing = Listing::read(&dir.join("log")).unwrap();
        dir.join("log").join(file_name(FileQueue::Append, *listing.append.first().unwrap()))
    };
    assert_ne!(first(dir.path()), newest_log_file(dir.path()));
    let corruptions: [Corruption; 10] = [
        ("no guard", |dir| fs::remove_file(dir.join("guard")).unwrap()),
        ("an unreadable guard", |dir| fs::write(dir.join("guard"), [0; 8192]).unwrap()),
        ("no format", |dir| fs::remove_file(dir.join("FORMAT")).unwrap()),
        ("another format", |dir| fs::write(dir.join("FORMAT"), "something").unwrap()),
        ("a newer format", |dir| fs::write(dir.join("FORMAT"), "aioraft data directory, format 99\n").unwrap()),
        ("a flipped bit in a header", |dir| flip(&newest_log_file(dir), 60)),
        ("no newest file", |dir| fs::remove_file(newest_log_file(dir)).unwrap()),
        ("no log", |dir| fs::remove_dir_all(dir.join("log")).unwrap()),
        ("a short newest file", |dir| {
            let file = fs::File::options().write(true).open(newest_log_file(dir)).unwrap();
            file.set_len(100).unwrap();
        }),
        ("a short older file", |dir| {
            let listing = Listing::read(&dir.join("log")).unwrap();
            let path = dir.join("log").join(file_name(FileQueue::Append, *listing.append.first().unwrap()));
            fs::File::options().write(true).open(path).unwrap().set_len(20_000).unwrap();
        }),
    ];
    for (what, corrupt) in corruptions {
        let copy = crash_copy(dir.path());
        corrupt(copy.path());
        let shown = match view_unchanged(copy.path()) {
            Ok(view) => view.damage.first().map(ToString::to_string),
            Err(error) => Some(error.to_string()),
        };
        let refused = open_with(copy.path(), SMALL).err().map(|error| error.to_string());
        assert!(refused.is_some(), "{what}");
        assert_eq!(shown, refused, "{what}");
    }
}

#[test]
fn what_a_damaged_log_still_holds_is_shown() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    write_small(&mut writer, 1..9);
    drop((writer, reader));
    let path = newest_log_file(dir.path());
    let bytes = fs::metadata(&path).unwrap().len();
    fs::File::options().write(true).open(&path).unwrap().set_len(bytes - 5).unwrap();
    let view = view_unchanged(dir.path()).unwrap();
    assert!(matches!(view.damage.as_slice(), [StorageError::LostTail { .. }]), "{:?}", view.damage);
    let log = view.log.unwrap();
    assert_eq!(log.groups[&1].last_index, 7);
    assert_eq!(log.reader.entries(1, 1, 8, u64::MAX).unwrap().len(), 7);
}

#[test]
fn a_new_data_directory_has_an_empty_view_and_other_paths_are_refused() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("data");
    fs::create_dir(&dir).unwrap();
    fs::write(root.path().join("file"), "").unwrap();
    for no_directory in [dir.clone(), root.path().join("missing"), root.path().join("file"), root.path().join("file/x")]
    {
        let error = view_error(root.path(), &no_directory);
        assert!(matches!(error, StorageError::NotADataDirectory { .. }), "{error}");
    }
    // The state if a node is killed after the first step of its first start.
    fs::write(dir.join("LOCK"), "").unwrap();
    let view = view_unchanged(&dir).unwrap();
    assert!(view.damage.is_empty() && view.log.is_none() && view.format.is_none() && view.guard.is_none());
}

fn view_error(root: &Path, dir: &Path) -> StorageError {
    let before = read_tree(root);
    let error = view(dir).err().unwrap();
    assert!(before == read_tree(root));
    error
}
