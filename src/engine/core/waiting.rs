//! Calls that wait for a read index, a leadership transfer or the application's state machine, and their deadlines.

use std::borrow::Cow;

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
        match self.transfers.ask(&self.raw, &self.peers.routes, token, to) {
            Some(known) => self.effects.push(known),
            None => self.calls.transfers.push(Waiter { token, deadline_ns }, ()),
        }
    }

    /// Prepares for closing the node: a leader transfers its leadership. [`Self::has_pending_calls`] is true until the
    /// transfer has ended, at `deadline_ns` at the latest.
    pub fn handle_leaving(&mut self, deadline_ns: u64) {
        self.transfers.leave(deadline_ns);
    }

    /// Sets the reason why this node has no leader, or no connection to it: one sentence, for the errors of calls that
    /// time out. The engine needs it only once [`Self::next_deadline_ns`] has passed.
    pub fn handle_obstacle(&mut self, obstacle: Option<String>) {
        self.calls.obstacles.connection = obstacle;
    }

    /// Records that the application's state machine has applied the log up to and including `index`.
    pub fn handle_application_applied(&mut self, index: u64) {
        self.applier.queue.applied = index;
        self.calls.application.pass(|at| *at <= index);
    }

    /// Starts a ReadIndex round if it can be answered. raft-rs silently drops the request if there is no leader, or
    /// if the leader has committed nothing in its term.
    pub(super) fn start_read_round(&mut self) {
        let raft = &self.raw.raft;
        let reachable = raft.state == StateRole::Leader || self.peers.routes.contains(&raft.leader_id);
        if mutants::on(Mutant::BarrierWithoutReadIndex) {
            let index = raft.raft_log.committed;
            let context = self.calls.reads.start_round();
            let readers = context.map_or_else(Vec::new, |context| self.calls.reads.answered(&context));
            self.answer_reads(readers, index);
            return;
        }
        // A leader that is no longer a voter serves no reads: a newer leader may exist (rule M2).
        let has_vote = raft.state != StateRole::Leader || raft.prs().conf().voters().contains(self.id);
        if reachable && has_vote && raft.commit_to_current_term() {
            if let Some(context) = self.calls.reads.start_round() {
                self.raw.read_index(context);
            }
        }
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
        // Publish first, so that the application sees the new leader before its transfer calls end.
        self.publish_leadership();
        self.transfers.work(&mut self.raw, &self.peers.routes, &mut self.calls.transfers, &mut self.effects);
    }

    /// When the next deadline passes, in nanoseconds of boottime, or `u64::MAX`.
    pub fn next_deadline_ns(&self) -> u64 {
        self.calls.next_deadline_ns().min(self.transfers.leaves_until_ns())
    }

    /// Whether calls of the application are pending, or a closing leader transfers leadership.
    pub fn has_pending_calls(&self) -> bool {
        self.has_pending_calls_beside(0)
    }

    /// As [`Self::has_pending_calls`], but ignores the proposals that the node made by itself. `own` is their number.
    pub fn has_pending_calls_beside(&self, own: usize) -> bool {
        self.calls.are_pending_beside(own) || !self.transfers.is_idle()
    }

    pub(super) fn expire(&mut self, now: Now) {
        if now.boottime_ns < self.next_deadline_ns() {
            return;
        }
        let [unsent, unread] = self.obstacle();
        if self.calls.proposals.has_late_change(now.boottime_ns) {
            self.return_own_changes();
        }
        let unfit = self.calls.obstacles.change.clone();
        let effects = &mut self.effects;
        let mut failed = |token, failure| effects.push(Effect::Ended(token, CallEnd::Failed(failure)));
        let reason = |command: &Command| match &unfit {
            Some(unfit) if command.is_membership() => unfit.clone(),
            _ => unsent.to_string(),
        };
        let late = |command: &Command| match &unfit {
            Some(unfit) if command.is_membership() => Failure::ChangeTimedOut { reason: unfit.clone() },
            _ => Failure::TimedOut,
        };
        self.calls.proposals.expire(now.boottime_ns, reason, late, &mut failed);
        self.calls.reads.expire(now.boottime_ns, &unread, &mut failed);
        let reason = self.snapshots.what_is_missing();
        self.calls
            .snapshots
            .expire(now.boottime_ns, |token, _| failed(token, Failure::TimedOutUnsent { reason: reason.into() }));
        self.transfers.expire(&mut self.raw, now.boottime_ns, &mut self.calls.transfers, &mut failed);
        self.calls.changes.expire(now.boottime_ns, |token, _| failed(token, Failure::TimedOut));
        let cursor = self.applier.queue.applied;
        self.calls.application.expire(now.boottime_ns, |token, index| {
            if *index > cursor {
                failed(token, Failure::TimedOut);
            }
        });
    }

    /// Two reasons for timeout errors: one for proposals that were not sent, and one for reads.
    fn obstacle(&self) -> [Cow<'static, str>; 2] {
        let known = self.calls.obstacles.connection.clone().map(Cow::Owned);
        match self.raw.raft.leader_id {
            raft::INVALID_ID => {
                let asks = "there was no leader: is a majority of the members running, and can they reach each other?";
                let reason = known.unwrap_or(Cow::Borrowed(asks));
                [reason.clone(), reason]
            }
            leader if leader != self.id && !self.peers.routes.contains(&leader) => {
                let reason = known.unwrap_or(Cow::Borrowed("there is no connection to the leader"));
                [reason.clone(), reason]
            }
            _ => {
                let refusal =
                    self.calls.obstacles.refusal.as_ref().map_or_else(String::new, |reason| format!(": {reason}"));
                let reason = format!("the leader took no proposals{refusal}");
                [reason.into(), "a majority did not answer in time".into()]
            }
        }
    }

    /// Fails every pending call of the application, because the node closes.
    pub fn close(&mut self) -> Vec<Effect> {
        let effects = &mut self.effects;
        self.calls.close(&mut |token, failure| effects.push(Effect::Ended(token, CallEnd::Failed(failure))));
        self.transfers.close();
        std::mem::take(&mut self.effects)
    }
}
