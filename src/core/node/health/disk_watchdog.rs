//! Detects which nodes have a hung disk (rule H1). Such a node stays connected, so it reports the hang to its peers.
//!
//! All groups of a node share one log, so the node watches its disk for all of them. It notices a hang only when it
//! has something to write.

use crate::engine::{Engine, HUNG_WRITE_ELECTION_TIMEOUTS, NodeId};
use crate::node::Node;

/// This node's writes that are not durable yet. Time counts in ticks, which stand still while the process is suspended.
#[derive(Default)]
pub(in crate::node) struct DiskWatch {
    pending_writes: u64,
    /// The tick since which writes have waited without one becoming durable.
    waiting_since: u64,
    is_hung: bool,
    /// The nodes whose disk hangs, as the engines know them.
    hung_nodes: Vec<NodeId>,
    /// While a disk hangs: the nodes with a working disk to which some peer is connected.
    reached_by_peers: Vec<NodeId>,
}

impl DiskWatch {
    /// Counts a write that the node passes to the disk at this tick.
    pub fn begin_write(&mut self, tick: u64) {
        if self.pending_writes == 0 {
            self.waiting_since = tick;
        }
        self.pending_writes += 1;
    }

    /// This many writes have become durable. A disk on which every write is that slow stays hung between two of them.
    fn finish_writes(&mut self, count: u64, tick: u64, hung_ticks: u64) {
        self.pending_writes = self.pending_writes.saturating_sub(count);
        self.is_hung = self.is_overdue(tick, hung_ticks);
        self.waiting_since = tick;
    }

    /// Passes the known state of the disks to an engine. With it, a leader whose disk hangs decides whether the other
    /// voters could elect a successor, and so whether to step down.
    pub fn inform(&self, engine: &mut Engine) {
        engine.set_hung_disks(&self.hung_nodes);
        engine.set_reached_by_peers(&self.reached_by_peers);
    }

    fn tick(&mut self, tick: u64, hung_ticks: u64) {
        self.is_hung |= self.is_overdue(tick, hung_ticks);
    }

    fn is_overdue(&self, tick: u64, hung_ticks: u64) -> bool {
        self.pending_writes > 0 && tick - self.waiting_since >= hung_ticks
    }
}

impl Node {
    /// The nodes whose disk hangs, which may include this one.
    pub(in crate::node) fn hung_disks(&self) -> &[NodeId] {
        &self.disk.hung_nodes
    }

    /// After how many ticks a write hangs.
    fn hung_write_ticks(&self) -> u64 {
        (self.settings.tuning.election_ticks() as u64).saturating_mul(HUNG_WRITE_ELECTION_TIMEOUTS as u64)
    }

    /// This many writes have become durable.
    pub(in crate::node) fn note_durable_writes(&mut self, count: u64) {
        if count > 0 {
            self.disk.finish_writes(count, self.ticks(), self.hung_write_ticks());
        }
    }

    /// Informs the engines and the peers when a disk begins or ends to hang.
    pub(in crate::node) fn tick_disks(&mut self) {
        self.disk.tick(self.ticks(), self.hung_write_ticks());
        let me = self.id;
        let own = self.disk.is_hung.then_some(self.id);
        let nodes = self.groups.status_reports.peers_with_hung_disks().chain(own).collect::<Vec<_>>();
        let reached = if nodes.is_empty() { Vec::new() } else { self.groups.status_reports.reached_by_peers() };
        if nodes == self.disk.hung_nodes && reached == self.disk.reached_by_peers {
            return;
        }
        for &peer in nodes.iter().filter(|id| !self.disk.hung_nodes.contains(id)) {
            tracing::warn!(node = me, peer, "{}", describe_hung_disk(peer));
        }
        (self.disk.hung_nodes, self.disk.reached_by_peers) = (nodes, reached);
        self.groups.iter_mut().chain([&mut self.replica]).for_each(|replica| self.disk.inform(&mut replica.engine));
        self.groups.status_reports.request();
    }

    /// Says whose disk hangs; `None` if none is known to.
    pub(in crate::node) fn describe_hung_disks(&self) -> Option<String> {
        let sentences = self.hung_disks().iter().map(|node| describe_hung_disk(*node)).collect::<Vec<_>>();
        (!sentences.is_empty()).then(|| sentences.join("; "))
    }
}

fn describe_hung_disk(node: NodeId) -> String {
    format!(
        "a write to the disk of node {node} hangs: unless its log says that it cannot open a file, repair that disk, \
         or replace the machine"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const HUNG_TICKS: u64 = 100;

    #[test]
    fn h1_a_disk_hangs_only_while_a_write_waits_without_progress() {
        let mut disk = DiskWatch::default();
        disk.tick(1000, HUNG_TICKS);
        assert!(!disk.is_hung, "it is idle");
        disk.begin_write(1000);
        for tick in (1090..2000).step_by(90) {
            disk.begin_write(tick);
            disk.tick(tick, HUNG_TICKS);
            assert!(!disk.is_hung, "some write always waits, but each one ends in time");
            disk.finish_writes(1, tick, HUNG_TICKS);
        }
        disk.tick(2090, HUNG_TICKS);
        assert!(disk.is_hung);
        disk.finish_writes(1, 2100, HUNG_TICKS);
        assert!(!disk.is_hung);
    }

    #[test]
    fn h1_a_disk_whose_writes_all_hang_does_not_flicker() {
        let mut disk = DiskWatch::default();
        (0..3).for_each(|_| disk.begin_write(0));
        disk.tick(100, HUNG_TICKS);
        disk.finish_writes(1, 150, HUNG_TICKS);
        disk.tick(151, HUNG_TICKS);
        assert!(disk.is_hung);
        disk.finish_writes(1, 152, HUNG_TICKS);
        assert!(!disk.is_hung, "a write was quick");
    }
}
