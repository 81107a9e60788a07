//! The messages with which a tool reads the committed entries of a node's log. The node keeps nothing between two
//! requests, so a tool may retry any of them on another connection.

use prost::Message;
use raft::eraftpb::Entry;

use crate::engine::{GroupId, NodeId};

/// The size of the entries in one [`LogPage`]. With [`PAGE_ENTRIES_MAX`], it leaves space for the rest of an answer.
pub const PAGE_BYTES: usize = 192 << 10;

/// The most entries in one [`LogPage`].
pub const PAGE_ENTRIES_MAX: u64 = 4000;

/// Asks which part of a group's log a node has.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct FindLog {
    /// The group.
    #[prost(uint64, tag = "1")]
    pub group: GroupId,
    /// Whether the node first asks the leader how far the log is committed ([`LogRange::committed`]).
    #[prost(bool, tag = "2")]
    pub asks_leader: bool,
}

/// The part of a group's log that a node can send.
#[derive(Clone, PartialEq, Message)]
pub struct LogRange {
    /// The node.
    #[prost(uint64, tag = "1")]
    pub node: NodeId,
    /// The index of the entry before the first one.
    #[prost(uint64, tag = "2")]
    pub start: u64,
    /// That entry's term.
    #[prost(uint64, tag = "3")]
    pub start_term: u64,
    /// The index of the last entry, up to which the node has applied the log.
    #[prost(uint64, tag = "4")]
    pub end: u64,
    /// That entry's term.
    #[prost(uint64, tag = "5")]
    pub end_term: u64,
    /// If the leader was asked: no entry after this index was committed before the request. It may be beyond `end`.
    #[prost(uint64, tag = "6")]
    pub committed: u64,
    /// The node's wall clock, in nanoseconds since 1970.
    #[prost(uint64, tag = "7")]
    pub now_ns: u64,
    /// Whether the node retains compacted entries.
    #[prost(bool, tag = "8")]
    pub has_retention: bool,
    /// Whether the range begins with the group's very first entry.
    #[prost(bool, tag = "10")]
    pub is_whole: bool,
    /// No entry before the range is from after this wall time; 0 if the node does not know.
    #[prost(uint64, tag = "11")]
    pub lost_until_ns: u64,
    /// The identities of the cluster's initial members and present members, 16 bytes each. They distinguish it from all
    /// other clusters, also from those of the same name (rule M1).
    #[prost(bytes = "vec", repeated, tag = "9")]
    pub identities: Vec<Vec<u8>>,
}

/// Asks for committed entries of a group's log.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct ReadLog {
    /// The group.
    #[prost(uint64, tag = "1")]
    pub group: GroupId,
    /// The page begins after this index.
    #[prost(uint64, tag = "2")]
    pub after: u64,
    /// The most entries that the tool wants.
    #[prost(uint64, tag = "3")]
    pub count: u64,
    /// How many bytes of the first entry's data the tool has already.
    #[prost(uint64, tag = "4")]
    pub offset: u64,
}

/// Consecutive entries; none if the node has applied no further one.
#[derive(Clone, PartialEq, Message)]
pub struct LogPage {
    /// The entries.
    #[prost(message, repeated, tag = "1")]
    pub entries: Vec<Entry>,
    /// The indexes of those commands among them that the node has withheld from its application, ascending. Most are
    /// duplicates, or had lost their lock.
    #[prost(uint64, repeated, tag = "2")]
    pub skipped: Vec<u64>,
    /// Whether the page has only a part of one long entry, whose data goes on ([`ReadLog::offset`]).
    #[prost(bool, tag = "3")]
    pub is_continued: bool,
    /// The first upgrade entry whose outcome the node does not know yet, which need not be on this page (rule E19).
    #[prost(uint64, optional, tag = "4")]
    pub undecided_upgrade: Option<u64>,
    /// The digest of the SQL with which the cluster has reached each version, as far as it is recorded.
    #[prost(btree_map = "uint64, fixed64", tag = "5")]
    pub sql: std::collections::BTreeMap<u64, u64>,
}

impl LogPage {
    /// Whether the command at this index had no effect.
    pub fn is_skipped(&self, index: u64) -> bool {
        self.skipped.binary_search(&index).is_ok()
    }
}
