//! Holds the first commands for a state machine that was added to a running cluster (rule D8).
//!
//! A member without the state machine stops at the first command for it, and from then on no member can return to a
//! build without it. So a node proposes such a command only once no connected member states that it has none.
//! A leader checks again, because the proposing node may just have started, and not be connected to all members yet.
//!
//! Only the engine of the main log takes part.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::engine::main_loop::pending_calls::Waiter;
use crate::engine::{Engine, NodeId};
use crate::state::command::{Command, CommandKind};
use crate::state::epoch;
use crate::state::membership::Identities;
use crate::state::versions;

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

/// Why the first command cannot be proposed yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FirstCommandObstacle {
    /// These members state that they have no state machine.
    Lacking(Vec<NodeId>),
    /// This node is not connected to enough members to tell.
    TooFewConnected,
}

impl fmt::Display for FirstCommandObstacle {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "the first command for the new state machine waits ")?;
        match self {
            Self::Lacking(members) => {
                let names = members.iter().map(|id| format!("node {id}")).collect::<Vec<_>>().join(" and ");
                write!(out, "for {names}, whose build has none: finish the deployment, or roll it back")
            }
            Self::TooFewConnected => write!(out, "until this node is connected to a majority and has a leader"),
        }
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
    peers: BTreeMap<NodeId, MachineStage>,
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
        self.peers.get(&peer).copied().unwrap_or_default()
    }
}

impl Engine {
    /// Sets the stage with which this node starts. Call this after [`Self::admit_application`].
    pub fn set_machine_stage(&mut self, stage: MachineStage) {
        // Only a state machine in use leaves a metadata snapshot or a version upgrade.
        let has_traces = self.snapshots.is_metadata_snapshot || self.versions().newest() > versions::FIRST;
        self.first_command = FirstCommand {
            own: if stage.is_unused() && has_traces { MachineStage::InUse } else { stage },
            reconnect_ticks: self.settings.election_ticks,
            is_durable: self.snapshots.takes_metadata_snapshots,
            ..FirstCommand::default()
        };
        self.review_machine_stages();
    }

    /// The stage of this node's state machine.
    pub fn machine_stage(&self) -> MachineStage {
        self.first_command.own
    }

    /// Records what `peer` has stated in its handshake.
    pub fn set_peer_machine_stage(&mut self, peer: NodeId, stage: MachineStage) {
        self.first_command.peers.insert(peer, stage);
        self.review_machine_stages();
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
        if kind.is_for_application() || kind == CommandKind::Upgrade {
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
        for (id, stage) in peers.iter_mut().chain([(&self.id, own)]) {
            if *stage == MachineStage::Undecided {
                *stage = if initial_members.contains_key(id) { MachineStage::InUse } else { MachineStage::Added };
            }
        }
        self.review_machine_stages();
    }

    /// Derives from all stages whether commands must wait, and which kind of snapshots this node takes.
    fn review_machine_stages(&mut self) {
        let state = &mut self.first_command;
        let is_used_by_peer = state.peers.values().any(|stage| *stage == MachineStage::InUse);
        if state.own.is_unused() && is_used_by_peer {
            state.own = MachineStage::InUse;
        }
        state.is_awaited = match state.own {
            MachineStage::Undecided | MachineStage::Added => true,
            // A client of the new build may send its command through a node of the previous one.
            MachineStage::Absent => !is_used_by_peer && state.peers.values().any(|stage| stage.is_unused()),
            MachineStage::Unstated | MachineStage::InUse => false,
        };
        // A build without the state machine could not start from a metadata snapshot.
        self.snapshots.takes_metadata_snapshots = state.is_durable && !state.own.is_unused();
        self.release_held_commands();
    }

    /// The connection to `peer` has ended. If it has no state machine, it gets an election timeout to return: a broken
    /// connection, or a takeover by another worker, must not end the wait.
    pub(in crate::engine) fn await_reconnect(&mut self, peer: NodeId) {
        if self.first_command.stage_of(peer) == MachineStage::Absent {
            self.first_command.reconnect_ticks = self.settings.election_ticks;
        }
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
        let mut lacking = Vec::new();
        let mut disconnected = BTreeSet::new();
        let mut has_unknown_build = false;
        for member in self.membership().members.keys().copied() {
            let stage = if member == self.id { state.own } else { state.stage_of(member) };
            let is_connected = member == self.id || self.peers.connected.contains(&member);
            let may_reconnect = !is_connected && state.reconnect_ticks > 0;
            if stage == MachineStage::Absent && (is_connected || may_reconnect) {
                lacking.push(member);
            }
            if !is_connected {
                disconnected.insert(member);
            }
            has_unknown_build |= may_reconnect && stage == MachineStage::Unstated;
        }
        if !lacking.is_empty() {
            return Some(FirstCommandObstacle::Lacking(lacking));
        }
        // The members that this node cannot reach may all lack the state machine. The cluster must survive their stop.
        let is_certain = self.knows_members() && !has_unknown_build && self.has_quorum_without(&disconnected);
        (!is_certain).then_some(FirstCommandObstacle::TooFewConnected)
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
        self.first_command.is_awaited && command.kind().is_for_application()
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
