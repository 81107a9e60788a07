//! Decides whether a new backup may replace the one at its path.
//!
//! It may only if it is a later state of the same history. A service that has lost its volume, or has gone back to an
//! earlier state, must not destroy the last backup of its data. The new backup is never refused, because that would
//! end all later backups too: the previous one gets another name.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::reader::open_heads;
use crate::engine::snapshot::Meta;
use crate::ids::GroupId;
use crate::state::membership::Membership;
use crate::storage::snapshot::SnapshotFile;
use crate::storage::snapshot::folder::Blob;

/// Why the previous backup at a path was not replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeepReason {
    /// The members show that the clusters were formed separately. A restored cluster is another one, too.
    #[error("is of another cluster, as after a lost data directory or a restore")]
    OtherCluster,
    /// A recovery between the two backups may have lost entries of the previous one.
    #[error("may have writes that a recovery has lost")]
    Recovered,
    /// One of its logs has advanced further.
    #[error("has a newer state")]
    NewerState,
    /// The new backup lacks a group that still exists.
    #[error("has a group that the new one lacks")]
    MissingGroup,
    /// The new backup is of a replica that no majority agrees with.
    #[error("may be from before the replicas diverged")]
    Diverged,
    /// It is damaged, or a newer release has written it.
    #[error("cannot be read by this release")]
    Unreadable,
}

/// A previous backup that has got another name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptBackup {
    /// Where it is now.
    pub path: PathBuf,
    /// Why it was kept.
    pub reason: KeepReason,
}

/// Returns why the file at `path` must not be replaced by the complete backup `new`; `None` if it may be, or if there
/// is none. Only the heads of the snapshots are read.
pub(super) fn reason_to_keep(path: &Path, new: Arc<dyn Blob>, is_disputed: bool) -> Option<KeepReason> {
    let previous = match std::fs::File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return None,
        Err(_) => return Some(KeepReason::Unreadable),
    };
    // Scripts create an empty file first, to choose its name or its permissions.
    if Blob::len(&previous).is_ok_and(|bytes| bytes == 0) {
        return None;
    }
    if is_disputed {
        return Some(KeepReason::Diverged);
    }
    match (Summary::read(path, Arc::new(previous)), Summary::read(path, new)) {
        (Some(previous), Some(new)) => previous.reason_to_keep(&new),
        _ => Some(KeepReason::Unreadable),
    }
}

/// What a backup shows of its cluster's history.
struct Summary {
    membership: Membership,
    /// The position of the main log, and that of each group in the backup.
    positions: BTreeMap<GroupId, Position>,
    groups_without_replica: Vec<GroupId>,
}

/// How far a log had advanced.
struct Position {
    recoveries: u64,
    term: u64,
    index: u64,
}

impl Summary {
    fn read(path: &Path, file: Arc<dyn Blob>) -> Option<Self> {
        let backup = open_heads(path, file).ok()?;
        let mut positions = BTreeMap::new();
        positions.insert(backup.main_log.head().group, Position::of(backup.main_log.as_ref())?);
        for (position, group) in backup.groups().enumerate() {
            positions.insert(group, Position::of(backup.open_group(position)?.ok()?.as_ref())?);
        }
        let membership = Meta::decode(&backup.main_log.head().meta).ok()?.membership;
        Some(Self { membership, positions, groups_without_replica: backup.missing.without_replica })
    }

    fn reason_to_keep(&self, new: &Self) -> Option<KeepReason> {
        if !may_precede(&self.membership, &new.membership) {
            // A lagging node has earlier members.
            if may_precede(&new.membership, &self.membership) {
                return Some(KeepReason::NewerState);
            }
            return Some(KeepReason::OtherCluster);
        }
        for (group, previous) in &self.positions {
            if new.groups_without_replica.contains(group) {
                return Some(KeepReason::MissingGroup);
            }
            // Otherwise the group was removed, or is younger than the new backup, whose main log is then behind.
            let Some(now) = new.positions.get(group) else { continue };
            if now.recoveries != previous.recoveries {
                return Some(KeepReason::Recovered);
            }
            if now.index < previous.index || now.term < previous.term {
                return Some(KeepReason::NewerState);
            }
        }
        None
    }
}

impl Position {
    fn of(snapshot: &dyn SnapshotFile) -> Option<Self> {
        let head = snapshot.head();
        let recoveries = Meta::decode(&head.meta).ok()?.membership.recoveries();
        Some(Self { recoveries, term: head.term, index: head.index })
    }
}

/// Whether one cluster can have had the members `earlier`, and then the members `later`.
///
/// A member keeps the random identity of its data directory until its ID is retired (rule M1). So this tells clusters
/// apart whatever their names and indexes are, unless the later one has retired the IDs of all earlier members.
fn may_precede(earlier: &Membership, later: &Membership) -> bool {
    earlier.members.iter().all(|(id, before)| match later.members.get(id) {
        Some(after) => before.identity == 0 || before.identity == after.identity,
        None => later.retired.contains(*id),
    })
}
