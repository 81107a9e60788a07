//! Runs every parser of the log's files on arbitrary bytes. This is a module of `src/io/storage/disk.rs`, where the
//! parsers are private.

use std::io::Cursor;
use std::path::Path;

use protobuf::Message;

use super::stored_entry::StoredEntry;
use super::{entry_offsets, guard, records, torn_batch};

/// Parses bytes as each of the formats on the disk.
pub fn read_anything(bytes: &[u8]) {
    let path = Path::new("log");
    let _ = bytes.first_chunk().map(guard::decode);
    let _ = StoredEntry::parse_from_bytes(bytes);
    let _ = torn_batch::find_first_torn_in(Cursor::new(bytes), bytes.len() as u64, 0);
    let _ = entry_offsets::Places::default().add_written(Default::default(), 0, bytes);
    let _ = records::unseal(path, 1, bytes);
    let _ = records::read_number(path, 1, bytes);
    // Keys and values, each with a one-byte length prefix.
    let (mut rest, mut pairs) = (bytes, Vec::new());
    while let Some((key, tail)) = split_prefixed(rest) {
        let Some((value, tail)) = split_prefixed(tail) else { break };
        pairs.push((key.to_vec(), records::seal(1, value)));
        rest = tail;
    }
    let _ = records::read_group(path, 1, &pairs);
}

fn split_prefixed(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first()?;
    rest.split_at_checked(usize::from(*length))
}
