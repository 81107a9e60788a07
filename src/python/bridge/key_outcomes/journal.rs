//! `Journal`: a copy of a [`Store`] on disk, for a state machine that stores its own state.
//!
//! Such a state machine does not apply its entries again after a restart, so no replay would refill the store. The
//! journal is a directory with a file for each segment, named by its ID. A file is a series of *frames*: the length of
//! some records and their CRC-32, in four little-endian bytes each, and these records.
//!
//! Whatever is missing or damaged only makes some outcomes unknown. So a failed write does not stop the node.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::PathBuf;

use super::segment::{Segment, decode_records};
use super::store::{Change, SegmentId, Store};

/// The length and the checksum.
const FRAME_HEADER_BYTES: usize = 8;

/// A file has this name until it replaces that of a segment.
const TEMPORARY_NAME: &str = "new";

/// What a journal has.
#[derive(Debug, Default)]
pub struct Contents {
    /// Its records.
    pub store: Store,
    /// Whether some could not be read.
    pub is_damaged: bool,
}

/// The files of one store.
#[derive(Debug)]
pub struct Journal {
    directory: PathBuf,
    /// The segments whose files were written or deleted since [`Self::take_unsynced`] was last called.
    unsynced: BTreeSet<SegmentId>,
}

impl Journal {
    /// A journal in this directory, which is created with its first file.
    pub fn new(directory: PathBuf) -> Self {
        Self { directory, unsynced: BTreeSet::new() }
    }

    /// Reads the records through the qualified index `durable`, up to which the state machine has applied the log.
    ///
    /// # Errors
    /// The directory or a file cannot be read.
    pub fn read(&mut self, durable: u64) -> io::Result<Contents> {
        let files = match fs::read_dir(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(Contents { store: Store::journaled([]), is_damaged: false });
            }
            files => files?,
        };
        let mut segments = Vec::new();
        let mut shortened = Vec::new();
        let mut is_damaged = false;
        for file in files {
            let Some(id) = file?.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };
            let id = SegmentId::from(id);
            let bytes = fs::read(self.path_of(id))?;
            let frames = decode_frames(&bytes).collect::<Vec<_>>();
            let is_whole =
                frames.iter().map(|records| FRAME_HEADER_BYTES + records.len()).sum::<usize>() == bytes.len();
            is_damaged |= !is_whole;
            let records = || frames.iter().copied().flat_map(decode_records);
            // The later entries are applied again. If the state is empty, they may be those of another log.
            let segment = Segment::sealed(records().filter(|record| record.index <= durable));
            if !is_whole || segment.record_count() < records().count() {
                shortened.push(id);
            }
            segments.push((id, segment));
            // The last run may have been killed before it synced this file.
            self.unsynced.insert(id);
        }
        let mut store = Store::journaled(segments);
        for id in shortened {
            store.mark_replaced(id);
        }
        Ok(Contents { store, is_damaged })
    }

    /// Writes the changes of `store`. They then survive the end of the process, but not yet a power failure.
    ///
    /// # Errors
    /// A file cannot be written. The next call tries again.
    pub fn write(&mut self, store: &mut Store) -> io::Result<()> {
        let mut result = Ok(());
        // The newest come first, so that the segments of a snapshot are there before those that they replace are gone.
        for (id, change) in store.take_changes().into_iter().rev() {
            self.unsynced.insert(id);
            result = result.and_then(|()| self.write_segment(id, store.segments().get(&id), change));
            if result.is_err() {
                store.mark_replaced(id);
            }
        }
        result
    }

    /// Returns the paths that [`sync`] must get to make all writes so far durable.
    pub fn take_unsynced(&mut self) -> Vec<PathBuf> {
        let mut paths = std::mem::take(&mut self.unsynced).into_iter().map(|id| self.path_of(id)).collect::<Vec<_>>();
        // Only Unix can open a directory as a file.
        if cfg!(unix) && !paths.is_empty() {
            paths.push(self.directory.clone());
        }
        paths
    }

    fn write_segment(&self, id: SegmentId, segment: Option<&Segment>, change: Change) -> io::Result<()> {
        let path = self.path_of(id);
        match (segment, change) {
            (None, _) => ignore_missing(fs::remove_file(path)),
            (Some(segment), Change::Appended(offset)) if offset > 0 => {
                OpenOptions::new().append(true).open(path)?.write_all(&encode_frame(&segment.bytes()[offset..]))
            }
            (Some(segment), _) => {
                self.create_directory()?;
                let temporary = self.directory.join(TEMPORARY_NAME);
                fs::write(&temporary, encode_frame(segment.bytes()))?;
                fs::rename(temporary, path)
            }
        }
    }

    /// Results are the application's data, so only the node's user may read them.
    fn create_directory(&self) -> io::Result<()> {
        let builder = &mut fs::DirBuilder::new();
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(builder, 0o700);
        match builder.create(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            result => result,
        }
    }

    fn path_of(&self, id: SegmentId) -> PathBuf {
        self.directory.join(id.to_string())
    }
}

/// Syncs the files that [`Journal::take_unsynced`] has returned. The journal may be written meanwhile.
///
/// # Errors
/// A file cannot be synced.
pub fn sync(paths: &[PathBuf]) -> io::Result<()> {
    // Windows syncs only a file that is open for writing.
    let sync = |path| File::options().read(true).write(cfg!(windows)).open(path)?.sync_all();
    paths.iter().try_for_each(|path| ignore_missing(sync(path)))
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn encode_frame(records: &[u8]) -> Vec<u8> {
    [&(records.len() as u32).to_le_bytes(), &crc32fast::hash(records).to_le_bytes(), records].concat()
}

/// Returns the records of each frame, up to the first one that is incomplete or damaged.
fn decode_frames(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = bytes.split_first_chunk()?;
        let (checksum, rest) = rest.split_first_chunk()?;
        let records;
        (records, bytes) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        (crc32fast::hash(records) == u32::from_le_bytes(*checksum)).then_some(records)
    })
}

#[cfg(test)]
mod tests {
    use super::super::store::tests::{TTL_NS, record};
    use super::*;

    /// Writes the records of the keys 1 to 3, at the indexes of the same numbers, each in a frame of its own.
    fn write_three(directory: &tempfile::TempDir) -> (Journal, Store) {
        let mut journal = Journal::new(directory.path().join("journal"));
        let mut store = journal.read(0).unwrap().store;
        for number in 1..=3 {
            store.insert(&record(number.into(), number, b"outcome"), TTL_NS);
            journal.write(&mut store).unwrap();
        }
        (journal, store)
    }

    fn known_keys(store: &Store) -> Vec<u64> {
        let is_known = |number: &u64| {
            let found = store.find((*number).into(), 9, 0);
            found.inspect(|found| assert_eq!(*found, record((*number).into(), *number, b"outcome"))).is_some()
        };
        (1..=4).filter(is_known).collect()
    }

    #[test]
    fn s6_the_records_of_entries_that_the_state_lacks_are_dropped_for_good() {
        let directory = tempfile::tempdir().unwrap();
        let (mut journal, _) = write_three(&directory);
        assert_eq!(known_keys(&journal.read(9).unwrap().store), [1, 2, 3]);
        let mut store = journal.read(2).unwrap().store;
        journal.write(&mut store).unwrap();
        assert_eq!(known_keys(&journal.read(9).unwrap().store), [1, 2]);
    }

    #[test]
    fn s6_a_damaged_or_cut_file_gives_fewer_records_and_no_wrong_one() {
        let directory = tempfile::tempdir().unwrap();
        let (mut journal, _) = write_three(&directory);
        let path = journal.path_of(0);
        let sound = fs::read(&path).unwrap();
        for at in 0..sound.len() {
            let mut flipped = sound.clone();
            flipped[at] ^= 1;
            for bytes in [&flipped, &sound[..at]] {
                fs::write(&path, bytes).unwrap();
                assert_eq!(known_keys(&journal.read(9).unwrap().store).len(), at / (sound.len() / 3));
            }
        }
    }

    #[test]
    fn a_failed_write_is_made_up_for_by_the_next() {
        let directory = tempfile::tempdir().unwrap();
        let (mut journal, mut store) = write_three(&directory);
        fs::remove_dir_all(&journal.directory).unwrap();
        store.insert(&record(4, 4, b"outcome"), TTL_NS);
        assert!(journal.write(&mut store).is_err());
        journal.write(&mut store).unwrap();
        assert_eq!(known_keys(&journal.read(9).unwrap().store), [1, 2, 3, 4]);
    }

    #[test]
    fn the_files_of_expired_keys_are_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let (mut journal, mut store) = write_three(&directory);
        store.expire(TTL_NS);
        journal.write(&mut store).unwrap();
        sync(&journal.take_unsynced()).unwrap();
        assert_eq!(fs::read_dir(&journal.directory).unwrap().count(), 0);
    }
}
