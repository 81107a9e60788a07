//! The checkpoints of a closing node: its next run then replays nothing, whatever its code is (rule E1).
//!
//! A *checkpoint* is a snapshot that does not compact the log. It is taken only if a replay would apply a command.
//! Otherwise the existing snapshot is verified, and replaced if it is damaged (rule D11).

use std::time::Duration;

use crate::engine::{GroupId, Token};
use crate::node::{Node, Replica};

/// The token of the read barriers by which a closing node catches up. No application chooses it, and their answers are
/// dropped.
pub(in crate::node) const CATCH_UP_TOKEN: Token = (1 << 62) - 1;

/// How many groups take or verify a snapshot at the same time. Each needs a thread.
const CONCURRENT_MAX: usize = 32;

/// The progress of the checkpoints.
#[derive(Default)]
pub(in crate::node) struct LastCheckpoints {
    /// When they begin although calls are still pending; `None` once they have begun.
    begin_at: Option<Duration>,
    /// When the node gives up on them, so that it has time left to end.
    end_at: Duration,
    /// Whether they have begun after the last call had ended.
    is_final: bool,
    waiting: Vec<GroupId>,
    /// The groups that take no checkpoint, and have yet to verify their snapshots.
    unverified: Vec<GroupId>,
    running: Vec<GroupId>,
}

impl LastCheckpoints {
    /// Whether the node may end: the checkpoints that began after the last call have finished, or have run out of time.
    pub fn is_done(&self, now: Duration) -> bool {
        let has_finished = self.waiting.is_empty() && self.unverified.is_empty() && self.running.is_empty();
        self.is_final && (has_finished || now >= self.end_at)
    }
}

impl Node {
    /// Whether the application of a group takes a checkpoint when it closes (rule E1), and checks that a replay
    /// reproduces its state (rule E2). One that is durable by itself replays nothing.
    pub(in crate::node) fn checks_replays(&self, replica: &Replica) -> bool {
        self.settings.checks_replays && !(self.settings.has_durable_state && replica.group == self.replica.group)
    }

    /// The node begins to close, and has `drain` for that. Call this before its groups are woken: one that hibernates
    /// has all entries, or no leader to get them from.
    pub(super) fn prepare_last_checkpoints(&mut self, drain: Duration) {
        if !self.settings.checks_replays || drain.is_zero() || self.closing.has_begun() {
            return;
        }
        let timeout = (drain / 4).min(self.settings.tuning.election_timeout);
        let deadline_ns = self.now.clock.boottime_ns.saturating_add(timeout.as_nanos().try_into().unwrap_or(u64::MAX));
        let is_awake = |group: &GroupId| self.is_group_awake(*group);
        for group in self.checked_groups(|_| true).into_iter().filter(is_awake).collect::<Vec<_>>() {
            if let Some(engine) = self.engine_of(group) {
                // A follower fetches the committed entries that it lacks, or its next build would apply them. A leader
                // waits for its followers instead.
                engine.catch_up_before_closing(CATCH_UP_TOKEN, deadline_ns);
            }
        }
        let begin_at = Some(self.now.uptime.saturating_add(drain / 2));
        let end_at = self.now.uptime.saturating_add(drain - drain / 10);
        self.closing.checkpoints = Some(LastCheckpoints { begin_at, end_at, ..LastCheckpoints::default() });
    }

    /// Warns if the node ends before its checkpoints do.
    pub(in crate::node) fn warn_of_missing_checkpoints(&self) {
        let Some(LastCheckpoints { waiting, running, .. }) = &self.closing.checkpoints else { return };
        let is_taking =
            |group: &&GroupId| self.group(**group).is_some_and(|replica| replica.engine.is_taking_snapshot());
        let states = waiting.len() + running.iter().filter(is_taking).count();
        if states > 0 {
            tracing::warn!(
                node = self.id,
                states,
                "this node closes before {states} of its states have a snapshot: its next start replays their \
                 commands, and fails if changed code gives a different result. Raise Config.close_timeout"
            );
        }
    }

    /// The groups whose replays are checked. The main log comes last.
    fn checked_groups(&self, is_wanted: impl Fn(&Replica) -> bool) -> Vec<GroupId> {
        self.replicas().filter(|it| self.checks_replays(it) && is_wanted(it)).map(|replica| replica.group).collect()
    }

    /// The groups whose next start will begin with the snapshot that they have now.
    fn groups_to_verify(&self) -> Vec<GroupId> {
        let takes_checkpoint = |replica: &Replica| {
            let engine = &replica.engine;
            self.checks_replays(replica) && engine.has_commands_to_replay() && engine.snapshot_backoff_ticks() == 0
        };
        let replicas = self.replicas().filter(|replica| replica.engine.can_replace_snapshot());
        replicas.filter(|replica| !takes_checkpoint(replica)).map(|replica| replica.group).collect()
    }

    /// Begins the checkpoints that are due. Calls may hang until the deadline, so a first round does not wait for them.
    pub(in crate::node) fn continue_last_checkpoints(&mut self) {
        let Some(mut checkpoints) = self.closing.checkpoints.take() else { return };
        let have_calls_ended = !checkpoints.is_final && self.have_calls_ended();
        if have_calls_ended || checkpoints.begin_at.is_some_and(|at| at <= self.now.uptime) {
            if checkpoints.begin_at.take().is_some() {
                checkpoints.unverified = self.groups_to_verify();
            }
            checkpoints.is_final = have_calls_ended;
            checkpoints.waiting = self.checked_groups(|replica| replica.engine.has_commands_to_replay());
        }
        let is_busy = |replica: &Replica| replica.engine.is_taking_snapshot() || replica.engine.is_verifying_snapshot();
        checkpoints.running.retain(|group| self.group(*group).is_some_and(is_busy));
        while checkpoints.running.len() < CONCURRENT_MAX && self.now.uptime < checkpoints.end_at {
            let Some(group) = checkpoints.waiting.pop() else { break };
            if let Some(engine) = self.engine_of(group) {
                // The engine may find that it needs no snapshot, and then takes no slot.
                engine.handle_checkpoint();
                checkpoints.running.extend(engine.is_taking_snapshot().then_some(group));
            }
        }
        while checkpoints.running.len() < CONCURRENT_MAX && self.now.uptime < checkpoints.end_at {
            let Some(group) = checkpoints.unverified.pop() else { break };
            if let Some(engine) = self.engine_without_waking(group) {
                engine.verify_snapshot_before_closing();
                checkpoints.running.push(group);
            }
        }
        self.closing.checkpoints = Some(checkpoints);
    }
}
