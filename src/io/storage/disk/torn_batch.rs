//! Finds a torn (partly written) batch in the newest file of a queue, which is raft-engine's sequence of log files.
//!
//! raft-engine checks the end of each batch when it opens a log, but the entries in the batch only when they are read.
//! Before an fsync has returned, pages reach the disk in any order, so power loss can leave the end of a batch without
//! its entries. Such a batch was never acknowledged, but would keep the node from starting. So the file is truncated in
//! front of it before raft-engine opens the log. As after every truncation, the tail guard (a file that records how
//! much of the log was durable) then shows whether durable data was lost (rule D3).
//!
//! The file has a header, and then the batches. A batch has its length and compression (7 + 1 bytes) and the offset of
//! its items (8 bytes), both big-endian; then the entries with their CRC-32, if there are any; then the items
//! (raft-engine's index of the entries, its commands and its key-value pairs) with their CRC-32.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::Path;

const HEADER_LEN: u64 = 16;
const CHECKSUM_LEN: u64 = 4;

/// The offset of the first batch whose entries do not match their checksum. The file's first batch is at
/// `first_offset`.
pub(super) fn find_first_torn(path: &Path, first_offset: u64) -> io::Result<Option<u64>> {
    let file = File::open(path)?;
    let file_len = file.metadata()?.len();
    find_first_torn_in(file, file_len, first_offset)
}

/// As [`find_first_torn`], for any reader.
pub(super) fn find_first_torn_in(file: impl Read + Seek, file_len: u64, first_offset: u64) -> io::Result<Option<u64>> {
    let mut reader = BufReader::with_capacity(1 << 16, file);
    let mut offset = first_offset;
    reader.seek(SeekFrom::Start(offset))?;
    while offset.saturating_add(HEADER_LEN) <= file_len {
        let mut length = [0; 8];
        let mut items_offset = [0; 8];
        reader.read_exact(&mut length)?;
        reader.read_exact(&mut items_offset)?;
        let length = u64::from_be_bytes(length) >> 8;
        let items_offset = u64::from_be_bytes(items_offset);
        // Zeros or a torn header: raft-engine ends the log here.
        if items_offset < HEADER_LEN || items_offset > length || length > file_len - offset {
            break;
        }
        let entries_bytes = items_offset - HEADER_LEN;
        if entries_bytes > 0 && !has_valid_checksum(&mut reader, entries_bytes)? {
            return Ok(Some(offset));
        }
        offset += length;
        reader.seek_relative(i64::try_from(length - items_offset).map_err(io::Error::other)?)?;
    }
    Ok(None)
}

/// Reads a block of `bytes` that ends with its checksum. Returns whether it matches.
fn has_valid_checksum(reader: &mut impl Read, bytes: u64) -> io::Result<bool> {
    let Some(mut left) = bytes.checked_sub(CHECKSUM_LEN) else { return Ok(false) };
    let mut hasher = crc32fast::Hasher::new();
    let mut buffer = [0; 1 << 13];
    while left > 0 {
        let part = left.min(buffer.len() as u64) as usize;
        reader.read_exact(&mut buffer[..part])?;
        hasher.update(&buffer[..part]);
        left -= part as u64;
    }
    let mut checksum = [0; CHECKSUM_LEN as usize];
    reader.read_exact(&mut checksum)?;
    Ok(hasher.finalize() == u32::from_le_bytes(checksum))
}
