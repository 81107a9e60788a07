//! `aioraft restore`: starts a new cluster with the state in a backup (rules M1, M4).
//!
//! For each group, the directory gets one snapshot, with the application's state from the backup and a new state of the
//! engine, and an empty log after it ([`initial_state`]). The new cluster has one initial member, whose data directory
//! has a new random identity. The initial members' identities identify a cluster, so the new cluster refuses nodes of
//! the original one. It also does not know the sessions of the original cluster's clients.

mod groups;
mod initial_state;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use self::initial_state::RestoreParams;
use super::clock;
use crate::engine::membership::bootstrap::BootstrapStage;
use crate::engine::snapshot::{Meta, MetaError};
use crate::engine::{MAIN_LOG, NodeId};
use crate::node::identity::node_record::{self, NodeRecord, RecordError, StartNonces};
use crate::storage::disk::restore_mark;
use crate::storage::snapshot::backup::{self, Backup, BackupError};
use crate::storage::snapshot::{Head, SnapshotForm};
use crate::storage::{self, OpenLog, StorageError, WriteBatch, file_error};
use crate::system::nonces;

/// A directory that new file systems contain.
pub(super) const LOST_AND_FOUND: &str = "lost+found";

/// Why nothing was restored. Files that were written are removed, if possible.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The directory is not empty.
    #[error(
        "{} holds {found} already, and a backup is restored into an empty or a new directory: name another one, or \
         move its contents away", dir.display()
    )]
    NotEmpty {
        /// The directory.
        dir: PathBuf,
        /// The name of one entry in it.
        found: String,
    },
    /// The file cannot be read, or is not a backup.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The engine's state in the backup cannot be read.
    #[error("{}: {source}", file.display())]
    Meta {
        /// The backup.
        file: PathBuf,
        /// The error.
        source: MetaError,
    },
    /// The file is a metadata snapshot from a data directory (rule D5).
    #[error("{} does not contain the state, which its state machine stores: use a file from `aioraft backup`", .0.display())]
    MetadataSnapshot(PathBuf),
    /// The directory cannot be written.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The operating system provides no random numbers.
    #[error("the system's random number generator failed: {0}")]
    Random(getrandom::Error),
    /// The clock of this machine is wrong.
    #[error(
        "the clock of this machine is wrong ({0} seconds since 1970): set it first, because the first index of \
         the restored log is derived from the date"
    )]
    Clock(u64),
    /// The backup's index or term is higher than any cluster can reach.
    #[error("{}: its index {index} or term {term} is impossibly high: it is not a backup", file.display())]
    InvalidPosition {
        /// The backup.
        file: PathBuf,
        /// The backup's index.
        index: u64,
        /// The backup's term.
        term: u64,
    },
    /// The backup has groups that are not in the cluster's table of groups, which is also in the backup.
    #[error("{}: it has groups that its cluster did not have: take another backup", file.display())]
    Groups {
        /// The backup.
        file: PathBuf,
    },
}

impl RestoreError {
    /// Whether the error concerns the directory, so that another one may help.
    pub fn is_directory_error(&self) -> bool {
        matches!(self, Self::NotEmpty { .. } | Self::Storage(_))
    }
}

/// The initial member of the new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMember {
    /// The node's id.
    pub id: NodeId,
    /// The cluster's name.
    pub cluster: String,
}

/// What was restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The index of the backup.
    pub index: u64,
    /// The log of the new cluster begins after this index.
    pub begin: u64,
    /// The members of the original cluster.
    pub former: Vec<NodeId>,
    /// How many Raft groups there are besides the main log.
    pub groups: usize,
    /// Kind and name of the groups that the backup lacks. The new cluster does not have them.
    pub groups_without_replica: Vec<(String, String)>,
    /// Whether this is a point-in-time backup, so that the node's application has a tail to apply (rule A3).
    pub has_tail: bool,
}

/// Makes `dir` the data directory of the only member of a new cluster, with the state in `file`. `dir` must be empty or
/// not exist, or have a restore that was interrupted (rule M7).
///
/// # Errors
/// The backup cannot be restored. Files that were written are removed, if possible. The directory of an interrupted
/// restore stays marked as one.
pub fn restore(file: &Path, dir: &Path, initial_member: &InitialMember) -> Result<Restored, RestoreError> {
    restore_from(|| backup::open(file), file, dir, initial_member)
}

/// As [`restore`], for a `file` that has only the application's state. The state machine gets its content in chunks.
///
/// # Errors
/// As for [`restore`].
pub fn restore_bare_state(file: &Path, dir: &Path, initial_member: &InitialMember) -> Result<Restored, RestoreError> {
    let meta = initial_state::initial_meta(Meta::default(), initial_member.id, 1, 1, 0).encode();
    let head = Head { group: MAIN_LOG, index: 1, term: 1, form: SnapshotForm::Chunks, meta };
    restore_from(|| Ok(backup::of_bare_state(file, head)), file, dir, initial_member)
}

fn restore_from(
    open_backup: impl FnOnce() -> Result<Backup, BackupError>,
    file: &Path,
    dir: &Path,
    initial_member: &InitialMember,
) -> Result<Restored, RestoreError> {
    let nonces = nonces::draw().map_err(RestoreError::Random)?;
    // `None` for the directory of an interrupted restore, from which nothing is removed.
    let dir_existed = if restore_mark::exists(dir) { None } else { Some(check_empty(dir)?) };
    let clear_own_files = || dir_existed.into_iter().for_each(|dir_existed| clear(dir, dir_existed));
    // The mark and the lock come before the check of the backup, which takes long for a large one.
    let mut opened = mark_and_open(dir, dir_existed.is_some()).inspect_err(|error| {
        // Another process may have begun to use the directory after the check above. Its files must stay.
        if !matches!(error, RestoreError::NotEmpty { .. } | RestoreError::Storage(StorageError::Locked { .. })) {
            clear_own_files();
        }
    })?;
    let restored = open_backup()
        .map_err(RestoreError::from)
        .and_then(|backup| write_into(&mut opened, file, &backup, dir, initial_member, &nonces, clock::wall_ns()));
    // The lock keeps other restores out while files are removed. But Windows removes no open file.
    let _locked = cfg!(unix).then_some(opened);
    restored.inspect_err(|_| clear_own_files())
}

/// Opens and locks a log that has no node's data.
fn mark_and_open(dir: &Path, needs_mark: bool) -> Result<OpenLog, RestoreError> {
    if needs_mark {
        restore_mark::write(dir)?;
    }
    let opened = storage::disk::open(dir)?;
    if !opened.groups.is_empty() || opened.node_records.contains_key(node_record::KEY) {
        return Err(RestoreError::NotEmpty { dir: dir.to_path_buf(), found: "the data of a node".into() });
    }
    opened.snapshots.retain(&[])?; // those of an interrupted restore
    Ok(opened)
}

/// Makes all checks of `file` that [`restore`] makes, and writes nothing. Returns what would be restored.
///
/// # Errors
/// The backup could not be restored.
pub fn check(file: &Path) -> Result<Restored, RestoreError> {
    let backup = backup::open(file)?;
    let params = RestoreParams::new(file, backup.main_log.as_ref(), 1, 1, clock::wall_ns());
    let main_log = params.plan_group(backup.main_log.as_ref(), MAIN_LOG)?;
    let (_, groups_without_replica) = groups::table(file, &backup, &main_log.groups, params.id)?;
    let mut groups = 0;
    while let Some(opened) = backup.open_group(groups) {
        let opened = opened?;
        params.plan_group(opened.as_ref(), opened.name().group)?;
        groups += 1;
    }
    let index = backup.main_log.head().index;
    let former = main_log.former.members.into_keys().collect();
    Ok(Restored { index, begin: main_log.new.begin, former, groups, groups_without_replica, has_tail: backup.has_tail })
}

/// Returns whether the directory exists. Fails if it is not empty.
fn check_empty(dir: &Path) -> Result<bool, RestoreError> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && !has_dotdot_after_missing_folder(dir) => {
            return Ok(false);
        }
        entries => entries.map_err(|error| file_error::io(dir, "list", error))?,
    };
    for entry in entries {
        let found = entry.map_err(|error| file_error::io(dir, "list", error))?.file_name();
        if found != LOST_AND_FOUND {
            return Err(RestoreError::NotEmpty { dir: dir.to_path_buf(), found: found.to_string_lossy().into_owned() });
        }
    }
    Ok(true)
}

/// Whether a path has `..` after a folder that does not exist. Once that folder is created, the path may lead to a
/// directory in use.
fn has_dotdot_after_missing_folder(dir: &Path) -> bool {
    dir.ancestors().any(|part| part.ends_with("..") && !part.exists())
}

/// Removes what was written before a failure.
fn clear(dir: &Path, dir_existed: bool) {
    restore_mark::remove_with_files(dir);
    if !dir_existed {
        let _ = fs::remove_dir(dir);
    }
}

fn write_into(
    opened: &mut OpenLog,
    file: &Path,
    backup: &Backup,
    dir: &Path,
    initial_member: &InitialMember,
    nonces: &StartNonces,
    wall_ns: u64,
) -> Result<Restored, RestoreError> {
    let params = RestoreParams::new(file, backup.main_log.as_ref(), initial_member.id, nonces.identity, wall_ns);
    let mut main_log = params.plan_group(backup.main_log.as_ref(), MAIN_LOG)?;
    let former = main_log.former.members.into_keys().collect();
    let (table, groups_without_replica) = groups::table(file, backup, &main_log.groups, initial_member.id)?;
    main_log.new.meta.groups = table;
    main_log.new.meta.groups.former = main_log.groups.former.after_restore(wall_ns, params.token);
    let begin = main_log.new.begin;
    let mut groups = groups::write(&params, backup, opened.snapshots.as_ref())?;
    let groups_restored = groups.len();
    groups.push(main_log.new.write(&backup.main_log, opened.snapshots.as_ref())?);
    let record = NodeRecord::for_this_start(None, initial_member.id, &initial_member.cluster, nonces, 0);
    // Only a stored record can be invalid, and this one is new.
    let record = record.map_err(|source: RecordError| StorageError::damaged(dir, source.to_string()))?;
    let record = NodeRecord { stage: BootstrapStage::Formed([(initial_member.id, nonces.identity)].into()), ..record };
    // This write commits the restore. Until then, a node refuses the directory.
    opened.writer.write(WriteBatch { groups, node_records: vec![record.as_stored()], sync: true })?;
    let index = backup.main_log.head().index;
    Ok(Restored { index, begin, former, groups: groups_restored, groups_without_replica, has_tail: backup.has_tail })
}

#[cfg(test)]
mod tests;
