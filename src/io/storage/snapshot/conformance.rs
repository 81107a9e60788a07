//! Tests of the behaviour that the snapshot stores on disk and in memory share.

use std::sync::Arc;

use super::format::PIECE_BYTES_MAX;
use super::{Head, SnapshotFile, SnapshotForm, SnapshotName, SnapshotReceiver, SnapshotStore};
use crate::storage::StorageError;

pub(super) fn head(index: u64, form: SnapshotForm) -> Head {
    Head { group: 1, index, term: 3, form, meta: b"sessions".to_vec() }
}

/// Chunks with different contents.
pub(super) fn chunks(lengths: &[usize]) -> Vec<Vec<u8>> {
    let byte = |chunk: usize, at: usize| (chunk * 31 + at + at / 251) as u8;
    lengths.iter().enumerate().map(|(chunk, length)| (0..*length).map(|at| byte(chunk, at)).collect()).collect()
}

pub(super) fn write(store: &dyn SnapshotStore, head: &Head, chunks: &[Vec<u8>]) -> Arc<dyn SnapshotFile> {
    let mut writer = store.create(head).unwrap();
    for chunk in chunks {
        writer.write_chunk(chunk).unwrap();
    }
    writer.finish().unwrap()
}

pub(super) fn read(file: &Arc<dyn SnapshotFile>) -> Vec<Vec<u8>> {
    file.clone().chunks().collect::<Result<_, _>>().unwrap()
}

pub(super) fn bytes_of(file: &Arc<dyn SnapshotFile>) -> Vec<u8> {
    let mut bytes = Vec::new();
    loop {
        let more = file.read_at(bytes.len() as u64, 70_000).unwrap();
        if more.is_empty() {
            return bytes;
        }
        bytes.extend(more);
    }
}

/// Sends the bytes that the receiver does not have yet.
pub(super) fn send(receiver: &mut dyn SnapshotReceiver, bytes: &[u8]) -> Result<(), StorageError> {
    bytes[receiver.offset() as usize..].chunks(999).try_for_each(|slice| receiver.write(slice))
}

/// Runs all checks on one store. Each is a function, whose name appears in the trace of a failure.
pub(super) fn conformance<S: SnapshotStore>(open: impl Fn() -> S) {
    a_snapshot_is_read_back_unchanged(&open());
    a_single_value_is_read_back_however_it_was_split(&open());
    bytes_are_read_by_range(&open());
    an_unfinished_snapshot_leaves_no_file(&open());
    the_error_names_a_missing_snapshot(&open());
    a_transferred_file_has_the_same_bytes(&open(), &open());
    a_transfer_resumes_after_a_break_at_any_byte(&open(), &open());
    data_that_does_not_match_the_name_is_refused(&open(), &open());
    two_snapshots_with_one_index_have_separate_files(&open(), &open());
    one_file_has_one_writer(&open());
    retain_removes_all_other_files(&open(), &open());
    retain_keeps_files_in_progress(&open(), &open());
    an_open_file_stays_readable(&open());
}

fn a_snapshot_is_read_back_unchanged(store: &dyn SnapshotStore) {
    let piece = PIECE_BYTES_MAX;
    let cases: [&[usize]; 8] =
        [&[], &[0], &[0, 0, 5, 0], &[piece - 1, 1], &[piece], &[piece + 1], &[3 * piece, 0, 7], &[2 * piece - 1]];
    for (at, lengths) in cases.into_iter().enumerate() {
        for meta in [0, 9, piece, 2 * piece + 1] {
            let head = Head { meta: vec![7; meta], ..head(at as u64 + 1, SnapshotForm::Chunks) };
            let written = chunks(lengths);
            let file = write(store, &head, &written);
            let name = *file.name();
            assert_eq!((name.group, name.index, name.term), (head.group, head.index, head.term));
            for file in [file, store.open(&name).unwrap()] {
                assert_eq!((file.name(), file.head()), (&name, &head));
                assert!(read(&file) == written, "{lengths:?}");
                assert!(read(&file) == written, "{lengths:?}, a second time");
            }
        }
    }
}

fn a_single_value_is_read_back_however_it_was_split(store: &dyn SnapshotStore) {
    let value = chunks(&[2 * PIECE_BYTES_MAX + 10]).remove(0);
    for (index, cut) in [1 << 30, PIECE_BYTES_MAX, 700_001].into_iter().enumerate() {
        let mut writer = store.create(&head(index as u64 + 1, SnapshotForm::Bytes)).unwrap();
        writer.write_chunk(b"").unwrap();
        value.chunks(cut).for_each(|part| writer.write_chunk(part).unwrap());
        let file = store.open(writer.finish().unwrap().name()).unwrap();
        assert_eq!(file.head().form, SnapshotForm::Bytes);
        let parts = read(&file);
        assert!(parts.iter().all(|part| (1..=PIECE_BYTES_MAX).contains(&part.len())));
        assert!(parts.concat() == value);
    }
    let empty = write(store, &head(9, SnapshotForm::Bytes), &[]);
    assert_eq!(read(&empty), [[0; 0]; 0]);
}

fn bytes_are_read_by_range(store: &dyn SnapshotStore) {
    let file = write(store, &head(1, SnapshotForm::Chunks), &chunks(&[100, 200]));
    let all = bytes_of(&file);
    let length = file.name().bytes;
    assert_eq!((all.len() as u64, crc32fast::hash(&all)), (length, file.name().checksum));
    assert_eq!(file.read_at(5, 11).unwrap(), all[5..16]);
    assert_eq!(file.read_at(length - 3, usize::MAX).unwrap(), all[all.len() - 3..]);
    assert!(file.read_at(3, 0).unwrap().is_empty());
    for offset in [length, length + 1, u64::MAX] {
        assert!(file.read_at(offset, usize::MAX).unwrap().is_empty());
    }
}

fn an_unfinished_snapshot_leaves_no_file(store: &dyn SnapshotStore) {
    let mut writer = store.create(&head(1, SnapshotForm::Chunks)).unwrap();
    writer.write_chunk(&[1; 2 << 20]).unwrap();
    drop(writer);
    let again = write(store, &head(1, SnapshotForm::Chunks), &chunks(&[5]));
    assert_eq!(read(&again), chunks(&[5]));
}

fn the_error_names_a_missing_snapshot(store: &dyn SnapshotStore) {
    let name = SnapshotName { group: 1, index: 0xabc, term: 2, bytes: 100, checksum: 5 };
    let error = store.open(&name).unwrap_err();
    assert!(matches!(error, StorageError::Damaged { .. }), "{error}");
    assert!(error.to_string().contains("0000000000000abc") && error.to_string().contains("missing"), "{error}");
}

fn a_transferred_file_has_the_same_bytes(from: &dyn SnapshotStore, to: &dyn SnapshotStore) {
    let sent = write(from, &head(7, SnapshotForm::Chunks), &chunks(&[10, 0, PIECE_BYTES_MAX + 5]));
    let name = *sent.name();
    let bytes = bytes_of(&sent);
    let mut receiver = to.receive(&name).unwrap();
    assert_eq!(receiver.offset(), 0);
    send(receiver.as_mut(), &bytes).unwrap();
    assert_eq!(receiver.offset(), name.bytes);
    let file = receiver.finish().unwrap();
    for file in [file, to.open(&name).unwrap()] {
        assert_eq!((file.name(), file.head()), (&name, sent.head()));
        assert!(read(&file) == read(&sent) && bytes_of(&file) == bytes);
    }
    // A node may crash after it has finished the file, but before its log names the file. The next transfer then finds
    // the complete file, and needs no bytes.
    let receiver = to.receive(&name).unwrap();
    assert_eq!(receiver.offset(), name.bytes);
    assert_eq!(receiver.finish().unwrap().name(), &name);
}

fn a_transfer_resumes_after_a_break_at_any_byte(from: &dyn SnapshotStore, to: &dyn SnapshotStore) {
    let sent = write(from, &head(7, SnapshotForm::Chunks), &chunks(&[10, 0, 33]));
    let name = *sent.name();
    let bytes = bytes_of(&sent);
    let mut before = 0;
    for length in 0..=bytes.len() {
        let mut receiver = to.receive(&name).unwrap();
        let kept = receiver.offset() as usize;
        assert!((before..=length).contains(&kept), "{kept} bytes were kept, after {before}");
        before = kept;
        receiver.write(&bytes[kept..length]).unwrap();
    }
    let receiver = to.receive(&name).unwrap();
    assert_eq!(receiver.offset(), name.bytes);
    assert_eq!(read(&receiver.finish().unwrap()), read(&sent));
}

fn data_that_does_not_match_the_name_is_refused(from: &dyn SnapshotStore, to: &dyn SnapshotStore) {
    let sent = write(from, &head(7, SnapshotForm::Chunks), &chunks(&[10, 33]));
    let correct = *sent.name();
    let bytes = bytes_of(&sent);
    let names = [
        SnapshotName { group: 2, ..correct },
        SnapshotName { index: 8, ..correct },
        SnapshotName { term: 4, ..correct },
        SnapshotName { bytes: correct.bytes - 1, ..correct },
        SnapshotName { bytes: correct.bytes + 1, ..correct },
        SnapshotName { bytes: 0, ..correct },
        SnapshotName { checksum: correct.checksum ^ 1, ..correct },
    ];
    for name in names {
        let mut receiver = to.receive(&name).unwrap();
        let error = send(receiver.as_mut(), &bytes).unwrap_err();
        assert!(matches!(error, StorageError::SnapshotRefused { .. }), "{name:?}: {error}");
        assert!(receiver.write(&[]).is_err() && receiver.finish().is_err());
        assert_eq!(to.receive(&name).unwrap().offset(), 0, "{name:?}");
        assert!(to.open(&name).is_err());
    }
    // `finish` refuses a file that lacks its last byte, but the next receiver can continue it.
    let mut receiver = to.receive(&correct).unwrap();
    receiver.write(&bytes[..bytes.len() - 1]).unwrap();
    let error = receiver.finish().unwrap_err();
    assert!(matches!(error, StorageError::SnapshotRefused { .. }), "{error}");
    let mut receiver = to.receive(&correct).unwrap();
    assert!(receiver.offset() > 0);
    send(receiver.as_mut(), &bytes).unwrap();
    assert!(receiver.write(b"more").is_err());
    assert!(receiver.finish().is_err());
    // A piece was damaged in transit. Those before it need not be sent again.
    let mut damaged = bytes.clone();
    damaged[bytes.len() - 1] ^= 1;
    let mut receiver = to.receive(&correct).unwrap();
    assert!(send(receiver.as_mut(), &damaged).is_err());
    assert!(receiver.write(&[]).is_err() && receiver.finish().is_err());
    let mut receiver = to.receive(&correct).unwrap();
    assert!(receiver.offset() > 0);
    send(receiver.as_mut(), &bytes).unwrap();
    receiver.finish().unwrap();
}

fn two_snapshots_with_one_index_have_separate_files(from: &dyn SnapshotStore, to: &dyn SnapshotStore) {
    let one = chunks(&[10]);
    let other = chunks(&[11]);
    let sent = write(from, &head(7, SnapshotForm::Chunks), &one);
    let own = write(to, &head(7, SnapshotForm::Chunks), &other);
    let bytes = bytes_of(&sent);
    let mut first = to.receive(sent.name()).unwrap();
    let mut second = to.receive(&SnapshotName { checksum: 0, ..*sent.name() }).unwrap();
    first.write(&bytes[..60]).unwrap();
    second.write(&bytes[..50]).unwrap();
    send(first.as_mut(), &bytes).unwrap();
    let received = first.finish().unwrap();
    assert_eq!((read(&received), read(&to.open(own.name()).unwrap())), (one, other));
}

fn one_file_has_one_writer(store: &dyn SnapshotStore) {
    let name = SnapshotName { group: 1, index: 2, term: 3, bytes: 100, checksum: 5 };
    let held = (store.create(&head(1, SnapshotForm::Bytes)).unwrap(), store.receive(&name).unwrap());
    assert!(matches!(store.create(&head(1, SnapshotForm::Bytes)), Err(StorageError::SnapshotBusy { .. })));
    assert!(matches!(store.receive(&name), Err(StorageError::SnapshotBusy { .. })));
    drop(held);
    store.create(&head(1, SnapshotForm::Bytes)).unwrap();
    store.receive(&name).unwrap();
}

fn retain_removes_all_other_files(from: &dyn SnapshotStore, to: &dyn SnapshotStore) {
    let files: Vec<_> = (1..=4).map(|index| write(to, &head(index, SnapshotForm::Chunks), &chunks(&[9]))).collect();
    let names: Vec<SnapshotName> = files.iter().map(|file| *file.name()).collect();
    let exists = |name| to.open(name).is_ok();
    let sent = write(from, &head(2, SnapshotForm::Chunks), &chunks(&[10]));
    let bytes = bytes_of(&sent);
    to.receive(sent.name()).unwrap().write(&bytes[..60]).unwrap();
    assert!(to.receive(sent.name()).unwrap().offset() > 0);
    to.retain(&[names[1], names[3]]).unwrap();
    assert_eq!(names.iter().map(exists).collect::<Vec<_>>(), [false, true, false, true]);
    assert_eq!(to.receive(sent.name()).unwrap().offset(), 0, "the partly received file was not removed");
    // A snapshot that an earlier call retained is removed by a call that omits it, even if its index is the highest.
    to.retain(&names[1..2]).unwrap();
    assert_eq!(names.iter().map(exists).collect::<Vec<_>>(), [false, true, false, false]);
    to.retain(&[]).unwrap();
    assert!(!exists(&names[1]));
}

fn retain_keeps_files_in_progress(from: &dyn SnapshotStore, to: &dyn SnapshotStore) {
    let sent: Vec<_> = (5..=7).map(|index| write(from, &head(index, SnapshotForm::Chunks), &chunks(&[10]))).collect();
    let recorded = write(to, &head(3, SnapshotForm::Chunks), &chunks(&[1]));
    let finished = write(to, &head(4, SnapshotForm::Chunks), &chunks(&[2]));
    let mut writer = to.create(&head(1, SnapshotForm::Chunks)).unwrap();
    let mut receiver = to.receive(sent[0].name()).unwrap();
    for file in &sent[1..] {
        to.receive(file.name()).unwrap().write(&bytes_of(file)[..60]).unwrap();
    }
    to.retain(&[*recorded.name()]).unwrap();
    // This finished file is kept, because the record that names it may be about to be written to the log.
    to.open(finished.name()).unwrap();
    // The files of an open writer and of an open receiver are kept.
    writer.write_chunk(b"more").unwrap();
    to.open(writer.finish().unwrap().name()).unwrap();
    send(receiver.as_mut(), &bytes_of(&sent[0])).unwrap();
    to.open(receiver.finish().unwrap().name()).unwrap();
    // Of the partly received files, the one with the highest index is kept.
    let kept = |file: &Arc<dyn SnapshotFile>| to.receive(file.name()).unwrap().offset() > 0;
    assert_eq!((kept(&sent[1]), kept(&sent[2])), (false, true));
    to.retain(&[*sent[0].name()]).unwrap();
    assert!(to.open(finished.name()).is_err());
}

fn an_open_file_stays_readable(store: &dyn SnapshotStore) {
    let written = chunks(&[10, PIECE_BYTES_MAX]);
    let first = write(store, &head(1, SnapshotForm::Chunks), &written);
    let opened = store.open(first.name()).unwrap();
    let mut open_chunks = opened.clone().chunks();
    assert_eq!(open_chunks.next().unwrap().unwrap(), written[0]);
    let second = write(store, &head(2, SnapshotForm::Chunks), &[]);
    store.retain(&[*second.name()]).unwrap();
    assert!(store.open(first.name()).is_err());
    assert!(read(&first) == written && read(&opened) == written);
    assert!(open_chunks.next().unwrap().unwrap() == written[1]);
    assert_eq!(bytes_of(&opened).len() as u64, first.name().bytes);
}
