//! Texts for errors and logs: who leads, and why there is no connection, no leader, or no cluster yet.

use crate::engine::{GroupId, NodeId};
use crate::node::membership::bootstrap::Restraint;
use crate::node::{Node, Routes};

impl Node {
    /// Why the cluster is not formed yet.
    pub fn why_not_formed(&self, routes: &dyn Routes) -> String {
        let missing = self.members.borrow().bootstrap.missing_initial_members();
        // A restraint is this node's own reason not to bootstrap, such as `join_only`.
        match self.restraint() {
            // Listening ends by itself, so the missing members are the better explanation.
            Some(Restraint::Listens) if !missing.is_empty() => {}
            Some(restraint) => return format!("the cluster is not formed yet: {restraint}"),
            None => {}
        }
        let missing = missing.into_iter().filter(|peer| *peer != self.id).map(|peer| {
            let reason = self
                .why_not_connected(peer, routes)
                .unwrap_or_else(|| "connected, but has not stored the list of members yet".into());
            format!("node {peer}: {reason}")
        });
        let missing = missing.collect::<Vec<_>>().join("; ");
        if missing.is_empty() {
            return "the cluster is being formed".into();
        }
        format!("the cluster is not formed yet, as all its members must first connect; still missing: {missing}")
    }

    /// Why there is no connection to `peer`; `None` if there is one.
    pub fn why_not_connected(&self, peer: NodeId, routes: &dyn Routes) -> Option<String> {
        if routes.is_connected(peer) {
            return None;
        }
        let reason = routes.dial_error(peer).unwrap_or_else(|| "no connection yet".into());
        // A node that joined through seeds got its list of members from them. The user did not write that list, so its
        // differences from the log are not reported.
        let listed = self.settings.name.is_none().then_some(&self.settings.listed_members);
        let difference = listed.and_then(|listed| self.members.borrow().describe_address_mismatch(peer, listed));
        Some(match difference {
            Some(difference) => format!("{reason} ({difference})"),
            None => reason,
        })
    }

    /// Why there is no leader, or no connection to it.
    pub fn obstacle(&self, routes: &dyn Routes) -> Option<String> {
        if !self.members.borrow().bootstrap.is_formed() {
            return Some(self.why_not_formed(routes));
        }
        let missing = self.describe_disconnected_members(routes)?;
        Some(match self.replica.engine.leader().0 {
            None => format!("there was no leader; {missing}"),
            Some(leader) => format!("node {leader} leads; {missing}"),
        })
    }

    /// The members without a connection, and why they have none; `None` if all are connected.
    pub(in crate::node) fn describe_disconnected_members(&self, routes: &dyn Routes) -> Option<String> {
        let peers = self.other_members().into_iter();
        let reasons = peers.filter_map(|peer| Some(format!("node {peer}: {}", self.why_not_connected(peer, routes)?)));
        let reasons = reasons.collect::<Vec<_>>().join("; ");
        (!reasons.is_empty()).then(|| format!("not connected to {reasons}"))
    }

    pub(in crate::node) fn log_leader(&self, group: GroupId, term: u64, leader: Option<NodeId>) {
        let node = self.id;
        match leader {
            // Thousands of groups may elect leaders at once.
            _ if group != self.replica.group => {
                let leader = leader.unwrap_or(0);
                tracing::debug!(node, group, term, leader, "node {leader} leads group {group} in term {term}");
            }
            Some(leader) => tracing::info!(node, group, term, leader, "node {leader} leads in term {term}"),
            None => tracing::info!(node, group, term, "no leader in term {term}"),
        }
    }
}
