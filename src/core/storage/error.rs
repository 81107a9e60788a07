//! The errors of the log and of the snapshot files.

use std::io;
use std::path::{Path, PathBuf};

use crate::ids::GroupId;

/// Advice in errors: another process of the same application has probably started this node already.
pub const MULTIPLE_WORKERS_ADVICE: &str = "if several processes serve one application, such as the workers of a web server, one process runs the node and \
    the others connect to it with aioraft.connect; Node.from_env does this automatically (docs/reference/workers.md)";

/// An error of the log or of a snapshot file.
///
/// [`StorageError::Compacted`] and [`StorageError::Unavailable`] mean that the log does not hold the requested entries.
/// [`SnapshotFailed`](StorageError::SnapshotFailed), [`SnapshotDiskFull`](StorageError::SnapshotDiskFull),
/// [`SnapshotMeasured`](StorageError::SnapshotMeasured), [`SnapshotRefused`](StorageError::SnapshotRefused) and
/// [`SnapshotBusy`](StorageError::SnapshotBusy) concern one snapshot file, and the log continues.
/// After any other error the node must stop.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// A file operation failed.
    #[error(
        "cannot {operation} {}: {source}; check the disk and its permissions, then start the node again",
        path.display()
    )]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operation, as a verb.
        operation: &'static str,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The disk is full.
    #[error(
        "cannot {operation} {}: the disk is full ({source}); free some space, then start the node again, which needs \
         {needed_mib} MiB",
        path.display()
    )]
    DiskFull {
        /// The file or directory.
        path: PathBuf,
        /// The operation, as a verb.
        operation: &'static str,
        /// The error of the operating system.
        source: io::Error,
        /// How many MiB must be free on the volume for a node to start. Once it runs, it can free more by itself.
        needed_mib: u64,
    },
    /// The path of the data directory, or a part of it, is a file.
    #[error("{} is a file, not a directory: choose another data_dir, or move the file away", path.display())]
    NotADirectory {
        /// The file.
        path: PathBuf,
    },
    /// The directory holds no files of a node.
    #[error(
        "{} is not a node's data directory: give the path that a node was started with as data_dir",
        path.display()
    )]
    NotADataDirectory {
        /// The given path.
        path: PathBuf,
    },
    /// The temporary directory that read-only access to a log needs cannot be created.
    #[error(
        "cannot create {}, a temporary directory that is needed to read the log: {source}; set TMPDIR to a directory \
         that can be written to", path.display()
    )]
    TemporaryDir {
        /// The path of the temporary directory.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// Another node has the data directory open.
    #[error(
        "the data directory {} is used by another node{}: give each node a separate directory, or stop that process \
         first, even if its node has stopped after a disk error; {MULTIPLE_WORKERS_ADVICE}", path.display(), holders_suffix(by)
    )]
    Locked {
        /// The data directory.
        path: PathBuf,
        /// The processes that have it open; empty if they are unknown.
        by: String,
    },
    /// A newer build has written the file.
    #[error(
        "{} has format {found}, and this aioraft reads formats up to {supported}: upgrade this node",
        path.display()
    )]
    NewerFormat {
        /// The file, or the log that holds the record.
        path: PathBuf,
        /// The version found.
        found: u64,
        /// The newest version that this build reads.
        supported: u64,
    },
    /// Writes that were durable cannot be read (rule D3).
    #[error(
        "{} has lost acknowledged writes: batch {expected} was durable, and only {found} can be read; restore the \
         file, or remove this node from the cluster and replace it with a new node", file.display()
    )]
    LostTail {
        /// The damaged file, or the directory if a file is missing.
        file: PathBuf,
        /// The last batch that was durable.
        expected: u64,
        /// The last batch that was recovered.
        found: u64,
    },
    /// The file or directory is corrupt or incomplete.
    #[error(
        "{} is damaged: {detail}; restore it, or remove this node from the cluster and replace it with a new node",
        path.display()
    )]
    Damaged {
        /// The damaged file or directory.
        path: PathBuf,
        /// The problem.
        detail: String,
    },
    /// The log's directory has a file that could be mistaken for one of the log.
    #[error(
        "{} has the stray file \"{name}\", beside which the log cannot be opened safely. {advice}", path.display()
    )]
    StrayFile {
        /// The log's directory.
        path: PathBuf,
        /// The file's name.
        name: String,
        /// What to do with it.
        advice: String,
    },
    /// The data directory, or a file in it, is no longer the one that the running node writes (rule D4).
    #[error(
        "{} was {how} while the node ran, so its next start would lack acknowledged writes: if the data directory was \
         only moved, start the node with its new path; otherwise remove this node from the cluster and replace it \
         with a new node, or restore a backup", path.display()
    )]
    Displaced {
        /// The file or directory.
        path: PathBuf,
        /// What happened to it, as a participle.
        how: &'static str,
    },
    /// The tail guard, which records how much of the log was durable, is missing (rule D3).
    #[error(
        "{} is missing although the node has run before, so it is unknown if the log is complete: restore it, or \
         remove this node from the cluster and replace it with a new node", path.display()
    )]
    MissingGuard {
        /// Where the file should be.
        path: PathBuf,
    },
    /// The entries of a write do not follow the log. Nothing was written.
    #[error(
        "entry {found} of group {group} does not follow the log, where entry {lowest} to {highest} may come next: this \
         is an error in aioraft, please report it"
    )]
    Gap {
        /// The group.
        group: GroupId,
        /// Index of the entry.
        found: u64,
        /// The lowest valid index.
        lowest: u64,
        /// The highest valid index.
        highest: u64,
    },
    /// A write would move the log's beginning back, or change the term there. Nothing was written.
    #[error(
        "the log of group {group} begins after index {} of term {}, and cannot begin after index {} of term {}: this \
         is an error in aioraft, please report it", have.0, have.1, asked.0, asked.1
    )]
    Truncation {
        /// The group.
        group: GroupId,
        /// The requested (index, term).
        asked: (u64, u64),
        /// The log's (index, term).
        have: (u64, u64),
    },
    /// The group's id is reserved for the log itself. Nothing was written.
    #[error("group {group} is reserved for the log itself: choose an id of at most {highest}")]
    ReservedGroup {
        /// The group.
        group: GroupId,
        /// The highest id of a group.
        highest: GroupId,
    },
    /// The batch is too large for raft-engine, the library that stores the log. Nothing was written.
    #[error("the log cannot store a batch of this size ({detail}): propose smaller batches")]
    TooLarge {
        /// raft-engine's error.
        detail: String,
    },
    /// A read began before the log's first entry.
    #[error("entry {low} of group {group} has been compacted away; the log begins at {first}: send a snapshot instead")]
    Compacted {
        /// The group.
        group: GroupId,
        /// The first requested index.
        low: u64,
        /// The first index in the log.
        first: u64,
    },
    /// A read went beyond the log's last entry.
    #[error(
        "entry {index} of group {group} is not in the log, which ends at {last}: request only entries up to that index"
    )]
    Unavailable {
        /// The group.
        group: GroupId,
        /// The last requested index.
        index: u64,
        /// The last index in the log.
        last: u64,
    },
    /// A file operation on a snapshot file failed.
    #[error(
        "cannot {operation} {}: {source}; the log and earlier snapshots are unchanged: check the disk, its \
         permissions and the limit on open files, and try again", path.display()
    )]
    SnapshotFailed {
        /// The file.
        path: PathBuf,
        /// The operation, as a verb.
        operation: &'static str,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The disk is full, and a snapshot file could not be written.
    #[error(
        "cannot {operation} {}: the disk is full ({source}); the log and earlier snapshots are unchanged: free some \
         space, and try again", path.display()
    )]
    SnapshotDiskFull {
        /// The file.
        path: PathBuf,
        /// The operation, as a verb.
        operation: &'static str,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The previous snapshot did not fit on the disk, so this one was only measured. It would fit.
    #[error("{} was only measured, because the previous snapshot did not fit: this one does, so try again", path.display())]
    SnapshotMeasured {
        /// The file.
        path: PathBuf,
    },
    /// Another node has sent data that does not match the announced snapshot, such as its length or checksum.
    #[error("{} was not received: {detail}; request it again, or from another node", path.display())]
    SnapshotRefused {
        /// The file that was to be written.
        path: PathBuf,
        /// The problem.
        detail: String,
    },
    /// The snapshot file is already being written.
    #[error("{} is already being written: wait for that write to finish", path.display())]
    SnapshotBusy {
        /// The file.
        path: PathBuf,
    },
    /// The log's record of its snapshot is damaged, or does not fit the log.
    #[error(
        "the log's record of its snapshot cannot be used: {detail}; restore the data directory, or remove this node \
         from the cluster and replace it with a new node"
    )]
    SnapshotRecord {
        /// The problem.
        detail: String,
    },
    /// An earlier call failed, so the state of the files is unknown.
    #[error("the log has stopped after an earlier error ({reason}): fix the cause, then start the node again")]
    Failed {
        /// The earlier error.
        reason: String,
    },
}

/// The processes in brackets, as a suffix of a sentence; empty if they are unknown.
fn holders_suffix(holders: &str) -> String {
    if holders.is_empty() { String::new() } else { format!(" ({holders})") }
}

impl StorageError {
    /// Whether data on the disk is missing or damaged.
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::LostTail { .. }
                | Self::Damaged { .. }
                | Self::StrayFile { .. }
                | Self::MissingGuard { .. }
                | Self::SnapshotRecord { .. }
        )
    }

    /// Whether a file vanished or became shorter while it was read. A running node causes both: it deletes old files,
    /// and truncates the preallocated end of a full one. So a reader beside that node tries again.
    pub fn may_be_a_race(&self) -> bool {
        use std::io::ErrorKind::{NotFound, UnexpectedEof};
        matches!(self, Self::Io { source, .. } if matches!(source.kind(), NotFound | UnexpectedEof))
    }

    /// Creates a [`Self::NewerFormat`].
    pub fn newer_format(path: &Path, found: impl Into<u64>, supported: impl Into<u64>) -> Self {
        Self::NewerFormat { path: path.to_path_buf(), found: found.into(), supported: supported.into() }
    }

    /// Creates a [`Self::Damaged`].
    pub fn damaged(path: impl AsRef<Path>, detail: impl Into<String>) -> Self {
        Self::Damaged { path: path.as_ref().to_path_buf(), detail: detail.into() }
    }
}
