//! The types under which raft-engine stores entries.
//!
//! raft-engine needs messages of the crate `protobuf` 2, and our entries are messages of `prost`. [`StoredEntry`] is a
//! message for `protobuf` that contains an entry of `prost`. Its bytes are a format version, and then the entry as
//! prost encodes it. No code of `protobuf` is used to encode or decode entries: it would be slow, because that crate is
//! compiled without optimisation (Cargo.toml).

use std::io::{self, BufRead};
use std::sync::Arc;

use prost::Message as _;
use protobuf::reflect::MessageDescriptor;
use protobuf::{Clear, CodedInputStream, CodedOutputStream, Message, ProtobufResult, UnknownFields};
use raft::eraftpb::Entry;
use raft_engine::MessageExt;

use super::records::VERSION;
use crate::messages::wire;

/// An entry with the traits that raft-engine needs.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct StoredEntry {
    source: Source,
    unknown_fields: UnknownFields,
}

/// raft-engine takes no borrowed entries, so one that is to be written shares its batch.
#[derive(Clone, Debug, PartialEq)]
enum Source {
    Owned(Entry),
    Shared { batch: Arc<[Entry]>, position: usize },
}

impl Default for Source {
    fn default() -> Self {
        Self::Owned(Entry::default())
    }
}

impl StoredEntry {
    pub fn new(entry: Entry) -> Self {
        Self { source: Source::Owned(entry), unknown_fields: UnknownFields::default() }
    }

    /// All entries of `batch`, without a copy of their payloads.
    pub fn all_of(batch: &Arc<[Entry]>) -> Vec<Self> {
        let at = |position| Source::Shared { batch: Arc::clone(batch), position };
        (0..batch.len())
            .map(|position| Self { source: at(position), unknown_fields: UnknownFields::default() })
            .collect()
    }

    pub fn entry(&self) -> &Entry {
        match &self.source {
            Source::Owned(entry) => entry,
            Source::Shared { batch, position } => &batch[*position],
        }
    }

    pub fn into_entry(self) -> Entry {
        match self.source {
            Source::Owned(entry) => entry,
            Source::Shared { batch, position } => batch[position].clone(),
        }
    }
}

/// raft-engine's type parameter for a group of ordinary [`StoredEntry`]s.
pub(super) struct Entries;
/// raft-engine's type parameter for a group that holds a *probe*: an empty [`StoredEntry`] that is read only to evict
/// raft-engine's cached block (see the `block_cache` module).
pub(super) struct Probes;

impl MessageExt for Entries {
    type Entry = StoredEntry;

    fn index(stored: &StoredEntry) -> u64 {
        stored.entry().index
    }
}

impl MessageExt for Probes {
    type Entry = StoredEntry;

    fn index(_: &StoredEntry) -> u64 {
        super::block_cache::INDEX
    }
}

fn invalid_data(what: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_string())
}

pub(super) fn read_entry(bytes: &[u8]) -> io::Result<Entry> {
    match bytes.split_first() {
        Some((&VERSION, entry)) => wire::decode_entry(entry).map_err(invalid_data),
        Some((found, _)) => Err(invalid_data(format!("an entry of format {found}; this aioraft reads {VERSION}"))),
        None => Err(invalid_data("an empty entry record")),
    }
}

impl Clear for StoredEntry {
    fn clear(&mut self) {
        self.source = Source::default();
    }
}

impl Message for StoredEntry {
    fn merge_from(&mut self, is: &mut CodedInputStream<'_>) -> ProtobufResult<()> {
        // A stream over a slice returns all of it at once.
        let bytes = is.fill_buf()?;
        let len = bytes.len();
        self.source = Source::Owned(read_entry(bytes)?);
        is.consume(len);
        Ok(())
    }

    fn parse_from_bytes(bytes: &[u8]) -> ProtobufResult<Self> {
        Ok(Self::new(read_entry(bytes)?))
    }

    fn write_to_vec(&self, bytes: &mut Vec<u8>) -> ProtobufResult<()> {
        bytes.push(VERSION);
        self.entry().encode_raw(bytes);
        Ok(())
    }

    fn write_to_with_cached_sizes(&self, os: &mut CodedOutputStream<'_>) -> ProtobufResult<()> {
        os.write_raw_byte(VERSION)?;
        os.write_raw_bytes(&self.entry().encode_to_vec())
    }

    fn compute_size(&self) -> u32 {
        u32::try_from(self.entry().encoded_len()).unwrap_or(u32::MAX).saturating_add(1)
    }

    fn get_cached_size(&self) -> u32 {
        self.compute_size()
    }

    fn is_initialized(&self) -> bool {
        true
    }

    fn get_unknown_fields(&self) -> &UnknownFields {
        &self.unknown_fields
    }

    fn mut_unknown_fields(&mut self) -> &mut UnknownFields {
        &mut self.unknown_fields
    }

    fn as_any(&self) -> &dyn std::any::Any {
        self
    }

    fn descriptor(&self) -> &'static MessageDescriptor {
        Self::descriptor_static()
    }

    fn new() -> Self {
        Self::default()
    }

    fn default_instance() -> &'static Self {
        static DEFAULT: std::sync::OnceLock<StoredEntry> = std::sync::OnceLock::new();
        DEFAULT.get_or_init(Self::default)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_survives_the_round_trip_and_damage_is_an_error() {
        let entry = Entry { index: 300, term: 7, data: vec![1; 50], context: vec![2; 5], ..Default::default() };
        let bytes = StoredEntry::new(entry.clone()).write_to_bytes().unwrap();
        assert_eq!(bytes.len() as u32, StoredEntry::new(entry.clone()).compute_size());
        assert_eq!(StoredEntry::parse_from_bytes(&bytes).unwrap().into_entry(), entry);
        for cut in 0..bytes.len() {
            // Some prefixes are entries without data; none may panic.
            let _ = StoredEntry::parse_from_bytes(&bytes[..cut]);
        }
        assert_eq!(StoredEntry::default().write_to_bytes().unwrap(), [VERSION], "a probe");
        assert!(StoredEntry::parse_from_bytes(&[]).is_err());
        assert!(StoredEntry::parse_from_bytes(&[2, 0]).is_err());
    }
}
