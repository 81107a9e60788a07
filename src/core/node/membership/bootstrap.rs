//! Decides whether a node may bootstrap a cluster (rule M5).
//!
//! Initial members on empty disks cannot distinguish a first start from the loss of all their disks. But a cluster that
//! survives on other members dials their addresses. So an initial member with a name first listens for longer than a
//! dialer's backoff, and never bootstraps a cluster once a member of one has reached it. It names that member to all
//! nodes that ask to join.

use crate::engine::NodeId;
use crate::messages::admin::{Problem, ProblemKind};
use crate::mutants::{self, Mutant};
use crate::node::{Node, Routes};

/// Why a node does not bootstrap a cluster.
#[derive(Debug, thiserror::Error)]
pub(in crate::node) enum Restraint {
    #[error(
        "a cluster of this name runs at {0}, so this node joins it instead of bootstrapping a new one; to create a \
         new cluster, stop all members of the existing one, and restart this node"
    )]
    ClusterExists(String),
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
        let listens = self.settings.name.is_some()
            && self.now.uptime < self.started_at + tuning.redial_max() * 5 / 4
            && !mutants::on(Mutant::BootstrapWithoutListening);
        match self.living_member() {
            Some((_, address)) => Some(Restraint::ClusterExists(address)),
            None if tuning.join_only => Some(Restraint::JoinOnly),
            None => listens.then_some(Restraint::Listens),
        }
    }

    /// The ID and address of a member of an existing cluster that has reached this node. Always `None` for a node
    /// without a name, which cannot ask to join.
    fn living_member(&self) -> Option<(NodeId, String)> {
        if self.settings.name.is_none() || mutants::on(Mutant::BootstrapBesideCluster) {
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

    /// The answer of a node without a cluster to a request to join. Its `leader` fields name a member of the existing
    /// cluster, which need not lead, or are 0 and empty if none is known.
    pub(in crate::node) fn forming_problem(&self, routes: &dyn Routes) -> Problem {
        let (leader, leader_address) = self.living_member().unwrap_or_default();
        Problem { leader, leader_address, ..Problem::new(ProblemKind::Forming, self.why_not_formed(routes)) }
    }
}
