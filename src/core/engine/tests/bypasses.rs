//! Methods with which tests bypass the engine's checks.

use raft::eraftpb::Entry;

use crate::engine::Engine;

impl Engine {
    /// A leader may delay sending a new commit index to its followers. Ends that delay; returns whether there was one.
    pub fn flush_commit_broadcast(&mut self) -> bool {
        let waiting = self.leader_state.as_mut().filter(|leading| leading.broadcast.due_ns() < u64::MAX);
        waiting.map(|leading| leading.broadcast.expedite()).is_some()
    }

    /// Changes the node's `Config.max_entry_bytes`.
    pub fn set_entry_limit(&mut self, max_entry_bytes: u64) {
        self.settings.max_entry_bytes = max_entry_bytes;
    }

    /// Appends an entry as the leader, without checks.
    pub fn append_for_test(&mut self, entry: Entry) -> bool {
        let mut leading = self.leader_state.take().expect("it leads");
        let is_appended = self.append_membership_entry(&mut leading, entry);
        self.leader_state = Some(leading);
        is_appended
    }
}
