//! Moves batches of entries into and out of raft-rs without copying their payloads.
//!
//! raft-rs clones each entry when it appends it, for each follower, for the Ready that writes it, and for the Ready that
//! commits it. Here a payload is moved until its Ready, and shared from then on: by the entry cache, the persist thread
//! and the application's queue.
//!
//! This relies on the public fields of raft-rs' *unstable* log, which has the entries that no Ready has taken yet. The
//! tests compare each function with what raft-rs does by itself.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft::eraftpb::{Entry, Message, MessageType};
use raft::util::entry_approximate_size;
use raft::{Progress, RawNode, Ready};

use super::flow_control::empty_append;
use crate::engine::NodeId;
use crate::engine::log::view::{LogView, SharedEntries, placeholder_of};
use crate::messages::wire::{EncodedEntries, OutgoingMessage};

/// The leader's appends with shared entries, which raft-rs' own queue cannot hold, until the next Ready. The messages
/// that raft-rs has queued before them are here too, so that all keep their order.
pub type Outbox = Vec<OutgoingMessage>;

/// A Ready, and the parts of it that were not copied. Its own lists of entries have only placeholders.
pub struct ReadyBatch {
    /// The caller must advance raft-rs with it before any other call.
    pub ready: Ready,
    /// The entries to write.
    pub entries: Arc<[Entry]>,
    /// The entries to apply, in log order.
    pub committed: Vec<SharedEntries>,
}

/// Appends normal entries to the log of a leader that accepts proposals, and sends them to the followers. Returns false,
/// and changes nothing, if too many bytes are uncommitted.
pub fn propose(raw: &mut RawNode<LogView>, mut entries: Vec<Entry>, outbox: &mut Outbox) -> bool {
    let raft = &mut raw.raft;
    if !raft.maybe_increase_uncommitted_size(&entries) {
        return false;
    }
    for (index, entry) in (raft.raft_log.last_index() + 1..).zip(&mut entries) {
        entry.index = index;
        entry.term = raft.term;
    }
    let unstable = &mut raft.raft_log.unstable;
    unstable.entries_size += entries.iter().map(entry_approximate_size).sum::<usize>();
    unstable.entries.append(&mut entries);
    broadcast(raw, outbox);
    true
}

/// Sends each follower its next entries. New entries are encoded once for all followers that need the same ones.
fn broadcast(raw: &mut RawNode<LogView>, outbox: &mut Outbox) {
    let members = raw.raft.prs().iter().map(|(id, _)| *id);
    let followers = members.filter(|id| *id != raw.raft.id).collect::<Vec<_>>();
    let mut encoded_after = BTreeMap::new();
    for follower in followers {
        let Some(append) = append_before_new_entries(raw, follower) else {
            raw.raft.send_append(follower);
            continue;
        };
        let raft = &mut raw.raft;
        let entries = encoded_after.entry(append.index).or_insert_with(|| {
            let missing = raft.raft_log.unstable.slice(append.index + 1, raft.raft_log.last_index() + 1);
            Arc::new(EncodedEntries::encode(missing, raft.max_msg_size))
        });
        if let Some(progress) = raft.mut_prs().get_mut(follower) {
            progress.update_state(append.index + entries.count() as u64);
        }
        // raft-rs' queued messages are older, and must leave before this append.
        outbox.extend(raft.msgs.drain(..).map(OutgoingMessage::from));
        outbox.push(OutgoingMessage { message: append, shared_entries: Some(Arc::clone(entries)) });
    }
}

/// The next append for a follower, without its entries. `None` if the follower must wait, or needs entries from the
/// storage or a snapshot: raft-rs handles those cases.
fn append_before_new_entries(raw: &RawNode<LogView>, follower: NodeId) -> Option<Message> {
    let log = &raw.raft.raft_log;
    let progress @ Progress { next_idx, .. } = raw.raft.prs().get(follower)?;
    let is_waiting = progress.is_paused() || progress.pending_request_snapshot != raft::INVALID_INDEX;
    if is_waiting || !(log.unstable.offset..=log.last_index()).contains(next_idx) {
        return None;
    }
    empty_append(raw, follower, next_idx - 1)
}

/// Passes a peer's message to raft-rs. Of an append, raft-rs gets the entries without their payloads, which it does not
/// read. If it appends the entries, the payloads follow them into its log.
pub fn step(raw: &mut RawNode<LogView>, mut message: Message) -> raft::Result<()> {
    let log = &raw.raft.raft_log;
    let is_append = message.msg_type == MessageType::MsgAppend as i32;
    let is_new = |entry: &Entry| is_append && entry.index > log.committed && !log.match_term(entry.index, entry.term);
    let Some(position) = message.entries.iter().position(is_new) else {
        return raw.step(message);
    };
    let new_entries = &mut message.entries[position..];
    let Entry { index: first_index, term: first_term, .. } = new_entries[0];
    let payloads = new_entries.iter_mut().map(|entry| std::mem::take(&mut entry.data)).collect::<Vec<_>>();

    let result = raw.step(message);

    // raft-rs appends all new entries or none. Afterwards they are the end of its unstable log.
    let log = &mut raw.raft.raft_log;
    if log.match_term(first_index, first_term) {
        let unstable = &mut log.unstable;
        let appended = unstable.entries.iter_mut().skip_while(|entry| entry.index < first_index);
        for (entry, payload) in appended.zip(payloads) {
            unstable.entries_size += payload.len();
            entry.data = payload;
        }
    }
    result
}

/// Takes the next Ready.
pub fn take_ready(raw: &mut RawNode<LogView>) -> ReadyBatch {
    let entries = take_unstable(raw);
    // From here on, the store keeps the committed entries that raft-rs asks for, and gives it only a placeholder.
    raw.store().begin_sharing_committed();
    let ready = raw.ready();
    let committed = raw.store().take_committed();
    for shared in &committed {
        // raft-rs has counted only the placeholder, which has no payload.
        raw.raft.reduce_uncommitted_size(shared.as_slice());
    }
    ReadyBatch { ready, entries, committed }
}

/// Moves the entries out of the unstable log, and leaves a placeholder of the last one. Until the Ready is advanced,
/// raft-rs reads only that one's index and term: the committed entries of a Ready are durable, and so come from the
/// storage.
fn take_unstable(raw: &mut RawNode<LogView>) -> Arc<[Entry]> {
    let unstable = &mut raw.raft.raft_log.unstable;
    let Some(placeholder) = unstable.entries.last().map(placeholder_of) else {
        return Arc::default();
    };
    let entries = unstable.entries.drain(..).collect();
    unstable.offset = placeholder.index;
    unstable.entries.push(placeholder);
    entries
}

#[cfg(test)]
mod tests;
