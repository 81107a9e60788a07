//! Decides which members are healthy enough to keep the cluster available (rule H3). This is decided only here: the
//! number of failures that the cluster tolerates, the health of its groups, and a drain all depend on it.
//!
//! A member *works* if it is connected, can write its log, has nearly all of the log, reaches the other voters that
//! work (`partial_partitions`), and its application has been accepted and is not stalled. Otherwise it has an
//! [`Impairment`]. Each node reports on its own disk, links and application, and each leader on the voters that lag in
//! its groups (`groups::status::reports`).
//!
//! The leader also uses the result to check the removal of a working voter. That of an impaired one stays possible.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::partial_partitions::PartialPartitions;
use crate::engine::{Engine, ImpairedMember, NodeId, Recovery};
use crate::messages::ReplicaHealth;
use crate::messages::wire::printable;
use crate::mutants::{self, Mutant};
use crate::node::{Node, Routes};

/// For how many election timeouts a voter that has lagged for long still counts as lagging, once no leader reports it.
/// The reason may be that its leader has changed, and the next one needs an election and a first round to find the lag.
const LAG_GRACE_ELECTION_TIMEOUTS: u32 = 4;

/// Why a member could not carry the cluster. If several reasons hold, the first is given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impairment {
    /// This node has no connection to it.
    Disconnected,
    /// A write to its disk hangs.
    HungDisk,
    /// Its application has made no progress for long (rule H4).
    Stalled,
    /// Its build is refused in a group. A refusal in the cluster's own log stops the node.
    Refused,
    /// It lacks much of the log, of the cluster or of a group.
    CatchingUp,
    /// Its application may yet be refused, which would stop its node.
    Starting,
    /// It has no connection to another voter that counts.
    CutOff,
}

impl Impairment {
    /// The value of `aioraft.Impairment`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Disconnected => "disconnected",
            Self::HungDisk => "hung disk",
            Self::Stalled => "stalled",
            Self::Refused => "refused",
            Self::CatchingUp => "catching up",
            Self::Starting => "starting",
            Self::CutOff => "cut off",
        }
    }

    /// Whether it usually ends without an operator.
    pub fn is_passing(self) -> bool {
        matches!(self, Self::CatchingUp | Self::Starting)
    }

    fn describe(self, member: NodeId, links: &PartialPartitions) -> String {
        let unreached = links.unreached_by(member).map(|other| format!("node {other}")).collect::<Vec<_>>();
        let reason = match self {
            Self::Disconnected => "it is not connected",
            Self::HungDisk => "a write to its disk hangs",
            Self::Stalled => "its application is stalled",
            Self::Refused => "its build is refused in a group, and its log says why",
            Self::CatchingUp => "it is still catching up with the log",
            Self::Starting => "its application is still starting, and may yet be refused",
            Self::CutOff => &format!("it has no connection to {}, so check the network", unreached.join(" and ")),
        };
        format!("node {member} does not count toward fault tolerance: {reason}")
    }
}

/// From when until when leaders have reported that a connected voter lags.
#[derive(Clone, Copy)]
struct LagPeriod {
    began_at: Duration,
    ended_at: Option<Duration>,
}

/// What a node knows about its own and its peers' ability to work.
#[derive(Default)]
pub(in crate::node) struct Impairments {
    /// Whether this node's application has been accepted.
    pub is_accepted: bool,
    /// Whether its build is refused in a group.
    pub is_refused: bool,
    /// The running voters that count as lagging.
    lag_periods: BTreeMap<NodeId, LagPeriod>,
    pub partial_partitions: PartialPartitions,
    /// The peers that have connected, and whose first reports have yet to arrive.
    unheard: BTreeSet<NodeId>,
    /// The voters that lagged in the main log at the last tick, if this node leads it.
    lagging: Vec<NodeId>,
    /// The result of the last scan: the impairments of this node and of its connected peers.
    found: BTreeMap<NodeId, Impairment>,
    /// What each stalled member was running, as of the same scan, so that a status never contradicts itself.
    pub stalled: BTreeMap<NodeId, String>,
}

impl Impairments {
    /// Notes which of the `running` nodes their leaders report as lagging. Returns when the result changes by itself.
    pub fn note_lag(
        &mut self,
        running: &BTreeMap<NodeId, Option<&ReplicaHealth>>,
        now: Duration,
        election_timeout: Duration,
    ) -> Option<Duration> {
        let reported = running.values().flatten().flat_map(|report| &report.lagging).collect::<BTreeSet<_>>();
        for id in &reported {
            self.lag_periods.entry(**id).or_insert(LagPeriod { began_at: now, ended_at: None }).ended_at = None;
        }
        let grace = election_timeout * LAG_GRACE_ELECTION_TIMEOUTS;
        self.lag_periods.retain(|id, period| {
            if !running.contains_key(id) || reported.contains(id) {
                return running.contains_key(id);
            }
            let ended_at = *period.ended_at.get_or_insert(now);
            // After an ordinary restart a voter catches up at once, and a deployment need not wait.
            let was_long = ended_at >= period.began_at + election_timeout;
            was_long && now < ended_at + grace
        });
        self.lag_periods.values().filter_map(|period| Some(period.ended_at? + grace)).min()
    }

    /// Judges the `running` nodes, which are this one and its connected peers, each with its report if it has sent one.
    fn judge(&self, running: &BTreeMap<NodeId, Option<&ReplicaHealth>>) -> BTreeMap<NodeId, Impairment> {
        let impairment_of = |id: &NodeId, report: Option<&ReplicaHealth>| {
            if report.is_some_and(|report| report.has_hung_disk) {
                Some(Impairment::HungDisk)
            } else if report.is_some_and(|report| report.stall.is_some()) {
                Some(Impairment::Stalled)
            } else if report.is_some_and(|report| report.is_refused) {
                Some(Impairment::Refused)
            } else if self.lag_periods.contains_key(id) {
                Some(Impairment::CatchingUp)
            } else if self.unheard.contains(id) || report.is_some_and(|report| report.is_starting) {
                Some(Impairment::Starting)
            } else {
                None
            }
        };
        let found = running.iter().filter_map(|(id, report)| Some((*id, impairment_of(id, *report)?)));
        let mut found = found.collect::<BTreeMap<_, _>>();
        if !mutants::on(Mutant::OverlookPartialPartitions) {
            let partitioned = self.partial_partitions.partitioned(|id| found.contains_key(&id));
            found.extend(partitioned.into_iter().map(|id| (id, Impairment::CutOff)));
        }
        found
    }

    /// Renews the result. Returns whether it has changed.
    pub fn update(&mut self, running: &BTreeMap<NodeId, Option<&ReplicaHealth>>) -> bool {
        let found = if mutants::on(Mutant::CountEveryConnection) { BTreeMap::new() } else { self.judge(running) };
        let stalled =
            running.iter().filter_map(|(id, report)| Some((*id, printable((*report)?.stall.as_ref()?)))).collect();
        let has_changed = (&found, &stalled) != (&self.found, &self.stalled);
        (self.found, self.stalled) = (found, stalled);
        has_changed
    }

    /// Passes the result to the main log's engine, which checks membership changes against it.
    pub fn inform(&self, engine: &mut Engine) {
        let mut members = BTreeMap::new();
        for (&id, &impairment) in &self.found {
            let recovery = match impairment {
                // `Recovery` says how the member can count again: once these voters are gone, by itself, or through an
                // operator.
                Impairment::CutOff => Recovery::WithoutVoters(self.partial_partitions.unreached_by(id).collect()),
                _ if impairment.is_passing() => Recovery::Automatic,
                _ => Recovery::Manual,
            };
            members.insert(
                id,
                ImpairedMember { description: impairment.describe(id, &self.partial_partitions), recovery },
            );
        }
        engine.set_impaired_members(members);
        // The next tick does this for all groups, but the status already shows the stall.
        engine.set_stalled_nodes(&self.stalled.keys().copied().collect::<Vec<_>>());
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
    pub(in crate::node) fn describe_impairments(
        &self,
        members: impl Iterator<Item = NodeId>,
        routes: &dyn Routes,
    ) -> Option<String> {
        let describe = |id| Some(self.impairment_of(id, routes)?.describe(id, &self.impairments.partial_partitions));
        let sentences = members.filter_map(describe).collect::<Vec<_>>();
        (!sentences.is_empty()).then(|| sentences.join("; "))
    }

    /// Names the voters that do not count although they are connected; `None` if there are none.
    pub(in crate::node) fn describe_impaired_voters(&self, routes: &dyn Routes) -> Option<String> {
        let found = self.impairments.found.keys().copied();
        self.describe_impairments(found.filter(|id| self.replica.engine.has_vote(*id)), routes)
    }

    /// This node's application has passed all checks of its start.
    pub fn handle_application_accepted(&mut self) {
        self.impairments.is_accepted = true;
        // A restored node refuses clients until these checks have shown that no other cluster runs (rule M8).
        self.members.borrow_mut().withholds_clients = false;
        self.groups.status_reports.request();
    }

    /// The application reports whether its build is refused in any group. While it is, this node does not count.
    pub(in crate::node) fn handle_refusal_in_groups(&mut self, is_refused: bool) {
        self.impairments.is_refused = is_refused;
        self.groups.status_reports.request();
    }

    /// A peer has connected. It does not count as working until its first reports have arrived. Otherwise a starting
    /// node would briefly count.
    pub(in crate::node) fn await_first_reports(&mut self, peer: NodeId) {
        self.impairments.unheard.insert(peer);
    }

    /// The peer's report has arrived, or it has none to send.
    pub(in crate::node) fn note_first_reports(&mut self, peer: NodeId) {
        if self.impairments.unheard.remove(&peer) {
            self.groups.status_reports.request();
        }
    }

    /// Requests a status report if the main log's lagging voters have changed. The scan for that report observes the
    /// other groups itself.
    pub(in crate::node) fn tick_lag(&mut self) {
        let lagging = self.replica.engine.lagging_voters();
        if lagging != self.impairments.lagging {
            self.impairments.lagging = lagging.to_vec();
            self.groups.status_reports.request();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn h3_each_reason_is_found_and_an_earlier_release_works_once_it_has_reported() {
        let leader = ReplicaHealth { lagging: vec![2, 3, 9], ..ReplicaHealth::default() };
        let hung = ReplicaHealth { has_hung_disk: true, ..ReplicaHealth::default() };
        let starting = ReplicaHealth { is_starting: true, ..ReplicaHealth::default() };
        let running = [(1, Some(&leader)), (2, Some(&hung)), (3, None), (4, Some(&starting)), (5, None), (6, None)];
        let mut impairments = Impairments { unheard: [5].into(), ..Impairments::default() };
        impairments.note_lag(&running.into(), Duration::ZERO, Duration::from_secs(1));
        let expected = [
            (2, Impairment::HungDisk),
            (3, Impairment::CatchingUp),
            (4, Impairment::Starting),
            (5, Impairment::Starting),
        ];
        assert_eq!(impairments.judge(&running.into()), expected.into());
    }

    #[test]
    fn h3_a_long_lag_outlasts_a_change_of_the_leader_but_a_short_one_ends_at_once() {
        let mut impairments = Impairments::default();
        let mut lags_at = |ms, lagging: &[NodeId]| {
            let leader = ReplicaHealth { lagging: lagging.to_vec(), ..ReplicaHealth::default() };
            let running = [(1, Some(&leader)), (2, None)].into();
            let due_at = impairments.note_lag(&running, Duration::from_millis(ms), Duration::from_secs(1));
            impairments.update(&running);
            (impairments.has_found(2), due_at.map(|at| at.as_millis()))
        };
        assert_eq!([lags_at(0, &[2]), lags_at(900, &[])], [(true, None), (false, None)]);
        assert_eq!([lags_at(1000, &[2]), lags_at(3000, &[])], [(true, None), (true, Some(7000))]);
        assert_eq!([lags_at(4000, &[2]), lags_at(5000, &[])], [(true, None), (true, Some(9000))]);
        assert_eq!(lags_at(9000, &[]), (false, None));
    }
}
