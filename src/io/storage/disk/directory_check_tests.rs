//! A log whose files are deleted, moved or replaced while it is open (rule D4).

use std::fs;
use std::path::Path;
use std::time::Duration;

use prost::Message as _;

use super::tests::{SMALL, copy_dir, newest_log_file, write_small};
use super::*;
use crate::storage::snapshot::{Head, SNAPSHOT_RECORD_KEY, SnapshotForm, SnapshotName, complete_file_name};
use crate::storage::{GroupWrite, LogWriter, conformance};

const CHECKED: LogOptions = LogOptions { presence_period: Some(Duration::ZERO), guard_interval_factor: 0, ..SMALL };

fn record_snapshot(log: &mut OpenLog) -> SnapshotName {
    let head = Head { group: 7, index: 5, term: 1, form: SnapshotForm::Bytes, meta: Vec::new() };
    let name = *log.snapshots.create(&head).unwrap().finish().unwrap().name();
    let records = vec![(SNAPSHOT_RECORD_KEY.to_vec(), name.encode_to_vec())];
    let write = GroupWrite { group: 7, truncated: Some((5, 1)), records, ..GroupWrite::default() };
    log.writer.write(conformance::batch([write])).unwrap();
    name
}

#[test]
fn d4_a_log_stops_when_its_files_are_no_longer_in_its_directory() {
    type Fault = fn(dir: &Path, older_copy: &Path);
    let faults: [(&str, Fault); 10] = [
        ("data was deleted", |dir, _| fs::remove_dir_all(dir).unwrap()),
        ("data was deleted or moved", |dir, _| fs::rename(dir, dir.with_extension("moved")).unwrap()),
        ("LOCK was replaced", |dir, older| {
            fs::remove_dir_all(dir).unwrap();
            fs::rename(older, dir).unwrap();
        }),
        ("guard was overwritten", |dir, older| copy_dir(older, dir)),
        ("LOCK was deleted", |dir, _| fs::remove_file(dir.join("LOCK")).unwrap()),
        ("FORMAT was deleted", |dir, _| fs::remove_file(dir.join("FORMAT")).unwrap()),
        ("guard was deleted", |dir, _| fs::remove_file(dir.join("guard")).unwrap()),
        (".raftlog was deleted", |dir, _| fs::remove_file(newest_log_file(dir)).unwrap()),
        (".raftlog was replaced", |dir, older| fs::rename(newest_log_file(older), newest_log_file(dir)).unwrap()),
        ("was deleted", |dir, _| fs::remove_dir_all(dir.join("log")).unwrap()),
    ];
    for (expected, fault) in faults {
        let root = tempfile::tempdir().unwrap();
        let (dir, older) = (root.path().join("data"), root.path().join("older"));
        let mut log = into_open_log(&dir, open_with(&dir, CHECKED).unwrap()).unwrap();
        copy_dir(&dir, &older);
        record_snapshot(&mut log);
        assert!(log.writer.maintain().unwrap().is_some(), "an idle log is checked too");

        fault(&dir, &older);
        let error = log.writer.maintain().expect_err(expected).to_string();
        assert!(error.contains(expected), "{expected}: {error}");
        assert!(log.writer.write(conformance::batch([])).is_err(), "{expected}");
    }
}

#[test]
fn d4_files_that_the_log_deletes_itself_are_not_missed() {
    let dir = tempfile::tempdir().unwrap();
    let (mut writer, ..) = open_with(dir.path(), CHECKED).unwrap();
    for index in (1..).step_by(500).take(200) {
        write_small(&mut writer, index..index + 500);
        let write = GroupWrite { group: 1, truncated: Some((index + 499, 1)), ..GroupWrite::default() };
        writer.write(conformance::batch([write])).unwrap();
        writer.maintain().unwrap();
        if writer.store.files.span(FileQueue::Append).is_some_and(|(first, _)| first > 1) {
            writer.maintain().unwrap();
            return;
        }
    }
    panic!("the log was never purged");
}

#[test]
fn d11_a_missing_snapshot_is_reported_and_can_be_written_again() {
    for deletes_directory in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let mut log = into_open_log(dir.path(), open_with(dir.path(), CHECKED).unwrap()).unwrap();
        let name = record_snapshot(&mut log);
        let snapshots = dir.path().join(SNAPSHOTS_DIR);
        fs::remove_file(snapshots.join(complete_file_name(name))).unwrap();
        if deletes_directory {
            fs::remove_dir(snapshots).unwrap();
        }
        log.writer.maintain().unwrap();
        assert_eq!(log.writer.take_missing_snapshots(), [name]);
        record_snapshot(&mut log);
        log.writer.maintain().unwrap();
        assert_eq!(log.writer.take_missing_snapshots(), []);
    }
}
