//! Keeps the entries that an absent or slow member lacks, while they are smaller than the state (rule P6).
//!
//! Snapshots are taken as usual, and only the compaction is deferred. So a healthy cluster keeps no extra entries.
//! Followers keep them too, because any of them may lead when the member returns. Groups other than the main log keep
//! none: their logs share one budget (rule P5).
//!
//! The *trail* is the last entries before a snapshot, which an ordinary compaction keeps in any case.

use std::collections::BTreeMap;

use raft::StateRole;

use crate::engine::{Engine, MAIN_LOG, NodeId};

/// A follower cannot see a member catch up, and allows this many election timeouts for that.
const CATCH_UP_TIMEOUTS: usize = 30;

#[derive(Debug, Default)]
pub(in crate::engine) struct MissedEntries {
    positions: BTreeMap<NodeId, Position>,
    deferral: Option<Deferral>,
    /// The size of a durable state, which its metadata snapshot does not show. If the application has not reported it,
    /// the state counts as large.
    durable_state_bytes: Option<u64>,
}

/// The end of another member's log. Only a leader knows it. Others assume that a connected member keeps up.
#[derive(Clone, Copy, Debug)]
struct Position {
    index: u64,
    /// For how long the member has been connected while there was a leader; `usize::MAX` once it keeps up.
    present_ticks: usize,
}

impl Position {
    /// Whether the member may lack entries through `target`, and has those through `floor`. A follower notices an
    /// absence late, so `index` may be too high by about a `trail`.
    fn may_lack(self, floor: u64, target: u64, trail: u64) -> bool {
        let margin = if self.present_ticks == 0 { trail } else { 0 };
        self.index >= floor && self.index.saturating_sub(margin) < target
    }
}

/// A compaction that has stopped early for `member`.
#[derive(Clone, Copy, Debug)]
struct Deferral {
    member: NodeId,
    /// Where it would have stopped otherwise.
    target: u64,
    /// The applied index and bytes beyond which the kept entries exceed a limit.
    index_max: u64,
    applied_bytes_max: u64,
}

impl MissedEntries {
    pub fn end_deferral(&mut self) {
        self.deferral = None;
    }
}

impl Engine {
    /// The application takes a metadata snapshot of a state of this size. Such a snapshot lacks the state, so its own
    /// size says nothing about what a member would have to download.
    pub fn handle_durable_state_size(&mut self, bytes: u64) {
        self.missed.durable_state_bytes = Some(bytes);
    }

    /// The index that a member must have, for entries to be kept for it. A member below it may have missed a skipped
    /// entry, a failed upgrade or a repair, and needs a snapshot. The engine sets it at its start, so `u64::MAX`, which
    /// would keep nothing, is only a safe default.
    pub(in crate::engine) fn catch_up_floor(&self) -> u64 {
        self.replay.catch_up_floor.unwrap_or(u64::MAX)
    }

    /// Raises the floor to `index` durably, and stops sending retained entries to members below it.
    pub(in crate::engine) fn raise_catch_up_floor(&mut self, index: u64) {
        if index > self.catch_up_floor() {
            self.replay.catch_up_floor = Some(index);
            self.store_replay_record();
            self.allow_resending();
        }
    }

    /// Updates the estimate of where each other member's log ends. Call this with each tick.
    pub(in crate::engine) fn update_member_positions(&mut self) {
        // Only the main log keeps missed entries, and a limit of 0 entries switches that off.
        if self.group() != MAIN_LOG || self.snapshots.policy.catch_up_entries == 0 {
            return;
        }
        let raft = &self.raw.raft;
        let positions = &mut self.missed.positions;
        let trail_start = self.snapshots.newest_index().saturating_sub(self.snapshots.policy.trail);
        // A member whose log ends in this range needs entries that an ordinary compaction would remove.
        let kept = raft.store().truncated_index()..trail_start;
        positions.retain(|id, _| raft.prs().get(*id).is_some());
        for (id, progress) in raft.prs().iter().filter(|(id, _)| **id != self.id) {
            // A member that was absent at this node's start may lack any entry.
            let position = positions.entry(*id).or_insert(Position { index: kept.start, present_ticks: 0 });
            let is_present = self.peers.connected.contains(id) && raft.leader_id != raft::INVALID_ID;
            position.present_ticks = if is_present { position.present_ticks.saturating_add(1) } else { 0 };
            let is_catching_up = kept.contains(&position.index)
                && position.present_ticks / CATCH_UP_TIMEOUTS < self.settings.election_ticks;
            match raft.state {
                // A new leader has had no answer from this member yet, so the earlier estimate stays.
                StateRole::Leader if progress.matched == 0 => {}
                StateRole::Leader => position.index = progress.matched,
                _ if is_present && !is_catching_up => {
                    *position = Position { index: self.applier.state.index, present_ticks: usize::MAX }
                }
                _ => {}
            }
        }
    }

    /// The index through which the log may be compacted, `target` at most. It is lower if a member lacks entries that
    /// fit within the limits, and the deferral is then recorded.
    pub(in crate::engine) fn keep_missed_entries(&mut self, target: u64) -> u64 {
        self.update_member_positions();
        let log = self.raw.store();
        let policy = self.snapshots.policy;
        let applied = self.applied();
        let state_bytes = match self.snapshots.is_metadata_snapshot {
            true => self.missed.durable_state_bytes.unwrap_or(u64::MAX),
            false => self.snapshots.bytes(),
        };
        // Entries that are larger than the state are not worth keeping: the member gets a snapshot sooner.
        let bytes_max = state_bytes.min(policy.bytes).min(policy.log_bytes);
        let lowest = log.truncated_index().max(self.catch_up_floor());
        let lagging =
            self.missed.positions.iter().filter(|(_, position)| position.may_lack(lowest, target, policy.trail));
        let within_limits = lagging.filter_map(|(member, position)| {
            // The deferral that keeps the entries after `begin`; `None` if they exceed a limit already.
            let keep_after = |begin: u64| {
                let index_max = Some(begin.saturating_add(policy.catch_up_entries)).filter(|max| applied <= *max)?;
                let spare_bytes = bytes_max.checked_sub(log.bytes(begin + 1, applied + 1))?;
                let applied_bytes_max = self.applier.applied_bytes.saturating_add(spare_bytes);
                Some((begin, Deferral { member: *member, target, index_max, applied_bytes_max }))
            };
            // The margin of `may_lack` stays too if the limits allow it.
            keep_after(position.index.saturating_sub(policy.trail).max(lowest)).or_else(|| keep_after(position.index))
        });
        let (begin, deferral) =
            within_limits.filter(|(begin, _)| *begin < target).min_by_key(|(begin, _)| *begin).unzip();
        self.missed.deferral = deferral;
        begin.unwrap_or(target)
    }

    /// Whether the kept entries are no longer needed, or exceed a limit. Returns true only once.
    pub(in crate::engine) fn take_ended_deferral(&mut self) -> bool {
        let floor = self.catch_up_floor();
        let trail = self.snapshots.policy.trail;
        let MissedEntries { positions, deferral, .. } = &mut self.missed;
        let applier = &self.applier;
        let has_ended = |it: &mut Deferral| {
            positions.get(&it.member).is_none_or(|position| !position.may_lack(floor, it.target, trail))
                || applier.state.index > it.index_max
                || applier.applied_bytes > it.applied_bytes_max
        };
        deferral.take_if(has_ended).is_some()
    }
}
