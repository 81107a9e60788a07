//! Converts the list of groups for Python.

use crate::engine::{GroupId, NodeId};
use crate::messages::admin::groups::{ListedGroup, ListedReplica};

/// A group: its id, its kind, its name, its members, and the replica on the node that answered, if there is one.
pub type GroupRow = (GroupId, String, String, Vec<NodeId>, Option<ReplicaRow>);

/// A node's replica of a group: the leader, the bytes of the log and of the snapshot, the recent rate of applied
/// commands per second, and whether the group's state machine has failed on that node.
pub type ReplicaRow = (Option<NodeId>, u64, u64, f64, bool);

/// One row for each group.
pub fn rows(groups: Vec<ListedGroup>) -> Vec<GroupRow> {
    let replica = |replica: ListedReplica| {
        let ListedReplica { leader, log_bytes, snapshot_bytes, commands_per_s, has_failed } = replica;
        let leader = Some(leader).filter(|leader| *leader != 0);
        (leader, log_bytes, snapshot_bytes, commands_per_s, has_failed)
    };
    groups
        .into_iter()
        .map(|group| (group.id, group.kind, group.name, group.members, group.replica.map(replica)))
        .collect()
}
