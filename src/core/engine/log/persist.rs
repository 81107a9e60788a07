//! The order in which Readies become durable (rule P1). A Ready is raft-rs' batch of state to write and messages to
//! send.
//!
//! Every Ready goes through this queue, even if it writes nothing: `on_persist_ready(n)` means that *every* Ready up to
//! `n` is durable, so confirming an empty one at once would confirm entries whose fsync is still running. Messages that
//! acknowledge entries wait here until those entries are durable.

use std::collections::VecDeque;
use std::sync::Arc;

use prost::Message as _;
use raft::eraftpb::{Entry, HardState};

use crate::engine::GroupId;
use crate::engine::NOT_CAUGHT_UP;
use crate::engine::apply::replay_record::ReplayRecord;
use crate::messages::wire::OutgoingMessage;
use crate::mutants::{self, Mutant};
use crate::storage::snapshot::{self, SnapshotName};
use crate::storage::{GroupState, GroupWrite};

/// One write of the persist thread.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PersistRequest {
    /// The Ready's number, for [`PersistQueue::mark_durable`].
    pub number: u64,
    /// Entries to append. The engine's cache shares them.
    pub entries: Arc<[Entry]>,
    /// The hard state, in the same atomic batch (rule P2).
    pub hard_state: Option<HardState>,
    /// Makes the log begin after this (index, term), in the same batch.
    pub truncated: Option<(u64, u64)>,
    /// See [`GroupWrite::drops_retained`].
    pub drops_retained: bool,
    /// The name of a snapshot file, which this batch records in the log as the group's current snapshot (rule D1).
    pub snapshot: Option<SnapshotName>,
    /// Replaces what the node remembers for its next replay.
    pub replay: Option<Box<ReplayRecord>>,
    /// Whether the write needs an fsync before it is confirmed.
    pub sync: bool,
    /// See [`GroupWrite::format`].
    pub format: u64,
}

impl PersistRequest {
    /// The first write of a new replica: it stores the empty log [`GroupState::bootstrap`], and that the replica has
    /// yet to catch up (rule C14).
    pub fn bootstrap(log_id: (u64, u64)) -> Self {
        let GroupState { truncated, hard_state, .. } = GroupState::bootstrap(log_id);
        let replay = Some(Box::new(ReplayRecord { readable_from: NOT_CAUGHT_UP, ..ReplayRecord::default() }));
        Self { truncated: Some(truncated), hard_state: Some(hard_state), replay, sync: true, ..Self::default() }
    }

    /// Converts this write into the part of a batch that belongs to `group`. The snapshot's name and the replay record
    /// become key-value records of that group.
    pub fn into_write(self, group: GroupId) -> GroupWrite {
        let name = self.snapshot.map(|name| (snapshot::SNAPSHOT_RECORD_KEY.to_vec(), name.encode_to_vec()));
        GroupWrite {
            group,
            truncated: self.truncated,
            drops_retained: self.drops_retained,
            entries: self.entries,
            hard_state: self.hard_state,
            records: name.into_iter().chain(self.replay.map(|replay| replay.as_stored())).collect(),
            is_removed: false,
            format: self.format,
        }
    }
}

#[derive(Debug)]
struct PendingReady {
    number: u64,
    is_durable: bool,
    /// The size of its entries.
    bytes: u64,
    messages: Vec<OutgoingMessage>,
}

/// Readies that are not confirmed, oldest first.
#[derive(Debug, Default)]
pub struct PersistQueue {
    slots: VecDeque<PendingReady>,
    waited_ticks: usize,
}

impl PersistQueue {
    /// Adds a Ready that the engine has taken from raft-rs. Its `messages` are sent when it and all earlier ones are
    /// durable. A Ready without `has_data` writes nothing, and only waits for the earlier ones. `bytes` is the size of
    /// its entries.
    pub fn push(&mut self, number: u64, has_data: bool, bytes: u64, messages: Vec<OutgoingMessage>) {
        let is_durable = !has_data || mutants::on(Mutant::AcknowledgeBeforeFsync);
        self.slots.push_back(PendingReady { number, is_durable, bytes, messages });
    }

    /// The data of this Ready, and of all before it, is durable.
    pub fn mark_durable(&mut self, number: u64) {
        let through = if mutants::on(Mutant::ConfirmOneTooMany) { number + 1 } else { number };
        for slot in self.slots.iter_mut().take_while(|slot| slot.number <= through) {
            slot.is_durable = true;
        }
    }

    /// Removes the durable Readies from the front of the queue. Returns their highest number, for `on_persist_ready`,
    /// and their messages.
    pub fn pop_durable(&mut self) -> Option<(u64, Vec<OutgoingMessage>)> {
        if mutants::on(Mutant::AnswerEmptyReadyAtOnce) {
            let at = self.slots.iter().position(|slot| slot.is_durable)?;
            return self.slots.remove(at).map(|slot| (slot.number, slot.messages));
        }
        let mut durable: Option<(u64, Vec<OutgoingMessage>)> = None;
        while self.slots.front().is_some_and(|slot| slot.is_durable) {
            let Some(slot) = self.slots.pop_front() else { break };
            let (number, messages) = durable.get_or_insert_with(Default::default);
            *number = slot.number;
            self.waited_ticks = 0;
            messages.extend(slot.messages);
        }
        durable
    }

    /// A tick has passed.
    pub fn tick(&mut self) {
        self.waited_ticks += usize::from(!self.slots.is_empty());
    }

    /// For how many ticks Readies have waited without one becoming durable.
    pub fn waited_ticks(&self) -> usize {
        self.waited_ticks
    }

    /// The size of the entries that are not durable.
    pub fn bytes(&self) -> u64 {
        self.slots.iter().map(|slot| slot.bytes).sum()
    }

    /// Frees unused memory.
    pub fn shrink(&mut self) {
        self.slots.shrink_to_fit();
    }

    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::Message;

    use super::*;

    fn message(index: u64) -> Vec<OutgoingMessage> {
        vec![Message { index, ..Default::default() }.into()]
    }

    #[test]
    fn p1_an_empty_ready_waits_for_the_fsync_before_it() {
        let mut queue = PersistQueue::default();
        queue.push(1, true, 0, message(1));
        queue.push(2, false, 0, message(2));
        assert!(queue.pop_durable().is_none());
        queue.mark_durable(1);
        let (number, messages) = queue.pop_durable().unwrap();
        assert_eq!((number, messages.len()), (2, 2));
        queue.push(3, false, 0, message(3));
        assert_eq!(queue.pop_durable().unwrap().0, 3, "an empty Ready with none before it is confirmed at once");
    }

    #[test]
    fn p1_strictly_in_order() {
        let mut queue = PersistQueue::default();
        for number in 1..=4 {
            queue.push(number, number != 2, 0, message(number));
        }
        queue.mark_durable(3);
        let (number, messages) = queue.pop_durable().unwrap();
        assert_eq!(number, 3);
        assert_eq!(messages.iter().map(|it| it.message.index).collect::<Vec<_>>(), [1, 2, 3]);
        assert!(!queue.is_empty());
    }
}
