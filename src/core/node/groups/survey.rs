//! Keeps this node's view of all groups current: it reports on its replicas to its peers, and combines their reports.
//!
//! A *survey* reads all replicas and the whole table, and wakes none. It runs only after a change of a leader, a state,
//! the members or the connections. So idle groups cause no work and no message, and a status only copies the result.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::health::{judge, spare_voters};
use super::GroupReplica;
use crate::engine::{GroupId, NodeId};
use crate::messages::admin::groups::GroupHealth;
use crate::messages::{GroupReport, ReplicaHealth};
use crate::node::{Node, Packet, Routes};

/// The pause after a survey, for each group. It keeps surveys below a hundredth of the time while groups keep changing.
const PAUSE_PER_GROUP: Duration = Duration::from_micros(50);

/// How often the rate of commits and the holders of locks are renewed.
const ACTIVITY_INTERVAL: Duration = Duration::from_secs(1);

/// A replica as of its last poll.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Observed {
    leads: bool,
    leaderless_since: Option<Duration>,
    has_failed: bool,
    members_version: u64,
    has_locks: bool,
    applied: u64,
}

#[derive(Default)]
pub(in crate::node) struct Survey {
    /// This node's last report.
    own: GroupReport,
    /// The last report of each connected peer.
    pub(super) peers: BTreeMap<NodeId, GroupReport>,
    /// The replicas in which locks are held.
    pub(super) with_locks: BTreeSet<GroupId>,
    /// The result of the last survey; `None` without groups.
    health: Option<GroupHealth>,
    /// When that result is outdated.
    due_at: Option<Duration>,
    paused_until: Duration,
    /// The entries that this node has committed as a leader since `measured_at`.
    commits: u64,
    measured_at: Duration,
    /// Whether the locks in `own` may be outdated.
    have_locks_changed: bool,
}

impl Survey {
    /// Something has changed on which the health of the groups depends.
    pub fn request(&mut self) {
        self.due_at = Some(Duration::ZERO);
        self.have_locks_changed = true;
    }

    /// A peer has connected or disconnected. The status shows that at once, and its figures must agree.
    pub fn reset_peer(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
        self.paused_until = Duration::ZERO;
        self.request();
    }

    pub fn handle_report(&mut self, peer: NodeId, report: GroupReport) {
        let before = self.peers.get(&peer);
        if before.is_some_and(|before| before.number > report.number) {
            return;
        }
        if before.is_none_or(|before| before.health != report.health) {
            self.request();
        }
        self.peers.insert(peer, report);
    }

    /// This node's last report, if it has made one.
    pub fn report(&self) -> Option<Packet> {
        (self.own.number > 0).then(|| Packet::Groups(Box::new(self.own.clone())))
    }

    /// Notes what has changed in a replica that was just polled. `me` is this node.
    pub(super) fn observe(&mut self, local: &mut GroupReplica, me: NodeId, now: Duration) {
        let (engine, before, is_here) = (&local.replica.engine, local.observed, !local.has_moved_away());
        let leader = engine.leader().0;
        let new = Observed {
            leads: is_here && leader == Some(me),
            leaderless_since: (is_here && leader.is_none()).then(|| before.leaderless_since.unwrap_or(now)),
            has_failed: is_here && local.has_failed(),
            members_version: engine.membership().version,
            has_locks: is_here && !engine.coordination().is_empty(),
            applied: engine.applied(),
        };
        if new.leads && before.leads && new.applied > before.applied {
            self.commits += new.applied - before.applied;
            self.have_locks_changed |= new.has_locks || before.has_locks;
        }
        match (before.has_locks, new.has_locks) {
            (false, true) => _ = self.with_locks.insert(local.replica.group),
            (true, false) => _ = self.with_locks.remove(&local.replica.group),
            _ => {}
        }
        if (Observed { has_locks: before.has_locks, applied: before.applied, ..new }) != before {
            self.request();
        }
        local.observed = new;
    }
}

impl Node {
    /// The health of all groups of the cluster; `None` if it has none.
    pub fn group_health(&self) -> Option<GroupHealth> {
        let Survey { own, peers, health, .. } = &self.groups.survey;
        let health = health.clone()?;
        let commits_per_s = peers.values().fold(own.commits_per_s, |sum, it| sum.saturating_add(it.commits_per_s));
        Some(GroupHealth { commits_per_s, ..health })
    }

    /// Renews what is due, and informs the peers of changes. Call this after the replicas were polled.
    pub(in crate::node) fn continue_survey(&mut self, routes: &dyn Routes) {
        let (survey, now) = (&self.groups.survey, self.now.uptime);
        let is_due = survey.due_at.is_some_and(|at| now >= at.max(survey.paused_until));
        let is_activity_due = now.saturating_sub(survey.measured_at) >= ACTIVITY_INTERVAL;
        // A closing node closes its applications, which is no failure.
        if !(is_due || is_activity_due) || self.closing.has_begun() {
            return;
        }
        if (is_due && self.survey(routes)) | (is_activity_due && self.measure_activity()) {
            self.groups.survey.own.number += 1;
            for peer in routes.connected_peers() {
                self.groups.survey.report().into_iter().for_each(|report| self.send(peer, report));
            }
        }
    }

    /// Returns whether this node's report has changed.
    fn survey(&mut self, routes: &dyn Routes) -> bool {
        let connected = routes.connected_peers();
        let (own, due_at) = self.survey_replicas(|id| id == self.id || connected.contains(&id));
        let pause = PAUSE_PER_GROUP * self.group_counts().known as u32;
        let (engine, survey) = (&self.replica.engine, &mut self.groups.survey);
        survey.peers.retain(|id, _| connected.contains(id));
        let peers = connected.iter().map(|id| (*id, survey.peers.get(id).map(|report| &report.health)));
        let (table, running) = (engine.groups(), peers.chain([(self.id, Some(&own))]).collect());
        survey.health = (!table.is_empty()).then(|| judge(table, &engine.conf_state().voters, &running));
        (survey.due_at, survey.paused_until) = (due_at, self.now.uptime + pause);
        let has_changed = survey.own.health != own || survey.own.number == 0 && !table.is_empty();
        survey.own.health = own;
        has_changed
    }

    /// Also returns when the next replica will have been without a leader for too long. A new group, or one whose
    /// leadership is transferred, has none for a moment.
    fn survey_replicas(&self, runs: impl Fn(NodeId) -> bool) -> (ReplicaHealth, Option<Duration>) {
        let (mut health, mut due_at) = (ReplicaHealth::default(), None);
        for (group, local) in &self.groups.replicas {
            let Observed { leads, leaderless_since, has_failed, .. } = local.observed;
            health.failed.extend(has_failed.then_some(*group));
            match leaderless_since.map(|since| since + self.settings.tuning.election_timeout) {
                Some(at) if at <= self.now.uptime => health.leaderless.push(*group),
                at => due_at = due_at.into_iter().chain(at).min(),
            }
            if leads {
                let conf = local.replica.engine.conf_state();
                let halves = [&conf.voters, &conf.voters_outgoing].into_iter().filter(|voters| !voters.is_empty());
                let spare = halves.map(|voters| spare_voters(voters, &runs).unwrap_or(0));
                health.failures_tolerated = spare.chain(health.failures_tolerated).min();
            }
        }
        (health, due_at)
    }

    /// Returns whether this node's report has changed.
    fn measure_activity(&mut self) -> bool {
        let locks = std::mem::take(&mut self.groups.survey.have_locks_changed).then(|| self.locks_to_report());
        let (survey, now) = (&mut self.groups.survey, self.now.uptime);
        let elapsed = now.saturating_sub(std::mem::replace(&mut survey.measured_at, now));
        let rate = (std::mem::take(&mut survey.commits) as f64 / elapsed.as_secs_f64()).round() as u64;
        let mut has_changed = std::mem::replace(&mut survey.own.commits_per_s, rate) != rate;
        if let Some(locks) = locks.filter(|locks| *locks != survey.own.locks) {
            (survey.own.locks, has_changed) = (locks, true);
        }
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_report_is_ignored_and_a_new_rate_causes_no_survey() {
        let report = |number| GroupReport { number, commits_per_s: number, ..GroupReport::default() };
        let mut survey = Survey::default();
        survey.handle_report(2, report(1));
        assert!(survey.due_at.take().is_some());
        survey.handle_report(2, report(3));
        survey.handle_report(2, report(2));
        assert_eq!((survey.peers[&2].commits_per_s, survey.due_at), (3, None));
        survey.reset_peer(2);
        survey.handle_report(2, report(1));
        assert_eq!(survey.peers[&2].commits_per_s, 1, "it has restarted");
    }
}
