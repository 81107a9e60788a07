//! Decides whether a node may bootstrap a cluster (rule M5).
//!
//! Initial members on empty disks cannot distinguish a first start from the loss of all their disks. But a cluster that
//! survives on other members dials their addresses. So an initial member first listens for longer than a dialer's
//! backoff, and never bootstraps a cluster once a member of one has reached it. It names that member to all nodes that
//! ask to join.
//!
//! A numbered node that has bootstrapped alone stops if such a member reaches it later in the same run. In a later run
//! it does not: its cluster may be a sound one, to which an address of the other cluster has passed.

use crate::engine::{Fault, NodeId};
use crate::messages::admin::{Problem, ProblemKind};
use crate::mutants::{self, Mutant};
use crate::node::{Node, Routes};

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
         (docs/operations/running.md#membership-changes). To create a new cluster, give it another name, or stop all \
         members of the existing one and restart this node"
    )]
    FormerPeer(NodeId, String),
    #[error(
        "this node has join_only=True, and waits for an existing cluster; omit that setting to bootstrap a new cluster"
    )]
    JoinOnly,
    #[error("this node first listens for an existing cluster")]
    Listens,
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
        let holds_back = self.restraint().is_some();
        let has_changed = self.members.borrow_mut().bootstrap.hold_back(holds_back);
        if has_changed {
            self.report_bootstrap(self.other_members());
            let next = self.members.borrow().bootstrap.next_stage();
            self.store_stage(next);
        }
    }

    /// Fails if this numbered node has bootstrapped alone in this run, and a member of its former cluster has reached
    /// it too late to prevent that. A cluster that an operator has grown since is a deliberate one.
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
