//! Decides whether a node may bootstrap a cluster (rule M5).
//!
//! Initial members on empty disks cannot distinguish a first start from the loss of all their disks. But a cluster that
//! survives on other members dials their addresses. So an initial member first listens for longer than a dialer's
//! backoff, and never bootstraps a cluster once a member of one has reached it. It names that member to all nodes that
//! ask to join.
//!
//! A numbered node remembers that member across restarts. If it has already bootstrapped alone, it stops instead. That
//! ends once its cluster is established: an address of another cluster may pass to a sound one at any time.

use std::time::Duration;

use crate::engine::membership::bootstrap::BootstrapStage;
use crate::engine::{Fault, NodeId};
use crate::messages::admin::{Problem, ProblemKind};
use crate::mutants::{self, Mutant};
use crate::node::identity::node_record::NodeRecord;
use crate::node::{Node, Routes};

/// A cluster of one counts as established at a start this long after its bootstrap. Supervisors and workers restart a
/// node without an operator, so one restart does not show that the cluster is wanted.
const ESTABLISHED_AFTER: Duration = Duration::from_hours(24);

/// How a numbered node looks for an existing cluster. A node with a name always listens first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootstrapGuard {
    /// It listens before it bootstraps a cluster.
    ListensFirst,
    /// It bootstraps at once, unless a member has reached it already.
    NoWait,
    /// The operating system has just chosen its port. A node that dials it there means another node.
    Off,
}

/// Why a node does not bootstrap a cluster.
#[derive(Debug, thiserror::Error)]
pub(in crate::node) enum Restraint {
    #[error(
        "a cluster of this name runs at {0}, so this node joins it instead of bootstrapping a new one; to create a \
         new cluster, stop all members of the existing one, and restart this node"
    )]
    ClusterExists(String),
    #[error(
        "node {0} at {1} belongs to an existing cluster of this name, so this node does not bootstrap another. If this \
         node was a member and has lost its data, replace it: start it with an unused ID, and with a running member in \
         its list of members; then run `aioraft add`, `aioraft promote`, and `aioraft remove` for the old ID \
         (docs/operations/running.md#membership-changes). To create a new cluster, give it another name or stop all \
         members of the existing one, and restart this node with an empty directory"
    )]
    FormerPeer(NodeId, String),
    #[error(
        "this node has join_only=True, and waits for an existing cluster. If it has lost its data, replace the member; \
         omit that setting only to bootstrap a new cluster"
    )]
    JoinOnly,
    #[error("this node first listens for an existing cluster")]
    Listens,
}

/// Whether a numbered node that starts with this record may turn out to have bootstrapped a second cluster.
pub(in crate::node) fn may_be_second_cluster(record: &NodeRecord, wall_ns: u64) -> bool {
    if !matches!(record.stage, BootstrapStage::Formed(_)) {
        return true;
    }
    let age = Duration::from_nanos(wall_ns.saturating_sub(record.bootstrapped_at_ns));
    record.bootstrapped_at_ns != 0 && record.peers.is_empty() && age < ESTABLISHED_AFTER
}

impl Node {
    /// Why this node does not bootstrap a cluster now; `None` if it may.
    pub(in crate::node) fn restraint(&self) -> Option<Restraint> {
        let tuning = &self.settings.tuning;
        let has_name = self.settings.name.is_some();
        let listens = (has_name || self.settings.bootstrap_guard == BootstrapGuard::ListensFirst)
            && self.now.uptime < self.started_at + tuning.redial_max() * 5 / 4
            && !mutants::on(Mutant::BootstrapWithoutListening);
        match self.living_member() {
            Some((_, address)) if has_name => Some(Restraint::ClusterExists(address)),
            Some((peer, address)) => Some(Restraint::FormerPeer(peer, address)),
            None if tuning.join_only => Some(Restraint::JoinOnly),
            None => listens.then_some(Restraint::Listens),
        }
    }

    /// The ID and address of a member of an existing cluster that has reached this node.
    fn living_member(&self) -> Option<(NodeId, String)> {
        let is_guarded = self.settings.name.is_some() || self.settings.bootstrap_guard != BootstrapGuard::Off;
        if !is_guarded || mutants::on(Mutant::BootstrapBesideCluster) {
            return None;
        }
        self.members.borrow().living_member.clone()
    }

    /// Applies [`Self::restraint`], and stores the next stage of the bootstrap protocol if it allows one.
    pub(in crate::node) fn continue_bootstrap(&mut self) {
        let restraint = self.restraint();
        if let Some(Restraint::FormerPeer(peer, address)) = &restraint {
            self.members.borrow_mut().record_former_peer(*peer, address);
        }
        let holds_back = restraint.is_some();
        let has_changed = self.members.borrow_mut().bootstrap.hold_back(holds_back);
        if has_changed {
            self.report_bootstrap(self.other_members());
            let next = self.members.borrow().bootstrap.next_stage();
            self.store_stage(next);
        }
    }

    /// Fails if this numbered node has bootstrapped alone, and a member of its former cluster has reached it too
    /// late to prevent that. A cluster that an operator has grown since is a deliberate one.
    pub(in crate::node) fn check_for_second_cluster(&mut self) -> Result<(), Fault> {
        if !self.may_be_second_cluster || !self.members.borrow().bootstrap.is_formed() {
            return Ok(());
        }
        if !self.members.borrow().bootstrap.membership().members.keys().eq([&self.id]) {
            self.may_be_second_cluster = false;
            return Ok(());
        }
        match self.living_member() {
            Some((peer, address)) => Err(Fault::SecondCluster { peer, address }),
            None => Ok(()),
        }
    }

    /// The answer of a node without a cluster to a request to join. Its `leader` fields name a member of the existing
    /// cluster, which need not lead, or are 0 and empty if none is known.
    pub(in crate::node) fn forming_problem(&self, routes: &dyn Routes) -> Problem {
        let (leader, leader_address) = self.living_member().unwrap_or_default();
        Problem { leader, leader_address, ..Problem::new(ProblemKind::Forming, self.why_not_formed(routes)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::identity::node_record::StartNonces;

    #[test]
    fn m5_only_a_new_cluster_that_has_never_had_a_peer_may_be_a_second_one() {
        let nonces = StartNonces { identity: 7, nonce: 1, seed: 1 };
        let empty = NodeRecord::for_this_start(None, 1, "test", &nonces, 0).unwrap();
        let restored = NodeRecord { stage: BootstrapStage::Formed([(1, 7)].into()), ..empty.clone() };
        let alone = NodeRecord { bootstrapped_at_ns: 1, ..restored.clone() };
        let grown = NodeRecord { peers: [(2, Default::default())].into(), ..alone.clone() };
        let established_ns = 1 + ESTABLISHED_AFTER.as_nanos() as u64;
        assert!(may_be_second_cluster(&empty, established_ns));
        assert!(may_be_second_cluster(&alone, established_ns - 1));
        assert!(!may_be_second_cluster(&alone, established_ns));
        assert!(!may_be_second_cluster(&restored, 2));
        assert!(!may_be_second_cluster(&grown, 2));
    }
}
