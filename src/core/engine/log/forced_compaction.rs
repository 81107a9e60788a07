//! Forced compaction: compacts the log before the group's own thresholds would, because the node's logs together are
//! too long (rule P5).
//!
//! The *trail* is the last entries before a snapshot, which a compaction usually keeps for followers that lag.
//! `snapshots.forced_through` is the index through which the node wants the log compacted.

use crate::engine::Engine;

/// Whether a log may grow. It does not while commands come faster than the node's snapshots compact its logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogCapacity {
    /// It may.
    #[default]
    Free,
    /// A leader lets commands wait.
    Tight,
    /// A follower also drops entries, as if the network had lost them. Its leader sends them again.
    Full,
}

impl Engine {
    /// Sets whether the log may grow.
    pub fn set_log_capacity(&mut self, capacity: LogCapacity) {
        self.writes.capacity = capacity;
    }

    /// Whether this replica drops its leader's appends for now.
    pub fn is_log_full(&self) -> bool {
        self.writes.capacity == LogCapacity::Full
    }

    /// Sets the size of the largest state for which the disk has enough free space to postpone a snapshot. A larger
    /// state gets no `log_allowance`.
    pub fn set_spare_disk_bytes(&mut self, bytes: u64) {
        self.snapshots.spare_disk_bytes = bytes;
    }

    /// How many bytes of the log are not worth a snapshot, because that would be larger. This is the size of the newest
    /// snapshot; 0 without one, or if it exceeds the value of `set_spare_disk_bytes`.
    pub fn log_allowance(&self) -> u64 {
        self.snapshots.log_allowance()
    }

    /// Whether [`Self::force_compaction`] can begin now: snapshots work, none is in progress, and no follower that has
    /// got one still needs the log.
    pub fn can_force_compaction(&self) -> bool {
        let snapshots = &self.snapshots;
        let is_last_request_met = snapshots.forced_through <= self.raw.store().truncated_index();
        snapshots.may_attempt() && is_last_request_met && !snapshots.is_busy() && !snapshots.catch_up.is_deferring()
    }

    /// Removes the applied entries from the log, after a snapshot unless the newest one contains them. If the log
    /// `keeps_trail`, up to a quarter of them stay. This only records the request, which later polls carry out.
    pub fn force_compaction(&mut self, keeps_trail: bool) {
        let entries = self.applied().saturating_sub(self.raw.store().truncated_index());
        let trail = if keeps_trail { self.snapshots.policy.trail.min(entries / 4) } else { 0 };
        (self.snapshots.forced_through, self.snapshots.is_forcing_compaction) = (self.applied() - trail, true);
    }

    /// Whether [`Self::force_compaction`] waits for the application, or for its snapshot.
    pub fn is_forcing_compaction(&self) -> bool {
        self.snapshots.is_forcing_compaction && self.snapshots.may_attempt()
    }

    /// Ticks until a failed snapshot is tried again.
    pub fn snapshot_backoff_ticks(&self) -> u32 {
        self.snapshots.backoff_ticks()
    }

    /// Allows the next attempt at a snapshot. Call this once the time of [`Self::snapshot_backoff_ticks`] has passed,
    /// with or without ticks.
    pub fn end_snapshot_backoff(&mut self) {
        self.snapshots.end_backoff();
    }

    /// Carries out a forced compaction without a new snapshot, if the one that the log names is new enough, and the
    /// application has reached it (rule C1).
    pub(in crate::engine) fn compact_to_recorded_snapshot(&mut self) {
        let snapshots = &self.snapshots;
        if !snapshots.is_forcing_compaction || snapshots.is_busy() {
            return;
        }
        let usable = snapshots.forced_through..=self.applier.queue.applied;
        if let Some(name) = snapshots.recorded.filter(|name| usable.contains(&name.index)) {
            self.compact_up_to(name);
        }
    }
}
