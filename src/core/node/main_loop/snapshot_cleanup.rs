//! When the files of unused snapshots are removed. Removals are batched, because each one looks at all files, and
//! thousands of groups can take snapshots at the same time.

use std::time::Duration;

use crate::node::{Node, Output};

/// The shortest time between two removals.
const REMOVAL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(in crate::node) struct SnapshotFiles {
    /// Whether there may be snapshot files that no log refers to any more.
    pub has_unused: bool,
    /// The time of the last removal.
    removed_at: Option<Duration>,
}

impl Node {
    /// Removes the files of unused snapshots, at most once per [`REMOVAL_INTERVAL`]. Called when a snapshot has become
    /// unused, and at each tick.
    pub(in crate::node) fn remove_unused_snapshots(&mut self) {
        let SnapshotFiles { has_unused, removed_at } = &mut self.snapshot_files;
        // An export is a snapshot that the engine keeps for a backup or a repair. Its file is unused once it has gone.
        *has_unused |= self.replica.engine.take_export_change();
        let is_early = removed_at.is_some_and(|at| self.now.uptime.saturating_sub(at) < REMOVAL_INTERVAL);
        if !*has_unused || is_early {
            return;
        }
        (*has_unused, *removed_at) = (false, Some(self.now.uptime));
        let main_log = self.replica.engine.snapshots_in_use();
        let keep = main_log.into_iter().chain(self.groups.snapshots_in_use()).collect();
        self.push_output(Output::RemoveSnapshots { keep });
    }
}
