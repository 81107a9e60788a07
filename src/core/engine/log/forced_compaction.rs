//! Forced compaction: compacts the log before the group's own thresholds would, because the node's logs together are
//! too long (rule P5).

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

    /// Sets the size of the largest state for which the disk has enough free space to postpone a snapshot.
    pub fn set_spare_disk_bytes(&mut self, bytes: u64) {
        self.snapshots.spare_disk_bytes = bytes;
    }

    /// How many bytes of the log are not worth a snapshot, because that would be larger.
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
    /// `keeps_trail`, up to a quarter of them stay.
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

    /// The time of [`Self::snapshot_backoff_ticks`] has passed, with or without ticks.
    pub fn end_snapshot_backoff(&mut self) {
        self.snapshots.end_backoff();
    }

    /// Compacts the log if the snapshot that it names is new enough, and the application has reached it (rule C1).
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
