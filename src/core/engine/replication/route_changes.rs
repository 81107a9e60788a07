//! Keeps a leader's appends in order when it changes to another connection to a follower (rule P7).
//!
//! That happens after most restarts: the follower dials first, and the leader prefers its own connection once it has
//! one. Appends on the new connection would overtake those on the old one. The follower would reject each, and each
//! rejection could make the leader send its whole window again. So the leader *holds back* new appends until the
//! earlier ones are acknowledged.

use std::collections::BTreeMap;

use raft::{Progress, ProgressState, RawNode, StateRole};

use crate::engine::NodeId;
use crate::engine::log::view::LogView;

/// The progress of a follower whose appends are held back.
#[derive(Debug)]
struct Hold {
    matched: u64,
    /// The ticks since `matched` has last changed.
    idle_ticks: usize,
}

/// The followers whose appends are held back.
#[derive(Debug, Default)]
pub struct RouteChanges {
    holds: BTreeMap<NodeId, Hold>,
}

impl RouteChanges {
    /// Messages to `peer` take another connection from now on, while the previous one stays open. If appends are in
    /// flight, a window of 0 holds back further ones.
    pub fn begin(&mut self, raw: &mut RawNode<LogView>, peer: NodeId) {
        if let Some(progress) = with_appends_in_flight(raw, peer) {
            self.holds.entry(peer).or_insert(Hold { matched: progress.matched, idle_ticks: 0 });
            raw.raft.adjust_max_inflight_msgs(peer, 0);
        }
    }

    pub fn holds_appends_to(&self, peer: NodeId) -> bool {
        self.holds.contains_key(&peer)
    }

    pub fn tick(&mut self) {
        for hold in self.holds.values_mut() {
            hold.idle_ticks += 1;
        }
    }

    /// Resumes the followers that have acknowledged the earlier appends. After an election timeout without progress, these
    /// are taken to be lost.
    pub fn resume_followers(&mut self, raw: &mut RawNode<LogView>) {
        if self.holds.is_empty() {
            return;
        }
        self.holds.retain(|&peer, hold| {
            if let Some(progress) = with_appends_in_flight(raw, peer) {
                if progress.matched > hold.matched {
                    *hold = Hold { matched: progress.matched, idle_ticks: 0 };
                }
                if hold.idle_ticks < raw.raft.election_timeout() {
                    return true;
                }
            }
            let window = raw.raft.max_inflight;
            raw.raft.adjust_max_inflight_msgs(peer, window);
            if replicating(raw, peer).is_some() {
                raw.raft.send_append(peer);
            }
            false
        });
    }
}

/// The progress of `peer`, if this node leads and streams entries to it.
fn replicating(raw: &RawNode<LogView>, peer: NodeId) -> Option<&Progress> {
    let progress = raw.raft.prs().get(peer)?;
    (raw.raft.state == StateRole::Leader && progress.state == ProgressState::Replicate).then_some(progress)
}

/// As `replicating`, but only while `peer` has unacknowledged appends.
fn with_appends_in_flight(raw: &RawNode<LogView>, peer: NodeId) -> Option<&Progress> {
    replicating(raw, peer).filter(|progress| progress.ins.count() > 0)
}
