//! A buffered writer for snapshot files that also syncs while it writes.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::folder::Blob;
use super::space::Allowance;
use crate::storage::StorageError;
use crate::storage::file_error;

const BUFFER_BYTES: usize = 256 << 10;
/// The most bytes written between two syncs of the file. This keeps the last sync short. It also keeps syncs of the log
/// short, which wait behind these bytes in the disk's queue (rule P4).
pub(super) const SYNC_BYTES: u64 = 16 << 20;
/// A file is synced in these shorter steps at first. Each sync that takes longer than [`SLOW_SYNC`] doubles the step:
/// on a slow or busy disk, the log would otherwise grow faster than the snapshot that must compact it.
const FIRST_SYNC_BYTES: u64 = 2 << 20;
const SLOW_SYNC: Duration = Duration::from_millis(10);

/// Appends to a file. After the first error nothing more is written, because the state of the file is unknown.
pub(super) struct BufferedWriter {
    blob: Arc<dyn Blob>,
    path: PathBuf,
    buffer: Vec<u8>,
    /// The offset of the buffer's first byte in the file.
    offset: u64,
    unsynced_bytes: u64,
    /// A sync is due at this many unsynced bytes.
    sync_bytes: u64,
    allowance: Allowance,
    failure: Option<String>,
}

impl BufferedWriter {
    /// Continues a file at `offset`.
    pub fn new(blob: Arc<dyn Blob>, path: &Path, offset: u64, allowance: Allowance) -> Self {
        // The `offset` bytes that the file already has may not have been synced, so they count as unsynced.
        let buffer = Vec::with_capacity(BUFFER_BYTES);
        Self {
            blob,
            path: path.to_path_buf(),
            buffer,
            offset,
            unsynced_bytes: offset,
            sync_bytes: FIRST_SYNC_BYTES,
            allowance,
            failure: None,
        }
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
        if self.unsynced_bytes < self.sync_bytes {
            return Ok(());
        }
        let began_at = Instant::now();
        self.sync()?;
        self.sync_bytes = next_sync_bytes(self.sync_bytes, began_at.elapsed());
        Ok(())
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

fn next_sync_bytes(sync_bytes: u64, took: Duration) -> u64 {
    if took > SLOW_SYNC { (2 * sync_bytes).min(SYNC_BYTES) } else { sync_bytes }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_slow_syncs_make_the_steps_longer() {
        let after_five = |took| (0..5).fold(FIRST_SYNC_BYTES, |bytes, _| next_sync_bytes(bytes, took));
        assert_eq!([SLOW_SYNC / 2, 2 * SLOW_SYNC].map(after_five), [FIRST_SYNC_BYTES, SYNC_BYTES]);
    }
}
