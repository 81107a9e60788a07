//! Transfers of leadership (Raft thesis 3.10): for a call of the application, or because the leader closes or is about
//! to stop being a voter.
//!
//! During a transfer raft-rs takes no proposals, for up to an election timeout. It ignores an unsuitable target, and
//! does not report the outcome. So a transfer starts only when a target is ready: connected, active, with everything
//! that was committed at the last tick, and with no membership change in progress. The engine then watches the
//! transfer, so that every call ends with the new leader or with a reason.

use std::collections::BTreeSet;

use raft::{ProgressState, RawNode, StateRole};

use crate::engine::log::view::LogView;
use crate::engine::main_loop::pending_calls::{Waiter, WaitingCalls};
use crate::engine::replication::flow_control;
use crate::engine::{CallEnd, Effect, Failure, NodeId, Token};
use crate::mutants::{self, Mutant};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum TransferStage {
    /// No transfer is wanted.
    #[default]
    Idle,
    /// This node, leader in `term`, waits until a target is ready.
    Waiting { term: u64 },
    /// raft-rs transfers leadership to `to`.
    Started { term: u64, to: NodeId },
}

/// The transfer of this node's leadership, if one is wanted.
#[derive(Debug, Default)]
pub struct Transfers {
    id: NodeId,
    stage: TransferStage,
    /// The target that a call names. Without one, the target is the voter with the longest log.
    requested_target: Option<NodeId>,
    /// The commit index at the last tick.
    committed: u64,
    /// This node closes, and tries to transfer leadership until this deadline.
    closing_until_ns: Option<u64>,
    /// The arguments of [`Self::await_followers`].
    awaited: Option<(u64, u64)>,
    /// The voters to which this node has transferred leadership while it closes. Each is a target only once: nodes that
    /// close together would otherwise pass it back and forth.
    past_targets: BTreeSet<NodeId>,
    /// This node is about to stop being a voter, and transfers leadership to one of these voters first.
    step_down_targets: BTreeSet<NodeId>,
    election_ticks: usize,
    /// Ticks until this node may start another transfer to `step_down_targets`. Without this backoff, two nodes that
    /// are both about to stop being voters could pass leadership back and forth.
    step_down_backoff_ticks: usize,
}

impl Transfers {
    pub fn new(id: NodeId, election_ticks: usize) -> Self {
        Self { id, election_ticks, ..Self::default() }
    }

    /// Counts a tick. `committed` is the commit index, which a target must have reached until the next tick.
    pub fn tick(&mut self, committed: u64) {
        self.committed = committed;
        self.step_down_backoff_ticks = self.step_down_backoff_ticks.saturating_sub(1);
    }

    /// Handles a call to make `to` the leader; `None` means any other voter. Returns the answer if it is known at once.
    pub fn handle_call(
        &mut self,
        raw: &RawNode<LogView>,
        connected: &BTreeSet<NodeId>,
        token: Token,
        to: Option<NodeId>,
    ) -> Option<Effect> {
        if let Err(reason) = self.check(raw, connected, to) {
            return Some(Effect::Ended(token, CallEnd::Failed(Failure::Transfer { reason })));
        }
        if to == Some(self.id) {
            return Some(Effect::Ended(token, CallEnd::Transferred(self.id)));
        }
        self.requested_target = self.requested_target.or(to);
        if self.stage == TransferStage::Idle {
            self.stage = TransferStage::Waiting { term: raw.raft.term };
        }
        None
    }

    /// Checks that this node can transfer leadership to `to`, or with `None` to any voter. The error is for the caller.
    fn check(&self, raw: &RawNode<LogView>, connected: &BTreeSet<NodeId>, to: Option<NodeId>) -> Result<(), String> {
        let raft = &raw.raft;
        if raft.state != StateRole::Leader {
            return Err(match raft.leader_id {
                raft::INVALID_ID => {
                    "this node is not the leader, and knows of no leader: retry on the leader once one is elected"
                        .into()
                }
                leader => format!(
                    "only the leader can transfer leadership, and node {leader} is the leader: make the same call in \
                     its process, or run `aioraft transfer`, which finds the leader"
                ),
            });
        }
        match to {
            None => self.check_any_target(raw, connected),
            Some(to) => {
                check_voter(raw, to)?;
                if to == self.id {
                    return Ok(());
                }
                let in_flight = match self.stage {
                    TransferStage::Started { to, .. } => Some(to),
                    TransferStage::Idle | TransferStage::Waiting { .. } => self.requested_target,
                };
                match in_flight.filter(|other| *other != to) {
                    Some(other) => {
                        Err(format!("a leadership transfer to node {other} is in progress: wait for it to finish"))
                    }
                    None => check_connected(connected, to),
                }
            }
        }
    }

    /// Checks that at least one eligible voter is connected. It need not have caught up yet.
    fn check_any_target(&self, raw: &RawNode<LogView>, connected: &BTreeSet<NodeId>) -> Result<(), String> {
        let voters = raw.raft.prs().conf().voters();
        if voters.ids().iter().all(|voter| voter == self.id) {
            return Err("this node is the only voting member, so no other node can lead".into());
        }
        match voters.ids().iter().any(|voter| self.is_eligible_target(voter) && connected.contains(&voter)) {
            true => Ok(()),
            false => Err("no other voting member is connected: try again once one is".into()),
        }
    }

    fn is_eligible_target(&self, voter: NodeId) -> bool {
        voter != self.id && !self.past_targets.contains(&voter)
    }

    /// This node closes, and transfers leadership first if it leads. It gives up at `deadline_ns`.
    pub fn prepare_to_close(&mut self, deadline_ns: u64) {
        self.closing_until_ns = Some(self.closing_until_ns.map_or(deadline_ns, |earlier| earlier.min(deadline_ns)));
    }

    /// Starts no transfer until the connected followers know that `index` is committed, or until `deadline_ns`. A
    /// closing leader uses this, so that followers which close with it can still apply what it has committed.
    pub fn await_followers(&mut self, index: u64, deadline_ns: u64) {
        self.awaited = Some((index, deadline_ns));
    }

    /// This node, if it leads, transfers leadership to one of `voters`. An empty set cancels that.
    pub fn transfer_away(&mut self, voters: BTreeSet<NodeId>, calls: &WaitingCalls<Option<NodeId>>) {
        let is_cancelled = voters.is_empty() && !self.step_down_targets.is_empty();
        self.step_down_targets = voters;
        if is_cancelled
            && calls.is_empty()
            && self.closing_until_ns.is_none()
            && let TransferStage::Waiting { .. } = self.stage
        {
            self.stage = TransferStage::Idle;
        }
    }

    /// The target that a call has named; `None` while this node closes, because any voter will do then.
    fn required_target(&self) -> Option<NodeId> {
        if self.closing_until_ns.is_some() { None } else { self.requested_target }
    }

    /// The connection to `peer` has ended or changed: the TimeoutNow message that makes the peer campaign may be lost.
    pub fn handle_disconnected(&mut self, raw: &mut RawNode<LogView>, peer: NodeId) {
        if let TransferStage::Started { term, to } = self.stage
            && to == peer
            && is_leader_in(raw, term)
        {
            raw.raft.abort_leader_transfer();
            self.stage = TransferStage::Waiting { term };
        }
    }

    /// Continues the transfer. Call this after every event. Ends the calls of a finished transfer, and begins one if
    /// this node closes or is about to lose its vote.
    pub fn advance(
        &mut self,
        raw: &mut RawNode<LogView>,
        connected: &BTreeSet<NodeId>,
        calls: &mut WaitingCalls<Option<NodeId>>,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(outcome) = self.outcome(raw, connected, calls) {
            if self.closing_until_ns.is_some() {
                self.past_targets.extend(outcome.iter());
            }
            self.stage = TransferStage::Idle;
            self.requested_target = None;
            effects.extend(calls.take_all().into_iter().map(|(Waiter { token, .. }, _)| match &outcome {
                Ok(leader) => Effect::Ended(token, CallEnd::Transferred(*leader)),
                Err(reason) => Effect::Ended(token, CallEnd::Failed(Failure::Transfer { reason: reason.clone() })),
            }));
        }
        let raft = &raw.raft;
        let is_leader = raft.state == StateRole::Leader;
        let should_start = self.closing_until_ns.is_some()
            || (!self.step_down_targets.is_empty() && self.step_down_backoff_ticks == 0);
        let should_start = should_start && is_leader && self.stage == TransferStage::Idle;
        if should_start && self.check_any_target(raw, connected).is_ok() {
            self.stage = TransferStage::Waiting { term: raw.raft.term };
        }
        self.start_if_ready(raw, connected);
    }

    /// Lets raft-rs begin a waiting transfer, if a target is ready.
    fn start_if_ready(&mut self, raw: &mut RawNode<LogView>, connected: &BTreeSet<NodeId>) {
        let TransferStage::Waiting { term } = self.stage else { return };
        if !is_leader_in(raw, term) {
            return;
        }
        let Some(to) = self.best_target(raw, connected) else {
            // A voter that has reconnected with the whole log stays in raft-rs' `Probe` state until it gets an append.
            // An empty one makes it ready.
            for peer in connected {
                flow_control::probe_if_idle(raw, *peer);
            }
            return;
        };
        raw.transfer_leader(to);
        if !self.step_down_targets.is_empty() {
            self.step_down_backoff_ticks = self.election_ticks;
        }
        self.stage = TransferStage::Started { term, to };
    }

    /// The new leader, or why the transfer has failed; `None` if there is no transfer, or it has not ended.
    fn outcome(
        &self,
        raw: &RawNode<LogView>,
        connected: &BTreeSet<NodeId>,
        calls: &WaitingCalls<Option<NodeId>>,
    ) -> Option<Result<NodeId, String>> {
        let (term, to) = match self.stage {
            TransferStage::Idle => return None,
            TransferStage::Waiting { term } => (term, None),
            TransferStage::Started { term, to } => (term, Some(to)),
        };
        let raft = &raw.raft;
        if !is_leader_in(raw, term) {
            return match raft.leader_id {
                // There is no leader, and no call waits. The transfer ends if no possible target is connected, as when
                // the other voters are closing, too.
                raft::INVALID_ID if calls.is_empty() => self.check_any_target(raw, connected).err().map(Err),
                // An election is in progress.
                raft::INVALID_ID => None,
                leader if leader == self.id => Some(Err("this node was elected again: try again".into())),
                leader => Some(Ok(leader)),
            };
        }
        match (to, self.required_target()) {
            (Some(to), _) if raft.lead_transferee != Some(to) && !mutants::on(Mutant::IgnoreAbortedTransfer) => {
                let reason =
                    "did not take over within an election timeout, so this node still leads: see the target's log";
                Some(Err(format!("node {to} {reason}")))
            }
            (Some(_), _) => None,
            // The target may no longer be a voter, or no longer be connected.
            (None, Some(requested_target)) => check_voter(raw, requested_target)
                .and_then(|()| check_connected(connected, requested_target))
                .err()
                .map(Err),
            (None, None) => self.check_any_target(raw, connected).err().map(Err),
        }
    }

    /// The ready voter with the longest log. The longest is best, because raft-rs takes no proposals until the target
    /// has the rest of the log.
    fn best_target(&self, raw: &RawNode<LogView>, connected: &BTreeSet<NodeId>) -> Option<NodeId> {
        let raft = &raw.raft;
        // The target would ignore the request while a membership change is not applied.
        if raft.has_pending_conf() {
            return None;
        }
        let prs = raft.prs();
        let mut followers = connected.iter().filter_map(|id| prs.get(*id));
        if self.awaited.is_some_and(|(index, _)| followers.any(|it| it.committed_index < index)) {
            return None;
        }
        let voters = prs.conf().voters().ids();
        let others = voters.iter().filter(|voter| self.is_eligible_target(*voter));
        let others = others.filter(|voter| self.step_down_targets.is_empty() || self.step_down_targets.contains(voter));
        let others = others.filter(|voter| self.required_target().is_none_or(|named| named == *voter));
        let ready = others.filter(|voter| connected.contains(voter)).filter_map(|voter| {
            let progress = prs.get(voter)?;
            // A voter that has reconnected must first answer a probe. Until then it may not know its leader.
            let is_caught_up = progress.state == ProgressState::Replicate && progress.matched >= self.committed;
            (is_caught_up && progress.recent_active).then_some((progress.matched, voter))
        });
        ready.max().map(|(_, voter)| voter)
    }

    pub fn is_idle(&self) -> bool {
        self.stage == TransferStage::Idle
    }

    /// When a closing node gives up the transfer or the wait for its followers, or `u64::MAX`.
    pub fn close_deadline_ns(&self) -> u64 {
        self.closing_until_ns.unwrap_or(u64::MAX).min(self.awaited.map_or(u64::MAX, |(_, deadline_ns)| deadline_ns))
    }

    /// Ends calls whose deadline has passed. If no call is left, and this node is neither closing nor about to stop
    /// being a voter, the transfer is aborted; its target may still win the election.
    pub fn expire(
        &mut self,
        raw: &mut RawNode<LogView>,
        now_ns: u64,
        calls: &mut WaitingCalls<Option<NodeId>>,
        failed: &mut impl FnMut(Token, Failure),
    ) {
        if now_ns < calls.next_deadline_ns().min(self.close_deadline_ns()) {
            return;
        }
        self.awaited.take_if(|(_, deadline_ns)| *deadline_ns <= now_ns);
        self.closing_until_ns.take_if(|deadline_ns| *deadline_ns <= now_ns);
        let reason = self.timeout_reason(raw);
        calls.expire(now_ns, |token, _| failed(token, Failure::TimedOutUnsent { reason: reason.clone() }));
        // The remaining calls may accept any voter. They must not wait for the target of one that has ended.
        self.requested_target = calls.iter().find_map(|target| *target);
        if calls.is_empty() && self.closing_until_ns.is_none() && self.step_down_targets.is_empty() {
            self.abort(raw);
        }
    }

    /// What a transfer was waiting for, for the error of a call that times out.
    fn timeout_reason(&self, raw: &RawNode<LogView>) -> String {
        let last = raw.raft.raft_log.last_index();
        let matched = |to| raw.raft.prs().get(to).map_or(0, |progress| progress.matched);
        match (self.stage, self.required_target()) {
            (TransferStage::Started { to, .. }, _) => format!("node {to} has not taken over yet"),
            (_, Some(to)) => format!("node {to} has entries through {} of {last} only", matched(to)),
            (_, None) => "no other voting member has caught up".into(),
        }
    }

    /// Gives up the transfer, so that raft-rs takes proposals again. The caller must end any waiting calls.
    fn abort(&mut self, raw: &mut RawNode<LogView>) {
        if let TransferStage::Started { term, .. } = self.stage
            && is_leader_in(raw, term)
        {
            raw.raft.abort_leader_transfer();
        }
        self.stage = TransferStage::Idle;
        self.requested_target = None;
    }

    pub fn close(&mut self) {
        (self.stage, self.requested_target) = (TransferStage::Idle, None);
    }
}

fn is_leader_in(raw: &RawNode<LogView>, term: u64) -> bool {
    raw.raft.state == StateRole::Leader && raw.raft.term == term
}

fn check_voter(raw: &RawNode<LogView>, to: NodeId) -> Result<(), String> {
    let voters = raw.raft.prs().conf().voters();
    if voters.contains(to) {
        return Ok(());
    }
    let mut names = voters.ids().iter().collect::<Vec<_>>();
    names.sort_unstable();
    Err(format!("node {to} is not a voting member: name one of {names:?}, or none"))
}

fn check_connected(connected: &BTreeSet<NodeId>, to: NodeId) -> Result<(), String> {
    match connected.contains(&to) {
        true => Ok(()),
        false => Err(format!("node {to} is not connected to this node: name another one, or try again once it is")),
    }
}
