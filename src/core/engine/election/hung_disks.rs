//! Decides which node leads while disks hang (rule H1).
//!
//! A leader whose disk hangs still commits with its followers, and they see nothing wrong. But it applies nothing that
//! it has not stored. So it never frees its limit of uncommitted bytes, and never completes a membership change: it has
//! to hand over. The node finds out whose disk hangs (`node::health::disk_watchdog`).
//!
//! A node *stores* if its disk does not hang.

use raft::StateRole;

use super::leader_state::SlowWrite;
use crate::engine::{Engine, HUNG_WRITE_ELECTION_TIMEOUTS, NodeId};
use crate::mutants::{self, Mutant};

/// For how many election timeouts the other voters must have had the entries that the leader is still writing. If they
/// were only a little faster, their disks are as slow as its own, and an election would gain nothing.
const OVERTAKEN_ELECTION_TIMEOUTS: usize = HUNG_WRITE_ELECTION_TIMEOUTS / 2;

impl Engine {
    /// Records the nodes whose disk hangs, which may include this one.
    pub fn set_hung_disks(&mut self, nodes: &[NodeId]) {
        let before = std::mem::replace(&mut self.peers.hung_disks, nodes.to_vec());
        // A follower that has just recovered has had no time to answer a heartbeat.
        before.into_iter().filter(|peer| !nodes.contains(peer)).for_each(|peer| self.count_as_active(peer));
    }

    /// Records the nodes that store, and to which a peer is connected. Peers report them while a disk hangs.
    pub fn set_reached_by_peers(&mut self, nodes: &[NodeId]) {
        self.peers.reached_by_peers = nodes.to_vec();
    }

    /// Whether this node has no connection to a voter that could work with the other ones. That is common for a node
    /// whose disk hangs: it can admit no peer that has restarted, because it must first store that start (rule S2).
    fn stores_out_of_sight(&self, voter: NodeId) -> bool {
        voter != self.id && !self.peers.connected.contains(&voter) && self.peers.reached_by_peers.contains(&voter)
    }

    /// Whether a write of this node hangs.
    pub fn has_hung_disk(&self, node: NodeId) -> bool {
        self.peers.hung_disks.contains(&node)
    }

    /// Whether this peer is connected, and its disk is not known to hang.
    pub(super) fn can_store(&self, peer: NodeId) -> bool {
        self.peers.connected.contains(&peer) && !self.has_hung_disk(peer)
    }

    /// A leader whose disk hangs steps down, if the other voters have shown that they can go on without it.
    ///
    /// This is no ordinary transfer of leadership. That one waits until the leader has applied all membership changes,
    /// and starts again if it fails: both need the leader's disk.
    pub(in crate::engine) fn hand_over_if_disk_hangs(&mut self) {
        let waited_ticks = self.writes.queue.waited_ticks();
        let election_ticks = self.settings.election_ticks;
        let Some(mut write) = self.leader_state.as_ref().map(|leading| leading.slow_write) else { return };
        // `waited_ticks` starts again with each completed write. So a new wait begins here, and `overtaken_ticks`
        // counts for how long the other voters have had the log as it is now.
        if waited_ticks <= 1 {
            write = SlowWrite { last_index: self.raw.raft.raft_log.last_index(), overtaken_ticks: 0 };
        } else if waited_ticks >= election_ticks && self.others_have_stored(write.last_index) {
            write.overtaken_ticks = write.overtaken_ticks.saturating_add(1);
        } else {
            write.overtaken_ticks = 0;
        }
        self.leader_state.iter_mut().for_each(|leading| leading.slow_write = write);
        let is_overtaken = write.overtaken_ticks >= OVERTAKEN_ELECTION_TIMEOUTS.saturating_mul(election_ticks);
        if is_overtaken && self.has_hung_disk(self.id) && !mutants::on(Mutant::HungLeaderStays) {
            self.step_down();
        }
    }

    /// Whether the other voters that store are a majority. Those that are connected must have shown it, by having the
    /// log through `index`.
    fn others_have_stored(&self, index: u64) -> bool {
        let progress = self.raw.raft.prs();
        let stores = |id, matched| self.can_store(id) && matched >= index || self.stores_out_of_sight(id);
        let storing = progress.iter().filter(|(id, peer)| stores(**id, peer.matched));
        progress.has_quorum(&storing.map(|(id, _)| *id).collect())
    }

    /// Keeps the leader in place while so many disks hang, or machines are down, that no other one could be elected.
    ///
    /// A follower whose disk hangs answers no heartbeats, and raft-rs makes a leader step down that has had no response
    /// from a majority. Here that would only add an election, on the slowest of disks, to the time without writes. So
    /// these followers count as active, in the tick in which raft-rs checks that and clears the marks again.
    pub(in crate::engine) fn keep_leading_beside_hung_disks(&mut self) {
        let raft = &self.raw.raft;
        let is_check_due = raft.state == StateRole::Leader && raft.election_elapsed + 1 >= raft.election_timeout();
        if !is_check_due || self.peers.hung_disks.is_empty() {
            return;
        }
        let can_vote = |id: &NodeId| match *id == self.id {
            true => !self.has_hung_disk(self.id),
            false => self.can_store(*id) || self.stores_out_of_sight(*id),
        };
        let progress = raft.prs();
        if !progress.has_quorum(&progress.conf().voters().ids().iter().filter(can_vote).collect()) {
            self.peers.hung_disks.clone().into_iter().for_each(|peer| self.count_as_active(peer));
        }
    }

    /// Makes a connected peer count in raft-rs' next quorum check, as if it had answered a heartbeat.
    fn count_as_active(&mut self, peer: NodeId) {
        if self.peers.connected.contains(&peer)
            && let Some(progress) = self.raw.raft.mut_prs().get_mut(peer)
        {
            progress.recent_active = true;
        }
    }
}
