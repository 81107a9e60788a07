//! This node's replicas of Raft groups besides the first group, which every cluster has. A table in the first group's
//! state says which other groups there are, and on which members ([`crate::engine::group_table`]). The leader of each
//! group adapts the group's members to the table.
//!
//! | file | what it is |
//! |---|---|
//! | this one | which replicas get ticks or have work, and how a round of the node's loop polls them |
//! | `store` | makes a replica from its log |
//! | `table` | adds and removes replicas when the table changes |
//! | `removal` | seals a group that is being removed, and then removes it from the table |
//! | `applications` | serves the application of each group |
//! | `upkeep` | what a node does for its groups by itself, at each tick |
//! | `changes` | the next membership changes of a group |
//! | `load`, `balance` | the load of a replica; which leader moves to a node with less load |
//! | `list` | the groups as operators see them |

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

mod applications;
mod balance;
mod changes;
mod list;
mod load;
mod removal;
mod store;
mod table;
mod upkeep;

use self::balance::LeaderBalancer;
use self::load::Load;
pub use self::store::{GroupStore, StoredGroup};
use super::clients::{is_client_token, HostedClients};
use super::group_clients::GROUP_REMOVED_REASON;
use super::internal_calls::InternalCalls;
use super::members::OWN;
use super::{Node, Output, Replica, Routes};
use crate::engine::group_table::Presence;
use crate::engine::{self, Effect, Failure, Fault, GroupId, NodeId, Token};
use crate::ids::CLIENT_TOKEN;
use crate::messages::admin::groups::GroupCounts;
use crate::mutants::{self, Mutant};
use crate::port::{CallEnd, Cursor, DRIVER_TOKEN};
use crate::storage::snapshot::SnapshotName;

/// How long a node leads a group before it transfers leadership to the group's preferred leader, or to a voter with
/// less load. Also the time between two attempts. These transfers spread the leaders over the voters again after a
/// voter has returned.
const LEADER_TRANSFER_INTERVAL: Duration = Duration::from_secs(10);

/// The groups besides the first one share as much memory for entries as the first group has. That memory is divided
/// into at least this many shares, and each group gets one.
const MEMORY_SHARES_MIN: usize = 16;

/// When disk space is low, a group's log is compacted if it has this many entries, or if the group has applied
/// `LONG_LOG_BYTES` of commands since the node's start.
const LONG_LOG_ENTRIES: u64 = 1000;
const LONG_LOG_BYTES: u64 = 4 << 20;

/// A group's replica, with the node's bookkeeping for it.
struct GroupReplica {
    replica: Replica,
    application: Application,
    /// Its entry in [`GroupReplicas::alarms`].
    wake_at_ns: u64,
    internal_calls: InternalCalls,
    /// The earliest time of the next automatic leadership transfer.
    next_transfer_at: Duration,
    /// Its clients; `None` if there never was one.
    clients: Option<Box<HostedClients>>,
    presence: Presence,
    /// Whether the table has marked the group for removal.
    is_being_removed: bool,
    /// When to remove the group from the table; `None` until it is sealed.
    remove_at: Option<Duration>,
    load: Load,
    /// What it adds to [`GroupReplicas::counts`].
    counted: GroupCounts,
}

/// The application of a group on this node.
enum Application {
    /// No application has used the group since the node's start.
    Missing,
    /// The application applies entries. The cursor has its applied index.
    Open(Arc<Cursor>),
    /// The application has ended. The next application receives the whole state again.
    Closed,
}

/// The replicas of all groups besides the first one.
pub struct GroupReplicas {
    /// Boxed, because a B-tree's nodes can be half empty.
    replicas: BTreeMap<GroupId, Box<GroupReplica>>,
    store: GroupStore,
    /// The groups that get ticks. All others are idle and rest, without ticks or heartbeats (rule G3).
    awake: BTreeSet<GroupId>,
    /// The groups for which something has happened since their last poll.
    due: BTreeSet<GroupId>,
    /// When groups must be polled without an event, in nanoseconds of boottime.
    alarms: BTreeSet<(u64, GroupId)>,
    /// The groups that have had clients since the node's start.
    groups_with_clients: BTreeSet<GroupId>,
    /// Into how many parts the memory for entries is divided.
    shares: usize,
    /// The groups that were polled in this round.
    polled: Vec<GroupId>,
    /// On the first group's leader: the disconnected voters, and since when they are disconnected.
    disconnected_since: BTreeMap<NodeId, Duration>,
    /// Whether this node has proposed an automatic change of the table that is still pending.
    is_table_change_pending: bool,
    /// Removed groups, and the snapshots that their logs name until the removal is durable.
    removing: BTreeMap<GroupId, Vec<SnapshotName>>,
    /// The counts for the status, summed over all replicas.
    counts: GroupCounts,
    /// The load of the groups that each node leads.
    pub(super) balance: LeaderBalancer,
}

impl GroupReplicas {
    /// There are no replicas yet: the first poll of the node makes them.
    pub fn new(store: GroupStore) -> Self {
        Self {
            replicas: BTreeMap::new(),
            store,
            awake: BTreeSet::new(),
            due: BTreeSet::new(),
            alarms: BTreeSet::new(),
            groups_with_clients: BTreeSet::new(),
            shares: 1,
            polled: Vec::new(),
            disconnected_since: BTreeMap::new(),
            is_table_change_pending: false,
            removing: BTreeMap::new(),
            counts: GroupCounts::default(),
            balance: LeaderBalancer::default(),
        }
    }

    /// Wakes the replica of a group, which the next round polls.
    pub(super) fn wake(&mut self, mut group: GroupId) -> Option<&mut Replica> {
        if mutants::on(Mutant::MixUpGroups) {
            group = self.replicas.keys().next().copied().unwrap_or(group);
        }
        let found = self.replicas.get_mut(&group)?;
        self.due.insert(group);
        if !mutants::on(Mutant::RestThroughEvents) && self.awake.insert(group) {
            found.replica.engine.handle_wakeup();
        }
        Some(&mut found.replica)
    }

    /// Whether the replica of a group gets ticks (rule G3).
    pub(super) fn is_awake(&self, group: GroupId) -> bool {
        self.awake.contains(&group)
    }

    /// Whether this node's application uses the group; `None` if the group has no replica here.
    pub(super) fn is_in_use(&self, group: GroupId) -> Option<bool> {
        let replica = self.replicas.get(&group).filter(|local| !local.has_moved_away());
        replica.map(|local| matches!(local.application, Application::Open(_)))
    }

    /// Whether this node's application has used a group, and has ended or failed there.
    pub(super) fn has_stopped(&self, group: GroupId) -> bool {
        self.replicas.get(&group).is_some_and(|local| local.has_failed())
    }

    /// Whether this node's replica of a group has applied the seal.
    pub(super) fn is_sealed(&self, group: GroupId) -> bool {
        self.replicas.get(&group).is_some_and(|local| local.replica.engine.is_sealed())
    }

    /// The clients of a group, with its replica.
    pub(super) fn clients_and_replica(&mut self, group: GroupId) -> Option<(&mut HostedClients, &mut Replica)> {
        let GroupReplica { clients, replica, .. } = &mut **self.replicas.get_mut(&group)?;
        self.groups_with_clients.insert(group);
        Some((clients.get_or_insert_default(), replica))
    }

    /// The clients of a group.
    pub(super) fn clients(&self, group: GroupId) -> Option<&HostedClients> {
        self.replicas.get(&group)?.clients.as_deref()
    }

    /// The clients of all groups.
    pub(super) fn all_clients(&self) -> impl Iterator<Item = &HostedClients> {
        self.groups_with_clients.iter().filter_map(|group| self.clients(*group))
    }

    /// The groups in which sessions of clients must be renewed or opened again.
    pub(super) fn with_due_clients(&self, now: Duration) -> Vec<GroupId> {
        let is_due = |group: &&GroupId| self.clients(**group).is_some_and(|clients| clients.is_due(now));
        self.groups_with_clients.iter().filter(is_due).copied().collect()
    }

    /// Marks a replica to be polled in the next round, without waking it. Returns the replica.
    pub(super) fn poll_soon(&mut self, group: GroupId) -> Option<&mut Replica> {
        let found = self.replicas.get_mut(&group)?;
        self.due.insert(group);
        Some(&mut found.replica)
    }

    /// Wakes all replicas: their leaders adapt the members, and their followers notice a lost leader.
    pub(super) fn wake_all(&mut self) {
        self.wake_each(|_| {});
    }

    /// Wakes all replicas, and calls `f` for each.
    pub(super) fn wake_each(&mut self, mut f: impl FnMut(&mut Replica)) {
        for (group, local) in &mut self.replicas {
            if !mutants::on(Mutant::RestThroughEvents) && self.awake.insert(*group) {
                local.replica.engine.handle_wakeup();
            }
            f(&mut local.replica);
        }
        self.due.extend(self.replicas.keys());
    }

    /// The snapshots whose files must be kept. Includes those of groups that have no replica yet because the node has
    /// just started.
    pub(super) fn snapshots_in_use(&self) -> impl Iterator<Item = SnapshotName> + '_ {
        let stored = self.store.stored.values().filter_map(|stored| Some(stored.snapshot.as_ref()?.0));
        let removing = self.removing.values().flatten().copied();
        stored.chain(removing).chain(self.iter().flat_map(|replica| replica.engine.snapshots_in_use()))
    }

    /// The log of a removed group is gone from the disk.
    pub(super) fn handle_log_removed(&mut self, group: GroupId) {
        self.removing.remove(&group);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.values().map(|local| &local.replica)
    }

    pub(super) fn tick(&mut self) {
        for group in &self.awake {
            if let Some(local) = self.replicas.get_mut(group) {
                local.replica.engine.handle_tick();
            }
        }
        self.due.extend(&self.awake);
    }

    /// Whether the last round has left work for the next one.
    pub(super) fn has_more(&self) -> bool {
        !self.due.is_empty()
    }

    /// See [`engine::Engine::idle_ticks`].
    pub(super) fn idle_ticks(&self) -> usize {
        let mut min_ticks = usize::MAX;
        for local in self.awake.iter().filter_map(|group| self.replicas.get(group)) {
            min_ticks = min_ticks.min(local.replica.engine.idle_ticks());
            // Zero is the minimum, so the remaining groups need not be read.
            if min_ticks == 0 {
                break;
            }
        }
        min_ticks
    }

    /// When a group must be polled at the latest, in nanoseconds of boottime; `u64::MAX` for never.
    pub(super) fn wakes_at_ns(&self) -> u64 {
        self.alarms.first().map_or(u64::MAX, |(at_ns, _)| *at_ns)
    }

    /// The node closes: this node's leaders transfer their leadership, and give up at `until_ns`.
    pub(super) fn transfer_leaderships(&mut self, until_ns: u64) {
        self.wake_each(|replica| replica.engine.prepare_to_close(until_ns));
    }

    /// Whether calls of applications are pending, or a leader transfers its leadership.
    pub(super) fn has_pending_calls(&self) -> bool {
        self.replicas
            .values()
            .any(|local| local.replica.engine.has_pending_calls_beyond(local.internal_calls.pending()))
    }

    /// Divides the memory for entries among the groups again, if [`memory_shares`] has changed.
    fn share_memory(&mut self) {
        let shares = memory_shares(self.replicas.len());
        if std::mem::replace(&mut self.shares, shares) != shares {
            let engine::EngineSettings { entry_cache_bytes, max_buffered_bytes, .. } = self.store.settings;
            for local in self.replicas.values_mut() {
                local.replica.engine.limit_memory(entry_cache_bytes / shares, max_buffered_bytes / shares);
            }
        }
    }

    /// Ends all calls, because the node closes.
    pub(super) fn close(&mut self, outputs: &mut VecDeque<Output>) {
        for local in self.replicas.values_mut() {
            local.end_calls(outputs);
        }
    }

    /// See [`Replica::answer_all_overtaken`].
    pub(super) fn answer_all(&mut self, outputs: &mut VecDeque<Output>) {
        self.replicas.values_mut().for_each(|local| local.replica.answer_all_overtaken(outputs));
    }
}

impl GroupReplica {
    /// Whether the replica has moved to another member. Its log stays, in case the replica returns (rule G4).
    fn has_moved_away(&self) -> bool {
        self.presence == Presence::NoReplica
    }

    /// Whether the group is marked for removal, or sealed. After a recovery, the table may lack the mark.
    fn is_ending(&self) -> bool {
        self.is_being_removed || self.replica.engine.is_sealed()
    }

    fn run_effect(&mut self, effect: Effect, outputs: &mut VecDeque<Output>) {
        match effect.caller() {
            Some(OWN) => self.internal_calls.finish(&effect),
            Some(token) if is_tool_token(token) => {
                outputs.extend(effect.into_end().map(|(token, end)| Output::AnswerTool(token, end)));
            }
            _ => self.replica.run_effect(effect, outputs),
        }
    }

    fn end_calls(&mut self, outputs: &mut VecDeque<Output>) {
        for effect in self.replica.engine.close() {
            self.run_effect(effect, outputs);
        }
    }

    /// The replica has moved to another member: ends the calls of this node itself and of operators' tools. The
    /// application's calls end when its group is closed, with the move as the reason.
    fn end_internal_and_tool_calls(&mut self, outputs: &mut VecDeque<Output>) {
        for effect in self.replica.engine.close() {
            if effect.caller().is_none_or(|token| token == OWN || is_tool_token(token)) {
                self.run_effect(effect, outputs);
            }
        }
    }

    /// The group was removed: fails the calls of operators' tools. The application's calls end when its group is
    /// closed.
    fn fail_tool_calls(&mut self, outputs: &mut VecDeque<Output>) {
        let calls = self.replica.engine.close();
        for token in calls.iter().filter_map(Effect::caller).filter(|token| is_tool_token(*token)) {
            let failure = Failure::Refused { reason: GROUP_REMOVED_REASON.to_owned() };
            outputs.push_back(Output::AnswerTool(token, CallEnd::Failed(failure)));
        }
    }

    /// Passes the application's applied index to the engine.
    fn sync_applied_index(&mut self) {
        if let Application::Open(cursor) = &self.application {
            self.replica.set_application_applied(cursor.applied());
        }
    }
}

/// Whether a call comes from an operator's tool. [`CLIENT_TOKEN`] has two bits. A tool's token has only one of them,
/// [`DRIVER_TOKEN`]. The tokens of clients' calls and of this node's own calls have both.
fn is_tool_token(token: Token) -> bool {
    token & CLIENT_TOKEN == DRIVER_TOKEN
}

/// Into how many shares the memory is divided for this many groups. It is rounded up to a power of two so that it
/// changes rarely: each change must update all engines.
fn memory_shares(groups: usize) -> usize {
    groups.next_power_of_two().max(MEMORY_SHARES_MIN)
}

impl Node {
    /// Runs the engines of the groups for which something has happened.
    pub(super) fn poll_groups(&mut self, routes: &dyn Routes) -> Result<(), Fault> {
        self.groups.polled.clear();
        let now_ns = self.now.clock.boottime_ns;
        while let Some((_, group)) = self.groups.alarms.first().copied().filter(|(at_ns, _)| *at_ns <= now_ns) {
            self.groups.alarms.pop_first();
            self.groups.wake(group);
        }
        for group in std::mem::take(&mut self.groups.due) {
            self.poll_group(group, routes)?;
        }
        Ok(())
    }

    fn poll_group(&mut self, group: GroupId, routes: &dyn Routes) -> Result<(), Fault> {
        let now = self.now.clock;
        let is_past_deadline = |local: &GroupReplica| now.boottime_ns >= local.replica.engine.next_deadline_ns();
        let obstacle = match self.groups.replicas.get(&group).is_some_and(|local| is_past_deadline(local)) {
            true => self.obstacle(routes),
            false => None,
        };
        let Some(local) = self.groups.replicas.get_mut(&group) else { return Ok(()) };
        local.sync_applied_index();
        self.closing.fail_hopeless_calls(&mut local.replica.engine);
        local.replica.engine.share_send_budget(self.groups.awake.len());
        local.replica.engine.set_no_leader_reason(obstacle);
        let (mut client_effects, mut new_leadership) = (Vec::new(), None);
        for effect in local.replica.engine.poll(now)? {
            if let Effect::Leadership(leadership) = &effect {
                let (node, term, leader) = (self.id, leadership.term, leadership.leader.unwrap_or(0));
                tracing::debug!(node, group, term, leader, "node {leader} leads group {group} in term {term}");
                new_leadership = Some(*leadership);
            }
            match effect.caller() {
                Some(token) if token != OWN && is_client_token(token) => client_effects.push(effect),
                _ => local.run_effect(effect, &mut self.outputs),
            }
        }
        local.replica.answer_expired_overtaken(now.boottime_ns, &mut self.outputs);
        if local.load.update(&local.replica.engine.usage(), now.boottime_ns) {
            self.groups.balance.note_work(group);
        }
        let (wakes_ns, is_ending) = (local.replica.wakes_at_ns(), local.is_ending());
        let before_ns = std::mem::replace(&mut local.wake_at_ns, wakes_ns);
        if local.replica.engine.has_more() {
            self.groups.due.insert(group);
        } else if local.has_moved_away() || local.replica.engine.may_rest() && !is_ending {
            local.replica.engine.free_buffers();
            self.groups.awake.remove(&group);
        }
        self.groups.alarms.remove(&(before_ns, group));
        if wakes_ns < u64::MAX {
            self.groups.alarms.insert((wakes_ns, group));
        }
        self.groups.recount(group, self.id);
        self.groups.polled.push(group);
        client_effects.into_iter().for_each(|effect| self.answer_client_or_tool(group, effect, routes));
        if is_ending {
            self.continue_removal(group);
        }
        if self.groups.clients(group).is_some() {
            new_leadership.into_iter().for_each(|leadership| self.send_leader_to_clients(group, leadership, routes));
            self.with_clients_no_wake(group, routes, |clients, context| clients.send_due_answers(context));
        }
        Ok(())
    }

    /// The groups that this round has polled. They may have entries for their applications.
    pub(crate) fn take_polled_groups(&mut self) -> Vec<GroupId> {
        std::mem::take(&mut self.groups.polled)
    }

    /// The replica of a group besides the first one.
    pub fn group(&self, group: GroupId) -> Option<&Replica> {
        self.groups.replicas.get(&group).map(|local| &local.replica)
    }

    /// Whether the replica of a group gets ticks. See rule G3.
    pub fn is_group_awake(&self, group: GroupId) -> bool {
        self.groups.is_awake(group)
    }

    /// Why a group's log could not be read, if that is what made raft-rs panic.
    pub fn take_read_failure(&self) -> Option<crate::storage::StorageError> {
        self.groups.iter().chain([&self.replica]).find_map(|replica| replica.engine.take_read_failure())
    }

    /// The disk is almost full, or the log is much too long. The first group, and all groups with a long log, take a
    /// snapshot and remove the entries before it.
    pub fn handle_disk_shortage(&mut self) {
        self.replica.engine.handle_low_disk_space();
        self.groups.wake_each(|replica| {
            let (status, volume) = (replica.engine.status(), replica.engine.usage());
            let entries = status.last_index.saturating_sub(status.first_index);
            if entries >= LONG_LOG_ENTRIES || volume.bytes >= LONG_LOG_BYTES {
                replica.engine.handle_low_disk_space();
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_memory_shares_is_a_power_of_two_and_at_least_16() {
        assert_eq!([0, 1, 16, 17, 10_000].map(memory_shares), [16, 16, 16, 32, 16_384]);
    }
}
