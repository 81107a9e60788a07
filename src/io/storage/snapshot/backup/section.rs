//! One of the snapshot files in a backup. It can be read and written like a file of its own.

use std::fmt;
use std::io;
use std::sync::Arc;

use crate::storage::snapshot::folder::Blob;

/// A part of a file.
#[derive(Clone)]
pub(super) struct Section {
    pub file: Arc<dyn Blob>,
    /// Where it begins in the file.
    pub start: u64,
    /// Its length; `u64::MAX` while it is being written.
    pub bytes: u64,
    /// Bytes that reads return in place of the section's first bytes. A backup with groups changes the format
    /// version in the head of its first snapshot file, so that file's section has the original head here.
    pub original_head: Vec<u8>,
}

impl fmt::Debug for Section {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Section").field("begin", &self.start).field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

impl Blob for Section {
    fn len(&self) -> io::Result<u64> {
        Ok(self.bytes.min(self.file.len()?.saturating_sub(self.start)))
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let remaining = usize::try_from(self.bytes.saturating_sub(offset)).unwrap_or(usize::MAX);
        let read_len = bytes.len().min(remaining);
        let Some(bytes) = bytes.get_mut(..read_len).filter(|bytes| !bytes.is_empty()) else { return Ok(0) };
        let front =
            usize::try_from(offset).ok().and_then(|offset| self.original_head.get(offset..)).unwrap_or_default();
        if front.is_empty() {
            return self.file.read_at(bytes, self.start.saturating_add(offset));
        }
        let count = front.len().min(bytes.len());
        bytes[..count].copy_from_slice(&front[..count]);
        Ok(count)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_at(bytes, self.start.saturating_add(offset))
    }

    /// Unsupported: a file is truncated only to resume an interrupted download, and a backup is never resumed.
    fn truncate(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }
}
