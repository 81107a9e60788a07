//! Receives a snapshot from another node into a file.

use std::sync::Arc;

use super::buffered_writer::BufferedWriter;
use super::complete_file::{CompleteFile, is_head_of};
use super::file_name::FileName;
use super::folder::Blob;
use super::format::{Parser, PieceKind};
use super::part_file::PartFile;
use super::piece_reader::{PieceReader, ReadError};
use super::{SnapshotFile, SnapshotName, SnapshotReceiver};
use crate::storage::StorageError;
use crate::storage::file_error;

/// Writes a received snapshot to its file. Each piece of the file is written only after its checksum was verified. If
/// the receiver is dropped before it has finished, the file stays for the next attempt, which checks the pieces again.
pub(super) struct Receiver {
    part: PartFile,
    name: SnapshotName,
    parser: Parser,
    /// `None` if the complete file already exists.
    writer: Option<BufferedWriter>,
    blob: Arc<dyn Blob>,
    is_refused: bool,
}

impl Receiver {
    /// Checks the part of the file that an earlier attempt has left, and continues after it.
    pub fn begin(part: PartFile, name: &SnapshotName) -> Result<Self, StorageError> {
        let receiver = |part, parser, writer, blob| Self { part, name: *name, parser, writer, blob, is_refused: false };
        // An earlier attempt may have completed the file, and then a crash or an error kept the node from recording the
        // snapshot in its log.
        if let Ok(blob) = part.open_complete(name)
            && let Ok(parser) = parse_valid_prefix(blob.as_ref())
            && parser.name() == Some(*name)
        {
            return Ok(receiver(part, parser, None, blob));
        }
        let path = part.path();
        if let Some(blob) = part.reopen().map_err(|error| file_error::snapshot_io(&path, "open", error))? {
            // If the file cannot be read, it is received from its beginning.
            let parser = parse_valid_prefix(blob.as_ref()).unwrap_or_default();
            if check_name(&parser, name).is_ok() && parser.head().is_some() {
                let offset = parser.checked_bytes();
                blob.truncate(offset).map_err(|error| file_error::snapshot_io(&path, "shorten", error))?;
                part.check_space(name, offset)?;
                let writer = BufferedWriter::new(blob.clone(), &path, offset, part.allowance(None));
                return Ok(receiver(part, parser, Some(writer), blob));
            }
            // Frees the space of the unusable part before the free space is checked.
            blob.truncate(0).map_err(|error| file_error::snapshot_io(&path, "shorten", error))?;
        }
        part.check_space(name, 0)?;
        let blob = part.create().map_err(|error| file_error::snapshot_io(&path, "create", error))?;
        let writer = BufferedWriter::new(blob.clone(), &path, 0, part.allowance(None));
        Ok(receiver(part, Parser::default(), Some(writer), blob))
    }

    fn parse_and_write(&mut self, mut bytes: &[u8]) -> Result<(), StorageError> {
        if self.parser.consumed_bytes().saturating_add(bytes.len() as u64) > self.name.bytes {
            return Err(self.refuse_and_discard(&format!("more than its {} bytes were sent", self.name.bytes)));
        }
        loop {
            match self.parser.feed(&mut bytes) {
                Ok(None) => return Ok(()),
                Ok(Some(piece)) => {
                    if matches!(piece.kind, PieceKind::Head | PieceKind::End) {
                        check_name(&self.parser, &self.name).map_err(|reason| self.refuse_and_discard(reason))?;
                    }
                    if let Some(writer) = &mut self.writer {
                        writer.write(self.parser.raw())?;
                    }
                }
                Err(damage) => return Err(self.refuse(&damage.detail())),
            }
        }
    }

    /// Refuses bytes that belong to another file. Everything received so far is removed when the receiver is dropped.
    fn refuse_and_discard(&mut self, reason: &str) -> StorageError {
        self.part.discard_when_dropped();
        self.refuse(reason)
    }

    fn refuse(&mut self, reason: &str) -> StorageError {
        self.is_refused = true;
        StorageError::SnapshotRefused { path: self.part.path(), detail: reason.to_owned() }
    }
}

impl SnapshotReceiver for Receiver {
    fn offset(&self) -> u64 {
        self.parser.consumed_bytes()
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        if self.is_refused {
            return Err(self.refuse("earlier data of this snapshot was refused"));
        }
        self.parse_and_write(bytes)
    }

    fn finish(mut self: Box<Self>) -> Result<Arc<dyn SnapshotFile>, StorageError> {
        if self.is_refused {
            return Err(self.refuse("earlier data of this snapshot was refused"));
        }
        let taken = self.parser.consumed_bytes();
        let bytes = self.name.bytes;
        if self.parser.name() != Some(self.name) {
            let detail = format!("it ended after {taken} of {bytes} bytes");
            return Err(if taken < bytes {
                self.refuse(&detail)
            } else {
                self.refuse_and_discard("its end is missing")
            });
        }
        match &mut self.writer {
            Some(writer) => {
                writer.finish()?;
                self.part.publish(&self.name)?;
            }
            None => self.part.sync_complete(self.blob.as_ref(), &self.name)?,
        }
        let path = self.part.path_of(&FileName::Complete(self.name));
        let head = self.parser.head().cloned();
        let head = head.ok_or_else(|| self.refuse_and_discard("its head is missing"))?;
        Ok(Arc::new(CompleteFile::new(self.blob.clone(), path, self.name, head)))
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        let Some(writer) = &mut self.writer else { return };
        // After a failed write or sync, it is unknown which of the readable bytes are on the disk.
        if writer.has_failed() || writer.flush().is_err() {
            self.part.discard_when_dropped();
        }
    }
}

/// Parses the undamaged beginning of a file.
fn parse_valid_prefix(blob: &dyn Blob) -> std::io::Result<Parser> {
    let mut reader = PieceReader::default();
    loop {
        match reader.next(blob) {
            Ok(Some(_)) => {}
            Ok(None) | Err(ReadError::Damage(_)) => break,
            Err(ReadError::Io(error)) => return Err(error),
        }
    }
    reader.parser.rewind();
    Ok(reader.parser)
}

/// Checks that the parsed bytes can belong to the file of this name.
fn check_name(parser: &Parser, name: &SnapshotName) -> Result<(), &'static str> {
    match (parser.head(), parser.name()) {
        (Some(head), _) if !is_head_of(head, name) => Err("it is not the announced snapshot"),
        (_, Some(found)) if found != *name => Err("its length or its checksum is not what was announced"),
        _ if parser.checked_bytes() > name.bytes => Err("it is longer than was announced"),
        _ => Ok(()),
    }
}
