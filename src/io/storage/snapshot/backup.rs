//! Backups: snapshot files outside of a data directory, in one file under a path that the user has chosen.
//!
//! A backup begins with the snapshot file of the main log. That file is followed by the other groups' files, and by a
//! list of all files with the cluster's name ([`contents`]). The backup's head has its own format version,
//! `BACKUP_VERSION`.
//!
//! | file | what it is |
//! |---|---|
//! | `writer` | writes a backup |
//! | `reader` | opens a backup, and checks it |
//! | `replacement` | decides whether a new backup may replace the previous one |
//! | `compat` | opens the backups of earlier releases, which have no name |
//! | `bare_state` | presents an application's own file as a backup |
//! | [`contents`] | the end of a backup |
//! | `section` | one of the snapshot files in a backup |
//! | `path` | the path of a backup, and the temporary file beside it |

mod bare_state;
mod compat;
pub mod contents;
mod path;
mod reader;
mod replacement;
mod section;
mod writer;

use std::path::Path;

pub use self::bare_state::of_bare_state;
pub use self::contents::MissingGroups;
pub use self::path::check_backup_path;
pub use self::reader::{Backup, cluster_of, open};
pub use self::replacement::{KeepReason, KeptBackup};
pub use self::writer::{BackupSummary, BackupWriter, FileWriter};
use crate::storage::StorageError;

/// Why a backup cannot be written or used, in one sentence.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct BackupError(String);

impl BackupError {
    fn new(file: &Path, problem: impl std::fmt::Display) -> Self {
        Self(format!("{}: {problem}", file.display()))
    }
}

/// Rewords a storage error for a backup: its usual advice is about a node and its data directory.
impl From<StorageError> for BackupError {
    fn from(error: StorageError) -> Self {
        Self(match error {
            StorageError::Io { path, operation, source }
            | StorageError::DiskFull { path, operation, source, .. }
            | StorageError::SnapshotFailed { path, operation, source }
            | StorageError::SnapshotDiskFull { path, operation, source } => {
                format!("cannot {operation} {}: {source}", path.display())
            }
            StorageError::Damaged { path, detail } => {
                format!("{} is not a complete backup: {detail}; take another one", path.display())
            }
            StorageError::NewerFormat { path, found, supported } => format!(
                "{} has format {found}, and this aioraft reads formats up to {supported}: upgrade it",
                path.display()
            ),
            other => other.to_string(),
        })
    }
}

#[cfg(test)]
mod tests;
