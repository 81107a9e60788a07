//! Keeps a leader from sending entries that are already in flight (rule P7).
//!
//! raft-rs *pauses* a follower while a probe is unanswered, or the window of in-flight appends is full. To recover from
//! a lost message, it sends entries to a paused follower at each heartbeat response: the same probe again, or one more
//! append than the window allows. But each round of linearizable reads has a heartbeat, so reads would flood the link.
//!
//! Here a paused follower gets an *empty* append instead, as in etcd's Raft library when the window is full. A
//! connection keeps its order. So if nothing was lost, the response follows those to the entries, and changes nothing.
//! Otherwise it shows where the follower's log ends, and replication continues from there. No timer is needed.

use raft::eraftpb::{Message, MessageType};
use raft::{Progress, ProgressState, RawNode, StateRole};

use super::batches;
use super::rewinds::Rewinds;
use super::route_changes::RouteChanges;
use crate::engine::NodeId;
use crate::engine::log::view::LogView;
use crate::mutants::{self, Mutant};

/// Passes a peer's message to raft-rs.
pub fn step(
    raw: &mut RawNode<LogView>,
    route_changes: &RouteChanges,
    rewinds: &mut Rewinds,
    message: Message,
) -> raft::Result<()> {
    // Only in this case does raft-rs update the sender's progress, and it cannot lose its leadership by a response.
    let leads_term = raw.raft.state == StateRole::Leader && message.term == raw.raft.term;
    if !leads_term {
        return batches::step(raw, message);
    }
    match MessageType::from_i32(message.msg_type) {
        Some(MessageType::MsgHeartbeatResponse) if !mutants::on(Mutant::ResendProbes) => {
            step_heartbeat_response(raw, route_changes, message)
        }
        Some(MessageType::MsgAppendResponse) if message.reject => {
            rewinds.observe_rejection(raw, &message);
            step_rejection(raw, message)
        }
        Some(MessageType::MsgAppendResponse) if precedes_first_probe(raw, &message) => Ok(()),
        Some(MessageType::MsgAppendResponse) => {
            rewinds.undo_if_stale(raw, route_changes, &message);
            step_acknowledgement(raw, message)
        }
        _ => raw.step(message),
    }
}

/// Probes a follower that had the whole log before it reconnected. raft-rs would wait until it has an entry to send.
pub fn probe_if_idle(raw: &mut RawNode<LogView>, follower: NodeId) {
    let last_index = raw.raft.raft_log.last_index();
    let Some(progress) = raw.raft.prs().get(follower) else { return };
    if progress.state == ProgressState::Probe && !progress.paused && progress.matched == last_index {
        raw.raft.send_append(follower);
        update_progress(raw, follower, Progress::pause);
    }
}

/// Steps a heartbeat response. A paused follower gets an empty append instead of entries, or nothing while its appends
/// are held back for a change of connection.
fn step_heartbeat_response(
    raw: &mut RawNode<LogView>,
    route_changes: &RouteChanges,
    message: Message,
) -> raft::Result<()> {
    let follower = message.from;
    let awaits_response = |progress: &&Progress| progress.is_paused() && progress.state != ProgressState::Snapshot;
    let Some(&Progress { state, paused, next_idx, .. }) = raw.raft.prs().get(follower).filter(awaits_response) else {
        return raw.step(message);
    };
    let Some(append) = empty_append(raw, follower, next_idx.saturating_sub(1)) else {
        // raft-rs sends a snapshot.
        return raw.step(message);
    };

    // raft-rs needs the response for reads and for its quorum check. `Snapshot` is the only state in which it sends
    // nothing in return.
    update_progress(raw, follower, |progress| progress.state = ProgressState::Snapshot);
    let result = raw.step(message);
    update_progress(raw, follower, |progress| {
        progress.state = state;
        progress.paused = paused;
    });
    if !route_changes.holds_appends_to(follower) {
        raw.raft.msgs.push(append);
    }
    result
}

/// Whether an acknowledgement is older than the unanswered probe of a follower whose progress is new. This happens if a
/// replica is removed and added again within a round trip. raft-rs would start to stream entries, and the probe's
/// rejection would then make it send them again.
fn precedes_first_probe(raw: &RawNode<LogView>, acknowledgement: &Message) -> bool {
    raw.raft.prs().get(acknowledgement.from).is_some_and(|progress| {
        let awaits_first_response = progress.matched == 0 && progress.state == ProgressState::Probe && progress.paused;
        awaits_first_response && acknowledgement.index < progress.next_idx.saturating_sub(1)
    })
}

/// Ends the probing of a follower even if it acknowledges no new entry, as in its response to an empty append.
fn step_acknowledgement(raw: &mut RawNode<LogView>, message: Message) -> raft::Result<()> {
    update_progress(raw, message.from, |progress| {
        if progress.state == ProgressState::Probe && progress.matched == message.index {
            // raft-rs ignores a response that does not raise this index. The step raises it again.
            progress.matched = progress.matched.saturating_sub(1);
        }
    });
    raw.step(message)
}

/// Leaves the entries out of the next probe unless the follower is sure to need and accept them.
fn step_rejection(raw: &mut RawNode<LogView>, message: Message) -> raft::Result<()> {
    // The follower may reject the next probe too.
    let has_diverged = !raw.raft.raft_log.match_term(message.reject_hint, message.log_term);
    // The rejection may be that of an old probe, which a snapshot has overtaken. The entries are then still in flight.
    let was_streaming = raw.raft.prs().get(message.from).is_some_and(|it| it.state == ProgressState::Replicate);
    let queued = raw.raft.msgs.len();
    raw.step(message)?;
    if has_diverged || was_streaming {
        for probe in raw.raft.msgs.iter_mut().skip(queued) {
            probe.entries.clear();
        }
    }
    Ok(())
}

/// An append without entries that follows the entry at `index`; `None` if that entry is compacted.
pub fn empty_append(raw: &RawNode<LogView>, to: NodeId, index: u64) -> Option<Message> {
    let raft = &raw.raft;
    let log_term = raft.raft_log.term(index).ok().filter(|term| *term > 0)?;
    Some(Message {
        msg_type: MessageType::MsgAppend as i32,
        from: raft.id,
        to,
        term: raft.term,
        index,
        log_term,
        commit: raft.raft_log.committed,
        ..Default::default()
    })
}

fn update_progress(raw: &mut RawNode<LogView>, follower: NodeId, update: impl FnOnce(&mut Progress)) {
    if let Some(progress) = raw.raft.mut_prs().get_mut(follower) {
        update(progress);
    }
}
