//! Reads a snapshot file from its beginning, piece by piece. A *piece* is a record with its own checksum (`format.rs`).

use std::path::Path;

use super::folder::Blob;
use super::format::{Damage, Parser, Piece};
use crate::storage::StorageError;
use crate::storage::file_error;

const READ_BYTES: usize = 256 << 10;

/// Why the next piece cannot be read.
pub(super) enum ReadError {
    Damage(Damage),
    Io(std::io::Error),
}

impl ReadError {
    /// The error for a file in this node's data directory.
    pub fn into_storage_error(self, path: &Path) -> StorageError {
        match self {
            Self::Damage(damage) => damage.to_storage_error(path),
            Self::Io(error) => file_error::io(path, "read", error),
        }
    }
}

/// A parser with its input buffer.
#[derive(Default)]
pub(super) struct PieceReader {
    pub parser: Parser,
    buffer: Vec<u8>,
    /// The part of the buffer that is not parsed yet.
    unparsed: std::ops::Range<usize>,
    /// The file offset of the next read.
    offset: u64,
}

impl PieceReader {
    /// The next piece, or `None` at the end of the file, even if the file is incomplete.
    pub fn next(&mut self, blob: &dyn Blob) -> Result<Option<Piece>, ReadError> {
        if self.buffer.is_empty() {
            // The buffer is no larger than the file: a node with thousands of groups has thousands of short files.
            let bytes = blob.len().map_err(ReadError::Io)?.max(1);
            self.buffer.resize(usize::try_from(bytes).map_or(READ_BYTES, |bytes| bytes.min(READ_BYTES)), 0);
        }
        loop {
            let mut bytes = self.buffer.get(self.unparsed.clone()).unwrap_or_default();
            let piece = self.parser.feed(&mut bytes).map_err(ReadError::Damage)?;
            self.unparsed.start = self.unparsed.end - bytes.len();
            if piece.is_some() {
                return Ok(piece);
            }
            self.unparsed = 0..blob.read_at(&mut self.buffer, self.offset).map_err(ReadError::Io)?;
            self.offset = self.offset.saturating_add(self.unparsed.end as u64);
            if self.unparsed.is_empty() {
                return Ok(None);
            }
        }
    }
}
