//! Linearizable reads by ReadIndex (Raft thesis 6.4): requests the read index for the waiting read barriers, and ends
//! them with it.
//!
//! A *read barrier* is a call that waits for a read index. All barriers that wait share the next round. The
//! `mutants::on` branches are deliberate bugs, which only tests switch on.

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::rounds::remove_request_number;
use crate::engine::apply::cluster_time::Now;
use crate::engine::main_loop::pending_calls::Waiter;
use crate::engine::{CallEnd, Effect, Engine, NodeId};
use crate::mutants::{self, Mutant};

impl Engine {
    /// Queues a read barrier of the application for a ReadIndex round.
    pub fn handle_read(&mut self, reader: Waiter) {
        self.calls.reads.add(reader);
    }

    /// Starts a ReadIndex round if it can be answered. raft-rs silently drops the request if there is no leader, or
    /// if the leader has committed nothing in its term.
    pub(in crate::engine) fn start_read_round(&mut self, now: Now) {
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

    /// Whether the commit index is in the current term. A new leader's commit index may lack acknowledged entries,
    /// until it has committed one of its own term.
    fn knows_all_commits(&self) -> bool {
        self.raw.raft.commit_to_current_term() || mutants::on(Mutant::ReadBeforeOwnTerm)
    }

    /// Handles the read request of `follower`, on the leader.
    ///
    /// raft-rs identifies a round of heartbeats by its context alone, and a confirmed round confirms all earlier ones.
    /// If a duplicated request began a second round with the same context, late answers to the first would confirm
    /// reads that began after them, even on a deposed leader (rule C6). So each request gets a new context.
    pub(in crate::engine) fn handle_read_request(&mut self, follower: NodeId, mut request: Message) {
        if self.is_confirmed_by_request(follower) {
            return self.answer_read_request(request);
        }
        if let Some(entry) = request.entries.first_mut() {
            self.calls.reads.append_request_number(&mut entry.data);
        }
        self.step_with_time(request);
    }

    /// Whether this leader can answer a read request of `follower` without a round of heartbeats (rule C6).
    ///
    /// That round would show that a majority had no later term when the read began. The request shows the same for its
    /// sender: a follower asks only the leader of its term, and ignores the answer if it has a later term by then.
    fn is_confirmed_by_request(&self, follower: NodeId) -> bool {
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
    fn answer_read_request(&mut self, request: Message) {
        let raft = &mut self.raw.raft;
        let term = raft.term;
        let index = raft.raft_log.committed;
        let mut answer =
            Message { from: self.id, to: request.from, term, index, entries: request.entries, ..Default::default() };
        answer.set_msg_type(MessageType::MsgReadIndexResp);
        raft.msgs.push(answer);
    }

    /// Ends read barriers once the application has applied `index`.
    pub(in crate::engine) fn answer_reads(&mut self, readers: Vec<Waiter>, index: u64) {
        // A new replica that has restarted with a complete log gets no append while the cluster is idle (rule C14).
        self.peers.first_leader_commit.get_or_insert(index);
        let index = if mutants::on(Mutant::BarrierIgnoresCursor) { 0 } else { index };
        for reader in readers {
            self.effects.push(Effect::Ended(reader.token, CallEnd::Barrier(index)));
            self.calls.application.push(reader, index);
        }
    }
}

/// If this outgoing message answers a read request, gives it the context with which the follower has asked.
pub(in crate::engine) fn restore_read_context(message: &mut Message) {
    if message.msg_type == MessageType::MsgReadIndexResp as i32 {
        message.entries.iter_mut().for_each(|entry| remove_request_number(&mut entry.data));
    }
}
