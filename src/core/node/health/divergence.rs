//! What a node does once its application reports that a replica differs from a majority that agrees (rule H7).
//!
//! Only the application can compare states, so it decides. Backups avoid such a replica. If the difference is proven,
//! it does not lead. If it is also *quarantined*, it serves no calls, but it still votes and applies the log, so that
//! it can be repaired.

use crate::engine::{GroupId, NodeId};
use crate::messages::admin::{Problem, ProblemKind};
use crate::node::{Node, Routes};

impl Node {
    /// Takes the application's verdict on its replica of `group`: see
    /// [`Request::ReportDivergence`](crate::app_channel::Request::ReportDivergence).
    pub(in crate::node) fn handle_divergence(
        &mut self,
        group: GroupId,
        majority: Vec<NodeId>,
        is_proven: bool,
        quarantine: Option<String>,
        routes: &dyn Routes,
    ) {
        // This wakes a hibernating group, whose leader may have to hand over.
        self.replica_of(group);
        let Some((replica, _)) = self.replica_and_outputs(group) else { return };
        replica.agreeing_majority = majority;
        replica.engine.set_divergence(is_proven, quarantine);
        self.turn_away_clients(group, routes);
    }

    /// If this node leads the cluster and has diverged: the voter that should lead instead. A leader sends its state
    /// to each member that needs a snapshot, so a diverged one would spread its state.
    pub(in crate::node) fn successor_of_diverged_leader(&self, routes: &dyn Routes) -> Option<NodeId> {
        let engine = &self.replica.engine;
        if !engine.has_diverged() || engine.leader().0 != Some(self.id) {
            return None;
        }
        let candidates = self.replica.agreeing_majority.iter().filter_map(|&id| {
            let priority = engine.membership().members.get(&id)?.priority();
            let may_lead = engine.has_vote(id) && priority > 0 && self.impairment_of(id, routes).is_none();
            may_lead.then_some((priority, id))
        });
        candidates.max().map(|(_, id)| id)
    }

    /// Fails if this node's replica of `group` differs from a majority, and redirects the tool to one of its members.
    pub(in crate::node) fn check_agreement(&self, group: GroupId, routes: &dyn Routes) -> Result<(), Problem> {
        let majority = self.group(group).map_or(&[][..], |replica| &replica.agreeing_majority);
        let Some(&member) = majority.iter().min_by_key(|id| !routes.is_connected(**id)) else { return Ok(()) };
        let reason = format!("the replica of node {} has diverged from a majority: ask node {member}", self.id);
        let leader_address = self.address_of(member, routes);
        Err(Problem { leader: member, leader_address, ..Problem::new(ProblemKind::NotLeader, reason) })
    }
}
