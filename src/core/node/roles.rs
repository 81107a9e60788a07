//! A cluster that chooses its voters and its leader, and forgets absent members. The members state their
//! [`policy`](crate::engine::policy) in the log, `choice` decides, and the leader carries that out. A closing node waits
//! here until the cluster can do without it.

mod choice;
mod linger;

use std::collections::BTreeMap;
use std::time::Duration;

use self::choice::{Health, Step, View};
use self::linger::Linger;
use super::members::OWN;
use super::{Node, Replica, Routes};
use crate::engine::membership::Member;
use crate::engine::policy::Departure;
use crate::engine::{level, CallEnd, Failure, NodeId, Token};
use crate::mutants::{self, Mutant};
use crate::port::Completion;

/// For how many election timeouts a voter may be away before it is replaced.
const REPLACE_ELECTION_TIMEOUTS: u32 = 5;

/// What a node has observed of the members, and how it ends its own run.
#[derive(Default)]
pub(super) struct Roles {
    /// How long each disconnected member has been away. Followers count too, or each new leader would begin at zero.
    away: BTreeMap<NodeId, Duration>,
    observed_at: Duration,
    /// When this node last did not lead.
    followed_at: Duration,
    /// The commit index at the last two samples, the older first. A member that has the older one keeps up.
    commits: [u64; 2],
    sample_at: Duration,
    /// The earliest time of the next transfer for a priority. One that fails holds up proposals.
    transfer_at: Duration,
    /// How long this node puts off the announcement of its departure.
    linger: Option<Linger>,
    /// Set once the application has begun to close this node.
    pub departure: Option<Departure>,
    /// The calls that wait for the hand-over, with their deadlines.
    waiting: Vec<(Token, u64)>,
}

impl Node {
    /// See [`Request::HandOver`](crate::port::Request::HandOver).
    pub(super) fn begin_hand_over(&mut self, token: Token, departure: Departure, deadline_ns: u64) {
        self.begin_to_linger(deadline_ns);
        self.roles.departure = self.roles.departure.max(Some(departure));
        self.roles.waiting.push((token, deadline_ns));
    }

    /// Observes the members, and ends a hand-over that is complete.
    pub(super) fn tick_roles(&mut self, routes: &dyn Routes) {
        self.observe_members(routes);
        for (token, deadline_ns) in std::mem::take(&mut self.roles.waiting) {
            let is_late = self.now.clock.boottime_ns >= deadline_ns;
            let end = match self.has_handed_over(routes) {
                Ok(true) => CallEnd::Changed { index: self.replica.engine.membership().version, ids: Vec::new() },
                Ok(false) if !is_late => {
                    self.roles.waiting.push((token, deadline_ns));
                    continue;
                }
                Ok(false) => refusal("the other members have not taken over within close_timeout"),
                Err(reason) => refusal(reason),
            };
            self.deliver(Completion::Ended(token, end));
        }
    }

    fn observe_members(&mut self, routes: &dyn Routes) {
        let (engine, roles, now) = (&self.replica.engine, &mut self.roles, self.now.uptime);
        if !engine.membership().has_policy() {
            return roles.away.clear();
        }
        let (leader, election_timeout) = (engine.leader().0, self.settings.tuning.election_timeout);
        // Time in which this node was suspended or had no leader says nothing about the others.
        let passed = now.saturating_sub(std::mem::replace(&mut roles.observed_at, now)).min(election_timeout);
        let passed = if leader.is_some() { passed } else { Duration::ZERO };
        let away = engine.membership().members.keys().filter(|id| **id != self.id && !routes.is_connected(**id));
        roles.away = away.map(|id| (*id, roles.away.get(id).map_or(Duration::ZERO, |time| *time + passed))).collect();
        if leader != Some(self.id) {
            roles.followed_at = now;
        }
        if now >= roles.sample_at {
            (roles.commits, roles.sample_at) = ([roles.commits[1], engine.applied()], now + election_timeout);
        }
    }

    fn view(&self, keeps_up: impl Fn(NodeId) -> bool) -> Option<View<'_>> {
        let engine = &self.replica.engine;
        let (membership, conf) = (engine.membership(), engine.sorted_conf_state());
        let leader = engine.leader().0.filter(|_| engine.knows_members() && conf.voters_outgoing.is_empty())?;
        let health = |id: NodeId| match self.roles.away.get(&id) {
            Some(time) => Health::Away(*time),
            None if id == self.id || keeps_up(id) => Health::Ready,
            None => Health::Behind,
        };
        let health = membership.members.keys().map(|id| (*id, health(*id))).collect();
        let replace_after = self.settings.tuning.election_timeout * REPLACE_ELECTION_TIMEOUTS;
        Some(View { membership, voters: conf.voters, leader, health, replace_after })
    }

    /// A node asks to join. If the cluster is full, forgets members that have closed, so that a later request succeeds.
    pub(super) fn make_room(&mut self) {
        let changes = self.view(|_| true).map(|view| view.changes_for_room()).unwrap_or_default();
        if !changes.is_empty() && self.replica.internal_calls.may_begin(self.now.uptime) {
            tracing::info!(node = self.id, ?changes, "the cluster is full, and forgets members that have closed");
            self.request_internal_change(changes, true, self.internal_deadline_ns());
        }
    }

    /// On the leader: requests the next step that the policy asks for.
    pub(super) fn follow_policy(&mut self) {
        let (engine, now) = (&self.replica.engine, self.now.uptime);
        if engine.leader().0 != Some(self.id) || !engine.membership().has_policy() {
            return;
        }
        let Some(view) = self.view(|id| engine.has_replicated(id, self.roles.commits[0])) else { return };
        let pause = view.replace_after;
        let founders = self.members.borrow().formation.stage().identities().map_or(0, BTreeMap::len);
        let step = view
            .step_for_voters()
            .or_else(|| view.step_for_priority().filter(|_| now >= self.roles.transfer_at))
            .or_else(|| view.step_for_removal(now >= self.roles.followed_at + pause, founders));
        match step {
            Some(Step::Change(changes)) => {
                tracing::info!(node = self.id, ?changes, "the leader changes the roles of members");
                self.request_internal_change(changes, true, self.internal_deadline_ns());
            }
            Some(Step::Transfer(to)) => {
                tracing::info!(node = self.id, peer = to, "node {to} should lead in place of this node");
                let timeout_ns = self.settings.tuning.election_timeout.as_nanos() as u64;
                self.roles.transfer_at = now + pause;
                self.replica.internal_calls.begin(now);
                self.replica.engine.handle_transfer(
                    OWN,
                    Some(to),
                    self.now.clock.boottime_ns.saturating_add(timeout_ns),
                );
            }
            None => {}
        }
    }

    /// Whether this node may close (rule V2), or why it cannot leave.
    fn has_handed_over(&self, routes: &dyn Routes) -> Result<bool, &'static str> {
        let engine = &self.replica.engine;
        let give_up = |reason| if self.roles.departure == Some(Departure::Leaves) { Err(reason) } else { Ok(true) };
        if !engine.has_quorum_without(&self.closing.closed_peers) || mutants::on(Mutant::CloseWithoutHandOver) {
            return give_up("a majority of the voters has closed");
        }
        // A learner that is behind may yet catch up, so it is worth the wait.
        let Some(view) = self.view(|_| true) else { return Ok(false) };
        if !engine.members_below(level::FENCES).is_empty() {
            return give_up("a member runs an older release of aioraft");
        }
        let departure = |id: &NodeId| view.membership.members.get(id).and_then(Member::departure);
        let chosen = view.chosen_voters();
        // A member that has just joined has yet to state its policy.
        let is_joining = |(id, it): (&NodeId, &Member)| {
            it.auto_promote && it.wanted_voters().is_none() && it.departure().is_none() && routes.is_connected(*id)
        };
        // Groups follow the cluster's voters. Until they have, they may need this node's vote, or give it one.
        let is_changing = |replica: &Replica| {
            let conf = replica.engine.conf_state();
            !self.groups.has_moved_away(replica.group)
                && (!conf.voters_outgoing.is_empty() || conf.voters.iter().any(|id| !view.voters.contains(id)))
        };
        let votes = view.voters.contains(&self.id);
        if departure(&self.id) != self.roles.departure
            || votes && view.voters.iter().any(|id| !chosen.contains(id))
            || votes && view.membership.members.iter().any(is_joining)
            || self.groups.iter().any(is_changing)
        {
            return Ok(false);
        }
        match votes {
            true => give_up("no other member stays to take its vote"),
            false => Ok(true),
        }
    }
}

fn refusal(reason: &str) -> CallEnd {
    CallEnd::Failed(Failure::Refused { reason: reason.to_owned() })
}
