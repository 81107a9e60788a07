//! Damage, crashes and disk errors: no damaged file is accepted as a snapshot, and no durable one is lost.

mod damage;
mod faults;
mod faulty_folder;
mod measurements;

use std::path::Path;

use super::conformance::{bytes_of, chunks, conformance, head, read, send, write};
use prost::Message;

use super::*;
use crate::storage::{GroupState, StorageError};

fn on_disk(dir: &Path) -> FolderStore {
    let dir = dir.join("snapshots");
    std::fs::create_dir_all(&dir).unwrap();
    FolderStore::new(DiskFolder::new(&dir))
}

fn in_memory() -> FolderStore {
    FolderStore::new(MemoryFolder::default())
}

#[test]
fn the_disk_conforms() {
    let root = tempfile::tempdir().unwrap();
    let next = std::cell::Cell::new(0);
    conformance(|| {
        next.set(next.get() + 1);
        let dir = root.path().join(next.get().to_string());
        std::fs::create_dir(&dir).unwrap();
        on_disk(&dir)
    });
}

#[test]
fn the_disk_store_refuses_a_snapshot_larger_than_the_free_space() {
    let dir = tempfile::tempdir().unwrap();
    let name = SnapshotName { group: 1, index: 5, term: 1, bytes: 1 << 60, checksum: 0 };
    let refused = on_disk(dir.path()).receive(&name).err().unwrap().to_string();
    assert!(refused.contains("the disk is full (it needs 1099511627792 MiB of free space)"), "{refused}");
}

#[test]
fn the_memory_store_conforms() {
    conformance(in_memory);
}

#[test]
fn files_are_transferred_between_disk_and_memory() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, memory) = (on_disk(dir.path()), in_memory());
    let stores: [&dyn SnapshotStore; 2] = [&disk, &memory];
    for (index, [from, to]) in [stores, [stores[1], stores[0]]].into_iter().enumerate() {
        let sent = write(from, &head(index as u64 + 1, SnapshotForm::Chunks), &chunks(&[3, 5_000]));
        let mut receiver = to.receive(sent.name()).unwrap();
        send(receiver.as_mut(), &bytes_of(&sent)).unwrap();
        let received = receiver.finish().unwrap();
        assert_eq!((bytes_of(&received), read(&received)), (bytes_of(&sent), chunks(&[3, 5_000])));
    }
}

#[test]
fn a_restarted_process_resumes_a_partly_received_file() {
    let dir = tempfile::tempdir().unwrap();
    let sent = write(&in_memory(), &head(1, SnapshotForm::Chunks), &chunks(&[3, 5_000, 7]));
    let bytes = bytes_of(&sent);
    on_disk(dir.path()).receive(sent.name()).unwrap().write(&bytes[..bytes.len() - 50]).unwrap();
    let store = on_disk(dir.path());
    store.retain(&[]).unwrap();
    let mut receiver = store.receive(sent.name()).unwrap();
    assert!(receiver.offset() > 5_000);
    send(receiver.as_mut(), &bytes).unwrap();
    assert_eq!(read(&receiver.finish().unwrap()), read(&sent));
}

/// The previous process received the whole file, but ended before it recorded the snapshot in the log. The file is
/// still there when the same snapshot is sent again.
#[test]
fn d1_a_file_that_is_received_again_is_not_removed_before_the_log_names_it() {
    let dir = tempfile::tempdir().unwrap();
    let sent = write(&in_memory(), &head(5, SnapshotForm::Chunks), &chunks(&[10]));
    let before = on_disk(dir.path());
    send(before.receive(sent.name()).unwrap().as_mut(), &bytes_of(&sent)).unwrap();
    before.receive(sent.name()).unwrap().finish().unwrap();
    let store = on_disk(dir.path());
    let receiver = store.receive(sent.name()).unwrap();
    assert_eq!(receiver.offset(), sent.name().bytes);
    store.retain(&[]).unwrap();
    receiver.finish().unwrap();
    assert_eq!(read(&store.open(sent.name()).unwrap()), read(&sent));
}

#[test]
fn retain_keeps_unrelated_files_and_removes_leftover_parts() {
    let dir = tempfile::tempdir().unwrap();
    let store = on_disk(dir.path());
    let kept = write(&store, &head(1, SnapshotForm::Chunks), &[]);
    let snapshots_dir = dir.path().join("snapshots");
    let complete_name =
        std::fs::read_dir(&snapshots_dir).unwrap().next().unwrap().unwrap().file_name().into_string().unwrap();
    // Left by a process that was killed while it wrote a snapshot.
    let leftover = format!("{}.part", &complete_name[..50]);
    std::fs::write(snapshots_dir.join(&leftover), "begun").unwrap();
    std::fs::write(snapshots_dir.join("notes.txt"), "mine").unwrap();
    std::fs::create_dir(snapshots_dir.join(format!("f{}", &complete_name[1..]))).unwrap();
    store.retain(&[*kept.name()]).unwrap();
    let mut names: Vec<_> =
        std::fs::read_dir(&snapshots_dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(
        names,
        [complete_name.as_str(), &format!("f{}", &complete_name[1..]), "notes.txt"].map(std::ffi::OsString::from)
    );
}

#[test]
fn a_record_names_its_snapshot_or_is_refused() {
    let name = SnapshotName { group: 1, index: 9, term: 2, bytes: 100, checksum: 5 };
    let terms = [(6, 1), (8, 2)].map(|(first_index, term)| crate::storage::TermRun { first_index, term });
    let state = |record: Option<Vec<u8>>| GroupState {
        truncated: (5, 1),
        last_index: 12,
        terms: terms.to_vec(),
        records: record.map(|record| (SNAPSHOT_RECORD_KEY.to_vec(), record)).into_iter().collect(),
        ..Default::default()
    };
    assert_eq!(snapshot_name(&state(None)).unwrap(), None);
    for name in [name, SnapshotName { index: 5, term: 1, ..name }, SnapshotName { index: 12, ..name }] {
        assert_eq!(snapshot_name(&state(Some(name.encode_to_vec()))).unwrap(), Some(name));
    }
    for mismatched in [
        SnapshotName { index: 4, term: 1, ..name },
        SnapshotName { index: 13, ..name },
        SnapshotName { term: 1, ..name },
        SnapshotName { index: 5, ..name },
    ] {
        let error = snapshot_name(&state(Some(mismatched.encode_to_vec()))).unwrap_err();
        assert!(matches!(error, StorageError::SnapshotRecord { .. }), "{mismatched:?}");
    }
    let record = name.encode_to_vec();
    let mut others = vec![[record.as_slice(), b"x"].concat(), [record.as_slice(), &[0x30, 1]].concat(), b"?".to_vec()];
    // Truncated records. The one that lacks exactly the checksum (the last 5 bytes) is valid: protobuf omits a zero.
    others.extend((1..record.len() - 5).map(|length| record[..length].to_vec()));
    others.extend((record.len() - 4..record.len()).map(|length| record[..length].to_vec()));
    // Fields in another order decode to the same name, but no build writes them so.
    others.push([&record[9..], &record[..9]].concat());
    for other in others {
        let found = snapshot_name(&state(Some(other.clone())));
        assert!(matches!(found, Err(StorageError::SnapshotRecord { .. })), "{other:?}: {found:?}");
    }
}
