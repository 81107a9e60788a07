//! A buffered writer for snapshot files that also syncs while it writes.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::folder::Blob;
use super::space::Allowance;
use crate::storage::file_error;
use crate::storage::StorageError;

const BUFFER_BYTES: usize = 256 << 10;
/// The bytes written between two syncs of the file. This keeps the last sync short. It also keeps syncs of the log
/// short, which wait behind these bytes in the disk's queue (rule P4).
pub(super) const SYNC_BYTES: u64 = 2 << 20;

/// Appends to a file. After the first error nothing more is written, because the state of the file is unknown.
pub(super) struct BufferedWriter {
    blob: Arc<dyn Blob>,
    path: PathBuf,
    buffer: Vec<u8>,
    /// The offset of the buffer's first byte in the file.
    offset: u64,
    unsynced_bytes: u64,
    allowance: Allowance,
    failure: Option<String>,
}

impl BufferedWriter {
    /// Continues a file at `offset`.
    pub fn new(blob: Arc<dyn Blob>, path: &Path, offset: u64, allowance: Allowance) -> Self {
        // The `offset` bytes that the file already has may not have been synced, so they count as unsynced.
        let buffer = Vec::with_capacity(BUFFER_BYTES);
        Self { blob, path: path.to_path_buf(), buffer, offset, unsynced_bytes: offset, allowance, failure: None }
    }

    pub fn write(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        self.unless_failed(|writer| {
            if writer.buffer.len() + bytes.len() > BUFFER_BYTES {
                writer.flush()?;
            }
            if bytes.len() < BUFFER_BYTES {
                writer.buffer.extend_from_slice(bytes);
                return Ok(());
            }
            write_at(writer.blob.as_ref(), &writer.path, &mut writer.allowance, &mut writer.offset, bytes)?;
            writer.unsynced_bytes = writer.unsynced_bytes.saturating_add(bytes.len() as u64);
            writer.sync_if_due()
        })
    }

    /// Writes the buffer to the file, without a sync.
    pub fn flush(&mut self) -> Result<(), StorageError> {
        self.unless_failed(Self::write_buffer)
    }

    /// Writes the buffer and syncs the file.
    pub fn finish(&mut self) -> Result<(), StorageError> {
        self.unless_failed(|writer| {
            writer.flush()?;
            writer.sync()
        })
    }

    /// Whether an earlier call has failed.
    pub fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// The file, for reading.
    pub fn blob(&self) -> Arc<dyn Blob> {
        self.blob.clone()
    }

    fn write_buffer(&mut self) -> Result<(), StorageError> {
        write_at(self.blob.as_ref(), &self.path, &mut self.allowance, &mut self.offset, &self.buffer)?;
        self.unsynced_bytes = self.unsynced_bytes.saturating_add(self.buffer.len() as u64);
        self.buffer.clear();
        self.sync_if_due()
    }

    fn sync_if_due(&mut self) -> Result<(), StorageError> {
        if self.unsynced_bytes < SYNC_BYTES {
            return Ok(());
        }
        self.sync()
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.blob.sync().map_err(|error| file_error::snapshot_io(&self.path, "sync", error))?;
        self.unsynced_bytes = 0;
        Ok(())
    }

    fn unless_failed(&mut self, f: impl FnOnce(&mut Self) -> Result<(), StorageError>) -> Result<(), StorageError> {
        if let Some(reason) = &self.failure {
            return Err(file_error::snapshot_io(&self.path, "continue", io::Error::other(reason.clone())));
        }
        f(self).inspect_err(|error| self.failure = Some(error.to_string()))
    }
}

fn write_at(
    blob: &dyn Blob,
    path: &Path,
    allowance: &mut Allowance,
    offset: &mut u64,
    bytes: &[u8],
) -> Result<(), StorageError> {
    if !bytes.is_empty() {
        let written = allowance.grow(bytes.len() as u64).and_then(|()| blob.write_at(bytes, *offset));
        written.map_err(|error| file_error::snapshot_io(path, "write", error))?;
        *offset = offset.saturating_add(bytes.len() as u64);
    }
    Ok(())
}
