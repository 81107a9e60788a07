//! A crash or a disk error at each step of writing, receiving and removing snapshots. `d1` in a test's name is
//! rule D1 of docs/contributing/invariants.md.

use std::io::ErrorKind;

use fastrand::Rng;

use super::faulty_folder::{Fault, FaultyFolder};
use super::*;
use crate::storage::snapshot::file_name::FileName;
use crate::storage::snapshot::folder::Folder;

/// Long enough for several writes to the file.
const LENGTHS: [usize; 4] = [257 << 10, 0, 256 << 10, 10];

/// A directory with an older snapshot, and that snapshot's name. It stands for the snapshot that the node's log refers
/// to, which must never be lost.
fn folder_with_snapshot() -> (FaultyFolder, SnapshotName) {
    let folder = FaultyFolder::default();
    let name = *write(&FolderStore::new(folder.clone()), &head(3, SnapshotForm::Chunks), &chunks(&[50])).name();
    (folder, name)
}

fn try_write(store: &dyn SnapshotStore, head: &Head) -> Result<SnapshotName, StorageError> {
    let mut writer = store.create(head)?;
    chunks(&LENGTHS).iter().try_for_each(|chunk| writer.write_chunk(chunk))?;
    Ok(*writer.finish()?.name())
}

fn try_receive(store: &dyn SnapshotStore, name: &SnapshotName, bytes: &[u8]) -> Result<(), StorageError> {
    let mut receiver = store.receive(name)?;
    bytes[receiver.offset() as usize..].chunks(100_000).try_for_each(|slice| receiver.write(slice))?;
    receiver.finish().map(drop)
}

/// Checks that each `.snapshot` file is complete, and that the older snapshot exists. Returns how many files hold the
/// new snapshot.
fn check_complete_files(folder: &FaultyFolder, older: &SnapshotName) -> usize {
    let store = FolderStore::new(folder.clone());
    assert_eq!(read(&store.open(older).unwrap()), chunks(&[50]));
    let names = folder.names().into_iter().filter_map(|text| match FileName::parse(&text) {
        Some(FileName::Complete(name)) => Some(name),
        _ => None,
    });
    names.map(|name| read(&store.open(&name).unwrap()).len()).filter(|chunks| *chunks == LENGTHS.len()).count()
}

/// Runs `f` with a crash at each of its steps (file operations). Checks the files that remain if the crash was a kill
/// of the process, and if it was a power loss, with several random outcomes.
fn crash_at_each_step(
    f: impl Fn(&FolderStore) -> Result<(), StorageError>,
    check: impl Fn(&FaultyFolder, &SnapshotName, bool, &str),
) -> u64 {
    for step in 0.. {
        let (folder, older) = folder_with_snapshot();
        folder.inject_fault(step, Fault::Crash);
        let result = f(&FolderStore::new(folder.clone()));
        assert_eq!(result.is_err(), folder.has_fault_fired(), "step {step}: {result:?}");
        for seed in 0..12 {
            let surviving = folder.after_crash(seed > 0, &mut Rng::with_seed(seed));
            check(&surviving, &older, result.is_ok(), &format!("step {step}, seed {seed}"));
        }
        if result.is_ok() {
            return step;
        }
    }
    unreachable!()
}

#[test]
fn d1_a_crash_at_any_step_of_writing_leaves_a_complete_snapshot_or_none() {
    let new_head = head(4, SnapshotForm::Chunks);
    let steps = crash_at_each_step(
        |store| try_write(store, &new_head).map(drop),
        |left, older, is_finished, case| {
            let complete = check_complete_files(left, older);
            assert!(complete == 1 || !is_finished, "{case}: it was durable, and is gone");
            let store = FolderStore::new(left.clone());
            store.retain(&[*older]).unwrap();
            assert_eq!(left.names().len(), 1, "{case}: a leftover stayed");
            let again = try_write(&store, &new_head).unwrap();
            assert!(read(&store.open(&again).unwrap()) == chunks(&LENGTHS), "{case}");
        },
    );
    // Create, some writes, sync, rename, sync.
    assert!(steps >= 7, "{steps} steps");
}

#[test]
fn d1_receiving_can_resume_after_a_crash_at_any_step() {
    let sent = write(&in_memory(), &head(4, SnapshotForm::Chunks), &chunks(&LENGTHS));
    let (name, bytes) = (*sent.name(), bytes_of(&sent));
    let resumed = std::cell::Cell::new(0);
    let steps = crash_at_each_step(
        |store| try_receive(store, &name, &bytes),
        |left, older, is_finished, case| {
            let complete = check_complete_files(left, older);
            assert!(complete == 1 || !is_finished, "{case}: it was durable, and is gone");
            let store = FolderStore::new(left.clone());
            // `retain` keeps a partly received file as long as no other snapshot has a higher index.
            store.retain(&[*older]).unwrap();
            resumed.set(resumed.get() + u64::from(store.receive(&name).unwrap().offset() > 0));
            try_receive(&store, &name, &bytes).unwrap();
            // The file now survives a power loss. If the crash had left it complete, the receiver has synced it again.
            let left = left.after_crash(true, &mut Rng::with_seed(1));
            assert!(bytes_of(&FolderStore::new(left).open(&name).unwrap()) == bytes, "{case}");
        },
    );
    assert!(steps >= 6 && resumed.get() > 15, "{steps} steps, {} resumed a partial file", resumed.get());
}

/// Runs `f` with a disk error at each of its steps.
fn fail_at_each_step(
    f: impl Fn(&FolderStore) -> Result<(), StorageError>,
    check: impl Fn(&FaultyFolder, &SnapshotName, u64),
) {
    for step in 0.. {
        let (folder, older) = folder_with_snapshot();
        for kind in [ErrorKind::StorageFull, ErrorKind::Other] {
            folder.inject_fault(step, Fault::Error(kind));
            match f(&FolderStore::new(folder.clone())) {
                Ok(()) if !folder.has_fault_fired() => return assert!(step > 5),
                Ok(()) => panic!("step {step}: a disk error was ignored"),
                Err(StorageError::SnapshotDiskFull { path, .. }) if kind == ErrorKind::StorageFull => {
                    assert!(path.to_string_lossy().contains("rough/0000"), "{}", path.display());
                }
                Err(StorageError::SnapshotFailed { path, .. }) if kind == ErrorKind::Other => {
                    assert!(path.to_string_lossy().contains("rough/0000"), "{}", path.display());
                }
                Err(error) => panic!("step {step}: {error}"),
            }
            check_complete_files(&folder, &older);
            check(&folder, &older, step);
        }
    }
}

#[test]
fn a_failure_at_any_step_of_writing_damages_nothing_and_a_retry_succeeds() {
    let new_head = head(4, SnapshotForm::Chunks);
    fail_at_each_step(
        |store| try_write(store, &new_head).map(drop),
        |folder, older, step| {
            let parts = folder.names().iter().filter(|name| name.ends_with(".part")).count();
            assert_eq!(parts, 0, "step {step}: the partial file was not removed");
            let store = FolderStore::new(folder.clone());
            let name = try_write(&store, &new_head).unwrap();
            // A finished snapshot is durable, even after earlier errors.
            let left = folder.after_crash(true, &mut Rng::with_seed(step));
            assert!(read(&FolderStore::new(left).open(&name).unwrap()) == chunks(&LENGTHS), "step {step}");
            store.retain(&[*older]).unwrap();
            FolderStore::new(folder.clone()).retain(&[*older]).unwrap();
            assert_eq!(folder.names().len(), 1);
        },
    );
}

#[test]
fn a_failure_at_any_step_of_receiving_damages_nothing_and_a_retry_succeeds() {
    let sent = write(&in_memory(), &head(4, SnapshotForm::Chunks), &chunks(&LENGTHS));
    let (name, bytes) = (*sent.name(), bytes_of(&sent));
    fail_at_each_step(
        |store| try_receive(store, &name, &bytes),
        |folder, older, step| {
            let store = FolderStore::new(folder.clone());
            try_receive(&store, &name, &bytes).unwrap();
            let left = folder.after_crash(true, &mut Rng::with_seed(step));
            assert!(bytes_of(&FolderStore::new(left).open(&name).unwrap()) == bytes, "step {step}");
            FolderStore::new(folder.clone()).retain(&[*older]).unwrap();
            assert_eq!(folder.names().len(), 1);
        },
    );
}

/// The kernel drops data that it has failed to write, so a later sync can succeed without it.
#[test]
fn after_a_failed_step_a_file_is_never_finished() {
    let bytes = bytes_of(&write(&in_memory(), &head(4, SnapshotForm::Chunks), &chunks(&LENGTHS)));
    for step in 1..4 {
        let (folder, _) = folder_with_snapshot();
        let store = FolderStore::new(folder.clone());
        let mut writer = store.create(&head(4, SnapshotForm::Chunks)).unwrap();
        folder.inject_fault(step - 1, Fault::Error(ErrorKind::Other));
        // The caller ignores errors until the end.
        chunks(&LENGTHS).iter().for_each(|chunk| drop(writer.write_chunk(chunk)));
        assert!(writer.finish().is_err(), "step {step}");
        assert_eq!(folder.names().len(), 1, "step {step}");

        let name = *write(&in_memory(), &head(4, SnapshotForm::Chunks), &chunks(&LENGTHS)).name();
        let mut receiver = store.receive(&name).unwrap();
        folder.inject_fault(step - 1, Fault::Error(ErrorKind::Other));
        bytes.chunks(50_000).for_each(|slice| drop(receiver.write(slice)));
        assert!(receiver.finish().is_err(), "step {step}");
        assert_eq!(folder.names().len(), 1, "step {step}: the file was kept, but may lack data");
    }
}

/// The file must stay: the log may refer to it, because an earlier snapshot with the same content has the same name.
#[test]
fn a_failure_after_the_rename_leaves_the_file() {
    let (folder, older) = folder_with_snapshot();
    let store = FolderStore::new(folder.clone());
    let mut writer = store.create(&head(3, SnapshotForm::Chunks)).unwrap();
    writer.write_chunk(&chunks(&[50])[0]).unwrap();
    // The steps before it: write, sync, rename.
    folder.inject_fault(3, Fault::Error(ErrorKind::Other));
    let error = writer.finish().unwrap_err();
    assert!(error.to_string().contains("cannot sync the directory of rough/0000"), "{error}");
    assert_eq!(read(&store.open(&older).unwrap()), chunks(&[50]));
}

#[test]
fn retain_removes_the_other_files_if_one_cannot_be_removed() {
    let (folder, older) = folder_with_snapshot();
    let store = FolderStore::new(folder.clone());
    for index in 4..7 {
        write(&store, &head(index, SnapshotForm::Chunks), &[]);
    }
    let store = FolderStore::new(folder.clone());
    folder.inject_fault(1, Fault::Error(ErrorKind::PermissionDenied));
    let error = store.retain(&[older]).unwrap_err();
    assert!(matches!(&error, StorageError::SnapshotFailed { operation: "remove", .. }), "{error}");
    assert_eq!(folder.names().len(), 2);
    store.retain(&[older]).unwrap();
    assert_eq!(folder.names().len(), 1);
}

/// The receiver checks the free space first. Otherwise each attempt would fill the disk, which the log needs too.
#[test]
fn a_snapshot_that_does_not_fit_on_the_disk_is_not_begun() {
    let (folder, older) = folder_with_snapshot();
    let sender = FolderStore::new(MemoryFolder::default());
    let sent = write(&sender, &head(9, SnapshotForm::Chunks), &chunks(&LENGTHS));
    let bytes = bytes_of(&sent);
    let used = older.bytes;
    folder.set_disk_size(used + sent.name().bytes);
    let store = FolderStore::new(folder.clone());
    let refused = store.receive(sent.name()).err().unwrap();
    assert!(matches!(refused, StorageError::SnapshotDiskFull { .. }), "{refused}");
    assert_eq!(folder.names().len(), 1);

    // A part of it is there already, so the rest fits.
    folder.set_disk_size(used + sent.name().bytes * 5 / 4);
    let receive_half = || store.receive(sent.name()).unwrap().write(&bytes[..bytes.len() / 2]).unwrap();
    receive_half();
    assert!(store.receive(sent.name()).unwrap().offset() > 0);

    // A damaged partial file does not count against the free space.
    folder.open(&FileName::Receiving(*sent.name()).to_string()).unwrap().write_at(&[0], 0).unwrap();
    assert_eq!(store.receive(sent.name()).unwrap().offset(), 0);
    receive_half();

    // The peer now sends a newer snapshot: the partial file of the older one is removed to free space.
    let newer = write(&sender, &head(10, SnapshotForm::Chunks), &chunks(&LENGTHS));
    assert_eq!(newer.name().bytes, sent.name().bytes);
    try_receive(&store, newer.name(), &bytes_of(&newer)).unwrap();
    assert_eq!(folder.names().len(), 2);
}

#[test]
fn a_snapshot_that_does_not_fit_leaves_space_for_the_log_and_is_written_only_once() {
    const DISK_BYTES: u64 = 4 << 20;
    let folder = FaultyFolder::default();
    folder.set_disk_size(DISK_BYTES);
    let store = FolderStore::new(folder.clone());
    // Returns the outcome, and the most bytes that were in use.
    let take = |group, chunk_count| {
        let mut writer = store.create(&Head { group, ..head(9, SnapshotForm::Chunks) }).unwrap();
        let mut used = 0;
        let written = (0..chunk_count).try_for_each(|_| {
            used = used.max(DISK_BYTES - folder.free_bytes(0).unwrap());
            writer.write_chunk(&[1; 64 << 10])
        });
        (written.and_then(|()| writer.finish().map(drop)), used)
    };
    let (outcome, used) = take(1, 100);
    assert!(matches!(outcome, Err(StorageError::SnapshotDiskFull { .. })), "{outcome:?}");
    assert!((DISK_BYTES / 2..DISK_BYTES * 7 / 8).contains(&used), "{used}");
    assert!(matches!(take(1, 100), (Err(StorageError::SnapshotDiskFull { .. }), 0)));
    assert!(take(2, 1).0.is_ok(), "other groups are not affected");

    // The state shrinks.
    assert!(matches!(take(1, 2).0, Err(StorageError::SnapshotMeasured { .. })));
    assert!(take(1, 2).0.is_ok());

    // The disk grows.
    assert!(take(3, 100).0.is_err());
    folder.set_disk_size(4 * DISK_BYTES);
    let mut writer = store.create(&Head { group: 3, ..head(9, SnapshotForm::Chunks) }).unwrap();
    writer.write_chunk(&vec![1; 100 << 16]).unwrap();
    writer.finish().unwrap();
}

#[test]
fn snapshots_that_arrive_together_leave_space_for_the_log() {
    let sender = FolderStore::new(MemoryFolder::default());
    let of_group = |group| write(&sender, &Head { group, ..head(9, SnapshotForm::Chunks) }, &chunks(&[64 << 10; 32]));
    let sent = [1, 2, 3].map(of_group).map(|file| (*file.name(), bytes_of(&file)));
    let folder = FaultyFolder::default();
    folder.set_disk_size(5 << 20);
    let store = FolderStore::new(folder.clone());
    let mut receivers = sent.iter().map(|(name, bytes)| (store.receive(name).unwrap(), bytes)).collect::<Vec<_>>();
    while receivers.iter().any(|(receiver, bytes)| receiver.offset() < bytes.len() as u64) {
        receivers.retain_mut(|(receiver, bytes)| {
            let rest = &bytes[receiver.offset() as usize..];
            receiver.write(&rest[..rest.len().min(100_000)]).is_ok()
        });
        assert!(folder.free_bytes(0).unwrap() > 512 << 10);
    }
    assert!(receivers.into_iter().any(|(receiver, _)| receiver.finish().is_ok()));
}

#[test]
fn a_large_file_is_synced_slice_by_slice() {
    let folder = FaultyFolder::default();
    let store = FolderStore::new(folder.clone());
    let mut writer = store.create(&head(1, SnapshotForm::Chunks)).unwrap();
    let mut largest = 0;
    for _ in 0..40 {
        writer.write_chunk(&vec![1; 1 << 20]).unwrap();
        largest = largest.max(folder.unsynced_bytes());
    }
    let left = folder.unsynced_bytes();
    let slice = crate::storage::snapshot::buffered_writer::SYNC_BYTES as usize;
    assert!(largest <= slice && left < slice, "{largest} bytes were unsynced at most, {left} in the end");
    writer.finish().unwrap();
    assert_eq!(folder.unsynced_bytes(), 0);
}
