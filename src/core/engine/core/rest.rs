//! A group without work rests: its replicas get no Raft ticks, and its leader sends no heartbeats (rule G3).
//!
//! The leader announces this in its last heartbeat, and a follower that has the whole log then rests too. Any event but
//! an answer to a heartbeat wakes a replica. If a follower is woken while its leader rests, it also wakes the leader:
//! otherwise the follower would get no heartbeats. A leader also wakes when something expires: the node has an alarm for
//! that.

use raft::eraftpb::{Message, MessageType};
use raft::{StateRole, INVALID_ID};

use super::repairs::is_of_repair;
use super::timekeeping::TIME_CONTEXT;
use super::{send_effect, Engine};
use crate::engine::NodeId;

/// The `Message::context` of a leader's last heartbeat before it rests, and of the answers to that heartbeat.
const REST_CONTEXT: &[u8] = b"rest";

/// The context of a follower's answer if it cannot rest, or has woken. Other answers must not wake the leader: those to
/// earlier heartbeats may arrive when it already rests.
const WAKE_CONTEXT: &[u8] = b"wake";

/// For how many ticks a leader must have been idle before it rests. This can be short: the last heartbeat replaces an
/// ordinary one, so resting adds no message.
const IDLE_TICKS: u64 = 2;

/// For how many ticks a follower may stay awake to finish its work while its leader rests. After that, it wakes the
/// leader.
const FINISHING_TICKS: u64 = 3;

#[derive(Debug, Default)]
pub struct Rest {
    /// For how many ticks this leader has had nothing to do.
    idle_ticks: u64,
    /// Ticks since this follower's leader has begun to rest.
    leader_rest_ticks: Option<u64>,
    /// This follower is awake while its leader rests, so the next tick wakes the leader.
    must_wake_leader: bool,
}

/// Whether this message is no reason to wake a leader. That holds for the answer to the last heartbeat and, if the
/// leader `is_resting`, for every answer to a heartbeat whose context asks for nothing.
pub fn lets_leader_rest(message: &Message, is_resting: bool) -> bool {
    let is_answer = message.msg_type == MessageType::MsgHeartbeatResponse as i32;
    is_answer
        && (message.context[..] == *REST_CONTEXT
            || is_resting && ![WAKE_CONTEXT, TIME_CONTEXT].contains(&&message.context[..]) && !is_of_repair(message))
}

impl Engine {
    /// An event has woken this replica from its rest.
    pub fn handle_wakeup(&mut self) {
        self.rest.idle_ticks = 0;
        self.rest.must_wake_leader |= self.rest.leader_rest_ticks.take().is_some();
    }

    /// Records whether the leader rests. A follower that cannot rest yet answers with the context `WAKE_CONTEXT`, which
    /// wakes the leader.
    pub(super) fn observe_rest_request(&mut self, from: NodeId, message: &mut Message) {
        let raft = &self.raw.raft;
        if from != raft.leader_id || message.term != raft.term {
            return;
        }
        self.rest.must_wake_leader = false;
        let is_rest_request =
            message.msg_type == MessageType::MsgHeartbeat as i32 && message.context[..] == *REST_CONTEXT;
        let rests = is_rest_request && message.commit == raft.raft_log.last_index() && !self.has_pending_calls();
        self.rest.leader_rest_ticks = rests.then_some(0);
        if is_rest_request && !rests {
            message.context = WAKE_CONTEXT.to_vec();
        }
    }

    pub(super) fn tick_rest(&mut self) {
        let Rest { leader_rest_ticks, must_wake_leader, .. } = &mut self.rest;
        if let Some(ticks) = leader_rest_ticks {
            *ticks += 1;
            if *ticks > FINISHING_TICKS {
                (*leader_rest_ticks, *must_wake_leader) = (None, true);
            }
        }
        let raft = &self.raw.raft;
        if std::mem::take(must_wake_leader) && raft.state == StateRole::Follower && raft.leader_id != INVALID_ID {
            self.send_to(raft.leader_id, MessageType::MsgHeartbeatResponse, WAKE_CONTEXT);
        }
    }

    /// Whether this follower may rest: its leader rests, and nothing is pending here.
    pub fn may_rest(&self) -> bool {
        self.rest.leader_rest_ticks.is_some() && self.has_nothing_pending()
    }

    /// Lets this leader rest if it had nothing to do for [`IDLE_TICKS`], and all members have the whole log. Call this
    /// with each tick. The engine's next poll returns the last heartbeats, which inform the followers.
    pub fn try_rest_as_leader(&mut self) -> bool {
        let (raft, me) = (&self.raw.raft, self.id);
        let has_changes = self.leader_state.as_ref().is_none_or(|leading| !leading.changes.held().is_empty());
        let is_idle = raft.state == StateRole::Leader && !has_changes && self.has_nothing_pending() && {
            let last_index = raft.raft_log.last_index();
            let is_caught_up = |id, matched| id == me || matched == last_index && self.peers.connected.contains(&id);
            raft.prs().iter().all(|(id, progress)| is_caught_up(*id, progress.matched))
        };
        self.rest.idle_ticks = if is_idle { self.rest.idle_ticks + 1 } else { 0 };
        if self.rest.idle_ticks < IDLE_TICKS {
            return false;
        }
        self.rest.idle_ticks = 0;
        // Ordinary heartbeats that are due now would follow the last one, and wake the followers.
        self.raw.raft.msgs.retain(|message| message.msg_type != MessageType::MsgHeartbeat as i32);
        self.free_buffers();
        let followers = self.raw.raft.prs().iter().map(|(id, _)| *id).filter(|id| *id != me).collect::<Vec<_>>();
        followers.into_iter().for_each(|id| self.send_to(id, MessageType::MsgHeartbeat, REST_CONTEXT));
        true
    }

    /// Frees the memory of empty queues, because this replica rests. The queues still have the capacity that its
    /// highest load needed.
    pub fn free_buffers(&mut self) {
        self.raw.raft.maybe_free_inflight_buffers();
        self.raw.raft.msgs.shrink_to_fit();
        self.raw.raft.raft_log.unstable.entries.shrink_to_fit();
        self.raw.mut_store().cache.shrink();
        self.applier.queue.shrink();
        self.writes.queue.shrink();
        self.calls.shrink();
    }

    /// Whether nothing is pending here: no call, no entry that is not committed, durable and applied, and no timer that
    /// is due within an election timeout.
    fn has_nothing_pending(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        let last_index = log.last_index();
        let is_settled = [log.committed, log.persisted, self.applier.state.index].iter().all(|it| *it == last_index);
        let has_work = self.has_more || self.writes.is_commit_unsaved || self.writes.snapshot_ready.is_some();
        is_settled
            && !has_work
            && self.repairs.is_idle()
            && !self.has_pending_calls()
            && self.peers.forwarded.is_empty()
            && self.leader_state.as_ref().and_then(|leading| leading.time_entry).is_none_or(|entry| entry.is_appended)
            && self.next_timer_ns() > self.carried_time.updated_ns().saturating_add(self.settings.election_timeout_ns)
    }

    pub(super) fn send_to(&mut self, to: NodeId, kind: MessageType, context: &[u8]) {
        let raft = &self.raw.raft;
        let (term, commit, context) = (raft.term, raft.raft_log.committed, context.to_vec());
        let mut message = Message { from: self.id, to, term, commit, context, ..Default::default() };
        message.set_msg_type(kind);
        self.effects.push(send_effect(message));
    }
}
