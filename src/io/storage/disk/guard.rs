//! The tail guard (rule D3): a small file that records how much of the log was durable.
//!
//! raft-engine, the library that stores the log, truncates its last file at the first damage, even if the data after it
//! was acknowledged, and silently ignores missing files. With the guard, opening a log detects such a loss. The guard's
//! file has two slots, which are written in turn. Each has a checksum and a generation, and they are a page apart, so
//! that a torn write damages only one of them.
//!
//! raft-engine has two series of numbered files. The *append queue* gets new writes. The *rewrite queue* gets the live
//! data of old append files, so that these can be deleted.
//!
//! | offset in a slot | bytes | field (integers little-endian) |
//! |---|---|---|
//! | 0 | 8 | magic |
//! | 8 | 4 | format version |
//! | 12 | 8 | generation: the valid slot with the highest one is current |
//! | 20 | 8 | sequence number of the last batch known to be durable |
//! | 28 | 8 | append queue: the first file that must exist |
//! | 36 | 8 | rewrite queue: the first file that must exist |
//! | 44 | 8 | rewrite queue: the last synced file |
//! | 52 | 8 | durable bytes of that file |
//! | 60 | 4 | CRC-32 of bytes 0 to 59 |

use std::fs::{File, OpenOptions};
use std::path::{Path, PathBuf};

use super::directory;
use crate::storage::StorageError;
use crate::storage::file_error;
use crate::system::files::FileExt;

const MAGIC: &[u8; 8] = b"aioguard";
const VERSION: u32 = 1;
const SLOT_LEN: usize = 64;
const SLOT_STRIDE: u64 = 4096;

/// The data that must be found when the log is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Guard {
    /// Sequence number of the last batch known to be durable.
    pub sequence: u64,
    /// The first file of the append queue that must exist: earlier ones may be deleted.
    pub append_first: u64,
    /// The first file of the rewrite queue that must exist.
    pub rewrite_first: u64,
    /// The last synced file of the rewrite queue, or 0.
    pub rewrite_last: u64,
    /// Durable bytes of that file.
    pub rewrite_bytes: u64,
}

impl Default for Guard {
    fn default() -> Self {
        Self { sequence: 0, append_first: 1, rewrite_first: 1, rewrite_last: 0, rewrite_bytes: 0 }
    }
}

/// The guard's open file.
#[derive(Debug)]
pub(super) struct GuardFile {
    file: File,
    path: PathBuf,
    generation: u64,
    guard: Guard,
}

impl GuardFile {
    /// Opens the file. Returns `None` if it does not exist.
    pub fn open(path: &Path) -> Result<Option<Self>, StorageError> {
        Self::open_as(path, true)
    }

    /// Reads the guard without opening the file for writing. Returns `None` if it does not exist.
    pub fn read(path: &Path) -> Result<Option<Guard>, StorageError> {
        Ok(Self::open_as(path, false)?.map(|file| file.guard))
    }

    fn open_as(path: &Path, for_writing: bool) -> Result<Option<Self>, StorageError> {
        let file = directory::if_exists(OpenOptions::new().read(true).write(for_writing).open(path));
        let Some(file) = file.map_err(|error| file_error::io(path, "open", error))? else { return Ok(None) };
        let mut best: Option<(u64, Guard)> = None;
        for slot in 0..2 {
            let mut bytes = [0; SLOT_LEN];
            match file.read_exact_at(&mut bytes, slot * SLOT_STRIDE) {
                Ok(()) => {}
                Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => continue,
                Err(error) => return Err(file_error::io(path, "read", error)),
            }
            match decode(&bytes) {
                GuardSlot::Valid(generation, guard) if best.is_none_or(|(newest, _)| newest < generation) => {
                    best = Some((generation, guard));
                }
                GuardSlot::Valid(..) | GuardSlot::Torn => {}
                GuardSlot::Newer(found) => return Err(StorageError::newer_format(path, found, VERSION)),
            }
        }
        let (generation, guard) = best.ok_or_else(|| {
            StorageError::damaged(
                path,
                "neither of its two slots can be read, so it is unknown whether the log is complete",
            )
        })?;
        Ok(Some(Self { file, path: path.to_path_buf(), generation, guard }))
    }

    /// Creates the file atomically, for an empty log.
    pub fn create(path: &Path) -> Result<Self, StorageError> {
        let guard = Guard::default();
        let mut bytes = vec![0; SLOT_STRIDE as usize + SLOT_LEN];
        bytes[..SLOT_LEN].copy_from_slice(&encode(0, &guard));
        bytes[SLOT_STRIDE as usize..].copy_from_slice(&encode(1, &guard));
        let file = directory::write_atomically(path, &bytes)?;
        Ok(Self { file, path: path.to_path_buf(), generation: 1, guard })
    }

    /// The current guard.
    pub fn get(&self) -> Guard {
        self.guard
    }

    /// Fails if the current slot has changed. A copy of the directory that is written over the open files keeps their
    /// inodes, so only their content shows it (rule D4).
    pub fn check_unchanged(&self) -> Result<(), StorageError> {
        let mut bytes = [0; SLOT_LEN];
        let is_changed = match self.file.read_exact_at(&mut bytes, self.generation % 2 * SLOT_STRIDE) {
            Ok(()) => bytes != encode(self.generation, &self.guard),
            Err(error) => error.kind() == std::io::ErrorKind::UnexpectedEof,
        };
        match is_changed {
            true => Err(StorageError::Displaced { path: self.path.clone(), how: "overwritten" }),
            false => Ok(()),
        }
    }

    /// Changes the guard. The change is durable when this returns.
    pub fn update(&mut self, change: impl FnOnce(&mut Guard)) -> Result<(), StorageError> {
        let mut guard = self.guard;
        change(&mut guard);
        if guard == self.guard {
            return Ok(());
        }
        // The update would hide that the file was overwritten.
        self.check_unchanged()?;
        let generation = self.generation.saturating_add(1);
        self.file
            .write_all_at(&encode(generation, &guard), generation % 2 * SLOT_STRIDE)
            .and_then(|()| self.file.sync_data())
            .map_err(|error| file_error::io(&self.path, "write", error))?;
        self.generation = generation;
        self.guard = guard;
        Ok(())
    }
}

pub(super) enum GuardSlot {
    Valid(u64, Guard),
    Torn,
    Newer(u32),
}

fn encode(generation: u64, guard: &Guard) -> [u8; SLOT_LEN] {
    let mut bytes = [0; SLOT_LEN];
    bytes[..8].copy_from_slice(MAGIC);
    bytes[8..12].copy_from_slice(&VERSION.to_le_bytes());
    let words =
        [generation, guard.sequence, guard.append_first, guard.rewrite_first, guard.rewrite_last, guard.rewrite_bytes];
    for (position, word) in words.into_iter().enumerate() {
        bytes[12 + position * 8..20 + position * 8].copy_from_slice(&word.to_le_bytes());
    }
    let crc = crc32fast::hash(&bytes[..60]);
    bytes[60..].copy_from_slice(&crc.to_le_bytes());
    bytes
}

pub(super) fn decode(bytes: &[u8; SLOT_LEN]) -> GuardSlot {
    let u32_at = |at: usize| u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
    let u64_at = |at: usize| u64::from(u32_at(at)) | u64::from(u32_at(at + 4)) << 32;
    if &bytes[..8] != MAGIC || u32_at(60) != crc32fast::hash(&bytes[..60]) {
        return GuardSlot::Torn;
    }
    if u32_at(8) != VERSION {
        return GuardSlot::Newer(u32_at(8));
    }
    GuardSlot::Valid(
        u64_at(12),
        Guard {
            sequence: u64_at(20),
            append_first: u64_at(28),
            rewrite_first: u64_at(36),
            rewrite_last: u64_at(44),
            rewrite_bytes: u64_at(52),
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reopened(path: &Path) -> Guard {
        GuardFile::open(path).unwrap().unwrap().get()
    }

    #[test]
    fn the_newest_slot_is_used_and_the_other_if_it_is_torn() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("guard");
        assert!(GuardFile::open(&path).unwrap().is_none());
        let mut file = GuardFile::create(&path).unwrap();
        assert_eq!(reopened(&path), Guard::default());
        for sequence in 1..6 {
            file.update(|guard| guard.sequence = sequence).unwrap();
            assert_eq!(reopened(&path).sequence, sequence);
            let intact = std::fs::read(&path).unwrap();
            for slot in 0..2 {
                for at in 0..SLOT_LEN {
                    let mut torn = intact.clone();
                    torn[slot * SLOT_STRIDE as usize + at] ^= 0x10;
                    std::fs::write(&path, torn).unwrap();
                    assert!(reopened(&path).sequence + 1 >= sequence);
                }
            }
            std::fs::write(&path, intact).unwrap();
        }
    }

    #[test]
    fn a_guard_without_a_readable_slot_is_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("guard");
        drop(GuardFile::create(&path).unwrap());
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[20] ^= 1;
        bytes[SLOT_STRIDE as usize + 20] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        assert!(matches!(GuardFile::open(&path), Err(StorageError::Damaged { .. })));
        std::fs::write(&path, []).unwrap();
        assert!(matches!(GuardFile::open(&path), Err(StorageError::Damaged { .. })));
    }

    #[test]
    fn a_newer_format_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("guard");
        drop(GuardFile::create(&path).unwrap());
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[8] = 9;
        let crc = crc32fast::hash(&bytes[..60]);
        bytes[60..64].copy_from_slice(&crc.to_le_bytes());
        std::fs::write(&path, bytes).unwrap();
        assert!(matches!(GuardFile::open(&path), Err(StorageError::NewerFormat { found: 9, .. })));
    }
}
