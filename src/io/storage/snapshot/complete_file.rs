//! A complete snapshot file, open for reading.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use super::folder::Blob;
use super::format::{self, END_LEN, PieceKind};
use super::piece_reader::PieceReader;
use super::{Head, SnapshotFile, SnapshotName};
use crate::storage::StorageError;
use crate::storage::file_error;

/// The open file.
pub(super) struct CompleteFile {
    blob: Arc<dyn Blob>,
    path: PathBuf,
    name: SnapshotName,
    head: Head,
}

impl CompleteFile {
    /// A file whose content was already checked.
    pub fn new(blob: Arc<dyn Blob>, path: PathBuf, name: SnapshotName, head: Head) -> Self {
        Self { blob, path, name, head }
    }

    /// Opens a file, and checks its length, its head and its end. The chunks between them, which hold the application's
    /// state, are checked when they are read.
    pub fn open(blob: Arc<dyn Blob>, path: PathBuf, name: SnapshotName) -> Result<Self, StorageError> {
        let bytes = blob.len().map_err(|error| file_error::io(&path, "read", error))?;
        if bytes != name.bytes {
            let detail = format!("it has {bytes} bytes instead of {}", name.bytes);
            return Err(StorageError::damaged(&path, detail));
        }
        let mut reader = PieceReader::default();
        while !reader.parser.has_meta() {
            if reader.next(blob.as_ref()).map_err(|error| error.into_storage_error(&path))?.is_none() {
                return Err(StorageError::damaged(&path, "it ends before the application's state"));
            }
        }
        let head = reader.parser.head().filter(|head| is_head_of(head, &name)).cloned();
        let head = head.ok_or_else(|| StorageError::damaged(&path, "the snapshot in it does not match its name"))?;
        let file = Self { blob, path, name, head };
        let end = name.bytes.saturating_sub(END_LEN as u64);
        if !format::is_end(end, &file.read_at(end, END_LEN)?) {
            return Err(StorageError::damaged(&file.path, "its end is missing or damaged"));
        }
        Ok(file)
    }
}

/// Whether `head` and `name` have the same group, index and term.
pub(super) fn is_head_of(head: &Head, name: &SnapshotName) -> bool {
    (head.group, head.index, head.term) == (name.group, name.index, name.term)
}

impl fmt::Debug for CompleteFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("CompleteFile").field(&self.path).finish()
    }
}

impl SnapshotFile for CompleteFile {
    fn name(&self) -> &SnapshotName {
        &self.name
    }

    fn head(&self) -> &Head {
        &self.head
    }

    fn read_at(&self, offset: u64, bytes_max: usize) -> Result<Vec<u8>, StorageError> {
        let left = self.name.bytes.saturating_sub(offset);
        let mut bytes = vec![0; usize::try_from(left).map_or(bytes_max, |left| left.min(bytes_max))];
        let mut filled = 0;
        while let Some(rest) = bytes.get_mut(filled..).filter(|rest| !rest.is_empty()) {
            let read = self.blob.read_at(rest, offset.saturating_add(filled as u64));
            match read.map_err(|error| file_error::io(&self.path, "read", error))? {
                0 => return Err(StorageError::damaged(&self.path, "it became shorter while it was read")),
                more => filled += more,
            }
        }
        Ok(bytes)
    }

    fn chunks(self: Arc<Self>) -> Box<dyn Iterator<Item = Result<Vec<u8>, StorageError>> + Send> {
        Box::new(Chunks { file: self, reader: PieceReader::default(), is_done: false })
    }
}

/// Iterates over the application's chunks.
struct Chunks {
    file: Arc<CompleteFile>,
    reader: PieceReader,
    is_done: bool,
}

impl Chunks {
    fn read(&mut self) -> Result<Option<Vec<u8>>, StorageError> {
        let CompleteFile { blob, path, name, .. } = self.file.as_ref();
        let mut chunk = Vec::new();
        while let Some(piece) = self.reader.next(blob.as_ref()).map_err(|error| error.into_storage_error(path))? {
            if piece.kind == PieceKind::Chunk {
                chunk.extend_from_slice(self.reader.parser.payload());
                if !piece.is_continued {
                    return Ok(Some(chunk));
                }
            }
        }
        match self.reader.parser.name() {
            Some(found) if found == *name => Ok(None),
            Some(_) => Err(StorageError::damaged(path, "its checksum does not match its name")),
            None => Err(StorageError::damaged(path, "it is incomplete")),
        }
    }
}

impl Iterator for Chunks {
    type Item = Result<Vec<u8>, StorageError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_done {
            return None;
        }
        let chunk = self.read().transpose();
        self.is_done = !matches!(chunk, Some(Ok(_)));
        chunk
    }
}
