//! The entries that the log on disk retains after a compaction (rule A1).

use std::fs;
use std::path::Path;
use std::time::SystemTime;

use super::entry_offsets::FileKey;
use super::retention::Retained;
use super::tests::{SMALL, crash_copy};
use super::*;
use crate::storage::conformance::{batch, entries, truncated};
use crate::storage::{GroupWrite, LogReader, LogWriter};

const ENTRY_BYTES: usize = 1000;

fn open_retaining(dir: &Path, retention: Option<Retention>) -> (DiskWriter, DiskReader, Recovered) {
    open_with(dir, LogOptions { retention, ..SMALL }).unwrap()
}

/// Writes these entries of group 1, and compacts all but the last ten after each hundred, as snapshots do.
fn write_and_compact(writer: &mut DiskWriter, indexes: std::ops::Range<u64>) {
    for index in indexes {
        // Compression would hide the size of equal bytes.
        let mut write = entries(1, index..index + 1, 1, 0);
        Arc::make_mut(&mut write.entries)[0].data = noise(index);
        writer.write(crate::storage::WriteBatch { sync: false, ..batch([write]) }).unwrap();
        if index % 100 == 0 {
            writer.write(batch([truncated(1, index - 10, 1)])).unwrap();
        }
        while writer.maintain().unwrap() == Some(Duration::ZERO) {}
    }
}

fn noise(index: u64) -> Vec<u8> {
    let next = |state: &u64| Some(state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
    std::iter::successors(Some(index), next).map(|state| (state >> 56) as u8).take(ENTRY_BYTES).collect()
}

/// Checks that all entries from the first retained one through `last` are as written. Returns the index before them.
fn readable_after(reader: &DiskReader, last: u64) -> u64 {
    let (start, _) = reader.retained_after(1).unwrap();
    let read = reader.entries(1, start + 1, last + 1, u64::MAX).unwrap();
    assert!(
        read.iter().map(|entry| (entry.index, entry.data.clone())).eq((start + 1..=last).map(|it| (it, noise(it))))
    );
    assert!(start == 0 || matches!(reader.entries(1, start, last, 0), Err(StorageError::Compacted { .. })));
    start
}

fn log_files(dir: &Path) -> impl Iterator<Item = std::path::PathBuf> {
    let paths = fs::read_dir(dir.join("log")).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|it| it == "raftlog"))
}

fn log_bytes(dir: &Path) -> u64 {
    log_files(dir).map(|path| path.metadata().unwrap().len()).sum()
}

#[test]
fn retained_entries_survive_purges_and_a_crash_while_raft_sees_them_as_compacted() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_retaining(dir.path(), Some(Retention::UNLIMITED));
    write_and_compact(&mut writer, 1..2001);
    assert_eq!(readable_after(&reader, 2000), 0);

    let copy = crash_copy(dir.path());
    let (_writer, reader, found) = open_retaining(copy.path(), Some(Retention::UNLIMITED));
    assert_eq!(found.groups[&1].truncated, (1990, 1));
    assert_eq!(readable_after(&reader, 2000), 0);
}

#[test]
fn a_log_that_is_opened_without_a_retention_frees_the_retained_entries() {
    let dir = tempfile::tempdir().unwrap();
    write_and_compact(&mut open_retaining(dir.path(), Some(Retention::UNLIMITED)).0, 1..2001);
    let (mut writer, reader, _) = open_retaining(dir.path(), None);
    assert_eq!(reader.retained_after(1), None);
    assert!(matches!(reader.entries(1, 1990, 1991, 0), Err(StorageError::Compacted { first: 1991, .. })));
    write_and_compact(&mut writer, 2001..2201);
    assert!(log_bytes(dir.path()) < 2 * SMALL.purge_threshold_bytes);
    drop((writer, reader));

    let (_writer, reader, _) = open_retaining(dir.path(), Some(Retention::UNLIMITED));
    assert_eq!(readable_after(&reader, 2200), 2190);
}

#[test]
fn the_oldest_entries_go_when_the_limit_of_bytes_or_of_memory_is_reached() {
    let by_bytes = Retention { bytes: 1_000_000, ..Retention::UNLIMITED };
    let by_memory = Retention { memory_bytes: 1000 * 128, ..Retention::UNLIMITED };
    for retention in [by_bytes, by_memory] {
        let dir = tempfile::tempdir().unwrap();
        let (mut writer, reader, _) = open_retaining(dir.path(), Some(retention));
        write_and_compact(&mut writer, 1..4001);
        let start = readable_after(&reader, 4000);
        assert!((700..1300).contains(&(4000 - start)), "{retention:?} retains the entries after {start}");
        assert!(log_bytes(dir.path()) < 1_100_000 + SMALL.purge_threshold_bytes);

        let copy = crash_copy(dir.path());
        assert!(readable_after(&open_retaining(copy.path(), Some(retention)).1, 4000) <= start);
    }
}

#[test]
fn entries_go_when_their_files_are_older_than_the_duration() {
    let dir = tempfile::tempdir().unwrap();
    let retention = Retention { duration: Duration::from_secs(3600), ..Retention::UNLIMITED };
    let (mut writer, reader, _) = open_retaining(dir.path(), Some(retention));
    write_and_compact(&mut writer, 1..1001);
    for path in log_files(dir.path()) {
        let file = fs::File::options().write(true).open(path).unwrap();
        file.set_modified(SystemTime::now() - 2 * retention.duration).unwrap();
    }
    write_and_compact(&mut writer, 1001..2001);
    let start = readable_after(&reader, 2000);
    assert!((900..=1000).contains(&start), "{start}");
}

#[test]
fn retained_files_yield_to_a_disk_that_fills() {
    let closed = (1..=10).map(|number| (FileKey::new(FileQueue::Append, number), number * 100)).collect::<Vec<_>>();
    let released = |missing_disk_bytes| {
        let retained = Retained { closed: &closed, oldest: closed[1].0, entries: 1, missing_disk_bytes };
        retained.released_files(Retention::UNLIMITED, SystemTime::now(), |_| None).0
    };
    assert_eq!([0, 100, 101, 450, 5000].map(released), [1, 1, 2, 5, 10]);

    let cause = |bytes, memory_bytes| {
        let retained = Retained { closed: &closed, oldest: closed[1].0, entries: 10, missing_disk_bytes: 450 };
        retained
            .released_files(Retention { bytes, memory_bytes, ..Retention::UNLIMITED }, SystemTime::now(), |_| None)
            .1
    };
    use crate::storage::EarlyLoss::{Disk, Memory, Size};
    assert_eq!([cause(900, 1000), cause(200, 1000), cause(900, 128)], [Disk, Size, Memory]);
}

#[test]
fn a_snapshot_from_elsewhere_ends_the_retained_entries() {
    // The first is a repair, whose state does not follow from them. The second leaves a gap after them.
    for (write, start) in
        [(GroupWrite { drops_retained: true, ..truncated(1, 295, 1) }, 295), (truncated(1, 900, 2), 900)]
    {
        let dir = tempfile::tempdir().unwrap();
        let (mut writer, reader, _) = open_retaining(dir.path(), Some(Retention::UNLIMITED));
        write_and_compact(&mut writer, 1..301);
        writer.write(batch([write])).unwrap();
        let copy = crash_copy(dir.path());
        for reader in [reader, open_retaining(copy.path(), Some(Retention::UNLIMITED)).1] {
            assert_eq!(reader.retained_after(1).map(|(index, _)| index), Some(start));
            assert!(matches!(reader.entries(1, start, start + 1, 0), Err(StorageError::Compacted { .. })));
        }
    }
}

#[test]
fn the_record_is_ignored_once_an_earlier_release_has_removed_the_entries() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_retaining(dir.path(), Some(Retention::UNLIMITED));
    write_and_compact(&mut writer, 1..301);
    let mut compaction = raft_engine::LogBatch::default();
    compaction.add_command(1, raft_engine::Command::Compact { index: 291 });
    assert!(writer.store.peek(|engine| engine.write(&mut compaction, true).is_ok()));
    drop((writer, reader));
    assert_eq!(readable_after(&open_retaining(dir.path(), Some(Retention::UNLIMITED)).1, 300), 290);
}
