//! Frame bodies that begin with a checksum.

use super::Fields;

/// Reserves space for the checksum of what follows. Pass the returned position to [`put_checksum`] once that is
/// written.
pub fn reserve_checksum(buffer: &mut Vec<u8>) -> usize {
    buffer.extend_from_slice(&[0; 4]);
    buffer.len()
}

/// Writes the checksum of everything from `start` on.
pub fn put_checksum(buffer: &mut [u8], start: usize) {
    let (prefix, rest) = buffer.split_at_mut(start);
    if let Some(slot) = prefix.last_chunk_mut() {
        *slot = crc32fast::hash(rest).to_le_bytes();
    }
}

/// What follows the checksum, or `None` if the checksum is wrong.
pub fn verify_checksum(body: &[u8]) -> Option<&[u8]> {
    let mut fields = Fields { rest: body };
    (fields.u32()? == crc32fast::hash(fields.rest)).then_some(fields.rest)
}
