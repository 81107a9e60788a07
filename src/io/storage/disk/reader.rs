//! Reads entries from the log on disk.

use std::ops::Range;
use std::sync::Arc;

use raft::eraftpb::Entry;
use raft_engine::Error;

use super::entry_offsets::Place;
use super::files;
use super::store::LogStore;
use super::stored_entry::{Entries, StoredEntry, read_entry};
use crate::ids::GroupId;
use crate::storage::{ByteLimit, LogReader, StorageError, file_error};

/// How many entries are requested at once. raft-engine allocates 72 bytes for each requested entry, even for entries
/// beyond the byte limit.
const CHUNK_ENTRIES: u64 = 1024;

/// The largest byte limit of a request: raft-engine adds lengths as 32-bit numbers.
const CHUNK_BYTES_MAX: u64 = 1 << 30;

/// How many times a read is attempted, if the entries' file is purged meanwhile.
const READ_ATTEMPTS: u32 = 8;

/// The log's reader, shared between threads.
pub(super) struct DiskReader(pub Arc<LogStore>);

impl LogReader for DiskReader {
    fn entries(&self, group: GroupId, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, StorageError> {
        let mut entries = Vec::new();
        let mut limit = ByteLimit::new(max_bytes);
        let mut next = low;
        while next < high {
            let end = high.min(next.saturating_add(CHUNK_ENTRIES));
            // On disk, each entry has an extra byte for its format version, so the limit grows by one byte per entry.
            let bytes = limit.bytes_left.saturating_add(CHUNK_ENTRIES).min(CHUNK_BYTES_MAX);
            let (places, end) = self.locate(group, next, end, bytes);
            let chunk = self.read_chunk(group, next..end, &places, bytes)?;
            let is_cut_by_limit = (chunk.len() as u64) < end - next && bytes < CHUNK_BYTES_MAX;
            next += chunk.len() as u64;
            for stored in chunk {
                if !limit.admits(stored.entry()) {
                    return Ok(entries);
                }
                entries.push(stored.into_entry());
            }
            if is_cut_by_limit {
                break;
            }
        }
        Ok(entries)
    }

    fn retained_after(&self, group: GroupId) -> Option<(u64, u64)> {
        self.0.retained_after.read().get(&group).copied()
    }

    fn bytes(&self, group: GroupId, low: u64, high: u64) -> u64 {
        let places = self.0.files.places().read();
        places.starting_at(group, low).take_while(|place| place.index < high).map(|place| u64::from(place.bytes)).sum()
    }
}

impl DiskReader {
    /// Finds the first entries of `low..high` that are read in the same way. Returns the index after them; and, unless
    /// they are left to raft-engine, the places of as many as fit into `max_bytes`, but at least one.
    fn locate(&self, group: GroupId, low: u64, high: u64, max_bytes: u64) -> (Vec<Place>, u64) {
        let places = self.0.files.places().read();
        let mut found = Vec::new();
        let mut bytes = 0;
        let mut next = low;
        for place in places.starting_at(group, low) {
            bytes += u64::from(place.bytes);
            if next >= high || !found.is_empty() && place.offset.is_some() && bytes > max_bytes {
                break;
            }
            if next > low && place.offset.is_some() == found.is_empty() {
                return (found, next);
            }
            found.extend(place.offset.map(|_| place));
            next = place.index.saturating_add(1);
        }
        (found, high)
    }

    /// Reads the entries at these places; `None` if one is damaged, or was moved and purged meanwhile.
    fn read_places(&self, places: &[Place]) -> Option<Vec<StoredEntry>> {
        let is_adjacent = |one: &Place, next: &Place| {
            one.file == next.file && one.offset.and_then(|offset| offset.checked_add(one.bytes.into())) == next.offset
        };
        let mut entries = Vec::with_capacity(places.len());
        let mut buffer = Vec::new();
        for run in places.chunk_by(is_adjacent) {
            buffer.resize(run.iter().map(|place| place.bytes as usize).sum(), 0);
            self.0.files.read_at(run.first()?.file, run.first()?.offset?.get(), &mut buffer)?;
            let mut rest = buffer.as_slice();
            for place in run {
                let bytes;
                (bytes, rest) = rest.split_at_checked(place.bytes as usize)?;
                let entry = (crc32fast::hash(bytes) == place.checksum).then(|| read_entry(bytes))?;
                entries.push(StoredEntry::new(entry.ok().filter(|entry| entry.index == place.index)?));
            }
        }
        Some(entries)
    }

    /// Reads entries from their `places`. Without any, or if that fails, raft-engine reads them or finds the damage.
    fn read_chunk(
        &self,
        group: GroupId,
        Range { start: low, end: high }: Range<u64>,
        places: &[Place],
        max_bytes: u64,
    ) -> Result<Vec<StoredEntry>, StorageError> {
        let max_bytes = usize::try_from(max_bytes).unwrap_or(usize::MAX);
        let mut attempt = 1;
        loop {
            let (truncated, last) = self.0.bounds.read().get(&group).copied().unwrap_or_default();
            if low <= truncated {
                return Err(StorageError::Compacted { group, low, first: truncated.saturating_add(1) });
            }
            if high > last.saturating_add(1) {
                return Err(StorageError::Unavailable { group, index: high - 1, last });
            }
            let mut chunk = self.read_places(places).unwrap_or_default();
            if !chunk.is_empty() {
                return Ok(chunk);
            }
            let read = self.0.read(|engine| {
                engine.fetch_entries_to::<Entries>(group, low, high, Some(max_bytes), &mut chunk).map(drop)
            });
            match read {
                Ok(()) if !chunk.is_empty() => return Ok(chunk),
                // After raft-engine has looked up the entries' position, the writer may have purged or replaced them:
                // try again.
                _ if attempt < READ_ATTEMPTS => {
                    attempt += 1;
                    std::thread::yield_now();
                }
                Err(Error::EntryCompacted) => {
                    let first = self.0.peek(|engine| engine.first_index(group).unwrap_or(0));
                    return Err(StorageError::Compacted { group, low, first });
                }
                Ok(()) | Err(Error::EntryNotFound) => {
                    let last = self.0.peek(|engine| engine.last_index(group).unwrap_or(0));
                    return Err(StorageError::Unavailable { group, index: high - 1, last });
                }
                Err(Error::Io(error)) => return Err(file_error::io(&self.0.log_dir, "read", error)),
                Err(error) => return Err(self.damage_error(group, low..high, &error)),
            }
        }
    }

    /// The error for a range that cannot be read. It names the first damaged entry and its file.
    fn damage_error(&self, group: GroupId, range: Range<u64>, error: &Error) -> StorageError {
        let Range { start, end } = range;
        for index in start..end {
            if let Err(error) = self.0.read(|engine| engine.get_entry::<Entries>(group, index)) {
                let file = files::last_read().map_or_else(|| self.0.log_dir.clone(), |name| self.0.log_dir.join(name));
                return StorageError::damaged(file, format!("entry {index} of group {group} cannot be read ({error})"));
            }
        }
        let detail = format!("entries {start} to {} of group {group} cannot be read ({error})", end - 1);
        StorageError::damaged(&self.0.log_dir, detail)
    }
}
