//! Passes reports about the files of snapshots to their engines, which replace damaged ones (rule D11). That concerns
//! no peer, so a hibernating group does not wake.

use crate::node::Node;
use crate::storage::snapshot::SnapshotName;

impl Node {
    /// The log names this snapshot, and its file was not found.
    pub fn handle_snapshot_missing(&mut self, name: SnapshotName) {
        if let Some(engine) = self.engine_without_waking(name.group) {
            engine.handle_snapshot_missing(name);
        }
    }

    /// A snapshot's file has been read ([`Output::VerifySnapshot`](crate::node::Output::VerifySnapshot)). `damage`
    /// names the file and says what is wrong with it.
    pub fn handle_snapshot_verified(&mut self, name: SnapshotName, damage: Option<&str>) {
        let node = self.id;
        let SnapshotName { group, index, .. } = name;
        let Some(engine) = self.engine_without_waking(group) else { return };
        let is_in_use = engine.handle_snapshot_verified(name, damage.is_none());
        if is_in_use && let Some(damage) = damage {
            let remedy = if engine.are_snapshots_possible() {
                "this node replaces it with a new snapshot of its state"
            } else {
                "no state machine here can write a new snapshot, so replace this node"
            };
            tracing::warn!(node, group, index, "{damage}; {remedy}. Check the disk");
        }
    }
}
