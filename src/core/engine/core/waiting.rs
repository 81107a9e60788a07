//! Calls that wait for a read index, a leadership transfer or the application's state machine, and their deadlines.

use std::borrow::Cow;
use std::collections::BTreeSet;

use raft::eraftpb::{Message, MessageType};
use raft::StateRole;

use super::Engine;
use crate::engine::calls::Waiter;
use crate::engine::command::Command;
use crate::engine::time::Now;
use crate::engine::{CallEnd, Effect, Failure, NodeId, Token};
use crate::mutants::{self, Mutant};

impl Engine {
    /// Queues a read barrier of the application for a ReadIndex round.
    pub fn handle_read(&mut self, reader: Waiter) {
        self.calls.reads.add(reader);
    }

    /// Handles the application's call to transfer leadership to `to`; if `None`, to the voter with the longest log.
    pub fn handle_transfer(&mut self, token: Token, to: Option<NodeId>, deadline_ns: u64) {
        if let Some(obstacle) = to.filter(|target| *target != self.id).and_then(|target| self.why_cannot_lead(target)) {
            let reason = format!("{obstacle}, so it cannot lead: name another node");
            return self.effects.push(Effect::Ended(token, CallEnd::Failed(Failure::Transfer { reason })));
        }
        match self.transfers.handle_call(&self.raw, &self.peers.connected, token, to) {
            Some(effect) => self.effects.push(effect),
            None => self.calls.transfers.push(Waiter { token, deadline_ns }, ()),
        }
    }

    fn why_cannot_lead(&self, peer: NodeId) -> Option<String> {
        if self.has_hung_disk(peer) {
            return Some(format!("a write to the disk of node {peer} hangs"));
        }
        self.peers.stalled.contains(&peer).then(|| format!("the application of node {peer} is stalled"))
    }

    /// Prepares for closing the node: a leader transfers its leadership. [`Self::has_pending_calls`] is true until the
    /// transfer has ended, at `deadline_ns` at the latest.
    pub fn prepare_to_close(&mut self, deadline_ns: u64) {
        self.close_repairs();
        self.transfers.prepare_to_close(deadline_ns);
        self.leader_state.iter_mut().for_each(|leading| leading.must_save_time = true);
    }

    /// Fails the calls that need a majority, if there is none without the `closed` nodes. This node is about to close,
    /// and should not wait for them.
    pub fn fail_calls_without_quorum(&mut self, closed: &BTreeSet<NodeId>) {
        if closed.is_empty() || self.has_quorum_without(closed) {
            return;
        }
        let effects = &mut self.effects;
        let mut failed = |token, failure| effects.push(Effect::Ended(token, CallEnd::Failed(failure)));
        self.calls.proposals.close(&mut failed);
        self.calls.reads.close(&mut failed);
    }

    /// Sets the reason why this node has no leader, or no connection to it: one sentence, for the errors of calls that
    /// time out. No call times out before [`Self::next_deadline_ns`], so the caller need not set the reason earlier.
    pub fn set_no_leader_reason(&mut self, reason: Option<String>) {
        self.calls.wait_reasons.connection = reason;
    }

    /// Records that the application's state machine has applied the log up to and including `index`.
    pub fn handle_application_applied(&mut self, index: u64) {
        self.applier.queue.applied = index;
        self.calls.application.drop_finished(|at| *at <= index);
    }

    /// Starts a ReadIndex round if it can be answered. raft-rs silently drops the request if there is no leader, or
    /// if the leader has committed nothing in its term.
    pub(super) fn start_read_round(&mut self, now: Now) {
        let raft = &self.raw.raft;
        let reachable = raft.state == StateRole::Leader || self.peers.connected.contains(&raft.leader_id);
        if mutants::on(Mutant::BarrierWithoutReadIndex) {
            let index = raft.raft_log.committed;
            let context = self.calls.reads.start_round(now.boottime_ns);
            let readers = context.map_or_else(Vec::new, |context| self.calls.reads.finish_round(&context));
            self.answer_reads(readers, index);
            return;
        }
        // A leader that is no longer a voter serves no reads: a newer leader may exist (rule M2).
        let has_vote = raft.state != StateRole::Leader || raft.prs().conf().voters().contains(self.id);
        if reachable && has_vote && self.knows_all_commits() {
            if let Some(context) = self.calls.reads.start_round(now.boottime_ns) {
                self.raw.read_index(context);
            }
        } else {
            self.calls.reads.cancel_round_timer();
        }
    }

    /// A new leader's commit index may lack acknowledged entries, until it has committed one of its own term.
    fn knows_all_commits(&self) -> bool {
        self.raw.raft.commit_to_current_term() || mutants::on(Mutant::ReadBeforeOwnTerm)
    }

    /// Whether this leader can answer a read request of `follower` without a round of heartbeats (rule C6).
    ///
    /// That round would show that a majority had no later term when the read began. The request shows the same for its
    /// sender: a follower asks only the leader of its term, and ignores the answer if it has a later term by then.
    pub(super) fn is_confirmed_by_request(&self, follower: NodeId) -> bool {
        let pair = [self.id, follower];
        let is_majority = if mutants::on(Mutant::ReadIgnoresOutgoingVoters) {
            let voters = self.conf_state().voters;
            pair.iter().filter(|id| voters.contains(id)).count() > voters.len() / 2
        } else if mutants::on(Mutant::ReadCountsLearner) {
            self.raw.raft.prs().conf().voters().ids().len() <= 3
        } else {
            self.raw.raft.prs().has_quorum(&pair.into_iter().collect())
        };
        is_majority && self.knows_all_commits()
    }

    /// Answers a read request with the commit index, after the entries that raft-rs has yet to send.
    pub(super) fn answer_read_request(&mut self, request: Message) {
        let raft = &mut self.raw.raft;
        let (term, index) = (raft.term, raft.raft_log.committed);
        let mut answer =
            Message { from: self.id, to: request.from, term, index, entries: request.entries, ..Default::default() };
        answer.set_msg_type(MessageType::MsgReadIndexResp);
        raft.msgs.push(answer);
    }

    /// Ends read barriers once the application has applied `index`.
    pub(super) fn answer_reads(&mut self, readers: Vec<Waiter>, index: u64) {
        let index = if mutants::on(Mutant::BarrierIgnoresCursor) { 0 } else { index };
        for reader in readers {
            self.effects.push(Effect::Ended(reader.token, CallEnd::Barrier(index)));
            self.calls.application.push(reader, index);
        }
    }

    pub(super) fn continue_transfer(&mut self) {
        // Report any change of the leader first, so that the application sees the new leader before its transfer calls
        // end.
        self.publish_leadership();
        // A node whose disk hangs could not even store its own vote (rule H1).
        let mut targets = Cow::Borrowed(&self.peers.connected);
        for hung in &self.peers.hung_disks {
            targets.to_mut().remove(hung);
        }
        // A stalled node still commits entries, so it is better than no successor (rule H4).
        let stalled = &self.peers.stalled;
        if !stalled.is_empty() && targets.iter().any(|id| self.has_vote(*id) && !stalled.contains(id)) {
            targets.to_mut().retain(|id| !stalled.contains(id));
        }
        self.transfers.advance(&mut self.raw, &targets, &mut self.calls.transfers, &mut self.effects);
    }

    /// When the next deadline passes, in nanoseconds of boottime (a monotonic clock that also counts while the machine
    /// is suspended). `u64::MAX` if there is no deadline.
    pub fn next_deadline_ns(&self) -> u64 {
        self.calls.next_deadline_ns().min(self.transfers.close_deadline_ns())
    }

    /// Whether calls of the application are pending, or a closing leader transfers leadership.
    pub fn has_pending_calls(&self) -> bool {
        self.has_pending_calls_beyond(0)
    }

    /// As [`Self::has_pending_calls`], but ignores the proposals that the node made by itself. `internal_proposals` is
    /// how many there are.
    pub fn has_pending_calls_beyond(&self, internal_proposals: usize) -> bool {
        self.calls.has_pending_beyond(internal_proposals) || !self.transfers.is_idle()
    }

    /// Whether this node's own application waits for a command, or for its result.
    pub fn has_application_calls(&self) -> bool {
        self.calls.has_application_calls()
    }

    pub(super) fn expire(&mut self, now: Now) {
        if now.boottime_ns < self.next_deadline_ns() {
            return;
        }
        let [proposal_reason, read_reason] = self.timeout_reasons();
        if self.calls.proposals.has_expired_change(now.boottime_ns) {
            self.return_own_changes();
        }
        let change_reason = self.calls.wait_reasons.change.clone();
        let effects = &mut self.effects;
        let mut failed = |token, failure| effects.push(Effect::Ended(token, CallEnd::Failed(failure)));
        let reason = |command: &Command| match &change_reason {
            Some(change_reason) if command.is_membership() => change_reason.clone(),
            _ => proposal_reason.to_string(),
        };
        let timeout_failure = |command: &Command| match &change_reason {
            Some(change_reason) if command.is_membership() => Failure::ChangeTimedOut { reason: change_reason.clone() },
            _ => Failure::TimedOut,
        };
        self.calls.proposals.expire(now.boottime_ns, reason, timeout_failure, &mut failed);
        self.calls.held.expire(now.boottime_ns, |token, _| {
            failed(token, Failure::TimedOutUnsent { reason: proposal_reason.to_string() });
        });
        self.calls.reads.expire(now.boottime_ns, &read_reason, &mut failed);
        let reason = self.snapshots.timeout_reason();
        self.calls
            .snapshots
            .expire(now.boottime_ns, |token, _| failed(token, Failure::TimedOutUnsent { reason: reason.into() }));
        self.calls.exports.expire(now.boottime_ns, |token, _| {
            let reason = "the state machine has not written its whole state in time: allow more time".into();
            failed(token, Failure::TimedOutUnsent { reason });
        });
        self.transfers.expire(&mut self.raw, now.boottime_ns, &mut self.calls.transfers, &mut failed);
        self.calls.removals.expire(now.boottime_ns, |token, _| failed(token, Failure::TimedOut));
        self.calls.changes.expire(now.boottime_ns, |token, _| failed(token, Failure::TimedOut));
        let applied = self.applier.queue.applied;
        self.calls.application.expire(now.boottime_ns, |token, index| {
            if *index > applied {
                failed(token, Failure::TimedOut);
            }
        });
    }

    /// Two reasons for timeout errors: one for proposals that were not sent, and one for reads.
    fn timeout_reasons(&self) -> [Cow<'static, str>; 2] {
        let known = self.calls.wait_reasons.connection.clone().map(Cow::Owned);
        match self.raw.raft.leader_id {
            raft::INVALID_ID => {
                let no_leader =
                    "there was no leader: is a majority of the members running, and can they reach each other?";
                let reason = known.unwrap_or(Cow::Borrowed(no_leader));
                [reason.clone(), reason]
            }
            leader if leader != self.id && !self.peers.connected.contains(&leader) => {
                let reason = known.unwrap_or(Cow::Borrowed("there is no connection to the leader"));
                [reason.clone(), reason]
            }
            _ if self.calls.proposals.is_held_back() && self.calls.wait_reasons.refusal.is_none() => {
                let reason = "earlier proposals were not committed in time: the cluster is overloaded, or a majority \
                              does not answer";
                [reason.into(), "a majority did not answer in time".into()]
            }
            _ => {
                let refusal =
                    self.calls.wait_reasons.refusal.as_ref().map_or_else(String::new, |reason| format!(": {reason}"));
                let reason = format!("the leader did not accept proposals{refusal}");
                [reason.into(), "a majority did not answer in time".into()]
            }
        }
    }

    /// Fails every pending call of the application, because the node closes.
    pub fn close(&mut self) -> Vec<Effect> {
        self.close_repairs();
        let effects = &mut self.effects;
        self.calls.close(&mut |token, failure| effects.push(Effect::Ended(token, CallEnd::Failed(failure))));
        self.transfers.close();
        std::mem::take(&mut self.effects)
    }
}
