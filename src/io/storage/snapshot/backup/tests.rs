//! Tests of writing and opening backups.

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;

use super::*;
use crate::ids::GroupId;
use crate::storage::snapshot::{FolderStore, Head, MemoryFolder, SnapshotForm, SnapshotName, SnapshotStore as _};

/// A snapshot of some chunks, and all bytes of its file.
fn snapshot_of(group: GroupId, chunks: &[&[u8]]) -> (SnapshotName, Vec<u8>) {
    let head = Head { group, index: 7 * group, term: 2, form: SnapshotForm::Chunks, meta: b"meta".to_vec() };
    let mut writer = FolderStore::new(MemoryFolder::default()).create(&head).unwrap();
    chunks.iter().for_each(|chunk| writer.write_chunk(chunk).unwrap());
    let file = writer.finish().unwrap();
    (*file.name(), file.read_at(0, 1 << 20).unwrap())
}

fn snapshot() -> (SnapshotName, Vec<u8>) {
    snapshot_of(1, &[b"one", b"", b"three"])
}

fn add(backup: &mut BackupWriter, (name, bytes): &(SnapshotName, Vec<u8>)) {
    let mut file = backup.add(name).unwrap();
    for part in bytes.chunks(9) {
        assert!(file.offset() < name.bytes);
        file.write(part).unwrap();
    }
    file.finish().unwrap();
}

fn write(file: &Path, files: &[(SnapshotName, Vec<u8>)], missing: MissingGroups) -> BackupSummary {
    check_backup_path(file).unwrap();
    let mut writer = BackupWriter::begin(file).unwrap();
    files.iter().for_each(|it| add(&mut writer, it));
    writer.finish(missing).unwrap()
}

fn names(folder: &Path) -> Vec<OsString> {
    fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name()).collect()
}

fn chunks(file: std::sync::Arc<dyn crate::storage::snapshot::SnapshotFile>) -> Vec<Vec<u8>> {
    file.chunks().collect::<Result<_, _>>().unwrap()
}

#[test]
fn a_backup_without_groups_is_the_nodes_file_under_another_name() {
    let (dir, (name, bytes)) = (tempfile::tempdir().unwrap(), snapshot());
    let file = dir.path().join("monday");
    for _ in 0..2 {
        let written = write(&file, &[(name, bytes.clone())], MissingGroups::default());
        assert_eq!(written, BackupSummary { bytes: name.bytes, checksum: name.checksum });
        assert_eq!(fs::read(&file).unwrap(), bytes);
        assert_eq!(names(dir.path()), ["monday"]);
    }
    let opened = open(&file).unwrap();
    assert_eq!((opened.main_log.name(), opened.main_log.head().index, opened.groups().count()), (&name, 7, 0));
    assert_eq!(chunks(opened.main_log), [b"one".to_vec(), vec![], b"three".to_vec()]);
}

#[test]
fn a_backup_with_groups_has_each_groups_file_and_its_own_format_version() {
    let (dir, main_log) = (tempfile::tempdir().unwrap(), snapshot());
    let file = dir.path().join("monday");
    let groups = [snapshot_of(5, &[b"five"]), snapshot_of(3, &[])];
    let missing = MissingGroups { removed: vec![4], without_replica: vec![6, 8] };
    let written = write(&file, &[main_log.clone(), groups[0].clone(), groups[1].clone()], missing.clone());
    let bytes = fs::read(&file).unwrap();
    assert_eq!(written, BackupSummary { bytes: bytes.len() as u64, checksum: crc32fast::hash(&bytes) });
    let opened = open(&file).unwrap();
    assert_eq!((opened.main_log.name(), opened.groups().collect::<Vec<_>>()), (&main_log.0, vec![5, 3]));
    assert_eq!(opened.missing, missing);
    assert_eq!(chunks(opened.open_group(0).unwrap().unwrap()), [b"five".to_vec()]);
    assert_eq!(opened.open_group(1).unwrap().unwrap().name(), &groups[1].0);
    assert!(opened.open_group(2).is_none());
    assert_eq!(chunks(opened.main_log), [b"one".to_vec(), vec![], b"three".to_vec()]);
    // A reader of plain snapshot files stops at the head. Releases without such backups take its version for a newer one.
    assert_eq!(bytes[8..12], 2_u32.to_le_bytes());
    let mut parser = crate::storage::snapshot::format::Parser::default();
    let damage = parser.feed(&mut bytes.as_slice()).unwrap_err();
    let error = BackupError::from(damage.to_storage_error(&file)).to_string();
    assert!(error.contains("it is a backup, which only `aioraft restore` can take"), "{error}");
}

#[test]
fn damage_anywhere_in_a_backup_with_groups_is_noticed() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("monday");
    let (main_log, five, six) = (snapshot(), snapshot_of(5, &[b"five"]), snapshot_of(6, &[b"six!"]));
    write(&file, &[main_log.clone(), five.clone(), six.clone()], MissingGroups::default());
    let bytes = fs::read(&file).unwrap();
    let refused = |bytes: &[u8]| {
        fs::write(&file, bytes).unwrap();
        open(&file).unwrap_err().to_string()
    };
    for at in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 4;
        let error = refused(&damaged);
        assert!(error.contains("not a complete backup") || error.contains("has format"), "byte {at}: {error}");
        assert!(refused(&bytes[..at]).contains("not a complete backup"), "cut at {at}");
    }
    // The files of two groups have changed places.
    let (begin, end) = (main_log.1.len(), bytes.len() - main_log.1.len() - five.1.len() - six.1.len());
    assert_eq!(five.1.len(), six.1.len());
    let swapped = [&bytes[..begin], &six.1, &five.1, &bytes[bytes.len() - end..]].concat();
    assert!(refused(&swapped).contains("the snapshot of group 5 in it is not the listed one"));
    fs::write(&file, &bytes).unwrap();
    assert!(open(&file).is_ok());
}

#[test]
fn an_interrupted_snapshot_file_is_overwritten_by_the_next() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("monday");
    let (main_log, long, short) = (snapshot(), snapshot_of(5, &[&[7; 5000]]), snapshot_of(5, &[b"five"]));
    let mut writer = BackupWriter::begin(&file).unwrap();
    add(&mut writer, &main_log);
    let mut broken = writer.add(&long.0).unwrap();
    broken.write(&long.1[..4000]).unwrap();
    drop(broken);
    add(&mut writer, &short);
    writer.finish(MissingGroups::default()).unwrap();
    let opened = open(&file).unwrap();
    assert_eq!(chunks(opened.open_group(0).unwrap().unwrap()), [b"five".to_vec()]);
}

#[test]
fn an_interrupted_or_damaged_backup_leaves_the_previous_one_intact() {
    let (dir, (name, bytes)) = (tempfile::tempdir().unwrap(), snapshot());
    let file = dir.path().join("monday");
    fs::write(&file, &bytes).unwrap();
    let mut damaged = bytes.clone();
    damaged[60] ^= 1;
    for (sent, is_finished) in [(&bytes[..30], false), (&bytes[..30], true), (&damaged[..], true)] {
        let mut writer = BackupWriter::begin(&file).unwrap();
        let mut part = writer.add(&name).unwrap();
        let written = part.write(sent);
        match is_finished {
            true => assert!(part.finish().is_err()),
            false => written.unwrap(),
        }
        drop(writer);
        assert_eq!((names(dir.path()), fs::read(&file).unwrap()), (vec!["monday".into()], bytes.clone()));
    }
}

#[test]
fn a_second_concurrent_backup_to_one_path_is_refused() {
    let (dir, main_log) = (tempfile::tempdir().unwrap(), snapshot());
    let file = dir.path().join("monday");
    let mut writer = BackupWriter::begin(&file).unwrap();
    let Err(error) = BackupWriter::begin(&file) else { panic!("the second backup was not refused") };
    assert!(error.to_string().contains("another backup is being written"), "{error}");
    add(&mut writer, &main_log);
    writer.finish(MissingGroups::default()).unwrap();
    assert!(open(&file).is_ok());
}

#[test]
fn a_file_that_is_not_a_backup_is_neither_read_nor_replaced() {
    let (dir, (_, bytes)) = (tempfile::tempdir().unwrap(), snapshot());
    let file = dir.path().join("letter");
    for (content, reason) in [
        (b"Dear Ann, this is a letter, and by no means anything else".as_slice(), "it is not a snapshot file"),
        (&bytes[..bytes.len() - 1], "it is incomplete"),
        (b"", "it is incomplete"),
    ] {
        fs::write(&file, content).unwrap();
        let error = open(&file).unwrap_err().to_string();
        assert!(error.contains(reason) && error.contains("letter"), "{error}");
    }
    fs::write(&file, b"Dear Ann").unwrap();
    for (path, reason) in [
        (file.clone(), "something other"),
        (dir.path().to_path_buf(), "is a directory"),
        (dir.path().join("none/monday"), "no such directory"),
        (PathBuf::from("/dev/null"), "is not a regular file"),
    ] {
        let error = check_backup_path(&path).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}
