//! Followers that were sent a snapshot and have yet to catch up with the log.
//!
//! While a large snapshot is sent, the log can grow by more than its trail, the entries that a compaction keeps
//! ([`crate::engine::snapshots`]). If the leader compacted the log meanwhile, the follower would need the next
//! snapshot, and so on without end. So the leader keeps the log from that snapshot on, as long as the follower answers
//! and makes progress.

use std::collections::BTreeMap;

use raft::{ProgressState, ProgressTracker};

use crate::engine::NodeId;

/// Election timeouts without progress after which the log is no longer kept for a follower.
const STALLED_TIMEOUTS_MAX: u64 = 60;

#[derive(Clone, Copy, Debug)]
struct LaggingFollower {
    /// The follower has everything through this index.
    index: u64,
    /// Whether it has acknowledged the snapshot.
    has_installed: bool,
    /// Ticks since the follower reached that index.
    stalled_ticks: u64,
    /// Ticks since raft-rs last counted it as active.
    inactive_ticks: u64,
}

/// The followers for which a leader keeps its log.
#[derive(Debug, Default)]
pub struct SnapshotCatchUp {
    peers: BTreeMap<NodeId, LaggingFollower>,
    /// The index that the last compaction would have reached, if it stopped earlier because a follower still needed the
    /// entries.
    deferred_compaction: Option<u64>,
}

impl SnapshotCatchUp {
    /// A snapshot of `index` is being sent to `peer`.
    pub fn record_sent(&mut self, peer: NodeId, index: u64) {
        self.peers.insert(peer, LaggingFollower { index, has_installed: false, stalled_ticks: 0, inactive_ticks: 0 });
    }

    /// A tick has passed. Drops followers that do not answer or make no progress.
    pub fn tick(&mut self, progress: &ProgressTracker, election_ticks: u64) {
        self.peers.retain(|peer, follower| {
            let Some(progress) = progress.get(*peer) else { return false };
            // `matched` cannot grow while the snapshot is sent, so that time does not count. If the transfer itself
            // stalls, the transport ends it.
            follower.stalled_ticks += u64::from(progress.state != ProgressState::Snapshot);
            follower.inactive_ticks += 1;
            follower.has_installed |= progress.matched >= follower.index;
            if progress.matched > follower.index {
                (follower.index, follower.stalled_ticks) = (progress.matched, 0);
            }
            // raft-rs resets `recent_active` in every election timeout.
            if progress.recent_active {
                follower.inactive_ticks = 0;
            }
            follower.inactive_ticks < 2 * election_ticks
                && follower.stalled_ticks < STALLED_TIMEOUTS_MAX * election_ticks
        });
    }

    pub fn clear(&mut self) {
        self.peers.clear();
    }

    /// Whether the last compaction has kept entries for a follower.
    pub fn is_deferring(&self) -> bool {
        self.deferred_compaction.is_some()
    }

    /// Whether the entries that the last compaction kept for followers are no longer needed. Returns true only once.
    pub fn take_resume_compaction(&mut self) -> bool {
        let peers = &self.peers;
        self.deferred_compaction.take_if(|index| peers.values().all(|follower| follower.index >= *index)).is_some()
    }

    /// The index through which the log may be compacted, `index` at most. If that is less than `index`,
    /// `take_resume_compaction` reports when the rest may go.
    pub fn limit_compaction(&mut self, index: u64) -> u64 {
        // Followers that have reached `index` have caught up. A snapshot that is still being sent may be newer too.
        self.peers.retain(|_, follower| follower.index < index || !follower.has_installed);
        let allowed = self.peers.values().map(|follower| follower.index).fold(index, u64::min);
        self.deferred_compaction = (allowed < index).then_some(index);
        allowed
    }
}
