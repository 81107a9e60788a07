//! Bytes that a connection's socket has not taken yet.

use std::collections::VecDeque;

/// Data up to this size is copied to the end of the last chunk. A larger buffer becomes a chunk of its own.
const COPY_BYTES_MAX: usize = 64 << 10;

/// A chunk to which data is appended grows to at most this size.
const CHUNK_BYTES_MAX: usize = 256 << 10;

/// Unsent bytes, in order.
#[derive(Debug, Default)]
pub(in crate::transport) struct Backlog {
    chunks: VecDeque<Vec<u8>>,
    /// How many bytes of the first chunk are written, or were skipped by `push`.
    written: usize,
    bytes: usize,
}

impl Backlog {
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds `buffer` from `start` on. `buffer` is empty afterwards, and keeps its memory if it was small.
    pub fn push(&mut self, buffer: &mut Vec<u8>, start: usize) {
        let Some(rest) = buffer.get(start..).filter(|rest| !rest.is_empty()) else { return buffer.clear() };
        self.bytes += rest.len();
        if rest.len() > COPY_BYTES_MAX {
            let mut chunk = std::mem::take(buffer);
            if self.chunks.is_empty() {
                self.written = start;
            } else if start > 0 {
                chunk.drain(..start);
            }
            self.chunks.push_back(chunk);
            return;
        }
        match self.chunks.back_mut() {
            Some(last) if last.len() + rest.len() <= CHUNK_BYTES_MAX => last.extend_from_slice(rest),
            _ => self.chunks.push_back(rest.to_vec()),
        }
        buffer.clear();
    }

    /// The next bytes to write; empty when there are none.
    pub fn front(&self) -> &[u8] {
        self.chunks.front().and_then(|chunk| chunk.get(self.written..)).unwrap_or(&[])
    }

    /// Removes `count` bytes of [`Backlog::front`], which were written.
    pub fn advance(&mut self, count: usize) {
        self.written += count;
        self.bytes = self.bytes.saturating_sub(count);
        if self.chunks.front().is_some_and(|chunk| self.written >= chunk.len()) {
            self.chunks.pop_front();
            self.written = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn bytes_are_written_in_the_order_they_were_pushed(
            pushes in proptest::collection::vec((0..200_000_usize, 0..1000_usize, 0..150_000_usize), 1..12),
        ) {
            let mut backlog = Backlog::default();
            let (mut pushed, mut written_out, mut next) = (Vec::new(), Vec::new(), 0_u8);
            for (length, start, drained) in pushes {
                let mut buffer: Vec<u8> = (0..length).map(|_| { next = next.wrapping_mul(5).wrapping_add(7); next }).collect();
                let start = start.min(length);
                pushed.extend_from_slice(&buffer[start..]);
                backlog.push(&mut buffer, start);
                prop_assert!(buffer.is_empty());
                let mut budget = drained;
                while budget > 0 && !backlog.is_empty() {
                    let count = backlog.front().len().min(budget);
                    written_out.extend_from_slice(&backlog.front()[..count]);
                    backlog.advance(count);
                    budget -= count;
                }
                prop_assert_eq!(backlog.bytes(), pushed.len() - written_out.len());
            }
            while !backlog.is_empty() {
                let count = backlog.front().len();
                written_out.extend_from_slice(backlog.front());
                backlog.advance(count);
            }
            prop_assert!(pushed == written_out);
        }
    }
}
