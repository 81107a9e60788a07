//! Holds the first commands for a state machine that was added to a running cluster (rule D8).
//!
//! A member without the state machine stops at the first command for it, and from then on no member can return to a
//! build without it. So a node proposes such a command only once all connected members state that they have the same.
//! A leader checks again, because the proposing node may just have started, and not be connected to all members yet.
//!
//! The leader precedes that command with an *introduction*: entries that record the state machine's first SQL, and that
//! upgrade it to the members' version, as in a new cluster. Any earlier, they would end the possibility of a rollback.
//!
//! Only the engine of the main log takes part.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::engine::main_loop::pending_calls::Waiter;
use crate::engine::upgrades::ballot::Decision;
use crate::engine::{Engine, NodeId};
use crate::state::command::{Command, CommandKind};
use crate::state::epoch;
use crate::state::membership::Identities;
use crate::state::versions::{self, MachineMismatch, SqlDigest, Version};

/// How far a node's state machine has been introduced. Nodes state this in the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(u8)]
pub enum MachineStage {
    /// Nothing is known: the peer has not connected yet, or the log is that of a group.
    Unstated = 0,
    /// The node has no state machine.
    Absent = 1,
    /// It has one, and an empty log. It has yet to find out whether it bootstraps a cluster or joins one.
    Undecided = 2,
    /// It has one that the cluster did not begin with, and knows of no command for it.
    Added = 3,
    /// It has one that the cluster began with, or that has had a command. This stage is final.
    InUse = 4,
}

impl MachineStage {
    /// Whether the node has a state machine that may still be rolled back.
    pub fn is_unused(self) -> bool {
        matches!(self, Self::Undecided | Self::Added)
    }
}

/// What a node states about its state machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct StatedMachine {
    /// How far it has been introduced.
    pub stage: MachineStage,
    /// Its SQL for the first version; 0 if it has none.
    pub first_sql: SqlDigest,
    /// The newest version that it knows.
    pub known_version: Version,
}

/// Why the first command cannot be proposed yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FirstCommandObstacle {
    /// These members state that they have no state machine.
    Lacking(Vec<NodeId>),
    /// These members have another one than this node.
    Differing(Vec<NodeId>, MachineMismatch),
    /// No cluster may begin to use this build's state machine, for this reason (rule E31).
    Refused(String),
    /// This node is not connected to enough members to tell.
    TooFewConnected,
}

impl fmt::Display for FirstCommandObstacle {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "the first command for the new state machine waits ")?;
        let (members, what) = match self {
            Self::Lacking(members) => (members, "none".to_owned()),
            Self::Differing(members, MachineMismatch::Kind) => (members, "another kind of state machine".to_owned()),
            Self::Differing(members, MachineMismatch::Schema(version)) => {
                (members, format!("another schema[{version}]"))
            }
            Self::Refused(reason) => return write!(out, "for a corrected build, because {reason}"),
            Self::TooFewConnected => return write!(out, "until this node is connected to a majority and has a leader"),
        };
        let names = members.iter().map(|id| format!("node {id}")).collect::<Vec<_>>().join(" and ");
        write!(out, "for {names}, whose build has {what}: finish the deployment, or roll it back")
    }
}

/// A command that waits, with the term to which it is limited (rule L9).
#[derive(Debug)]
pub struct HeldCommand {
    command: Command,
    term: Option<u64>,
}

/// What this node knows about the members' state machines.
#[derive(Debug, Default)]
pub(in crate::engine) struct FirstCommand {
    own: MachineStage,
    /// What each peer has stated in its last handshake.
    peers: BTreeMap<NodeId, StatedMachine>,
    /// Each peer's SQL for all its versions, from a report that follows its handshake.
    peer_sql: BTreeMap<NodeId, Vec<SqlDigest>>,
    /// The newest version that this node's build knows.
    known_version: Version,
    /// See [`FirstCommandObstacle::Refused`].
    refusal: Option<String>,
    /// The term in which this node, as the leader, has appended the introduction.
    introduced_in_term: u64,
    /// Whether the cluster has a state machine, which is unused as far as this node knows.
    is_awaited: bool,
    /// For this many ticks, a member that is not connected may only be reconnecting, and does not count as down.
    reconnect_ticks: usize,
    /// Whether the application is durable by itself, and so gets metadata snapshots once it is in use (rule D5).
    is_durable: bool,
    /// The qualified index through which the cluster has rejected all commands for a state machine (rule D9).
    rejected_through: u64,
    /// Whether the application has a state machine without objects, and so must not even receive those commands.
    /// Objects do receive them, because any entry may run what is due by its time.
    withholds_rejected: bool,
}

impl FirstCommand {
    /// Whether [`Engine::review_committed`] may have anything to do.
    #[inline]
    pub fn reviews_commits(&self) -> bool {
        self.is_awaited || self.rejected_through != 0
    }

    fn stage_of(&self, peer: NodeId) -> MachineStage {
        self.peers.get(&peer).map_or_default(|stated| stated.stage)
    }
}

/// Whether an entry of this kind ends the possibility to roll the state machine back.
fn uses_machine(kind: CommandKind) -> bool {
    kind.is_for_application() || kind == CommandKind::Upgrade
}

impl Engine {
    /// Sets the stage with which this node starts, and the newest version that its build knows. Call this after
    /// [`Self::admit_application`].
    pub fn set_machine_stage(&mut self, stage: MachineStage, known_version: Version) {
        // Only a state machine in use leaves a metadata snapshot or a version upgrade.
        let has_traces = self.snapshots.is_metadata_snapshot || self.versions().newest() > versions::FIRST;
        self.first_command = FirstCommand {
            own: if stage.is_unused() && has_traces { MachineStage::InUse } else { stage },
            known_version,
            reconnect_ticks: self.settings.election_ticks,
            is_durable: self.snapshots.takes_metadata_snapshots,
            ..FirstCommand::default()
        };
        self.review_machine_stages();
    }

    /// Holds the first command for ever if there is a `reason`. Call this after [`Self::set_machine_stage`].
    pub fn set_machine_refusal(&mut self, reason: Option<String>) {
        self.first_command.refusal = reason;
    }

    /// The stage of this node's state machine.
    pub fn machine_stage(&self) -> MachineStage {
        self.first_command.own
    }

    /// Records what `peer` has stated in its handshake.
    pub fn set_peer_machine(&mut self, peer: NodeId, stated: StatedMachine) {
        self.first_command.peers.insert(peer, stated);
        self.first_command.peer_sql.remove(&peer);
        self.review_machine_stages();
    }

    /// Records the SQL that `peer` has reported for each version, from the first on.
    pub fn set_peer_sql(&mut self, peer: NodeId, sql: &[SqlDigest]) {
        if self.first_command.is_awaited {
            self.first_command.peer_sql.insert(peer, sql.to_vec());
        }
    }

    /// Whether this node has a state machine, and that has no SQL.
    pub(in crate::engine) fn has_machine_without_sql(&self) -> bool {
        self.first_sql() == 0 && !matches!(self.first_command.own, MachineStage::Absent | MachineStage::Unstated)
    }

    /// The cluster has rejected the commands up to this qualified index, before it had a state machine. With
    /// `is_machine_alone`, this node has one now, and no objects.
    pub fn set_rejected_through(&mut self, index: u64, is_machine_alone: bool) {
        self.first_command.rejected_through = index;
        self.first_command.withholds_rejected = is_machine_alone;
    }

    /// Notes whether a committed command is the first for the state machine. Returns true if the application must not
    /// receive it, because the cluster has rejected it.
    pub(in crate::engine) fn review_committed(&mut self, (index, term): (u64, u64), kind: CommandKind) -> bool {
        if kind.is_for_application() && epoch::qualify(index, term) <= self.first_command.rejected_through {
            return self.first_command.withholds_rejected;
        }
        if uses_machine(kind) {
            self.handle_machine_used();
        }
        false
    }

    /// This node's state machine has received a command, an upgrade or a state.
    pub fn handle_machine_used(&mut self) {
        if self.first_command.own.is_unused() {
            self.first_command.own = MachineStage::InUse;
            self.review_machine_stages();
        }
    }

    /// Whether `peer` would stop at the next command, which nothing holds back any more (rule D7).
    pub fn lacks_used_machine(&self, peer: NodeId) -> bool {
        self.first_command.own == MachineStage::InUse && self.first_command.stage_of(peer) == MachineStage::Absent
    }

    /// The cluster is formed. It began with the state machine if one of its initial members had it.
    pub(in crate::engine) fn decide_machine_stages(&mut self, initial_members: &Identities) {
        let FirstCommand { own, peers, .. } = &mut self.first_command;
        let peer_stages = peers.iter_mut().map(|(id, stated)| (id, &mut stated.stage));
        for (id, stage) in peer_stages.chain([(&self.id, own)]) {
            if *stage == MachineStage::Undecided {
                *stage = if initial_members.contains_key(id) { MachineStage::InUse } else { MachineStage::Added };
            }
        }
        self.review_machine_stages();
    }

    /// Derives from all stages whether commands must wait, and which kind of snapshots this node takes.
    fn review_machine_stages(&mut self) {
        let state = &mut self.first_command;
        let is_used_by_peer = state.peers.values().any(|stated| stated.stage == MachineStage::InUse);
        if state.own.is_unused() && is_used_by_peer {
            state.own = MachineStage::InUse;
        }
        state.is_awaited = match state.own {
            MachineStage::Undecided | MachineStage::Added => true,
            // A client of the new build may send its command through a node of the previous one.
            MachineStage::Absent => !is_used_by_peer && state.peers.values().any(|stated| stated.stage.is_unused()),
            MachineStage::Unstated | MachineStage::InUse => false,
        };
        // A build without the state machine could not start from a metadata snapshot.
        self.snapshots.takes_metadata_snapshots = state.is_durable && !state.own.is_unused();
        self.release_held_commands();
    }

    /// The connection to `peer` has ended. If it lacks this state machine, it gets an election timeout to return: a
    /// broken connection, or a takeover by another worker, must not end the wait.
    pub(in crate::engine) fn await_reconnect(&mut self, peer: NodeId) {
        if self.first_command.stage_of(peer) == MachineStage::Absent || self.mismatch_with(peer).is_some() {
            self.first_command.reconnect_ticks = self.settings.election_ticks;
        }
    }

    /// How the unused state machine of `peer` differs from this node's.
    fn mismatch_with(&self, peer: NodeId) -> Option<MachineMismatch> {
        let stated = self.first_command.peers.get(&peer).filter(|stated| stated.stage.is_unused())?;
        if let Some(mismatch) = MachineMismatch::between_added(self.first_sql(), stated.first_sql) {
            return Some(mismatch);
        }
        let pairs = self.upgrades.own_sql.iter().zip(self.first_command.peer_sql.get(&peer)?);
        let (version, _) = (versions::FIRST..).zip(pairs).find(|(_, (own, theirs))| own != theirs)?;
        Some(MachineMismatch::Schema(version))
    }

    /// Whether the introduction would run SQL that `peer` has yet to report.
    fn awaits_sql_of(&self, peer: NodeId) -> bool {
        let state = &self.first_command;
        let has_upgrades = state.peers.get(&peer).is_some_and(|stated| stated.known_version > versions::FIRST);
        has_upgrades && self.upgrades.own_sql.len() > 1 && !state.peer_sql.contains_key(&peer)
    }

    /// Counts down the time to reconnect, and forgets what removed members have stated.
    pub(in crate::engine) fn tick_first_command(&mut self) {
        self.first_command.reconnect_ticks = self.first_command.reconnect_ticks.saturating_sub(1);
        if self.first_command.is_awaited {
            let retired = &self.applier.state.membership.retired;
            self.first_command.peers.retain(|peer, _| !retired.contains(*peer));
            self.review_machine_stages();
        }
    }

    /// Why a command for the state machine would wait now; `None` if it would not, or only for the cluster to form.
    pub fn first_command_obstacle(&self) -> Option<FirstCommandObstacle> {
        let state = &self.first_command;
        if !state.is_awaited || state.own == MachineStage::Undecided {
            return None;
        }
        if let Some(reason) = &state.refusal {
            return Some(FirstCommandObstacle::Refused(reason.clone()));
        }
        let mut lacking = Vec::new();
        let mut differing = BTreeMap::new();
        let mut disconnected = BTreeSet::new();
        let mut has_unknown_build = false;
        for member in self.membership().members.keys().copied() {
            let stage = if member == self.id { state.own } else { state.stage_of(member) };
            let is_connected = member == self.id || self.peers.connected.contains(&member);
            let may_reconnect = !is_connected && state.reconnect_ticks > 0;
            if is_connected || may_reconnect {
                lacking.extend((stage == MachineStage::Absent).then_some(member));
                differing.extend(self.mismatch_with(member).map(|mismatch| (member, mismatch)));
            }
            if !is_connected {
                disconnected.insert(member);
            }
            has_unknown_build |= may_reconnect && stage == MachineStage::Unstated;
            has_unknown_build |= is_connected && self.awaits_sql_of(member);
        }
        if !lacking.is_empty() {
            return Some(FirstCommandObstacle::Lacking(lacking));
        }
        if let Some((_, &mismatch)) = differing.first_key_value() {
            return Some(FirstCommandObstacle::Differing(differing.into_keys().collect(), mismatch));
        }
        // The members that this node cannot reach may all lack the state machine. The cluster must survive their stop.
        let is_certain = self.knows_members() && !has_unknown_build && self.has_quorum_without(&disconnected);
        // Only the application can tell whether the snapshot has a state, and so whether the state machine is in use.
        let has_restored = self.applier.queue.applied >= self.snapshots.newest_index();
        (!is_certain || !has_restored).then_some(FirstCommandObstacle::TooFewConnected)
    }

    /// As the leader: the entries that must precede `commands`, if the first command is among them. Once they are
    /// appended, call [`Self::note_introduction`]. A later leader may repeat them, which has no effect.
    #[inline]
    pub(super) fn introduction_for(&self, commands: &[Command]) -> Vec<Command> {
        let state = &self.first_command;
        let is_due = state.own == MachineStage::Added
            && state.introduced_in_term != self.raw.raft.term
            && commands.iter().any(|command| uses_machine(command.kind()));
        if !is_due {
            return Vec::new();
        }
        // A member that is down delays nothing. If it returns with a build that does not fit, it cannot continue.
        let connected = self.peers.connected.iter().filter_map(|peer| state.peers.get(peer));
        let peer_versions = connected.filter(|stated| stated.stage.is_unused()).map(|stated| stated.known_version);
        let lowest = peer_versions.fold(state.known_version, Version::min);
        let sql = self.first_sql();
        let record = (sql != 0).then(|| Decision::for_first_version(sql).to_command());
        record.into_iter().chain((versions::FIRST + 1..=lowest).map(versions::upgrade_to)).collect()
    }

    /// This leader has appended the introduction.
    pub(super) fn note_introduction(&mut self) {
        self.first_command.introduced_in_term = self.raw.raft.term;
    }

    /// Whether `command` must be passed to [`Self::hold_command`] instead of being proposed. The commands of a
    /// diverged replica wait in the same way (rules H7, E30).
    #[inline]
    pub(super) fn must_hold(&self, command: &Command) -> bool {
        self.is_first_command(command) || self.why_commands_wait().is_some() && command.kind().has_result()
    }

    /// Why the held commands wait, for their timeout errors; `None` if the usual reason says more, as without a leader.
    pub(in crate::engine) fn why_held(&self) -> Option<String> {
        if let Some(reason) = self.why_commands_wait() {
            return Some(reason.to_owned());
        }
        self.leader().0?;
        self.first_command_obstacle().map(|obstacle| obstacle.to_string())
    }

    #[inline]
    fn is_first_command(&self, command: &Command) -> bool {
        self.first_command.is_awaited && uses_machine(command.kind())
    }

    /// Why a leader must not append this command yet, which another node has forwarded; `None` if it may.
    #[inline]
    pub(super) fn why_forwarded_must_wait(&self, command: &Command) -> Option<String> {
        if !self.is_first_command(command) {
            return None;
        }
        self.first_command_obstacle().map(|obstacle| obstacle.to_string())
    }

    /// Keeps a command until [`Self::release_held_commands`] proposes it, or until its deadline.
    pub(super) fn hold_command(&mut self, caller: Waiter, command: Command, term: Option<u64>) {
        self.calls.held_commands.push(caller, HeldCommand { command, term });
    }

    /// Proposes the held commands, in order, if nothing prevents that any more. A command whose term has ended is
    /// passed on in any case, and is refused there.
    pub(in crate::engine) fn release_held_commands(&mut self) {
        if self.calls.held_commands.is_empty() {
            return;
        }
        let must_wait = self.first_command.own == MachineStage::Undecided
            || self.first_command_obstacle().is_some()
            || self.why_commands_wait().is_some();
        let has_term_ended =
            |proposals: &super::Proposals, held: &HeldCommand| held.term.is_some() && !proposals.is_own_term(held.term);
        if must_wait && !self.calls.held_commands.iter().any(|held| has_term_ended(&self.calls.proposals, held)) {
            return;
        }
        for (caller, held) in self.calls.held_commands.take_all() {
            if must_wait && !has_term_ended(&self.calls.proposals, &held) {
                self.calls.held_commands.push(caller, held);
            } else {
                self.propose_now(caller, held.command, held.term);
            }
        }
    }
}
