//! All decisions of a node outside of its engines (an engine is the Raft logic of one group). This module has no clock,
//! files, sockets or threads: events and the time go in, and outputs come out, in the order in which they must be
//! carried out. Comments name rules, such as P1: they are listed in docs/internals.md.
//!
//! Two environments run it: the driver (`aioraft_io::driver`) with tokio, TCP and files, and the simulator. Both carry out the outputs
//! and decide nothing by themselves, so what the simulator tests also holds in production.
//!
//! | file | what it is |
//! |---|---|
//! | [`round`] | the order of the steps in which both environments run a node |
//! | [`output`] | what the environment does for a node, and what a node asks its network |
//! | `clients` | what a node does for the clients of a group, which have no replica |
//! | `group_clients` | which group each client uses |
//! | `events` | events of the network |
//! | [`gate`] | which nodes and tools may connect |
//! | [`identity`] | the node record: what a data directory stores about its node, such as its boot number |
//! | `records` | when the node record is written |
//! | [`peer_record`] | what the node record contains about a peer, to detect data directories that were rolled back |
//! | [`replica`] | one Raft group on this node: its engine, and the progress of its application |
//! | [`groups`] | the replicas of all groups besides the first group, which holds the cluster's members |
//! | `requests` | requests of the application |
//! | `last_checkpoints` | the snapshots that a closing node takes |
//! | `snapshot_files` | when the files of unused snapshots are removed |
//! | `members` | changes of the members, and which peers to dial and to inform |
//! | [`auto_changes`] | changes of the members that a node requests by itself |
//! | `internal_calls` | when a node repeats a call of its own that has failed |
//! | `ticks` | when the engine's clock ticks, and how long a node may sleep |
//! | `tuning` | times and limits |
//! | `diagnostics` | texts for errors and logs: who leads, and why there is no connection, no leader, or no cluster yet |

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::Hash;
use std::rc::Rc;
use std::time::Duration;

pub mod auto_changes;
mod clients;
mod diagnostics;
mod events;
pub mod gate;
mod group_clients;
pub mod groups;
pub mod identity;
mod internal_calls;
mod last_checkpoints;
mod members;
pub mod output;
pub mod peer_record;
mod records;
pub mod replica;
mod requests;
pub mod round;
mod snapshot_files;
mod ticks;
pub mod tuning;

use self::clients::HostedClients;
use self::gate::Members;
use self::group_clients::GroupClients;
use self::groups::GroupReplicas;
use self::last_checkpoints::LastCheckpoints;
use self::members::PendingChanges;
pub use self::output::{DurableReadies, DurableWrites, Output, Packet, Routes, WriteTask};
use self::records::Records;
pub use self::replica::Replica;
use self::snapshot_files::SnapshotFiles;
use self::ticks::Ticks;
pub use self::tuning::{AdminFrom, Tuning};
use crate::engine::membership::Metadata;
use crate::engine::{CallEnd, Effect, Engine, Fault, GroupId, Leadership, NodeId, Now, Rejection};
use crate::log_limiter::LogLimiter;
use crate::mutants::{self, Mutant};
use crate::port::{ClientCommandMetrics, Completion, Exclusion, DRIVER_TOKEN};

/// The size of one batch of entries for the application, in bytes.
pub const APPLY_BATCH_BYTES: usize = 256 << 10;
/// The shortest time to live of a client's session.
pub const SESSION_TTL_MIN: Duration = Duration::from_secs(5);

/// How long a node measures the load of its groups before it reports it. Until then the rates are too low, or too
/// high because the node has caught up with what it had missed.
pub const LOAD_WARM_UP: Duration = Duration::from_secs(30);

/// The interval at which a node removes the command results that it has stored for client sessions that have ended.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// The current time on several clocks, as the environment has read it.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClockReading {
    /// Time since some moment in this process, for ticks and timeouts.
    pub uptime: Duration,
    /// Boottime (a monotonic clock that includes suspend) and the wall clock.
    pub clock: Now,
}

/// The settings on which a node's decisions depend.
pub struct NodeSettings {
    /// This node's id.
    pub id: NodeId,
    /// The cluster's name.
    pub cluster: String,
    /// The members that this node was started with, and their addresses.
    pub listed_members: BTreeMap<NodeId, String>,
    /// The node's name, if it joins by name.
    pub name: Option<String>,
    /// The metadata that the application sets for this node; `None` keeps the metadata that is in the log.
    pub metadata: Option<Metadata>,
    /// Times and limits.
    pub tuning: Tuning,
    /// Whether the applications check their replays, and take a checkpoint when the node closes (rules E1, E2).
    pub checks_replays: bool,
    /// Whether the first group's application stores its state by itself.
    pub has_durable_state: bool,
    /// The shortest time to live of a client's session.
    pub session_ttl_min: Duration,
    /// [`LOAD_WARM_UP`], or less in the simulator, in which few processes live that long.
    pub load_warm_up: Duration,
}

/// One node of a cluster, with its replicas of all groups.
pub struct Node {
    id: NodeId,
    settings: NodeSettings,
    /// The first group, whose replicated state contains the members, their addresses, the clients' sessions, and the
    /// table of all other groups.
    pub replica: Replica,
    /// The other groups.
    groups: GroupReplicas,
    /// The members, and what this node remembers of them. `gate::Gate` shares it.
    pub members: Rc<RefCell<Members>>,
    now: ClockReading,
    outputs: VecDeque<Output>,
    records: Records,
    changes: PendingChanges,
    ticks: Ticks,
    hosting: Hosting,
    snapshot_files: SnapshotFiles,
    closing: Closing,
    reporting: Reporting,
}

/// What a node keeps for the clients that it serves (as their *host*).
#[derive(Default)]
struct Hosting {
    /// The clients of the first group.
    first: HostedClients,
    group_clients: GroupClients,
    /// The commands of all clients, counted by outcome.
    counts: ClientCommandMetrics,
    /// When the results of ended sessions were last removed.
    swept_at: Duration,
}

/// Whether this node is closing, and which peers have closed.
#[derive(Default)]
struct Closing {
    /// See [`Request::PrepareToClose`](crate::port::Request::PrepareToClose).
    is_announced: bool,
    /// While the node closes: until when it waits for pending calls.
    until: Option<Duration>,
    /// Peers that have closed properly and not come back.
    closed_peers: BTreeSet<NodeId>,
    /// Set while a node closes that takes checkpoints.
    checkpoints: Option<LastCheckpoints>,
}

impl Closing {
    fn has_begun(&self) -> bool {
        self.until.is_some()
    }

    /// Once the application is about to close this node, fails the calls that cannot succeed without closed peers.
    fn fail_hopeless_calls(&self, engine: &mut Engine) {
        if self.is_announced {
            engine.fail_calls_without_quorum(&self.closed_peers);
        }
    }

    /// Begins to close. If the node closes already, the earlier deadline holds.
    fn begin(&mut self, until: Duration) {
        self.until = Some(self.until.map_or(until, |earlier| earlier.min(until)));
    }
}

/// What a node has to report in its status, and what it has logged.
struct Reporting {
    /// Whether the status may have changed, apart from its counters and indexes.
    is_status_changed: bool,
    /// Limits how often the same message is logged.
    log_limiter: LogLimiter<Duration>,
}

impl Node {
    /// Creates a node that starts for the first time, or again. `replica` is the first group's replica.
    pub fn new(
        settings: NodeSettings,
        mut replica: Replica,
        groups: GroupReplicas,
        members: Rc<RefCell<Members>>,
        now: ClockReading,
    ) -> Self {
        let next = members.borrow().formation.next_stage();
        replica.engine.handle_levels(members.borrow().record.levels.clone());
        replica.engine.protect_locks_through(members.borrow().record.lingering_boot);
        let mut node = Self {
            id: settings.id,
            replica,
            groups,
            members,
            now,
            outputs: VecDeque::new(),
            records: Records::new(now.uptime),
            changes: PendingChanges::default(),
            ticks: Ticks::new(now.uptime + settings.tuning.tick_interval()),
            settings,
            hosting: Hosting { swept_at: now.uptime, ..Hosting::default() },
            snapshot_files: SnapshotFiles::default(),
            closing: Closing::default(),
            reporting: Reporting { is_status_changed: true, log_limiter: LogLimiter::default() },
        };
        node.store_stage(next);
        if node.settings.checks_replays {
            node.replica.announce_replay(&mut node.outputs);
        }
        node
    }

    /// Returns the next output for the environment to carry out.
    pub fn next_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn push_output(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    /// Passes a completion (a message such as a call's result) to the application of the first group.
    fn deliver(&mut self, completion: Completion) {
        self.push_output(Output::Deliver(self.replica.group, completion));
    }

    /// Returns this node's replica of a group, and wakes it for a call or an event (rule G3).
    pub fn replica_of(&mut self, group: GroupId) -> Option<&mut Replica> {
        match group == self.replica.group {
            true => Some(&mut self.replica),
            false => self.groups.wake(group),
        }
    }

    /// The engine of a group, for a call of an operator's tool; `None` if this node has no replica of it.
    pub fn engine_of(&mut self, group: GroupId) -> Option<&mut Engine> {
        self.replica_of(group).map(|replica| &mut replica.engine)
    }

    fn send(&mut self, to: NodeId, packet: Packet) {
        self.push_output(Output::Send { to, packet });
    }

    fn may_log(&mut self, what: impl Hash) -> bool {
        self.reporting.log_limiter.may_log(what, self.now.uptime)
    }

    /// Whether the status may have changed since the last call, apart from its counters and indexes.
    pub fn take_status_changed(&mut self) -> bool {
        std::mem::take(&mut self.reporting.is_status_changed)
    }

    /// The packet was not sent, because there is no connection to `to`.
    pub fn handle_unsent(&mut self, to: NodeId, packet: &Packet) {
        match packet {
            Packet::Raft(group, _) => {
                if let Some(replica) = self.replica_of(*group) {
                    replica.engine.handle_unreachable(to);
                }
            }
            Packet::Forward(group, command) => {
                let header = command.header();
                let (boot, numbers) = (header.boot, vec![header.number]);
                if let Some(replica) = self.replica_of(*group) {
                    replica.engine.handle_rejection(to, &Rejection { boot, numbers, ..Rejection::default() });
                }
            }
            Packet::Reject(..) | Packet::Formation(_) | Packet::Durable(..) | Packet::Load(_) | Packet::Dropped(..) => {
            }
        }
    }

    /// Data has become durable. Raft's writes (raft-rs's `Ready`s) and node records become durable in the order of
    /// their outputs (rule P1).
    pub fn handle_durable(&mut self, DurableWrites { groups, node_record, removed }: DurableWrites) {
        let has_snapshot = !removed.is_empty() || groups.values().any(|readies| readies.snapshot.is_some());
        for (group, DurableReadies { through, snapshot }) in groups {
            // An idle replica may begin to rest (rule G3) before its last write is durable. `poll_soon` does not wake
            // it.
            let replica =
                if group == self.replica.group { Some(&mut self.replica) } else { self.groups.poll_soon(group) };
            let Some(replica) = replica else { continue };
            if let Some(name) = snapshot {
                replica.engine.handle_snapshot_recorded(name);
            }
            replica.engine.handle_persisted(through);
        }
        removed.into_iter().for_each(|group| self.groups.handle_log_removed(group));
        if has_snapshot {
            self.snapshot_files.has_unused = true;
            self.remove_unused_snapshots();
        }
        if let Some(number) = node_record {
            self.handle_record_durable(number);
        }
    }

    /// Does what is due, and runs the engines. Returns whether the clock has ticked.
    ///
    /// # Errors
    /// The node cannot continue.
    pub(crate) fn poll(&mut self, now: ClockReading, routes: &dyn Routes) -> Result<bool, Fault> {
        let has_ticked = self.tick(routes);
        if has_ticked {
            self.tick_clients(routes);
            self.remove_unused_snapshots();
        }
        self.write_record_if_due(has_ticked);
        self.now = now;
        if now.clock.boottime_ns >= self.replica.engine.next_deadline_ns() {
            let obstacle = self.obstacle(routes);
            self.replica.engine.set_no_leader_reason(obstacle);
        }
        self.closing.fail_hopeless_calls(&mut self.replica.engine);
        for effect in self.replica.engine.poll(now.clock)? {
            match effect {
                Effect::Groups(changed) => self.update_groups(&changed, routes)?,
                effect => self.run_effect(effect, routes),
            }
        }
        // If a proposal took effect inside an installed snapshot, its call has no result. The call normally ends once
        // the application has received that state, but at the latest at its deadline.
        if !mutants::on(Mutant::OvertakenOutlivesDeadline) {
            self.replica.answer_expired_overtaken(now.clock.boottime_ns, &mut self.outputs);
        }
        self.poll_groups(routes)?;
        self.continue_last_checkpoints();
        self.open_pending_sessions(routes);
        self.with_clients_no_wake(self.replica.group, routes, |clients, context| clients.send_due_answers(context));
        Ok(has_ticked)
    }

    fn run_effect(&mut self, effect: Effect, routes: &dyn Routes) {
        match effect.caller() {
            Some(members::OWN) => return self.changes.finish_internal_call(&effect),
            Some(token) if token & DRIVER_TOKEN != 0 => {
                return self.answer_client_or_tool(self.replica.group, effect, routes);
            }
            _ => {}
        }
        match &effect {
            Effect::Ended(token, CallEnd::Failed(_)) | Effect::AppliedWithoutResult { token, .. } => {
                self.changes.finish_application_call(*token)
            }
            Effect::Ended(token, CallEnd::Changed { .. }) => {
                self.changes.finish_application_call(*token);
                self.reporting.is_status_changed = true;
            }
            Effect::Membership => self.update_peers(routes),
            Effect::Leadership(leadership) => {
                self.reporting.is_status_changed = true;
                if leadership.leader.is_none() {
                    // The leaders of other groups may be unreachable too, and resting replicas would not notice.
                    self.groups.wake_all();
                }
                self.log_leader(self.replica.group, leadership.term, leadership.leader);
                self.stop_dialling_non_members(routes);
                self.send_leader_to_clients(self.replica.group, *leadership, routes);
            }
            _ => {}
        }
        self.replica.run_effect(effect, &mut self.outputs);
    }

    /// A call of a client or of an operator's tool has ended.
    fn answer_client_or_tool(&mut self, group: GroupId, effect: Effect, routes: &dyn Routes) {
        // `HostedClients` holds a client's answer until the application has reached its index. A tool is answered now.
        let Some((token, end)) = effect.into_end().filter(|(token, _)| !self.finish_table_change(*token)) else {
            return;
        };
        let answered =
            self.with_clients_no_wake(group, routes, |clients, context| clients.handle_call_end(context, token, end));
        if let Some(end) = answered.flatten() {
            self.push_output(Output::AnswerTool(token, end));
        }
    }

    fn send_leader_to_clients(
        &mut self,
        group: GroupId,
        Leadership { term, leader, .. }: Leadership,
        routes: &dyn Routes,
    ) {
        self.with_clients_no_wake(group, routes, |clients, context| clients.send_leader_to_all(context, term, leader));
    }

    /// Renews the sessions of connected clients, and removes the results of ended sessions.
    fn tick_clients(&mut self, routes: &dyn Routes) {
        let now = self.now.uptime;
        if now.saturating_sub(self.hosting.swept_at) >= SWEEP_INTERVAL {
            self.hosting.swept_at = now;
            self.groups.iter().chain([&self.replica]).for_each(Replica::sweep_results);
        }
        for group in self.groups.with_due_clients(now).into_iter().chain([self.replica.group]) {
            self.with_clients(group, routes, |clients, context| clients.tick(context));
        }
    }

    /// Returns the next applied index of a group's application at which an answer or update for a client is due;
    /// `u64::MAX` for none.
    pub fn next_awaited_index(&self, group: GroupId) -> u64 {
        match group == self.replica.group {
            true => self.hosting.first.next_awaited_index(),
            false => self.groups.clients(group).map_or(u64::MAX, HostedClients::next_awaited_index),
        }
    }

    /// Returns the connected clients of the first group that have a session: the connection, the session, the time
    /// since the client connected, and the time since its last call.
    pub fn connected_clients(&self) -> impl Iterator<Item = (u64, NodeId, Duration, Duration)> + '_ {
        self.hosting.first.connected_clients(self.now.uptime)
    }

    /// Returns the number of connected clients, the number of their pending calls, and the counts of their commands by
    /// outcome, for all groups.
    pub fn client_metrics(&self) -> (u64, u64, ClientCommandMetrics) {
        let counts = self.groups.all_clients().chain([&self.hosting.first]).map(HostedClients::counts);
        let (clients, calls) = counts.fold((0, 0), |all, (clients, calls)| (all.0 + clients, all.1 + calls));
        (clients, calls, self.hosting.counts)
    }

    /// Delivers the entries that the engine has applied to the application, as far as its queue has room (rule C1).
    /// `queued` is the size of that queue in bytes.
    ///
    /// # Errors
    /// The log cannot be read.
    pub(crate) fn deliver_entries(&mut self, queued: usize) -> Result<(), Fault> {
        let room = self.replica.delivery_limits(&self.settings.tuning);
        self.replica.deliver_entries(queued, room, &mut self.outputs).map(drop)
    }

    /// Whether the last round was cut short, and has left work for the next one.
    pub fn has_more(&self) -> bool {
        self.replica.has_more || self.groups.has_more()
    }

    // Closing

    /// Why this node no longer belongs to the cluster; `None` if it does.
    pub fn exclusion(&self) -> Option<Exclusion> {
        self.members.borrow().exclusion()
    }

    /// Whether the application has asked this node to close.
    pub fn is_closing(&self) -> bool {
        self.closing.has_begun()
    }

    /// Whether a closing node can end now, because no call or checkpoint is pending, or it has waited long enough.
    pub(crate) fn is_drained(&self) -> bool {
        let is_idle = || {
            self.closing.checkpoints.as_ref().map_or_else(|| self.have_calls_ended(), |it| it.is_done(self.now.uptime))
        };
        self.closing.until.is_some_and(|until| self.now.uptime >= until || is_idle())
    }

    /// Whether no call is pending that can still succeed. When a whole cluster closes, the last nodes have no majority
    /// left.
    fn have_calls_ended(&self) -> bool {
        let is_busy = self.replica.engine.has_pending_calls_beyond(self.changes.internal_calls.pending())
            || self.groups.has_pending_calls();
        !is_busy || !self.replica.engine.has_quorum_without(&self.closing.closed_peers)
    }

    /// Ends all pending calls, because the application closes this node.
    pub fn close(&mut self, routes: &dyn Routes) {
        self.warn_of_missing_checkpoints();
        let ended = self.replica.engine.close();
        if !mutants::on(Mutant::CloseWithoutAnswers) {
            ended.into_iter().for_each(|effect| self.run_effect(effect, routes));
            self.groups.close(&mut self.outputs);
        }
    }

    /// Queues the last completions for the application. If the node ends properly (`clean`), it also informs the peers
    /// what its disk holds; [`Self::write_final_record`] then stores what the peers' disks hold.
    pub fn finish(&mut self, clean: bool) {
        if !clean {
            // The outputs of the failed round must not take effect.
            self.outputs.clear();
        }
        self.replica.answer_all_overtaken(&mut self.outputs);
        self.groups.answer_all(&mut self.outputs);
        if clean {
            self.report_durable();
        }
    }
}
