//! Which members could carry the cluster (rule H3). This is decided only here: the number of failures that the cluster
//! tolerates, the health of its groups, and a drain all rest on it.
//!
//! A member *works* if it is connected, stores, has nearly all of the log, and its application has been accepted.
//! Otherwise it has an [`Impairment`]. Each node reports on its own disk and application, and each leader on the voters
//! that lag in its groups (`groups::survey`). Former releases report none of that, so their nodes work while they are
//! connected.
//!
//! Changes of the members do not ask here. They are the cure for an impaired member, so they must stay possible.

use std::collections::{BTreeMap, BTreeSet};

use super::{Node, Routes};
use crate::engine::NodeId;
use crate::messages::ReplicaHealth;
use crate::mutants::{self, Mutant};

/// Why a member could not carry the cluster. If several reasons hold, the first is given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impairment {
    /// This node has no connection to it.
    Disconnected,
    /// A write to its disk hangs.
    HungDisk,
    /// It lacks much of the log, of the cluster or of a group.
    CatchingUp,
    /// Its application may yet be refused, which would stop its node.
    Starting,
}

impl Impairment {
    /// The value of `aioraft.Impairment`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Disconnected => "disconnected",
            Self::HungDisk => "hung disk",
            Self::CatchingUp => "catching up",
            Self::Starting => "starting",
        }
    }

    /// Whether it usually ends without an operator.
    pub fn is_passing(self) -> bool {
        matches!(self, Self::CatchingUp | Self::Starting)
    }

    fn describe(self, member: NodeId) -> String {
        let reason = match self {
            Self::Disconnected => "it is not connected",
            Self::HungDisk => "a write to its disk hangs",
            Self::CatchingUp => "it is still catching up with the log",
            Self::Starting => "its application is still starting, and may yet be refused",
        };
        format!("node {member} does not count: {reason}")
    }
}

/// What a node knows about its own and its peers' ability to work.
#[derive(Default)]
pub(super) struct Impairments {
    /// Whether this node's application has been accepted.
    pub is_accepted: bool,
    /// The peers that have connected, and whose first reports have yet to arrive.
    unheard: BTreeSet<NodeId>,
    /// The voters that lagged in the first group at the last tick, if this node leads it.
    lagging: Vec<NodeId>,
    /// The result of the last survey: the impairments of this node and of its connected peers.
    found: BTreeMap<NodeId, Impairment>,
}

impl Impairments {
    /// Judges the `running` nodes, which are this one and its connected peers, each with its report if it has sent one.
    fn judge(&self, running: &BTreeMap<NodeId, Option<&ReplicaHealth>>) -> BTreeMap<NodeId, Impairment> {
        let lagging = running.values().flatten().flat_map(|report| &report.lagging).collect::<BTreeSet<_>>();
        let impairment_of = |id: &NodeId, report: Option<&ReplicaHealth>| {
            if report.is_some_and(|report| report.has_hung_disk) {
                Some(Impairment::HungDisk)
            } else if lagging.contains(id) {
                Some(Impairment::CatchingUp)
            } else if self.unheard.contains(id) || report.is_some_and(|report| report.is_starting) {
                Some(Impairment::Starting)
            } else {
                None
            }
        };
        running.iter().filter_map(|(id, report)| Some((*id, impairment_of(id, *report)?))).collect()
    }

    /// Renews the result. Returns whether it has changed.
    pub fn update(&mut self, running: &BTreeMap<NodeId, Option<&ReplicaHealth>>) -> bool {
        let found = if mutants::on(Mutant::CountEveryConnection) { BTreeMap::new() } else { self.judge(running) };
        std::mem::replace(&mut self.found, found) != self.found
    }

    /// Whether a node that runs was found to be impaired.
    pub fn has_found(&self, id: NodeId) -> bool {
        self.found.contains_key(&id)
    }
}

impl Node {
    /// Why this member, which may be this node, could not carry the cluster; `None` if it works.
    pub fn impairment_of(&self, member: NodeId, routes: &dyn Routes) -> Option<Impairment> {
        if member != self.id && !routes.is_connected(member) {
            return Some(Impairment::Disconnected);
        }
        self.impairments.found.get(&member).copied()
    }

    /// Names those of `members` that are impaired, each with its reason; `None` if all work.
    pub(super) fn describe_impairments(
        &self,
        members: impl Iterator<Item = NodeId>,
        routes: &dyn Routes,
    ) -> Option<String> {
        let sentences = members.filter_map(|id| Some(self.impairment_of(id, routes)?.describe(id))).collect::<Vec<_>>();
        (!sentences.is_empty()).then(|| sentences.join("; "))
    }

    /// Names the voters that do not count although they are connected; `None` if there are none.
    pub(super) fn describe_impaired_voters(&self, routes: &dyn Routes) -> Option<String> {
        let found = self.impairments.found.keys().copied();
        self.describe_impairments(found.filter(|id| self.replica.engine.has_vote(*id)), routes)
    }

    /// This node's application has passed all checks of its start.
    pub fn handle_application_accepted(&mut self) {
        self.impairments.is_accepted = true;
        self.groups.survey.request();
    }

    /// A peer has connected. It does not count until it has had its say, or a node that starts would count for a moment.
    pub(super) fn await_first_reports(&mut self, peer: NodeId) {
        self.impairments.unheard.insert(peer);
    }

    /// The peer's report has arrived, or it has none to send.
    pub(super) fn note_first_reports(&mut self, peer: NodeId) {
        if self.impairments.unheard.remove(&peer) {
            self.groups.survey.request();
        }
    }

    /// Has a change of the first group's lagging voters reported. The survey observes the other groups itself.
    pub(super) fn tick_lag(&mut self) {
        let lagging = self.replica.engine.lagging_voters();
        if lagging != self.impairments.lagging {
            self.impairments.lagging = lagging.to_vec();
            self.groups.survey.request();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn h3_each_reason_is_found_and_a_former_release_works_once_it_was_heard() {
        let leader = ReplicaHealth { lagging: vec![2, 3, 9], ..ReplicaHealth::default() };
        let hung = ReplicaHealth { has_hung_disk: true, ..ReplicaHealth::default() };
        let starting = ReplicaHealth { is_starting: true, ..ReplicaHealth::default() };
        let running = [(1, Some(&leader)), (2, Some(&hung)), (3, None), (4, Some(&starting)), (5, None), (6, None)];
        let impairments = Impairments { unheard: [5].into(), ..Impairments::default() };
        let expected = [
            (2, Impairment::HungDisk),
            (3, Impairment::CatchingUp),
            (4, Impairment::Starting),
            (5, Impairment::Starting),
        ];
        assert_eq!(impairments.judge(&running.into()), expected.into());
    }
}
