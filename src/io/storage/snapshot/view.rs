//! Reads the snapshot files of a data directory without changing them.

use std::fs;
use std::path::Path;

use super::file_name::FileName;
use super::folder::{DiskFolder, Folder};
use super::store::FolderStore;
use super::{Head, SnapshotName, SnapshotStore};
use crate::ids::GroupId;
use crate::storage::StorageError;
use crate::storage::file_error;

/// Whether a file is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileState {
    /// Complete.
    Complete,
    /// Being received from another node, or left from an interrupted transfer.
    Receiving,
    /// Being written by this node, or left from an interrupted write.
    Writing,
}

/// A snapshot file. Its content was checked if its state is [`FileState::Complete`].
#[derive(Debug)]
pub struct FileView {
    /// The file's name.
    pub file: String,
    /// The group.
    pub group: GroupId,
    /// Whether it is complete.
    pub state: FileState,
    /// Index of the last entry that the snapshot contains.
    pub index: u64,
    /// Term of that entry.
    pub term: u64,
    /// Length of the file.
    pub bytes: u64,
    /// Whether it is in use, which means that a record in the log names it (rule D1).
    pub is_in_use: bool,
    /// Why it is damaged.
    pub problem: Option<String>,
}

/// The snapshot files of a data directory.
#[derive(Debug, Default)]
pub struct SnapshotsView {
    /// The files, sorted by name.
    pub files: Vec<FileView>,
    /// The snapshots that the log names, if they can be read, each with its head (the part before the chunks).
    pub in_use: Vec<(SnapshotName, Head)>,
    /// The damage in the snapshots that the log names.
    pub damage: Vec<StorageError>,
}

/// Reads the files in a directory, which need not exist. `named` are the snapshots that the log names.
///
/// # Errors
///
/// A file cannot be read.
pub fn view(dir: &Path, named: &[SnapshotName]) -> Result<SnapshotsView, StorageError> {
    // Of this folder and store, only `list` and `open` are used, which change nothing.
    let folder = DiskFolder::new(dir);
    let listed = match dir.try_exists() {
        // Data directories that early builds have written have no directory for snapshots.
        Ok(false) => Vec::new(),
        _ => folder.list().map_err(|error| file_error::io(dir, "list", error))?,
    };
    let store = FolderStore::new(folder);
    let mut view = SnapshotsView::default();
    let mut problems = Vec::new();
    for name in named {
        match check_file(&store, name)? {
            Ok(head) => view.in_use.push((*name, head)),
            Err(damage) => {
                problems.push((*name, damage.to_string()));
                view.damage.push(damage);
            }
        }
    }
    for (file, _) in listed.into_iter().filter(|(_, is_file)| *is_file) {
        let Some((file, name)) = file.to_str().and_then(|text| Some((text.to_owned(), FileName::parse(text)?))) else {
            continue;
        };
        let path = dir.join(&file);
        let bytes = fs::metadata(&path).map_err(|error| file_error::io(&path, "read", error))?.len();
        let (state, group, index, term) = match name {
            FileName::Complete(name) => (FileState::Complete, name.group, name.index, name.term),
            FileName::Receiving(name) => (FileState::Receiving, name.group, name.index, name.term),
            FileName::Writing { group, index, term } => (FileState::Writing, group, index, term),
        };
        let (is_in_use, problem) = match name {
            FileName::Complete(name) if named.contains(&name) => {
                let problem = problems.iter().find(|(damaged, _)| *damaged == name);
                (true, problem.map(|(_, problem)| problem.clone()))
            }
            FileName::Complete(name) => match check_file(&store, &name)? {
                // A running node has removed the file meanwhile.
                Err(_) if !path.exists() => continue,
                checked => (false, checked.err().map(|damage| damage.to_string())),
            },
            FileName::Receiving(_) | FileName::Writing { .. } => (false, None),
        };
        view.files.push(FileView { file, group, state, index, term, bytes, is_in_use, problem });
    }
    view.files.sort_unstable_by(|one, other| one.file.cmp(&other.file));
    Ok(view)
}

/// Reads and checks a whole file. (`SnapshotStore::open` checks only its head and its end.) The inner error means that
/// the file is damaged, the outer one that it could not be read.
fn check_file(store: &FolderStore, name: &SnapshotName) -> Result<Result<Head, StorageError>, StorageError> {
    let read = || -> Result<Head, StorageError> {
        let file = store.open(name)?;
        let head = file.head().clone();
        file.chunks().try_for_each(|chunk| chunk.map(drop))?;
        Ok(head)
    };
    match read() {
        Err(error) if !error.is_damage() => Err(error),
        result => Ok(result),
    }
}
