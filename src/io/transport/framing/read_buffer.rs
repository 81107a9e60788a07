//! Data that a connection has received, frame by frame.

use crate::messages::wire::{HEADER_LEN, Header, WireError};

/// How much memory an empty buffer of a client's connection keeps. A node may have thousands of them.
pub(in crate::transport) const CLIENT_CAPACITY_MAX: usize = 1 << 20;

/// The same for a peer's connection. It has capacity for an append of the default size, a little over 1 MiB: a buffer
/// that is freed and grown again for each would cost hundreds of page faults.
pub(in crate::transport) const PEER_CAPACITY_MAX: usize = 4 << 20;

/// Received data, and where the first unhandled frame begins.
pub(in crate::transport) struct ReadBuffer {
    pub bytes: Vec<u8>,
    start: usize,
    kept_capacity_max: usize,
}

impl ReadBuffer {
    /// An empty buffer. If it grows beyond `kept_capacity_max`, its memory is freed once it is empty again.
    pub fn new(kept_capacity_max: usize) -> Self {
        Self { bytes: Vec::new(), start: 0, kept_capacity_max }
    }

    /// Reserves capacity for a read of about `read_bytes` bytes. The buffer grows with the data that has arrived, not
    /// with the length that a frame's header announces.
    pub fn make_room(&mut self, read_bytes: usize) {
        if self.start >= self.bytes.len() {
            self.bytes.clear();
            free_if_large(&mut self.bytes, self.kept_capacity_max);
        } else if self.start > 0 {
            self.bytes.drain(..self.start);
        }
        self.start = 0;
        if self.bytes.capacity() - self.bytes.len() < read_bytes / 2 {
            self.bytes.reserve_exact(self.bytes.len().max(read_bytes));
        }
    }

    /// Whether there is data after the last frame that was returned.
    pub fn has_rest(&self) -> bool {
        self.start < self.bytes.len()
    }

    /// The next whole frame: its header and its body.
    pub fn next_frame(&mut self, version: u8, body_bytes_max: usize) -> Result<Option<(Header, &[u8])>, WireError> {
        let rest = self.bytes.get(self.start..).unwrap_or(&[]);
        let Some(header) = Header::decode_after_handshake(rest, version, body_bytes_max)? else { return Ok(None) };
        let frame_len = HEADER_LEN + header.body_len;
        let Some(body) = rest.get(HEADER_LEN..frame_len) else { return Ok(None) };
        self.start += frame_len;
        Ok(Some((header, body)))
    }
}

/// Frees the memory of an empty buffer that was unusually large.
pub(in crate::transport) fn free_if_large(buffer: &mut Vec<u8>, capacity_max: usize) {
    if buffer.is_empty() && buffer.capacity() > capacity_max {
        *buffer = Vec::new();
    }
}
