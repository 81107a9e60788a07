//! Compaction and the installation of snapshots on the real disk (rule D1), with a crash between any two steps.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use prost::Message;
use raft::eraftpb::HardState;

use super::tests::{SMALL, crash_copy, log_contents, newest_log_file, open_small, write_small};
use super::*;
use crate::storage::conformance::{batch, entries, truncated};
use crate::storage::snapshot::{Head, SNAPSHOT_RECORD_KEY, SnapshotFile, SnapshotForm, SnapshotName, snapshot_name};
use crate::storage::{GroupWrite, LogReader, LogWriter, WriteBatch};

/// The batch of an installation, or of a compaction after this node's own snapshot.
fn snapshot_batch(name: &SnapshotName, truncated_at: (u64, u64), hard_state: Option<HardState>) -> WriteBatch {
    let (index, term) = truncated_at;
    let records = vec![(SNAPSHOT_RECORD_KEY.to_vec(), name.encode_to_vec())];
    batch([GroupWrite { hard_state, records, ..truncated(name.group, index, term) }])
}

fn sample_name(index: u64, term: u64) -> SnapshotName {
    SnapshotName { group: 1, index, term, bytes: 1_000, checksum: 7 }
}

/// Entries and terms of group 1.
fn read_all(reader: &DiskReader, state: &GroupState) -> Vec<(u64, u64)> {
    let range = (state.truncated.0 + 1, state.last_index + 1);
    let entries = reader.entries(1, range.0, range.1, u64::MAX).unwrap();
    entries.iter().map(|entry| (entry.index, entry.term)).collect()
}

/// Writes `last` after a log of twenty entries, and simulates a torn write: it truncates that write at every third
/// byte. Each time, the reopened log must be as before the write or as after it.
fn assert_atomic(last: &WriteBatch) -> [GroupState; 2] {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, _reader, _) = open_small(dir.path());
    let hard_state = Some(HardState { term: 4, vote: 2, commit: 10 });
    writer.write(batch([GroupWrite { hard_state, ..entries(1, 1..21, 1, 40) }])).unwrap();
    writer.maintain().unwrap();
    let path = newest_log_file(dir.path());
    let (copy, before) = (crash_copy(dir.path()), fs::read(&path).unwrap());
    writer.write(last.clone()).unwrap();
    let after = fs::read(&path).unwrap();
    let state_of = |dir: &Path| {
        let (_writer, reader, recovered) = open_small(dir);
        let state = recovered.groups[&1].clone();
        let all: Vec<u64> = read_all(&reader, &state).iter().map(|(index, _)| *index).collect();
        assert!(all.iter().copied().eq(state.truncated.0 + 1..state.last_index + 1), "{all:?}");
        state
    };
    let states = [&copy, &crash_copy(dir.path())].map(|dir| state_of(dir.path()));
    assert_ne!(states[0], states[1]);
    let differs = |at: &usize| before.get(*at) != after.get(*at);
    let first = (0..after.len()).find(differs).unwrap();
    let end = (0..after.len()).rfind(differs).unwrap() + 1;
    let mut seen = [0; 2];
    for cut in (first..end).step_by(3).chain([end - 1, end]) {
        let copy = crash_copy(dir.path());
        fs::write(newest_log_file(copy.path()), [&after[..cut], before.get(cut..).unwrap_or_default()].concat())
            .unwrap();
        fs::copy(dir.path().join("guard"), copy.path().join("guard")).unwrap();
        let state = state_of(copy.path());
        let which = states.iter().position(|known| *known == state);
        seen[which.unwrap_or_else(|| panic!("cut at {cut} of {first}..{end}: {state:?}"))] += 1;
        if cut % 5 == 0 {
            assert_eq!(state_of(copy.path()), state, "the state differs when the log is opened again");
        }
    }
    assert!(seen[0] > 20 && seen[1] > 0, "{seen:?}");
    states
}

#[test]
fn d1_an_installation_is_atomic() {
    let name = sample_name(30, 3);
    let hard_state = Some(HardState { term: 4, vote: 2, commit: 30 });
    let [before, after] = assert_atomic(&snapshot_batch(&name, (30, 3), hard_state));
    assert_eq!((snapshot_name(&before).unwrap(), before.hard_state.vote), (None, 2));
    assert_eq!((snapshot_name(&after).unwrap(), after.hard_state.vote), (Some(name), 2));
    assert_eq!((after.truncated, after.last_index, after.hard_state.commit), ((30, 3), 30, 30));
}

#[test]
fn d1_an_installation_that_conflicts_with_the_log_removes_all_entries() {
    // Entry 9 has another term in the snapshot, so the entries after it were never committed.
    let name = sample_name(9, 3);
    let hard_state = Some(HardState { term: 4, vote: 2, commit: 10 });
    let [_, after] = assert_atomic(&snapshot_batch(&name, (9, 3), hard_state));
    assert_eq!((after.truncated, after.last_index, after.terms.len()), ((9, 3), 9, 0));
    assert_eq!((snapshot_name(&after).unwrap(), after.hard_state.vote), (Some(name), 2));
}

#[test]
fn d1_a_compaction_keeps_later_entries_and_records_its_snapshot_atomically() {
    let name = sample_name(15, 1);
    // Five entries before the snapshot stay, for followers that lag a little.
    let [before, after] = assert_atomic(&snapshot_batch(&name, (10, 1), None));
    assert_eq!(snapshot_name(&before).unwrap(), None);
    assert_eq!((after.truncated, after.last_index, after.hard_state.clone()), ((10, 1), 20, before.hard_state));
    assert_eq!(snapshot_name(&after).unwrap(), Some(name));
}

/// A purge frees old files. Earlier releases have copied their live entries to a rewrite file. An installation removes
/// entries by a raft-engine command, which can be in another file than the entries. The entries must not reappear when
/// a purge deletes the file with that command.
#[test]
fn d1_entries_that_an_installation_removed_never_reappear() {
    let hard_state = |commit| Some(HardState { term: 9, vote: 2, commit });
    for appends_after_snapshot in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let (mut writer, mut reader, _) = open_small(dir.path());
        let mut next = 1;
        let mut churn = |writer: &mut DiskWriter, rounds: u64| {
            for _ in 0..rounds {
                let groups = [entries(2, next..next + 10, 1, 4_000), truncated(2, next, 1)];
                writer.write(WriteBatch { sync: false, ..batch(groups) }).unwrap();
                writer.maintain().unwrap();
                next += 10;
            }
        };
        let mut begin = 1;
        for install in 1..4 {
            // Few entries, so that a purge rewrites them.
            let write = GroupWrite { hard_state: hard_state(begin), ..entries(1, begin..begin + 25, install, 40) };
            writer.write(batch([write])).unwrap();
            let first = writer.store.files.span(FileQueue::Append).unwrap().0;
            churn(&mut writer, 20);
            assert!(writer.store.files.span(FileQueue::Append).unwrap().0 > first, "nothing was purged");
            super::tests::purge_as_earlier_release(&writer);
            let rewritten = writer.store.files.span(FileQueue::Rewrite).map(|(_, last)| last);
            assert!(
                writer.store.files.written_bytes(FileQueue::Rewrite, rewritten.unwrap()) > 1_000,
                "the purge rewrote no entries"
            );

            // Install a snapshot that conflicts with the log: its index is in the middle, and its term differs.
            let at = (begin + 12, install + 1);
            let name = sample_name(at.0, at.1);
            writer.write(snapshot_batch(&name, at, hard_state(at.0))).unwrap();
            let mut expected = GroupState {
                hard_state: HardState { term: 9, vote: 2, commit: at.0 },
                truncated: at,
                last_index: at.0,
                records: [(SNAPSHOT_RECORD_KEY.to_vec(), name.encode_to_vec())].into(),
                ..Default::default()
            };
            if appends_after_snapshot {
                writer.write(batch([entries(1, at.0 + 1..at.0 + 4, at.1, 40)])).unwrap();
                expected.last_index += 3;
                expected.terms.push(crate::storage::TermRun { first_index: at.0 + 1, term: at.1 });
            }
            for round in 0..6 {
                let copy = crash_copy(dir.path());
                for _ in 0..2 {
                    let (mut writer, reader, recovered) = open_small(copy.path());
                    assert_eq!(recovered.groups[&1], expected, "install {install}, round {round}");
                    let all = read_all(&reader, &expected);
                    assert!(all.into_iter().eq((at.0 + 1..=expected.last_index).map(|index| (index, at.1))));
                    // The reopened log is purged as well.
                    let last = recovered.groups[&2].last_index + 1;
                    for first in (last..last + 60).step_by(10) {
                        let compacted = truncated(2, first, 1);
                        let write =
                            WriteBatch { sync: false, ..batch([entries(2, first..first + 10, 1, 4_000), compacted]) };
                        writer.write(write).unwrap();
                        writer.maintain().unwrap();
                    }
                }
                churn(&mut writer, 4);
            }
            drop((writer, reader));
            let (new_writer, new_reader, recovered) = open_small(dir.path());
            assert_eq!(recovered.groups[&1], expected);
            (writer, reader) = (new_writer, new_reader);
            begin = expected.last_index + 1;
        }
    }
}

/// A crash after each step of an installation. The snapshot that the log names must be complete, and all others are
/// removed.
#[test]
fn d1_a_crash_between_any_two_steps_of_an_installation_leaves_the_old_or_the_new() {
    let source = crate::storage::OpenLog::in_memory().snapshots;
    let send = |index: u64| {
        let head = Head { group: 1, index, term: 1, form: SnapshotForm::Chunks, meta: b"sessions".to_vec() };
        let mut writer = source.create(&head).unwrap();
        writer.write_chunk(&vec![index as u8; 5_000]).unwrap();
        let file = writer.finish().unwrap();
        (*file.name(), file.read_at(0, usize::MAX).unwrap())
    };
    let dir = tempfile::tempdir().unwrap();
    let mut copies = Vec::new();
    let mut log = open(dir.path()).unwrap();
    let mut installed: Option<(SnapshotName, Arc<dyn SnapshotFile>)> = None;
    for index in [10, 20] {
        let (name, bytes) = send(index);
        let old = installed.as_ref().map(|(name, _)| *name);
        let mut step = |expected: Option<SnapshotName>| copies.push((crash_copy(dir.path()), expected));
        let mut receiver = log.snapshots.receive(&name).unwrap();
        receiver.write(&bytes[..500]).unwrap();
        step(old);
        receiver.write(&bytes[500..]).unwrap();
        step(old);
        let file = receiver.finish().unwrap();
        step(old);
        let hard_state = Some(HardState { term: 3, vote: 2, commit: index });
        log.writer.write(snapshot_batch(&name, (index, 1), hard_state)).unwrap();
        step(Some(name));
        log.snapshots.retain(&[name]).unwrap();
        step(Some(name));
        installed = Some((name, file));
    }
    for (copy, expected) in copies {
        let log = open(copy.path()).unwrap();
        let name = log.groups.get(&1).and_then(|state| snapshot_name(state).unwrap());
        assert_eq!(name, expected);
        log.snapshots.retain(name.as_slice()).unwrap();
        let left = fs::read_dir(copy.path().join("snapshots")).unwrap().map(|entry| entry.unwrap().file_name());
        let left = left.filter(|name| name.to_string_lossy().ends_with(".snapshot")).count();
        assert_eq!(left, usize::from(name.is_some()));
        if let Some(name) = name {
            let chunks: Result<Vec<_>, _> = log.snapshots.open(&name).unwrap().chunks().collect();
            assert_eq!(chunks.unwrap(), [vec![name.index as u8; 5_000]]);
            assert_eq!((log.groups[&1].hard_state.vote, log.groups[&1].hard_state.commit), (2, name.index));
        }
    }
}

#[test]
fn a_data_directory_without_a_snapshots_directory_opens() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, reader, _) = open_small(dir.path());
    write_small(&mut writer, 1..5);
    drop((writer, reader));
    fs::remove_dir(dir.path().join("snapshots")).unwrap();
    let log = open(dir.path()).unwrap();
    assert_eq!(log.groups[&1].last_index, 4);
    assert!(dir.path().join("snapshots").is_dir());
}

#[test]
fn a_snapshot_writer_keeps_the_directory_locked() {
    let dir = tempfile::tempdir().unwrap();
    let head = Head { group: 1, index: 1, term: 1, form: SnapshotForm::Bytes, meta: vec![] };
    let OpenLog { writer, reader, snapshots, .. } = open(dir.path()).unwrap();
    let snapshot_writer = snapshots.create(&head).unwrap();
    drop((writer, reader, snapshots));
    assert!(matches!(open_with(dir.path(), SMALL), Err(StorageError::Locked { .. })));
    let file = snapshot_writer.finish().unwrap();
    // Reading a snapshot does not lock the directory.
    open_small(dir.path());
    assert_eq!(file.chunks().count(), 0);
}

/// A failed snapshot does not stop the log.
#[test]
fn a_failed_snapshot_write_does_not_stop_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path()).unwrap();
    fs::remove_dir(dir.path().join("snapshots")).unwrap();
    fs::write(dir.path().join("snapshots"), "in the way").unwrap();
    let head = Head { group: 1, index: 1, term: 1, form: SnapshotForm::Bytes, meta: vec![] };
    let error = log.snapshots.create(&head).map(drop).unwrap_err();
    assert!(matches!(error, StorageError::SnapshotFailed { .. }), "{error}");
    assert!(error.to_string().contains("the log and earlier snapshots are unchanged"), "{error}");
    let before: BTreeMap<_, _> = log_contents(dir.path());
    log.writer.write(batch([entries(1, 1..4, 1, 40)])).unwrap();
    assert!(before != log_contents(dir.path()));
}
