//! The list of a cluster's groups, which a node sends to operators' tools, and requests that concern one group.

use prost::Message;

use crate::engine::{GroupId, NodeId};
use crate::messages::admin::{AdminOperation, ListLocks, ListedLock, Release, Repair, take_fitting};

/// Which groups to list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// Only groups of this kind; empty for all kinds.
    pub kind: String,
    /// Only groups whose names contain this text.
    pub name: String,
}

impl Filter {
    /// Whether the group of this kind and name matches the filter.
    pub fn matches(&self, kind: &str, name: &str) -> bool {
        (self.kind.is_empty() || self.kind == kind) && name.contains(&self.name)
    }
}

/// A request for a part of the list.
#[derive(Clone, PartialEq, Message)]
pub struct ListGroups {
    /// The list begins after the group with this id.
    #[prost(uint64, tag = "1")]
    pub after: GroupId,
    /// See [`Filter::kind`].
    #[prost(string, tag = "2")]
    pub kind: String,
    /// See [`Filter::name`].
    #[prost(string, tag = "3")]
    pub name: String,
}

/// A part of the list, in the order of the groups' ids. The answering node knows all groups from the replicated state.
#[derive(Clone, PartialEq, Message)]
pub struct GroupList {
    /// As many groups as fit into an answer.
    #[prost(message, repeated, tag = "1")]
    pub groups: Vec<ListedGroup>,
    /// Whether more groups follow those in this answer.
    #[prost(bool, tag = "2")]
    pub is_truncated: bool,
}

/// A group other than the main log.
#[derive(Clone, PartialEq, Message)]
pub struct ListedGroup {
    /// Its id.
    #[prost(uint64, tag = "1")]
    pub id: GroupId,
    /// Its kind.
    #[prost(string, tag = "2")]
    pub kind: String,
    /// Its name.
    #[prost(string, tag = "3")]
    pub name: String,
    /// What the answering node knows from its replica of the group; `None` without a replica.
    #[prost(message, optional, tag = "4")]
    pub replica: Option<ListedReplica>,
    /// The ids of the members that have a replica.
    #[prost(uint64, repeated, tag = "5")]
    pub members: Vec<NodeId>,
}

/// A node's replica of a group.
#[derive(Clone, PartialEq, Message)]
pub struct ListedReplica {
    /// The leader; 0 if none is known.
    #[prost(uint64, tag = "1")]
    pub leader: NodeId,
    /// About how many bytes the commands in its log have.
    #[prost(uint64, tag = "2")]
    pub log_bytes: u64,
    /// Bytes of its snapshot.
    #[prost(uint64, tag = "3")]
    pub snapshot_bytes: u64,
    /// How many commands it has applied per second lately.
    #[prost(double, tag = "4")]
    pub commands_per_s: f64,
    /// Whether the group's state machine has failed on this node, which then applies no more commands to it.
    #[prost(bool, tag = "5")]
    pub has_failed: bool,
}

/// How many groups there are. A node updates these counts at each change, so that the cost of its status does not grow
/// with the number of groups.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct GroupCounts {
    /// Groups of the cluster.
    #[prost(uint64, tag = "1")]
    pub known: u64,
    /// Groups of which the node has a replica.
    #[prost(uint64, tag = "2")]
    pub copies: u64,
    /// Groups that the node leads.
    #[prost(uint64, tag = "3")]
    pub led: u64,
    /// Groups of which the node has a replica, but knows no leader.
    #[prost(uint64, tag = "4")]
    pub leaderless: u64,
    /// Groups whose state machine has failed on the node.
    #[prost(uint64, tag = "5")]
    pub failed: u64,
}

/// The state of all groups of the cluster, also of those without a replica on the answering node.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct GroupHealth {
    /// Groups without a connected majority, or in which no replica has known a leader for an election timeout.
    #[prost(uint64, tag = "1")]
    pub leaderless: u64,
    /// Groups whose state has failed on at least one node.
    #[prost(uint64, tag = "2")]
    pub failed: u64,
    /// How many more nodes may fail before the weakest group stops.
    #[prost(uint64, tag = "3")]
    pub failures_tolerated: u64,
    /// The entries that all groups have committed in the last second.
    #[prost(uint64, tag = "4")]
    pub commits_per_s: u64,
    /// Names leaderless and failed groups, and nodes whose application hangs, if there are any.
    #[prost(string, optional, tag = "5")]
    pub trouble: Option<String>,
}

/// The holder of a lock in a group.
#[derive(Clone, PartialEq, Message)]
pub struct GroupLock {
    /// The group's id.
    #[prost(uint64, tag = "1")]
    pub id: GroupId,
    /// The group, as "kind/name".
    #[prost(string, tag = "2")]
    pub group: String,
    /// The node from whose replica this was read.
    #[prost(uint64, tag = "3")]
    pub node: NodeId,
    /// The cluster time of that replica.
    #[prost(uint64, tag = "4")]
    pub now_ns: u64,
    /// The lock and its holder.
    #[prost(message, required, tag = "5")]
    pub lock: ListedLock,
}

/// Holders of locks in several groups.
#[derive(Clone, PartialEq, Message)]
pub struct GroupLockList {
    /// The holders.
    #[prost(message, repeated, tag = "1")]
    pub locks: Vec<GroupLock>,
    /// Whether the node knows more.
    #[prost(bool, tag = "2")]
    pub is_truncated: bool,
    /// Whether other nodes have more than they have reported to this one.
    #[prost(bool, tag = "3")]
    pub lacks_reported: bool,
}

impl GroupLockList {
    /// The first `most` holders.
    pub fn first(mut all: impl Iterator<Item = GroupLock>, most: usize) -> Self {
        let locks = all.by_ref().take(most).collect();
        Self { locks, is_truncated: all.next().is_some(), lacks_reported: false }
    }

    /// Truncates it to what fits into an answer.
    #[must_use]
    pub fn fitting(self) -> Self {
        let count = self.locks.len();
        let locks = take_fitting(self.locks);
        Self { is_truncated: self.is_truncated || locks.len() < count, locks, ..self }
    }
}

/// A group to remove.
#[derive(Clone, PartialEq, Message)]
pub struct RemoveGroup {
    /// Its kind.
    #[prost(string, tag = "1")]
    pub kind: String,
    /// Its name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Whether to remove it without its majority.
    #[prost(bool, tag = "3")]
    pub is_forced: bool,
}

/// A group whose quorum is to be recovered.
#[derive(Clone, PartialEq, Message)]
pub struct RecoverGroupQuorum {
    /// Its kind.
    #[prost(string, tag = "1")]
    pub kind: String,
    /// Its name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Whether to do it. Otherwise the node only says what it would do.
    #[prost(bool, tag = "3")]
    pub is_confirmed: bool,
}

/// What the quorum recovery of a group does.
#[derive(Clone, PartialEq, Message)]
pub struct QuorumRecovery {
    /// The node whose replica continues.
    #[prost(uint64, tag = "1")]
    pub node: NodeId,
    /// The members that are removed from the cluster.
    #[prost(uint64, repeated, tag = "2")]
    pub lost: Vec<NodeId>,
    /// The last entry that the replica knows to be committed.
    #[prost(uint64, tag = "3")]
    pub commit: u64,
    /// The last entry that is kept.
    #[prost(uint64, tag = "4")]
    pub last_index: u64,
}

/// A request about a group other than the main log.
#[derive(Clone, PartialEq, Message)]
pub struct InGroup {
    /// The group's kind.
    #[prost(string, tag = "1")]
    pub kind: String,
    /// The group's name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// The content of the request; `None` if only newer builds know its kind.
    #[prost(oneof = "GroupOperation", tags = "3, 4, 5, 6, 7")]
    pub ask: Option<GroupOperation>,
}

/// The kinds of requests for one group. The answers are those of the same requests for the main log.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum GroupOperation {
    /// As [`AdminOperation::Locks`].
    #[prost(message, tag = "3")]
    Locks(ListLocks),
    /// As [`AdminOperation::Release`].
    #[prost(message, tag = "4")]
    Release(Release),
    /// As [`AdminOperation::TransferLeader`].
    #[prost(uint64, tag = "5")]
    TransferLeader(NodeId),
    /// As [`AdminOperation::Snapshot`].
    #[prost(message, tag = "6")]
    Snapshot(()),
    /// As [`AdminOperation::Repair`].
    #[prost(message, tag = "7")]
    Repair(Repair),
}

impl GroupOperation {
    /// The request for this operation on the group of this kind and name, or on the main log. The latter has forms of
    /// its own, which every release knows.
    pub fn into_request(self, group: Option<(String, String)>) -> AdminOperation {
        match (group, self) {
            (Some((kind, name)), ask) => AdminOperation::InGroup(InGroup { kind, name, ask: Some(ask) }),
            (None, Self::Locks(wanted)) => AdminOperation::Locks(wanted),
            (None, Self::Release(release)) => AdminOperation::Release(release),
            (None, Self::TransferLeader(to)) => AdminOperation::TransferLeader(to),
            (None, Self::Snapshot(())) => AdminOperation::Snapshot(()),
            (None, Self::Repair(repair)) => AdminOperation::Repair(repair),
        }
    }
}

impl GroupList {
    /// A list with as many of `groups` as fit into an answer. The rest of the iterator is not consumed.
    pub fn new(groups: impl Iterator<Item = ListedGroup>) -> Self {
        let mut seen = 0;
        let groups = take_fitting(groups.inspect(|_| seen += 1));
        Self { is_truncated: groups.len() < seen, groups }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::admin::{Answer, Response, encode_response};

    #[test]
    fn the_list_is_truncated_where_an_answer_is_full() {
        let group =
            |id: u64| ListedGroup { id, kind: "rooms".into(), name: format!("{id:0>250}"), ..Default::default() };
        let all = GroupList::new((1..=3).map(group));
        assert_eq!((all.groups.len(), all.is_truncated), (3, false));
        let mut made = 0;
        let truncated = GroupList::new((1..=10_000).map(group).inspect(|_| made += 1));
        assert!(truncated.is_truncated && truncated.groups.len() > 900, "{}", truncated.groups.len());
        assert_eq!(
            made,
            truncated.groups.len() + 1,
            "the iterator is read only up to the first group that does not fit"
        );
        encode_response(&Response { number: 1, answer: Some(Answer::Groups(truncated)) }).unwrap();
    }

    #[test]
    fn a_filter_matches_the_whole_kind_and_a_part_of_the_name() {
        let filter = |kind: &str, name: &str| Filter { kind: kind.into(), name: name.into() };
        assert!(filter("", "").matches("rooms", "lobby") && filter("rooms", "ob").matches("rooms", "lobby"));
        assert!(!filter("room", "").matches("rooms", "lobby") && !filter("rooms", "cellar").matches("rooms", "lobby"));
    }
}
