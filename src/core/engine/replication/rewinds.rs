//! Undoes a leader's reaction to a rejection that turns out to be stale (rule P7).
//!
//! A rejection makes raft-rs *rewind*: it forgets the appends in flight, and sends them again after a probe. But the
//! rejected append may be from before the previous rewind, and only arrive now because it took another connection. A
//! whole window of those would each make the leader queue another window of duplicates.
//!
//! The leader cannot recognize such a rejection. But it sends no entries until its probe is answered. So if the
//! follower acknowledges more than it had when it rejected, the appends in flight are arriving, and the leader
//! continues after them.

use std::collections::BTreeMap;

use raft::eraftpb::Message;
use raft::{Progress, ProgressState, RawNode};

use super::route_changes::RouteChanges;
use crate::engine::NodeId;
use crate::engine::log::view::LogView;

#[derive(Debug)]
struct Rewind {
    term: u64,
    /// The end of the follower's log, according to its rejection.
    follower_end: u64,
    /// The follower's progress before the rejection.
    before: Progress,
}

/// The followers that are being probed because they have rejected an append while the leader streamed entries.
#[derive(Debug, Default)]
pub struct Rewinds {
    by_follower: BTreeMap<NodeId, Rewind>,
}

impl Rewinds {
    /// Call this before raft-rs gets a rejection.
    pub fn observe_rejection(&mut self, raw: &RawNode<LogView>, rejection: &Message) {
        let Some(progress) = raw.raft.prs().get(rejection.from) else { return };
        if progress.state == ProgressState::Replicate {
            let rewind = Rewind { term: rejection.term, follower_end: rejection.reject_hint, before: progress.clone() };
            self.by_follower.insert(rejection.from, rewind);
        } else if rejection.index == progress.next_idx.saturating_sub(1) {
            // The probe itself is rejected, and the next one may have entries.
            self.by_follower.remove(&rejection.from);
        }
    }

    /// Call this before raft-rs gets an acknowledgement. A wrong guess is safe: it only causes another rejection.
    pub fn undo_if_stale(
        &mut self,
        raw: &mut RawNode<LogView>,
        route_changes: &RouteChanges,
        acknowledgement: &Message,
    ) {
        let follower = acknowledgement.from;
        let Some(progress) = raw.raft.mut_prs().get_mut(follower) else { return };
        if acknowledgement.index < progress.matched {
            return;
        }
        let Some(Rewind { term, follower_end, before }) = self.by_follower.remove(&follower) else { return };
        let is_same_probe = term == acknowledgement.term
            && progress.state == ProgressState::Probe
            && progress.matched == before.matched;
        if !is_same_probe || acknowledgement.index <= follower_end.max(before.matched) {
            return;
        }
        progress.become_replicate();
        progress.next_idx = before.next_idx;
        progress.ins = before.ins;
        // The saved window has a size of 0 if appends were held back then.
        if !route_changes.holds_appends_to(follower) {
            let window = raw.raft.max_inflight;
            raw.raft.adjust_max_inflight_msgs(follower, window);
        }
    }
}
