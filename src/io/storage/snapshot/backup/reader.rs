//! Opens a backup, and checks it.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::contents::{BackupContents, MissingGroups, read_exact};
use super::section::Section;
use super::{BackupError, compat};
use crate::ids::GroupId;
use crate::storage::snapshot::complete_file::CompleteFile;
use crate::storage::snapshot::folder::Blob;
use crate::storage::snapshot::format::{self, HEAD_LEN};
use crate::storage::snapshot::piece_reader::PieceReader;
use crate::storage::snapshot::{SnapshotFile, SnapshotForm, SnapshotName};
use crate::storage::{StorageError, file_error};

/// An open backup.
#[derive(Debug)]
pub struct Backup {
    /// The snapshot of the main log.
    pub main_log: Arc<dyn SnapshotFile>,
    /// The groups that the backup lists as missing. Empty if the backup is just the main log's snapshot file.
    pub missing: MissingGroups,
    /// Whether any of its snapshots has a [tail](crate::storage::tail).
    pub has_tail: bool,
    pub(super) groups: Vec<(SnapshotName, Section)>,
    pub(super) path: PathBuf,
}

impl Backup {
    /// The other groups, in the order of their snapshot files.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> + '_ {
        self.groups.iter().map(|(name, _)| name.group)
    }

    /// Opens the snapshot of the group at this position in [`Self::groups`]; `None` after the last one.
    ///
    /// # Errors
    /// The file has changed, or cannot be read.
    pub fn open_group(&self, position: usize) -> Option<Result<Arc<dyn SnapshotFile>, BackupError>> {
        let (name, section) = self.groups.get(position)?;
        let file = CompleteFile::open(Arc::new(section.clone()), self.path.clone(), *name);
        Some(file.map(|file| Arc::new(file) as Arc<dyn SnapshotFile>).map_err(BackupError::from))
    }
}

/// Opens a backup, and checks the whole file.
///
/// # Errors
/// The file cannot be read, is not a backup, or is damaged.
pub fn open(path: &Path) -> Result<Backup, BackupError> {
    let file = File::open(path).map_err(|error| file_error::io(path, "open", error))?;
    open_with(path, Arc::new(file), |section, _| open_section(path, section))
}

/// Opens the backup in `blob`, and checks only the head and the end of each snapshot file.
pub(super) fn open_heads(path: &Path, blob: Arc<dyn Blob>) -> Result<Backup, BackupError> {
    open_with(path, blob, |section, name| Ok(Arc::new(CompleteFile::open(Arc::new(section), path.into(), name)?)))
}

fn open_with(
    path: &Path,
    blob: Arc<dyn Blob>,
    open_file: impl Fn(Section, SnapshotName) -> Result<Arc<dyn SnapshotFile>, BackupError>,
) -> Result<Backup, BackupError> {
    let read_error = |error| file_error::io(path, "read", error);
    let Some(head) = head_with_groups(blob.as_ref()).map_err(read_error)? else {
        if let Some(tool) = packed_by(blob.as_ref()).map_err(read_error)? {
            return Err(BackupError::new(path, format!("it is compressed with {tool}: unpack it first")));
        }
        return compat::open_plain(path, blob);
    };
    let contents = BackupContents::read_end(blob.as_ref()).map_err(read_error)?;
    let damaged = |detail: &str| BackupError::from(StorageError::damaged(path, detail));
    let contents = contents.ok_or_else(|| damaged("its end is missing or damaged"))?;
    let BackupContents { format, files, removed, without_replica, .. } = contents;
    let mut main_log = None;
    let mut groups = Vec::new();
    let mut start = 0_u64;
    let mut has_tail = false;
    for name in files {
        let original_head = if main_log.is_none() { format::with_version(&head, format).to_vec() } else { Vec::new() };
        let section = Section { file: blob.clone(), start, bytes: name.bytes, original_head };
        let file = open_file(section.clone(), name)?;
        if *file.name() != name {
            return Err(damaged(&format!("the snapshot of group {} in it is not the listed one", name.group)));
        }
        start = start.saturating_add(name.bytes);
        has_tail |= file.head().form == SnapshotForm::WithTail;
        match main_log {
            None => main_log = Some(file),
            Some(_) => groups.push((name, section)),
        }
    }
    let main_log = main_log.ok_or_else(|| damaged("it is empty"))?;
    Ok(Backup {
        main_log,
        missing: MissingGroups { removed, without_replica },
        has_tail,
        groups,
        path: path.to_path_buf(),
    })
}

/// Returns the name of a backup's cluster, without reading the rest. `None` if the file has none, or cannot be read.
pub fn cluster_of(path: &Path) -> Option<String> {
    let file = File::open(path).ok()?;
    head_with_groups(&file).ok()??;
    Some(BackupContents::read_end(&file).ok()??.cluster).filter(|name| !name.is_empty())
}

/// Returns the program that has compressed a file, by its first bytes.
fn packed_by(file: &dyn Blob) -> std::io::Result<Option<&'static str>> {
    const MARKS: [(&[u8], &str); 5] = [
        (b"\x1f\x8b", "gzip"),
        (b"\x28\xb5\x2f\xfd", "zstd"),
        (b"\xfd7zX", "xz"),
        (b"BZh", "bzip2"),
        (b"PK\x03\x04", "zip"),
    ];
    let mut head = [0; 4];
    if file.len()? >= head.len() as u64 {
        read_exact(file, &mut head, 0)?;
    }
    Ok(MARKS.iter().find(|(mark, _)| head.starts_with(mark)).map(|(_, tool)| *tool))
}

/// Returns the file's head if it is that of a backup with groups.
fn head_with_groups(file: &dyn Blob) -> std::io::Result<Option<[u8; HEAD_LEN]>> {
    let mut head = [0; HEAD_LEN];
    if file.len()? < HEAD_LEN as u64 {
        return Ok(None);
    }
    read_exact(file, &mut head, 0)?;
    Ok(Some(head).filter(|head| format::with_version(head, format::BACKUP_VERSION) == *head))
}

/// Opens a snapshot file in the backup, and checks all of it.
pub(super) fn open_section(path: &Path, section: Section) -> Result<Arc<dyn SnapshotFile>, BackupError> {
    let mut reader = PieceReader::default();
    while reader.next(&section).map_err(|error| error.into_storage_error(path))?.is_some() {}
    match (reader.parser.name(), reader.parser.head()) {
        (Some(name), Some(head)) => {
            Ok(Arc::new(CompleteFile::new(Arc::new(section), path.to_path_buf(), name, head.clone())))
        }
        _ => Err(StorageError::damaged(path, "it is incomplete").into()),
    }
}
