//! The log on disk with many groups: how much it reads, copies and keeps.

use super::directory::file_name;
use super::faults::DiskFaults;
use super::tests::{SMALL, crash_copy, open_small, purge_as_earlier_release};
use super::*;
use crate::storage::conformance::{batch, entries, truncated};
use crate::storage::{GroupWrite, LogReader, LogWriter, WriteBatch};

const GROUPS: std::ops::Range<GroupId> = 1..101;

fn write(writer: &mut DiskWriter, groups: impl IntoIterator<Item = GroupWrite>) {
    writer.write(WriteBatch { sync: false, ..batch(groups) }).unwrap();
}

/// An entry whose bytes differ from those of other groups.
fn entry_of(group: GroupId, index: u64) -> GroupWrite {
    entries(group, index..index + 1, group, 200)
}

fn assert_has(reader: &dyn LogReader, group: GroupId, last: u64) {
    let expected = entries(group, 1..last + 1, group, 200).entries.to_vec();
    assert_eq!(reader.entries(group, 1, last + 1, u64::MAX).unwrap(), expected);
}

/// Writes an entry that is compacted at once.
fn write_garbage(writer: &mut DiskWriter, index: u64, bytes: usize) {
    write(writer, [entries(999, index..index + 1, 1, bytes), truncated(999, index, 1)]);
}

/// The bytes that this thread reads and writes during `work`.
#[cfg(target_os = "linux")]
fn io_bytes(work: impl FnOnce()) -> (u64, u64) {
    let counters = || {
        let text = fs::read_to_string("/proc/thread-self/io").unwrap();
        ["rchar: ", "wchar: "]
            .map(|name| text.lines().find_map(|it| it.strip_prefix(name)?.parse::<u64>().ok()).unwrap())
    };
    let before = counters();
    work();
    let after = counters();
    (after[0] - before[0], after[1] - before[1])
}

#[test]
#[cfg(target_os = "linux")]
fn defect_12_groups_that_share_batches_read_only_their_own_entries() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    for index in 1..=20 {
        // The main log has some blocks to itself.
        let shared = if index % 3 == 0 { 2 } else { 1 };
        write(&mut writer, (1..shared).map(|group| entry_of(group, index)));
        write(&mut writer, (shared..GROUPS.end).map(|group| entry_of(group, index)));
    }
    let (bytes, copy) = (writer.stats().bytes, crash_copy(dir.path()));
    let read_all = |reader: &dyn LogReader| GROUPS.for_each(|group| assert_has(reader, group, 20));
    assert!(io_bytes(|| read_all(&reader)).0 < bytes);
    assert!(io_bytes(|| read_all(view(copy.path()).unwrap().log.unwrap().reader.as_ref())).0 < 4 * bytes);
    assert!(io_bytes(|| read_all(&open_small(copy.path()).1)).0 < 4 * bytes);
    for (group, max_bytes, count) in [(1, 0, 1), (2, 0, 1), (1, 2100, 10), (2, 2100, 10)] {
        assert_eq!(reader.entries(group, 2, 21, max_bytes).unwrap().len(), count);
    }
    assert_eq!(reader.bytes(2, 3, 13), 10 * 208);
}

#[test]
fn defect_12_damage_to_a_shared_batch_is_found_before_and_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    write(&mut writer, [entry_of(2, 1), entry_of(3, 1)]);
    (1..30).for_each(|index| write_garbage(&mut writer, index, 20_000));
    let path = dir.path().join("log").join(file_name(FileQueue::Append, 1));
    let mut bytes = fs::read(&path).unwrap();
    let at = bytes.windows(200).position(|window| window == [1; 200]).unwrap();
    bytes[at + 100] ^= 2;
    fs::write(&path, bytes).unwrap();
    let copy = crash_copy(dir.path());
    for reader in [&reader, &open_small(copy.path()).1] {
        assert!(matches!(reader.entries(2, 1, 2, u64::MAX), Err(StorageError::Damaged { .. })));
    }
    // A purge neither drops the entry nor tries for ever.
    assert!((0..5).any(|_| writer.maintain().unwrap() != Some(Duration::ZERO)) && path.exists());
    write(&mut writer, [truncated(2, 1, 2)]);
    writer.maintain().unwrap();
    assert!(!path.exists());
    assert_has(&reader, 3, 1);
}

#[test]
#[cfg(target_os = "linux")]
fn p4_many_small_groups_move_in_short_steps_and_a_crash_between_them_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, ..) = open_small(dir.path());
    (1..=5).for_each(|index| write(&mut writer, GROUPS.map(|group| entry_of(group, index))));
    writer.maintain().unwrap();
    let (mut steps, mut all_read) = (0, 0);
    for index in 1..1000 {
        write_garbage(&mut writer, index, 1000);
        let (mut has_stepped, bytes_before) = (false, writer.stats().bytes);
        let (read, _) = io_bytes(|| has_stepped = writer.maintain().unwrap() == Some(Duration::ZERO));
        // The thread's own count would include the zeros ahead of the log, which do not grow with the groups.
        let written = writer.stats().bytes.saturating_sub(bytes_before);
        assert!(read.max(written) < SMALL.purge_threshold_bytes / 16, "{read} and {written} bytes in one step");
        assert!(writer.stats().bytes < SMALL.purge_threshold_bytes * 5 / 2);
        (steps, all_read) = (steps + u64::from(has_stepped), all_read + read);
        if has_stepped && steps % 10 == 0 {
            let copy = crash_copy(dir.path());
            let (_writer, reader, _) = open_small(copy.path());
            GROUPS.for_each(|group| assert_has(&reader, group, 5));
        }
    }
    assert!(steps > 50 && all_read < 1000 * 1000, "{steps} steps have read {all_read} bytes");
}

#[test]
#[cfg(target_os = "linux")]
fn zeros_are_written_ahead_of_small_batches_only_and_a_crash_among_them_loses_nothing() {
    for (entry_bytes, count, has_zeros) in [(1000, 500, true), (100_000, 10, false)] {
        let dir = tempfile::tempdir().unwrap();
        let (mut writer, ..) = open_with(dir.path(), LogOptions { file_bytes: 4 << 20, ..SMALL }).unwrap();
        let append = |index| write(&mut writer, [entries(1, index..index + 1, 1, entry_bytes)]);
        let (_, written) = io_bytes(|| (1..=count).for_each(append));
        assert_eq!(written > writer.stats().bytes * 3 / 2, has_zeros, "{written} bytes");

        let copy = crash_copy(dir.path());
        let (_writer, reader, _) = open_small(copy.path());
        let expected = entries(1, 1..count + 1, 1, entry_bytes).entries.to_vec();
        assert_eq!(reader.entries(1, 1, count + 1, u64::MAX).unwrap(), expected);
    }
}

#[test]
fn defect_7_a_removed_group_leaves_nothing_in_memory_and_never_returns() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, ..) = open_small(dir.path());
    write(&mut writer, (1..10).map(|group| entry_of(group, 1)));
    purge_as_earlier_release(&writer);
    write(&mut writer, (2..10).map(|group| GroupWrite { group, is_removed: true, ..Default::default() }));
    for index in 1..30 {
        write_garbage(&mut writer, index, 20_000);
        writer.maintain().unwrap();
        let copy = crash_copy(dir.path());
        let (_writer, reader, found) = open_small(copy.path());
        assert!(found.groups.keys().eq(&[1, 999]));
        assert_has(&reader, 1, 1);
    }
    assert!(writer.store.files.span(FileQueue::Rewrite).unwrap().0 > 1, "nothing was purged");
    assert_eq!(writer.store.peek(Engine::raft_groups).iter().filter(|group| **group <= MAX_GROUP).count(), 2);
    assert_eq!(writer.store.files.places().read().extent(2), None);
}

/// Fails each sync of a purge in turn.
pub(super) fn fail_purges() {
    for syncs in 0.. {
        let dir = tempfile::tempdir().unwrap();
        let (mut writer, ..) = open_small(dir.path());
        write(&mut writer, [entry_of(2, 1)]);
        (1..16).for_each(|index| write_garbage(&mut writer, index, 20_000));
        writer.store.files.set_faults(DiskFaults { syncs_left: Some(syncs), ..Default::default() });
        let outcome = writer.maintain();
        assert_has(&open_small(crash_copy(dir.path()).path()).1, 2, 1);
        match outcome {
            Ok(_) => return assert!(syncs > 2),
            Err(error) => assert!(error.to_string().contains("sync"), "{error}"),
        }
    }
}
