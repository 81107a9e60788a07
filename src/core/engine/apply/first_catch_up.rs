//! Decides from which index a new replica may serve stale reads (rule C14).
//!
//! A replica begins with an empty log, and passes through old states while it receives a snapshot and entries. It has
//! *caught up* once it has applied everything that was committed when a leader first reached it. The engine sends no
//! message to find that out: each append has the leader's commit index.

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use crate::engine::Engine;

/// [`Engine::readable_from`] of a replica that has yet to catch up.
pub const NOT_CAUGHT_UP: u64 = u64::MAX;

impl Engine {
    /// The index that the application must have applied before it serves a stale read, or [`NOT_CAUGHT_UP`].
    pub fn readable_from(&self) -> u64 {
        self.replay.readable_from
    }

    /// Takes the commit index from a leader's append. That of a heartbeat does not count, because the leader limits it
    /// to the entries that this replica has.
    pub(in crate::engine) fn observe_leader_commit(&mut self, message: &Message) {
        if message.msg_type == MessageType::MsgAppend as i32 && message.term >= self.raw.raft.term {
            self.peers.first_leader_commit.get_or_insert(message.commit);
        }
    }

    /// Stores the applied index as [`Self::readable_from`], if the replica has now caught up for the first time.
    pub(in crate::engine) fn finish_first_catch_up(&mut self) {
        // A new leader's commit index may lack acknowledged entries, until it has committed one of its own term.
        if self.readable_from() != NOT_CAUGHT_UP || self.applied_term() != self.raw.raft.term {
            return;
        }
        let is_leader = self.raw.raft.state == StateRole::Leader;
        if is_leader || self.peers.first_leader_commit.is_some_and(|commit| self.applied() >= commit) {
            self.replay.readable_from = self.applied();
            self.store_replay_record();
        }
    }
}
