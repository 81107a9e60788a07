//! When a leader sends a new commit index to its followers.
//!
//! raft-rs would send it at once, in a separate message to each peer. The next entries carry it as well, and without
//! the extra message the latency of a single proposal falls by a fifth. So the leader waits a little for the next
//! entries, unless it has committed a command that another node forwarded. That node's call ends only when the node
//! applies the command, and for that it needs the commit index. Answers to reads carry the index, too. A late commit
//! index only delays followers.

use std::ops::RangeInclusive;

use raft::{INVALID_INDEX, RawNode, StateRole};

use crate::engine::NodeId;
use crate::engine::apply::cluster_time::Now;
use crate::engine::log::view::LogView;

/// The delay of a commit index.
const DELAY_NS: u64 = 1_000_000;

/// With many busy groups, a caller's next command waits for the work of all others. So the delay is this much for each
/// group in the node's round, up to a limit. Otherwise each command would take twice as many messages.
const DELAY_PER_GROUP_NS: u64 = 250_000;
const BUSY_DELAY_MAX_NS: u64 = 25_000_000;

#[derive(Debug)]
pub struct CommitBroadcast {
    id: NodeId,
    /// The commit index that was sent last.
    sent: u64,
    /// The range of entries after `sent` that contains commands which other nodes have forwarded.
    forwarded: Option<RangeInclusive<u64>>,
    due_ns: u64,
    delay_ns: u64,
}

impl CommitBroadcast {
    /// The state of the leader `id`, which has sent no commit index yet.
    pub fn new(id: NodeId) -> Self {
        Self { id, sent: INVALID_INDEX, forwarded: None, due_ns: u64::MAX, delay_ns: DELAY_NS }
    }

    /// Adjusts the delay to the number of groups that the node polls in one round of its loop.
    pub fn set_groups_in_round(&mut self, groups: usize) {
        self.delay_ns = (groups as u64).saturating_mul(DELAY_PER_GROUP_NS).clamp(DELAY_NS, BUSY_DELAY_MAX_NS);
    }

    /// Records that the leader has sent entries, and with them the commit index, to all peers.
    pub fn record_broadcast(&mut self, raw: &RawNode<LogView>) {
        let log = &raw.raft.raft_log;
        self.sent = log.committed;
        self.due_ns = u64::MAX;
        if let Some(forwarded) = self.forwarded.take().filter(|forwarded| *forwarded.end() > self.sent) {
            self.forwarded = Some((*forwarded.start()).max(self.sent + 1)..=*forwarded.end());
        }
    }

    /// Records newly appended entries that other nodes wait for. Their commit is sent without the delay.
    pub fn record_forwarded(&mut self, entries: RangeInclusive<u64>) {
        let first = self.forwarded.as_ref().map_or(*entries.start(), |before| *before.start());
        self.forwarded = Some(first..=*entries.end());
    }

    /// Makes the next [`Self::send_if_due`] send the commit index, because followers wait for it.
    pub fn expedite(&mut self) {
        self.due_ns = 0;
    }

    /// Sends the commit index if it is due.
    pub fn send_if_due(&mut self, raw: &mut RawNode<LogView>, now: Now) {
        let raft = &raw.raft;
        let log = &raft.raft_log;
        let is_alone = raft.prs().iter().all(|(id, _)| *id == self.id);
        if raft.state != StateRole::Leader || log.committed <= self.sent || is_alone {
            self.due_ns = u64::MAX;
            return;
        }
        if self.due_ns == u64::MAX {
            self.due_ns = now.boottime_ns.saturating_add(self.delay_ns);
        }
        let is_awaited = self.forwarded.as_ref().is_some_and(|forwarded| *forwarded.start() <= log.committed);
        if is_awaited || now.boottime_ns >= self.due_ns {
            raw.raft.bcast_append();
            self.record_broadcast(raw);
        }
    }

    /// When [`Self::send_if_due`] has something to do, or `u64::MAX`.
    pub fn due_ns(&self) -> u64 {
        self.due_ns
    }
}
