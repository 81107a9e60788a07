//! The checkpoints of a closing node: its next run then replays nothing, whatever its code is (rule E1).
//!
//! A *checkpoint* is a snapshot that does not compact the log. It is taken only if a replay would apply a command.

use std::time::Duration;

use crate::engine::{GroupId, Token};
use crate::node::{Node, Replica};

/// The token of the read barriers by which a closing node catches up. No application chooses it, and their answers are
/// dropped.
pub(in crate::node) const CATCH_UP_TOKEN: Token = (1 << 62) - 1;

/// How many groups take a snapshot at the same time. Each needs a thread.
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
    running: Vec<GroupId>,
}

impl LastCheckpoints {
    /// Whether the node may end: the checkpoints that began after the last call have finished, or have run out of time.
    pub fn is_done(&self, now: Duration) -> bool {
        self.is_final && (self.waiting.is_empty() && self.running.is_empty() || now >= self.end_at)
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
        let states = waiting.len() + running.len();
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

    /// Begins the checkpoints that are due. Calls may hang until the deadline, so a first round does not wait for them.
    pub(in crate::node) fn continue_last_checkpoints(&mut self) {
        let Some(mut checkpoints) = self.closing.checkpoints.take() else { return };
        let have_calls_ended = !checkpoints.is_final && self.have_calls_ended();
        if have_calls_ended || checkpoints.begin_at.is_some_and(|at| at <= self.now.uptime) {
            (checkpoints.is_final, checkpoints.begin_at) = (have_calls_ended, None);
            checkpoints.waiting = self.checked_groups(|replica| replica.engine.has_commands_to_replay());
        }
        checkpoints
            .running
            .retain(|group| self.group(*group).is_some_and(|replica| replica.engine.is_taking_snapshot()));
        while checkpoints.running.len() < CONCURRENT_MAX && self.now.uptime < checkpoints.end_at {
            let Some(group) = checkpoints.waiting.pop() else { break };
            if let Some(engine) = self.engine_of(group) {
                // The engine may find that it needs no snapshot, and then takes no slot.
                engine.handle_checkpoint();
                checkpoints.running.extend(engine.is_taking_snapshot().then_some(group));
            }
        }
        self.closing.checkpoints = Some(checkpoints);
    }
}
