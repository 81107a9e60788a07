//! Opens the snapshots that applications must restore. While no file descriptor is free, a restore waits, and with it
//! the later completions of its group. The node keeps replicating meanwhile.

use std::collections::{BTreeMap, VecDeque};

use super::Driver;
use crate::app_channel::{CallEnd, Completion, Failure, URGENT_TOKEN};
use crate::engine::{GroupId, NodeId};
use crate::storage::StorageError;
use crate::storage::snapshot::SnapshotName;
use crate::system::descriptors::{REMEDY, is_caused_by_shortage};

/// The restores of each group whose files are not open yet, oldest first.
pub(super) type PendingRestores = BTreeMap<GroupId, VecDeque<PendingRestore>>;

pub(super) struct PendingRestore {
    pub name: SnapshotName,
    source: NodeId,
    later_completions: Vec<Completion>,
}

impl Driver {
    /// Delivers a completion, after any pending restore of its group.
    #[inline]
    pub(super) fn deliver(&mut self, group: GroupId, completion: Completion) {
        match self.pending_restores.get_mut(&group).and_then(VecDeque::back_mut) {
            Some(restore) if !may_overtake(&completion, &restore.name) => restore.later_completions.push(completion),
            _ => self.app_channels.deliver(group, completion),
        }
    }

    pub(super) fn restore(&mut self, name: SnapshotName) -> Result<(), StorageError> {
        let restore = PendingRestore { name, source: self.node.source_of(&name), later_completions: Vec::new() };
        self.pending_restores.entry(name.group).or_default().push_back(restore);
        self.deliver_restores()
    }

    /// Delivers the pending restores, as far as their files can be opened.
    pub(super) fn deliver_restores(&mut self) -> Result<(), StorageError> {
        while let Some(mut restores) = self.pending_restores.first_entry() {
            let group = *restores.key();
            let Some(restore) = restores.get_mut().pop_front() else {
                restores.remove();
                continue;
            };
            let file = match self.data.snapshots.open(&restore.name) {
                Ok(file) => file,
                Err(error) => {
                    restores.get_mut().push_front(restore);
                    return self.tolerate_shortage(error);
                }
            };
            self.app_channels.deliver(group, Completion::Restore { file, source: restore.source });
            for completion in restore.later_completions {
                self.app_channels.deliver(group, completion);
            }
        }
        Ok(())
    }

    fn tolerate_shortage(&mut self, error: StorageError) -> Result<(), StorageError> {
        if !is_caused_by_shortage(&error) {
            return Err(error);
        }
        if self.may_log("restore waits") {
            tracing::warn!(node = self.id, "no file descriptor is free, so the restore of a snapshot waits: {REMEDY}");
        }
        Ok(())
    }
}

/// Deadlines and urgent calls, such as the renewal of a lease, do not depend on the application's state (rule C9).
fn may_overtake(completion: &Completion, snapshot: &SnapshotName) -> bool {
    match completion {
        Completion::Ended(_, CallEnd::Failed(Failure::TimedOut | Failure::TimedOutUnsent { .. })) => true,
        // The application enforces a barrier's deadline, and cannot reach this index without the restore.
        Completion::Ended(_, CallEnd::Barrier(index)) => *index > snapshot.index,
        Completion::Ended(token, _) => token & URGENT_TOKEN != 0,
        _ => false,
    }
}
