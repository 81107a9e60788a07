//! Writes a backup: one file with the snapshot of the main log, followed by the snapshots of the other Raft groups, if
//! there are any.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crc32fast::Hasher;

use super::BackupError;
use super::contents::{BackupContents, MissingGroups, read_exact};
use super::path::BackupPath;
use super::replacement::{KeptBackup, reason_to_keep};
use super::section::Section;
use crate::storage::file_error;
use crate::storage::snapshot::buffered_writer::SYNC_BYTES;
use crate::storage::snapshot::folder::{Blob, Folder};
use crate::storage::snapshot::format::{self, HEAD_LEN};
use crate::storage::snapshot::store::FolderStore;
use crate::storage::snapshot::{Head, SnapshotFile, SnapshotName, SnapshotReceiver, SnapshotStore, SnapshotWriter};

/// A backup that is being written to a temporary file. If it is dropped before it has finished, an earlier backup stays
/// unchanged.
pub struct BackupWriter {
    place: BackupPath,
    part: Arc<TemporaryFile>,
    /// The snapshot files that are complete, in their order.
    files: Vec<SnapshotName>,
    /// The total length of these files.
    bytes: u64,
    cluster: String,
    is_published: bool,
}

/// The length and checksum of a complete backup file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupSummary {
    /// Its length.
    pub bytes: u64,
    /// Its CRC-32.
    pub checksum: u32,
}

impl BackupWriter {
    /// Begins a backup at the path `file`.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn begin(file: &std::path::Path) -> Result<Self, BackupError> {
        let place = BackupPath::new(file);
        super::check_backup_path(&place.temporary_path())?;
        let created =
            place.create().map_err(|error| file_error::snapshot_io(place.temporary_path(), "create", error))?;
        let part = Arc::new(TemporaryFile { file: created, unsynced: AtomicU64::new(0) });
        Ok(Self { place, part, files: Vec::new(), bytes: 0, cluster: String::new(), is_published: false })
    }

    /// Stores the name of the cluster in the backup.
    pub fn set_cluster(&mut self, name: &str) {
        name.clone_into(&mut self.cluster);
    }

    /// Begins the next snapshot file. The main log's file must come before the others. If the previous [`FileWriter`]
    /// was dropped before it had finished, the new file overwrites its bytes.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn add(&mut self, name: &SnapshotName) -> Result<FileWriter<'_>, BackupError> {
        let receiver = self.next_section().receive(name)?;
        Ok(FileWriter { backup: self, receiver })
    }

    /// As [`Self::add`], for a snapshot that no node has. `write_chunks` writes its content.
    ///
    /// # Errors
    /// The file cannot be written, or `write_chunks` has failed.
    pub fn create<E: From<BackupError>>(
        &mut self,
        head: &Head,
        write_chunks: impl FnOnce(&mut dyn SnapshotWriter) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut writer = self.next_section().create(head).map_err(BackupError::from)?;
        write_chunks(writer.as_mut())?;
        self.count_file(*writer.finish().map_err(BackupError::from)?.name());
        Ok(())
    }

    fn next_section(&self) -> FolderStore {
        let section =
            Section { file: self.part.clone(), start: self.bytes, bytes: u64::MAX, original_head: Vec::new() };
        FolderStore::new(SectionFolder { part: self.place.temporary_path(), section: Arc::new(section) })
    }

    fn count_file(&mut self, name: SnapshotName) {
        self.files.push(name);
        self.bytes = self.bytes.saturating_add(name.bytes);
    }

    /// Completes the backup. It is durable and at its path when this returns. Without other groups and without the
    /// cluster's name, the backup is identical to the main log's snapshot file.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn finish(self, missing: MissingGroups) -> Result<BackupSummary, BackupError> {
        let written = self.complete(missing)?;
        self.publish()?;
        Ok(written)
    }

    /// As [`Self::finish`], but a previous backup at the path gets another name, unless this one is a later state of
    /// the same history. It also does if this one `is_disputed`: it is of a replica that may have diverged.
    ///
    /// # Errors
    /// The file cannot be written, or the previous backup cannot be kept. That one is not replaced then.
    pub fn finish_keeping_previous(
        self,
        missing: MissingGroups,
        is_disputed: bool,
    ) -> Result<(BackupSummary, Option<KeptBackup>), BackupError> {
        let written = self.complete(missing)?;
        let previous = self.place.final_path();
        let mut kept = None;
        if let Some(reason) = reason_to_keep(previous, self.part.clone(), is_disputed) {
            let path = self.place.keep_previous().map_err(|error| file_error::io(previous, "keep", error))?;
            kept = Some(KeptBackup { path, reason });
        }
        self.publish()?;
        Ok((written, kept))
    }

    /// Makes the temporary file a complete and durable backup.
    fn complete(&self, missing: MissingGroups) -> Result<BackupSummary, BackupError> {
        let io_error = |operation, error| file_error::snapshot_io(self.place.temporary_path(), operation, error);
        let mut written =
            BackupSummary { bytes: self.bytes, checksum: self.files.first().map_or(0, |name| name.checksum) };
        // Truncates the bytes of a snapshot file that was not finished.
        self.part.truncate(self.bytes).map_err(|error| io_error("shorten", error))?;
        if self.files.len() > 1 || !missing.is_empty() || !self.cluster.is_empty() {
            written = self.write_contents(missing).map_err(|error| io_error("write", error))?;
        }
        self.part.file.sync_all().map_err(|error| io_error("sync", error))?;
        self.place.inherit_permissions().map_err(|error| io_error("set the permissions of", error))?;
        Ok(written)
    }

    fn publish(mut self) -> Result<(), BackupError> {
        self.place.publish().map_err(|error| file_error::snapshot_io(self.place.temporary_path(), "rename", error))?;
        self.is_published = true;
        Ok(())
    }

    /// Writes the parts that a plain snapshot file lacks: the list of its files, and its format version in the head.
    fn write_contents(&self, MissingGroups { removed, without_replica }: MissingGroups) -> io::Result<BackupSummary> {
        let mut original_head = [0; HEAD_LEN];
        read_exact(self.part.as_ref(), &mut original_head, 0)?;
        let head = format::with_version(&original_head, format::BACKUP_VERSION);
        let contents = BackupContents {
            format: format::version_of(&original_head),
            files: self.files.clone(),
            removed,
            without_replica,
            cluster: self.cluster.clone(),
        };
        let end = contents.encode_end();
        self.part.write_at(&end, self.bytes)?;
        self.part.write_at(&head, 0)?;
        let checksum = backup_checksum(&original_head, &head, &self.files, &end);
        Ok(BackupSummary { bytes: self.bytes.saturating_add(end.len() as u64), checksum })
    }
}

impl Drop for BackupWriter {
    fn drop(&mut self) {
        if !self.is_published {
            // If this fails, the next backup overwrites the file.
            let _ = fs::remove_file(self.place.temporary_path());
        }
    }
}

/// Computes the CRC-32 of a backup from the checksums of its files, so that the backup need not be read again. In the
/// backup, `head` has replaced the first file's `original_head`.
fn backup_checksum(original_head: &[u8], head: &[u8], files: &[SnapshotName], end: &[u8]) -> u32 {
    let mut hasher = Hasher::new();
    hasher.update(head);
    for (position, name) in files.iter().enumerate() {
        let mut checksum = name.checksum;
        let mut bytes = name.bytes;
        if position == 0 {
            bytes = bytes.saturating_sub(original_head.len() as u64);
            // Removes `original_head` from the first file's checksum. CRC-32 is linear: the file's checksum is that of
            // `original_head`, shifted by the length of the rest, XOR the checksum of the rest.
            let mut shifted_head = Hasher::new();
            shifted_head.update(original_head);
            shifted_head.combine(&Hasher::new_with_initial_len(0, bytes));
            checksum ^= shifted_head.finalize();
        }
        hasher.combine(&Hasher::new_with_initial_len(checksum, bytes));
    }
    hasher.update(end);
    hasher.finalize()
}

/// Writes one of the snapshot files.
pub struct FileWriter<'a> {
    backup: &'a mut BackupWriter,
    receiver: Box<dyn SnapshotReceiver>,
}

impl FileWriter<'_> {
    /// Received bytes: the sender continues from this offset.
    pub fn offset(&self) -> u64 {
        self.receiver.offset()
    }

    /// Appends received bytes.
    ///
    /// # Errors
    /// They are damaged, or cannot be written.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        Ok(self.receiver.write(bytes)?)
    }

    /// Completes and checks the file. It is durable once the backup is.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub fn finish(self) -> Result<Arc<dyn SnapshotFile>, BackupError> {
        let file = self.receiver.finish()?;
        self.backup.count_file(*file.name());
        Ok(file)
    }
}

/// The temporary file. It skips syncs until [`SYNC_BYTES`] are unsynced: a backup can hold thousands of small files.
struct TemporaryFile {
    file: File,
    unsynced: AtomicU64,
}

impl Blob for TemporaryFile {
    fn len(&self) -> io::Result<u64> {
        Blob::len(&self.file)
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        Blob::read_at(&self.file, bytes, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.unsynced.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        Blob::write_at(&self.file, bytes, offset)
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        Blob::truncate(&self.file, bytes)
    }

    fn sync(&self) -> io::Result<()> {
        if self.unsynced.load(Ordering::Relaxed) < SYNC_BYTES {
            return Ok(());
        }
        self.unsynced.store(0, Ordering::Relaxed);
        Blob::sync(&self.file)
    }
}

/// A directory for [`FolderStore`], in which a section of the backup is the only file. Renaming does nothing:
/// [`BackupWriter::finish`] renames the whole backup.
struct SectionFolder {
    part: PathBuf,
    section: Arc<Section>,
}

impl Folder for SectionFolder {
    fn path(&self, _: &str) -> PathBuf {
        self.part.clone()
    }

    fn list(&self) -> io::Result<Vec<(std::ffi::OsString, bool)>> {
        Ok(Vec::new())
    }

    fn create(&self, _: &str) -> io::Result<Arc<dyn Blob>> {
        Ok(self.section.clone())
    }

    /// Finds no file, so that the receiver always starts from the beginning.
    fn open(&self, _: &str) -> io::Result<Arc<dyn Blob>> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn reopen(&self, _: &str) -> io::Result<Arc<dyn Blob>> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}
