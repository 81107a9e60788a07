//! One budget for the logs of all groups other than the main log (rule P5).
//!
//! Each group takes snapshots by its own thresholds, which small groups never reach. So when their logs together exceed
//! the budget, the node *forces the compaction* of some: first those that free the most for the size of their snapshot.
//! That concerns no peer, so a hibernating group does not wake.
//!
//! Only logs that can be compacted now are counted. A replica that cannot take a snapshot would otherwise use up the
//! budget, and make all others take one for each command. A replica whose application has failed is compacted by a
//! rebuild.
//!
//! While the disk has free space, a log counts only as far as it is larger than its group's snapshot. Otherwise large
//! states would be written again and again for a few entries.
//!
//! Commands can come faster than snapshots are written. Then the longer logs stop growing briefly ([`LogCapacity`]),
//! but only while snapshots succeed: an application that hangs must not stop its groups on the other nodes.
//!
//! The uncounted part of a log is the engine's `log_allowance`: the size of the group's last snapshot, or 0 if the disk
//! is too full for it. A *trail* is the entries that a compaction leaves for followers that lag a little. A *purge*
//! rewrites the log's files, which all groups share, without the compacted entries.

use std::collections::BTreeMap;
use std::time::Duration;

use super::GroupReplica;
use crate::engine::{Engine, GroupId, LogCapacity};
use crate::mutants::{self, Mutant};
use crate::node::{Node, Tuning};

/// How many logs are compacted at the same time. Each snapshot needs a thread.
const AT_ONCE: usize = 32;

/// After this time, a snapshot no longer holds up others. Its application may hang.
const SNAPSHOT_WAIT_MAX: Duration = Duration::from_secs(10);

/// If no log was compacted for this many election timeouts, commands no longer wait.
const STALLED_ELECTION_TIMEOUTS: u32 = 3;

/// Besides its bytes, a snapshot costs about as much as writing this many.
const SNAPSHOT_COST_BYTES: u64 = 16 << 10;

/// This many entries of each log are not counted. Thousands of groups would otherwise spend their time on snapshots.
const FREE_ENTRIES: u64 = 128;

/// The size of logs. Bytes take disk space, and each entry takes memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LogSize {
    bytes: u64,
    entries: u64,
}

impl LogSize {
    /// The budget. Its bytes leave space in the log's files for compacted entries, so that a purge copies little. Its
    /// entries are twice what one group keeps.
    fn budget(tuning: &Tuning) -> Self {
        Self {
            bytes: if tuning.snapshot_bytes == u64::MAX { u64::MAX } else { tuning.log_bytes / 2 },
            entries: tuning.snapshot_entries.saturating_add(tuning.snapshot_trail).saturating_mul(2),
        }
    }

    /// Subtracts `other` from each of the two figures, down to 0.
    fn excess_over(self, other: Self) -> Self {
        Self { bytes: self.bytes.saturating_sub(other.bytes), entries: self.entries.saturating_sub(other.entries) }
    }
}

/// The logs of a node, and which of them are in forced compaction.
#[derive(Default)]
pub(super) struct LogBudget {
    used: LogSize,
    /// The logs to compact, the next one last.
    waiting: Vec<GroupId>,
    /// Whether these keep no trail, because the disk is almost full.
    is_urgent: bool,
    /// The logs that are being compacted, each with the end of its [`SNAPSHOT_WAIT_MAX`].
    running: BTreeMap<GroupId, Duration>,
    /// When failed snapshots are tried again. An engine counts that backoff in ticks, which it lacks while it
    /// hibernates.
    retries: BTreeMap<GroupId, Duration>,
    /// Whether a log was compacted in this round.
    has_progressed: bool,
    /// When a log was last compacted, or none had to be.
    progressed_at: Duration,
    /// The free capacity of the logs that have more than `short_bytes`.
    capacity: LogCapacity,
    short_bytes: u64,
    /// The size of the log's files.
    file_bytes: u64,
    /// See [`Node::spare_disk_bytes`].
    spare_disk_bytes: u64,
}

impl LogBudget {
    /// Whether a log of this size may grow. Short logs always may, because they do not cause the excess.
    pub fn capacity_for(&self, size: LogSize) -> LogCapacity {
        if size.bytes > self.short_bytes { self.capacity } else { LogCapacity::Free }
    }

    /// Sets the backpressure on the longer logs. From 5/4 of the budget (`Tight`), leaders let commands wait. From 6/4
    /// (`Full`), followers also drop entries, which their leaders send again.
    fn update_capacity(&mut self, tuning: &Tuning, groups: usize, now: Duration) {
        if std::mem::take(&mut self.has_progressed) || self.running.is_empty() {
            self.progressed_at = now;
        }
        let quarter = (LogSize::budget(tuning).bytes / 4).max(1);
        self.short_bytes = quarter / groups.max(1) as u64;
        self.capacity = match self.used.bytes / quarter {
            _ if now.saturating_sub(self.progressed_at) > tuning.election_timeout * STALLED_ELECTION_TIMEOUTS => {
                LogCapacity::Free
            }
            ..5 => LogCapacity::Free,
            5 => LogCapacity::Tight,
            6.. => LogCapacity::Full,
        };
    }

    /// Updates what a replica that was just polled adds to `used`, and notes the end of its forced compaction. A log
    /// that cannot be compacted now, or whose group is being removed, adds nothing.
    pub fn recount(&mut self, local: &mut GroupReplica, now: Duration) {
        let engine = &local.replica.engine;
        let mut size = LogSize::default();
        let may_rebuild = local.failure.as_ref().is_some_and(|failure| failure.may_rebuild(now));
        if (engine.can_force_compaction() || may_rebuild) && !local.is_ending() {
            let usage = engine.usage();
            size.bytes = local.load.log_bytes(&usage);
            // Entries count only once the log is larger than the snapshot that would replace them. `truncated` is the
            // index before the log's first entry.
            if size.bytes > usage.snapshot_bytes {
                size.entries = usage.applied.saturating_sub(usage.truncated).saturating_sub(FREE_ENTRIES);
            }
            size.bytes = size.bytes.saturating_sub(engine.log_allowance());
        }
        if !engine.is_forcing_compaction() && !local.failure.as_ref().is_some_and(|failure| failure.is_rebuilding()) {
            self.has_progressed |= self.running.remove(&local.replica.group).is_some();
        }
        let others = self.used.excess_over(std::mem::replace(&mut local.log_size, size));
        self.used = LogSize { bytes: others.bytes + size.bytes, entries: others.entries + size.entries };
    }

    /// A replica was removed.
    pub fn forget(&mut self, local: &GroupReplica) {
        self.used = self.used.excess_over(local.log_size);
        self.running.remove(&local.replica.group);
    }
}

impl GroupReplica {
    /// How many bytes of the log go for each byte that its snapshot costs.
    fn gain(&self) -> f64 {
        let engine = &self.replica.engine;
        (self.log_size.bytes + engine.log_allowance()) as f64
            / (engine.usage().snapshot_bytes + SNAPSHOT_COST_BYTES) as f64
    }
}

impl Node {
    /// Begins the forced compaction of logs, if they exceed the budget.
    pub(in crate::node) fn keep_log_budget(&mut self) {
        if self.groups.replicas.is_empty() || self.closing.has_begun() || mutants::on(Mutant::NoLogBudget) {
            self.groups.logs.capacity = LogCapacity::Free;
            return;
        }
        let tuning = &self.settings.tuning;
        let now = self.now.uptime;
        let logs = &mut self.groups.logs;
        logs.update_capacity(tuning, self.groups.replicas.len(), now);
        let budget = LogSize::budget(tuning);
        if logs.used.excess_over(budget) == LogSize::default() && logs.waiting.is_empty() {
            return;
        }
        let mut free = AT_ONCE.saturating_sub(logs.running.values().filter(|until| now < **until).count());
        if logs.waiting.is_empty() {
            // Choosing looks at all groups, so it frees more than it must.
            let target = LogSize { bytes: budget.bytes / 8 * 7, entries: budget.entries / 8 * 7 };
            let mut excess = logs.used.excess_over(target);
            // A log is chosen if it reduces the remaining excess.
            self.choose_logs(false, |local| {
                let left = excess.excess_over(local.log_size);
                std::mem::replace(&mut excess, left) != left
            });
        }
        let groups = &mut self.groups;
        while free > 0 {
            let Some(group) = groups.logs.waiting.pop() else { break };
            let Some(local) = groups.replicas.get_mut(&group).filter(|it| it.log_size.bytes > 0) else { continue };
            if let Some(failure) = local.failure.as_mut().filter(|failure| failure.is_current()) {
                failure.hasten();
                groups.wake(group);
            } else {
                // The argument says whether the log keeps a trail.
                local.replica.engine.force_compaction(!groups.logs.is_urgent);
            }
            groups.logs.running.insert(group, now + SNAPSHOT_WAIT_MAX);
            groups.due.insert(group);
            free -= 1;
        }
    }

    /// Chooses the logs to compact. `is_chosen` gets those with the highest gain first.
    fn choose_logs(&mut self, is_urgent: bool, mut is_chosen: impl FnMut(&GroupReplica) -> bool) {
        let counted = self.groups.replicas.values().filter(|local| local.log_size.bytes > 0);
        let mut logs = counted.map(|local| (local.gain(), local)).collect::<Vec<_>>();
        logs.sort_by(|one, other| other.0.total_cmp(&one.0));
        logs.retain(|(_, local)| is_chosen(local));
        self.groups.logs.waiting = logs.iter().rev().map(|(_, local)| local.replica.group).collect();
        self.groups.logs.is_urgent = is_urgent;
    }

    /// The log's files have `file_bytes`, and their disk has `free_bytes` left.
    pub fn handle_disk_usage(&mut self, file_bytes: u64, free_bytes: u64) {
        // The next snapshot must fit, even if the whole log has added to the state.
        let spare_bytes = free_bytes.saturating_sub(file_bytes).saturating_sub(self.settings.tuning.log_bytes) / 2;
        (self.groups.logs.file_bytes, self.groups.logs.spare_disk_bytes) = (file_bytes, spare_bytes);
    }

    /// The size of the largest state whose snapshot can be postponed, given the free disk space.
    pub(in crate::node) fn spare_disk_bytes(&self) -> u64 {
        self.groups.logs.spare_disk_bytes
    }

    /// The disk is almost full, or the log is much too long. The main log, and those that are too large for a purge to
    /// copy, take a snapshot and remove all entries before it. Then all others do for which that frees space.
    ///
    /// While the disk has free space, a state is left out if it is larger than all files of the log.
    pub fn handle_disk_shortage(&mut self) {
        let LogBudget { file_bytes, spare_disk_bytes, .. } = self.groups.logs;
        let compact = |engine: &mut Engine| {
            engine.set_spare_disk_bytes(spare_disk_bytes);
            if engine.log_allowance() <= file_bytes {
                // This requests the snapshot, and the removal of the entries before it.
                engine.handle_low_disk_space();
            }
        };
        compact(&mut self.replica.engine);
        let large_bytes = self.settings.tuning.log_bytes / 64;
        let is_large = |local: &GroupReplica| local.load.log_bytes(&local.replica.engine.usage()) >= large_bytes;
        for (group, local) in self.groups.replicas.iter_mut().filter(|(_, local)| is_large(local)) {
            compact(&mut local.replica.engine);
            self.groups.due.insert(*group);
        }
        self.choose_logs(true, |local| local.gain() >= 1.0 && !is_large(local));
    }

    /// A group's snapshot has failed. It is tried again after its backoff, even if the group hibernates meanwhile.
    pub(in crate::node) fn schedule_snapshot_retry(&mut self, group: GroupId) {
        let Some(replica) = self.groups.get(group) else { return };
        let backoff = self.settings.tuning.tick_interval() * replica.engine.snapshot_backoff_ticks();
        self.groups.logs.retries.insert(group, self.now.uptime + backoff);
    }

    /// Ends the backoffs that have expired. Polls the logs that are being compacted, which may wait for their
    /// applications.
    pub(super) fn tick_log_budget(&mut self) {
        let groups = &mut self.groups;
        let now = self.now.uptime;
        groups.due.extend(groups.logs.running.keys());
        let mut retries = std::mem::take(&mut groups.logs.retries);
        retries.retain(|group, at| {
            if *at <= now {
                groups.poll_soon(*group).into_iter().for_each(|replica| replica.engine.end_snapshot_backoff());
            }
            *at > now
        });
        groups.logs.retries = retries;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::tuning::short_timeouts;

    #[test]
    fn p5_long_logs_stop_growing_beyond_the_budget_unless_snapshots_hang() {
        let tuning = Tuning { log_bytes: 8000, snapshot_bytes: 8000, ..short_timeouts() };
        let size = |bytes| LogSize { bytes, entries: 0 };
        let capacity = |used, own, waited_s| {
            let mut logs =
                LogBudget { used: size(used), running: [(2, SNAPSHOT_WAIT_MAX)].into(), ..LogBudget::default() };
            logs.update_capacity(&tuning, 10, Duration::from_secs(waited_s));
            logs.capacity_for(size(own))
        };
        assert_eq!(
            [4999, 5000, 6000].map(|used| capacity(used, 101, 0)),
            [LogCapacity::Free, LogCapacity::Tight, LogCapacity::Full]
        );
        assert_eq!([capacity(6000, 100, 0), capacity(6000, 101, 1)], [LogCapacity::Free; 2]);
    }
}
