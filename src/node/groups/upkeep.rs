//! What a node does for its groups by itself, at each tick: it adapts their members, spreads their leaders, and reports
//! absent voters to the table.

use std::collections::BTreeSet;

use super::balance::Candidate;
use super::changes::{next_changes, next_moves};
use super::{GroupReplica, GroupReplicas, SPREAD_EVERY};
use crate::engine::command::{Command, CommandKind};
use crate::engine::coordination::CoordinationAction;
use crate::engine::group_table::{self, Placement};
use crate::engine::membership::Change;
use crate::engine::{preferred_leader, Engine, GroupId, NodeId, Token};
use crate::node::members::OWN;
use crate::node::{Node, Packet, Routes};
use crate::port::DRIVER_TOKEN;

/// The token of changes of the table that a node requests by itself.
const OF_TABLE: Token = DRIVER_TOKEN | 1 << 61;

impl Node {
    /// The first group's leader removes members in two steps (rule G2): they leave all other groups, and then the
    /// cluster. Requests the next step. Returns false if there is none.
    pub(in crate::node) fn tick_departures(&mut self) -> bool {
        let engine = &mut self.replica.engine;
        if engine.leader().0 != Some(self.id) {
            return false;
        }
        let has_retired = |group: &Engine, id| group.has_durable_members() && group.membership().retired.contains(id);
        let has_left = |id: NodeId, since: u64| {
            engine.groups().iter().all(|(group, info)| match (&info.placement, self.groups.replicas.get(&group)) {
                (Some(_), _) => !info.is_on(id),
                (None, Some(it)) => group >= since || has_retired(&it.replica.engine, id),
                (None, None) => false,
            })
        };
        let members = engine.membership().members.iter().filter(|(_, member)| member.leaves_since > 0);
        let departed = members.filter(|(id, member)| has_left(**id, member.leaves_since)).map(|(id, _)| *id);
        let departed = departed.collect::<BTreeSet<_>>();
        let removals = departed.iter().map(|id| Change::Remove(*id)).collect::<Vec<_>>();
        engine.handle_departed(departed);
        let before = engine.change_before_removal();
        let next = before.or_else(|| (!removals.is_empty()).then_some((removals, false)));
        let Some((changes, is_guarded)) = next else { return false };
        self.change_own(changes, is_guarded, self.own_deadline_ns());
        true
    }

    /// Makes the calls that this node makes by itself for groups: it frees the locks of its earlier start, adapts the
    /// members of the groups that it leads, and spreads the leaders over the voters.
    pub(in crate::node) fn tick_groups(&mut self, routes: &dyn Routes) {
        if self.closing.has_begun() {
            return;
        }
        self.tick_absence(routes);
        let chosen = self.tick_balance(routes);
        let now_ns = self.now.clock.boottime_ns;
        let (me, now, deadline_ns) = (self.id, self.now.up, self.own_deadline_ns());
        let (cluster, conf) = (self.replica.engine.membership(), self.replica.engine.conf_state());
        let table = self.replica.engine.groups();
        let GroupReplicas { replicas, awake, balance, .. } = &mut self.groups;
        let (mut resting, mut settled) = (Vec::new(), Vec::new());
        for group in &*awake {
            let Some(it) = replicas.get_mut(group).filter(|it| it.own == 0) else { continue };
            let engine = &mut it.replica.engine;
            let Some(leader) = engine.leader().0 else { continue };
            if self.settings.frees_earlier_locks && engine.has_claims_of_earlier_start() {
                let command = Command::of(CommandKind::Coordination, &CoordinationAction::Renew.encode());
                it.own += 1;
                engine.handle_proposal(OWN, command, deadline_ns);
                continue;
            }
            if leader != me {
                it.spreads_at = now + SPREAD_EVERY;
                continue;
            }
            let votes = engine.conf_state();
            let is_connected = |id| id == me || routes.is_connected(id);
            let placement = table.get(*group).and_then(|group| group.placement.as_ref());
            let changes = match placement {
                None => next_changes(*group, (engine.membership(), &votes), (cluster, &conf), is_connected),
                Some(placement) => next_moves(placement, (engine.membership(), &votes), cluster, is_connected),
            };
            // A move is complete only once its last change is durable here. If a power loss undid that change, this
            // replica would need the votes of former hosts again.
            let is_final = changes.is_empty() && engine.has_durable_members();
            let is_settled = |it: &&Placement| is_final && !it.leaving.is_empty() && it.has_only_hosts(&votes);
            if let Some(placement) = placement.filter(is_settled) {
                settled.push((*group, placement.version));
            }
            if !changes.is_empty() {
                it.own += 1;
                engine.handle_change(OWN, &changes, true, deadline_ns);
                continue;
            }
            let less_busy = chosen.filter(|(chosen, _)| chosen == group).map(|(_, to)| to);
            let meant = less_busy.or_else(|| preferred_leader(*group, &votes.voters));
            let load = || it.load.per_s(now_ns);
            match meant.filter(|meant| *meant != me && routes.is_connected(*meant)) {
                Some(meant) if now >= it.spreads_at && (less_busy.is_some() || balance.admits(meant, load())) => {
                    balance.transferred(meant, load());
                    it.spreads_at = now + SPREAD_EVERY;
                    it.own += 1;
                    engine.handle_transfer(OWN, Some(meant), deadline_ns);
                }
                Some(_) => {}
                // A group must not rest while one of its replicas has to move.
                None if placement.is_some_and(|it| !it.leaving.is_empty() || !it.has_only_hosts(&votes)) => {}
                None => resting.extend(engine.rest_as_leader().then_some(*group)),
            }
        }
        for group in resting {
            self.groups.awake.remove(&group);
        }
        if !settled.is_empty() && !self.groups.changes_table {
            self.change_table(&group_table::TableAction::Settle(settled));
        }
    }

    /// Sends the peers the load of the groups that this node leads. Returns a busy group that another voter should
    /// lead, and that voter.
    fn tick_balance(&mut self, routes: &dyn Routes) -> Option<(GroupId, NodeId)> {
        let (me, now, now_ns) = (self.id, self.now.up, self.now.clock.boottime_ns);
        let warm_up = self.settings.load_warm_up;
        let GroupReplicas { replicas, balance, .. } = &mut self.groups;
        if !balance.is_due(now) {
            return None;
        }
        let leads = |it: &GroupReplica| it.replica.engine.leader().0 == Some(me);
        let news =
            balance.measure(now, warm_up, |group| replicas.get(&group).map(|it| (it.load.per_s(now_ns), leads(it))));
        let candidates = balance.busy().filter_map(|group| {
            let it = replicas.get(&group).filter(|it| leads(it) && it.own == 0 && now >= it.spreads_at)?;
            let mut voters = it.replica.engine.conf_state().voters;
            voters.retain(|id| *id != me && routes.is_connected(*id));
            Some(Candidate { group, load: it.load.per_s(now_ns), voters })
        });
        let candidates = candidates.collect::<Vec<_>>();
        let chosen = balance.choose(me, &candidates);
        if let Some(load) = news {
            for peer in self.others() {
                self.send(peer, Packet::Load(load));
            }
        }
        let (group, to) = chosen?;
        tracing::debug!(node = me, group, to, "node {to} should lead group {group}, because it has less to do");
        self.groups.wake(group);
        chosen
    }

    /// The first group's leader records in the table which voters have been unreachable for so long that their replicas
    /// have to move, and which have returned.
    fn tick_absence(&mut self, routes: &dyn Routes) {
        let (engine, now, unreached) = (&self.replica.engine, self.now.up, &mut self.groups.unreached);
        let table = engine.groups();
        if engine.leader().0 != Some(self.id) || !table.has_placements() {
            return unreached.clear();
        }
        // An absence counts only from when this node leads: before that, this node itself may have been cut off.
        let voters = engine.conf_state().voters;
        let is_reached = |id: NodeId| id == self.id || routes.is_connected(id);
        unreached.retain(|id, _| voters.contains(id) && !is_reached(*id));
        for id in voters.iter().filter(|id| !is_reached(**id)) {
            unreached.entry(*id).or_insert(now);
        }
        let timeout = self.settings.tuning.absence_timeout;
        let news = voters.into_iter().find_map(|node| {
            let is_absent = match unreached.get(&node) {
                Some(since) => table.absent.contains(&node) || now.saturating_sub(*since) >= timeout,
                None => false,
            };
            (is_absent != table.absent.contains(&node)).then_some((node, is_absent))
        });
        if let Some((node, is_absent)) = news.filter(|_| !self.groups.changes_table) {
            let what = if is_absent { "is out of reach, so its copies of groups move" } else { "has returned" };
            tracing::info!(node = self.id, peer = node, "node {node} {what}");
            self.change_table(&group_table::TableAction::Absent { node, is_absent });
        }
    }

    /// Proposes a change of the table on this node's own initiative. If that fails, a later tick tries again.
    fn change_table(&mut self, action: &group_table::TableAction) {
        self.groups.changes_table = true;
        let (command, deadline_ns) = (Command::of(CommandKind::Group, &action.encode()), self.own_deadline_ns());
        self.replica.engine.handle_proposal(OF_TABLE, command, deadline_ns);
    }

    /// Notes that a call has ended. Returns whether it came from [`Self::change_table`].
    pub(in crate::node) fn table_changed(&mut self, token: Token) -> bool {
        self.groups.changes_table &= token != OF_TABLE;
        token == OF_TABLE
    }
}
