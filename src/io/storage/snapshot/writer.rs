//! Writes a snapshot of this node to a file.

use std::io;
use std::sync::Arc;

use super::buffered_writer::BufferedWriter;
use super::complete_file::CompleteFile;
use super::file_name::FileName;
use super::format::{Encoder, META_BYTES_MAX};
use super::part_file::PartFile;
use super::{Head, SnapshotFile, SnapshotWriter};
use crate::storage::StorageError;
use crate::storage::file_error;

/// Writes one snapshot file. If the writer is dropped before it has finished, the file is removed.
pub(super) struct Writer {
    part: PartFile,
    head: Head,
    encoder: Encoder,
    writer: BufferedWriter,
}

impl Writer {
    /// Writes the beginning of the file, up to and including the engine's state (members, sessions and the like).
    pub fn begin(mut part: PartFile, head: &Head) -> Result<Self, StorageError> {
        part.discard_when_dropped();
        let path = part.path();
        if head.meta.len() > META_BYTES_MAX {
            let detail = format!("the engine's state has {} bytes; at most {META_BYTES_MAX} fit", head.meta.len());
            return Err(file_error::snapshot_io(&path, "write", io::Error::new(io::ErrorKind::InvalidInput, detail)));
        }
        let blob = part.create().map_err(|error| file_error::snapshot_io(&path, "create", error))?;
        let mut writer = BufferedWriter::new(blob, &path, 0, part.allowance(Some(head.group)));
        let encoder = Encoder::begin(head, &mut |bytes| writer.write(bytes))?;
        Ok(Self { part, head: head.clone(), encoder, writer })
    }
}

impl SnapshotWriter for Writer {
    fn write_chunk(&mut self, chunk: &[u8]) -> Result<(), StorageError> {
        self.encoder.chunk(chunk, &mut |bytes| self.writer.write(bytes))
    }

    fn finish(self: Box<Self>) -> Result<Arc<dyn SnapshotFile>, StorageError> {
        let Self { mut part, head, encoder, mut writer } = *self;
        let name = encoder.end(&mut |bytes| writer.write(bytes))?;
        writer.finish()?;
        part.publish(&name)?;
        let path = part.path_of(&FileName::Complete(name));
        Ok(Arc::new(CompleteFile::new(writer.blob(), path, name, head)))
    }
}
