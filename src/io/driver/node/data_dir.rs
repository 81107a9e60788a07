//! A running node's data directory: the log, which the persist thread writes, and the files of snapshots.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::driver::captures::Captures;
use crate::driver::persister::Persister;
use crate::engine::NodeId;
use crate::node::WriteTask;
use crate::storage::snapshot::{SnapshotName, SnapshotStore};
use crate::storage::{LogStats, StorageError};
use crate::system::panics::supervised;
use crate::system::{blocking, descriptors};

pub(super) struct DataDir {
    pub persister: Persister,
    /// The log writes of this round (one pass of the driver's loop). They go to the persist thread before the round's
    /// messages are sent.
    pub tasks: Vec<WriteTask>,
    /// The log's statistics after the last write.
    pub figures: LogStats,
    pub snapshots: Arc<dyn SnapshotStore>,
    /// Snapshots of the application that are being written to files.
    pub captures: Captures,
    /// Tasks that remove files.
    pub removals: JoinSet<()>,
    in_use: Arc<SnapshotsInUse>,
}

/// The snapshots whose files must stay. The threads that remove all other files start in any order, and an outdated
/// list lacks the newest snapshots. So each thread takes the newest list, and only one thread at a time removes files.
#[derive(Default)]
struct SnapshotsInUse {
    removal_lock: Mutex<()>,
    newest: Mutex<Option<Vec<SnapshotName>>>,
}

impl SnapshotsInUse {
    fn remove_others(&self, store: &dyn SnapshotStore) -> Result<(), StorageError> {
        let _guard = self.removal_lock.lock();
        // The driver locks `newest` too, so this thread must not hold that lock while it removes files.
        let Some(names) = self.newest.lock().take() else { return Ok(()) };
        let removed = store.retain(&names);
        if removed.as_ref().is_err_and(descriptors::is_caused_by_shortage) {
            // The next attempt needs a list.
            self.newest.lock().get_or_insert(names);
        }
        removed
    }
}

/// Removes the unused files on another thread. Waits while no file descriptor is free to list them.
async fn remove_unused(node: NodeId, in_use: Arc<SnapshotsInUse>, store: Arc<dyn SnapshotStore>) {
    let remove = move || in_use.remove_others(store.as_ref());
    while let Err(error) = blocking::run(remove.clone()).await {
        if !descriptors::is_caused_by_shortage(&error) {
            tracing::warn!(node, "cannot remove an unused snapshot: {error}");
            return;
        }
        tracing::debug!(node, "the removal of unused snapshots waits for a file descriptor");
        tokio::time::sleep(descriptors::RETRY_DELAY).await;
    }
}

impl DataDir {
    pub fn new(persister: Persister, snapshots: Arc<dyn SnapshotStore>, captures: Captures) -> Self {
        Self {
            persister,
            tasks: Vec::new(),
            figures: LogStats::default(),
            snapshots,
            captures,
            removals: JoinSet::new(),
            in_use: Arc::default(),
        }
    }

    /// Passes the round's tasks to the persist thread.
    pub fn write(&mut self) {
        self.persister.write(&mut self.tasks);
    }

    /// Removes the files of all snapshots except those in `keep`. This can take long, so another thread does it. A
    /// failure is only logged.
    pub fn remove_snapshots(&mut self, node: NodeId, keep: Vec<SnapshotName>) {
        let store = self.snapshots.clone();
        let in_use = Arc::clone(&self.in_use);
        while self.removals.try_join_next().is_some() {}
        if in_use.newest.lock().replace(keep).is_some() {
            // A thread that has not begun yet will take this list. One thread for each call would be too many:
            // thousands of groups can take snapshots at the same time.
            return;
        }
        self.removals.spawn_local(supervised(remove_unused(node, in_use, store)));
    }

    /// Whether all threads that write to the directory have ended.
    pub fn have_writers_ended(&self) -> bool {
        self.persister.is_stopped() && self.captures.is_idle()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::snapshot::{Head, SnapshotForm};

    #[test]
    fn an_outdated_list_removes_no_newer_snapshot() {
        let store = crate::storage::OpenLog::in_memory().snapshots;
        let taken = |index| {
            let head = Head { group: 1, index, term: 1, form: SnapshotForm::Bytes, meta: Vec::new() };
            *store.create(&head).unwrap().finish().unwrap().name()
        };
        let (older, newer) = (taken(5), taken(6));
        let in_use = SnapshotsInUse::default();
        *in_use.newest.lock() = Some(vec![older]);
        *in_use.newest.lock() = Some(vec![newer]);
        // Two threads, in whatever order.
        in_use.remove_others(store.as_ref()).unwrap();
        in_use.remove_others(store.as_ref()).unwrap();
        assert!(store.open(&older).is_err());
        assert!(store.open(&newer).is_ok());
    }
}
