//! Checks a snapshot's file against the length and the checksum in its name (rule D11).

use std::sync::atomic::{AtomicBool, Ordering};

use super::file_name::FileName;
use super::{SnapshotName, SnapshotStore};
use crate::storage::StorageError;
use crate::system::descriptors::is_caused_by_shortage;

const READ_BYTES: usize = 1 << 20;

/// Reads a whole file, and returns what is wrong with it. A file that cannot be read counts as damaged, unless the
/// process only lacks a file descriptor. Returns `None` soon after `is_cancelled` is set.
pub fn find_damage(store: &dyn SnapshotStore, name: &SnapshotName, is_cancelled: &AtomicBool) -> Option<String> {
    match verify(store, name, is_cancelled).err()? {
        error if is_caused_by_shortage(&error) => None,
        // The errors' own texts advise to restart or replace the node.
        StorageError::Damaged { path, detail } => Some(format!("{} is damaged: {detail}", path.display())),
        StorageError::Io { path, source, .. } => Some(format!("{} cannot be read: {source}", path.display())),
        error => Some(error.to_string()),
    }
}

fn verify(store: &dyn SnapshotStore, name: &SnapshotName, is_cancelled: &AtomicBool) -> Result<(), StorageError> {
    // This checks the length.
    let file = store.open(name)?;
    let mut hasher = crc32fast::Hasher::new();
    for offset in (0..name.bytes).step_by(READ_BYTES) {
        if is_cancelled.load(Ordering::Relaxed) {
            return Ok(());
        }
        hasher.update(&file.read_at(offset, READ_BYTES)?);
    }
    if hasher.finalize() != name.checksum {
        let file_name = FileName::Complete(*name).to_string();
        return Err(StorageError::damaged(file_name, "its checksum does not match its name"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::{FolderStore, Head, SnapshotForm, complete_file_name};
    use super::*;

    #[test]
    fn d11_a_flipped_bit_a_truncation_and_a_deletion_are_found() {
        let dir = tempfile::tempdir().unwrap();
        let store = FolderStore::without_log(Some(dir.path()));
        let head = Head { group: 1, index: 5, term: 1, form: SnapshotForm::Bytes, meta: Vec::new() };
        let mut writer = store.create(&head).unwrap();
        writer.write_chunk(&vec![7; READ_BYTES + 500]).unwrap();
        let name = *writer.finish().unwrap().name();
        let path = dir.path().join(complete_file_name(name));
        let intact = fs::read(&path).unwrap();
        let damage = || find_damage(&store, &name, &AtomicBool::new(false));
        assert_eq!(damage(), None);

        for offset in [0, 500, READ_BYTES + 200, intact.len() - 1] {
            let mut flipped = intact.clone();
            flipped[offset] ^= 4;
            fs::write(&path, flipped).unwrap();
            assert!(damage().is_some(), "byte {offset}");
        }
        fs::write(&path, &intact[..READ_BYTES]).unwrap();
        assert!(damage().is_some());
        fs::remove_file(&path).unwrap();
        assert!(damage().unwrap().contains("missing"));
    }
}
