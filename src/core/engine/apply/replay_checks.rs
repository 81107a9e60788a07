//! Keeps a replay short, and lets the application check it (rules E1, E2, E4).
//!
//! A *checkpoint* is a snapshot after which the log is not compacted: it only moves the point at which a replay begins.
//! So readers of the log keep the entries that the policy of snapshots leaves them.
//!
//! The *replay record* is what this node stores in its log for its next start. Its *check* has digests of the
//! application's state at one index, which a replay must reproduce. Its `Stop` names the entry at which the application
//! has raised or stalled, or the check that has failed.

use super::replay_record::{Check, ReplayRecord, Stop};
use crate::engine::log::persist::PersistRequest;
use crate::engine::main_loop::pending_calls::Waiter;
use crate::engine::{Effect, Engine, Token};

impl Engine {
    /// What this node remembers for its next replay.
    pub fn replay_record(&self) -> &ReplayRecord {
        &self.replay
    }

    /// Stores the digests of the application's state after the entry at `index`, and
    /// [`ReplayRecord::is_in_doubt`]. That flag makes the application's next run compare its state with a peer's.
    pub fn handle_check(&mut self, index: u64, digests: Vec<u8>, is_in_doubt: bool) {
        // An application whose replay is not checked yet must not replace what it is checked against (rule E2).
        if index < self.replay.checked_index() || index > self.applied() {
            return;
        }
        self.replay.stop.take_if(|stop| stop.is_check);
        self.replay.is_in_doubt = is_in_doubt;
        let replays_whole_log = !self.snapshots.policy.is_supported;
        self.replay.check = Some(Check { index, term: self.term_at(index), digests, replays_whole_log });
        self.store_replay_record();
    }

    /// Stores one of [`ReplayRecord::memos`]. A memo is opaque data that the application leaves for its next run.
    pub fn handle_memo(&mut self, name: String, memo: Vec<u8>) {
        self.replay.memos.insert(name, memo);
        self.store_replay_record();
    }

    /// The index of the snapshot that the application has yet to restore; 0 for none.
    pub fn pending_restore(&self) -> u64 {
        self.applier.queue.pending_restore()
    }

    /// Stores where and why the application has stopped, for `aioraft inspect`.
    pub fn handle_application_stop(&mut self, stop: Stop) {
        self.replay.stop = Some(stop);
        self.store_replay_record();
    }

    /// Forgets where the application had stopped, once it is past that entry.
    pub(in crate::engine) fn forget_passed_stop(&mut self) {
        // A check fails when its entry is applied already. `handle_check` shows that it has passed.
        let applied = self.applier.queue.applied;
        let checked = self.replay.checked_index();
        let is_passed =
            |stop: &mut Stop| if stop.is_check { checked != stop.index } else { applied >= stop.last_suspect() };
        if self.replay.stop.take_if(is_passed).is_some() {
            self.store_replay_record();
        }
    }

    /// Requests a durable write of the whole replay record.
    pub(in crate::engine) fn store_replay_record(&mut self) {
        let replay = Some(Box::new(self.replay.clone()));
        self.effects.push(Effect::Persist(PersistRequest { replay, sync: true, ..Default::default() }));
    }

    /// Whether a replay would apply a command. A closing node then takes a checkpoint, because its next run may have
    /// other code.
    pub fn has_commands_to_replay(&self) -> bool {
        self.snapshots.policy.is_supported && self.applier.last_command > self.snapshots.newest_index()
    }

    /// Takes a checkpoint that contains all commands that are committed so far, unless the newest snapshot does.
    pub fn handle_checkpoint(&mut self) {
        if self.has_commands_to_replay() && !self.repairs.is_receiving() {
            self.snapshots.want_checkpoint(self.applier.last_command);
            self.has_more = true;
        }
    }

    /// The application has restored a snapshot with a tail. Another one replaces it as soon as possible: otherwise each
    /// start would apply the tail again, unchecked, and perhaps with a later build (rule A3). A *tail* is a list of
    /// commands that a point-in-time recovery has added to an earlier state.
    pub fn handle_tail_applied(&mut self) {
        self.snapshots.is_wanted = true;
        self.has_more = true;
    }

    /// Whether a checkpoint is wanted, or a snapshot is not durable yet.
    pub fn is_taking_snapshot(&self) -> bool {
        self.snapshots.is_busy()
    }

    /// Makes a follower catch up with its leader, by a read barrier with this token. It may not know yet of entries that
    /// another node has acknowledged. If it closed without them, its next code would apply them.
    ///
    /// A leader waits for its followers instead. If all nodes close together, no later leader would answer their barriers.
    pub fn catch_up_before_closing(&mut self, token: Token, deadline_ns: u64) {
        if self.snapshots.policy.is_supported && self.peers.connected.contains(&self.raw.raft.leader_id) {
            self.handle_read(Waiter { token, deadline_ns });
        } else if self.snapshots.policy.is_supported && self.leader_state.is_some() {
            self.transfers.await_followers(self.raw.raft.raft_log.committed, deadline_ns);
        }
    }
}
