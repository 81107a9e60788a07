//! What a node does for a replica whose application has failed (rule G9): it hands the leadership over, and *rebuilds*
//! the state. A rebuild is a repair that the node orders itself (rule E3). It replaces the log by a healthy replica's
//! snapshot, which lies beyond the entry that has failed here. Then a new application can use the group.
//!
//! A *turn* is a slot in which a hibernating group may wake. `turns.request_at` queues the group for one at the given
//! time.

use std::time::Duration;

use crate::app_channel::{Completion, DRIVER_TOKEN};
use crate::engine::{CallEnd, GroupId, NodeId, Reader, Token};
use crate::mutants::{self, Mutant};
use crate::node::Node;
use crate::node::membership::OWN;

/// The token of rebuilds.
pub(in crate::node) const REBUILD_TOKEN: Token = DRIVER_TOKEN | 1 << 57;

/// The backoff between a failure and its rebuild, unless the log must be compacted earlier. It doubles if the new
/// application fails too, because each rebuild sends the whole state.
const BACKOFF_MIN: Duration = Duration::from_secs(10);
const BACKOFF_MAX: Duration = Duration::from_secs(600);

/// How long a rebuild may take. This doubles with each attempt, so that a state of any size arrives in the end.
const REBUILD_ELECTION_TIMEOUTS: u32 = 10;

/// The last failure of a replica's application.
pub(super) struct Failure {
    /// False once there is a new application, or the replica has moved away.
    is_current: bool,
    /// Whether the application supports snapshots.
    can_rebuild: bool,
    at: Duration,
    backoff: Duration,
    /// When to rebuild although the log is short; `None` if that cannot help.
    rebuild_at: Option<Duration>,
    is_rebuilding: bool,
    /// The attempts that have failed in a row, and the earliest time of the next one.
    attempts: u32,
    retry_at: Duration,
    /// The term in which this replica leads, and when it hands over.
    handover: Option<(u64, Duration)>,
}

impl Failure {
    pub fn is_current(&self) -> bool {
        self.is_current
    }

    pub fn is_rebuilding(&self) -> bool {
        self.is_current && self.is_rebuilding
    }

    /// Whether a rebuild could begin.
    pub fn may_rebuild(&self, now: Duration) -> bool {
        self.is_current && self.can_rebuild && !self.is_rebuilding && now >= self.retry_at
    }

    /// Makes the rebuild due, because the node's logs exceed their budget (rule P5).
    pub fn hasten(&mut self) {
        self.rebuild_at = Some(Duration::ZERO);
    }

    /// `time`, doubled for each failed attempt.
    fn grown(&self, time: Duration) -> Duration {
        time.saturating_mul(1 << self.attempts.min(10))
    }
}

impl Node {
    /// Records that the application of a group has failed, and schedules the rebuild. Call this before the application
    /// is closed.
    pub(in crate::node) fn begin_failure(&mut self, group: GroupId) {
        let now = self.now.uptime;
        if self.groups.is_in_use(group) != Some(true) {
            return;
        }
        let Some(local) = self.groups.replicas.get_mut(&group) else { return };
        let engine = &mut local.replica.engine;
        engine.set_application_failed(true);
        let recent = local.failure.as_ref().filter(|last| now < last.at + 2 * BACKOFF_MAX);
        let backoff = recent.map_or(BACKOFF_MIN, |last| (2 * last.backoff).min(BACKOFF_MAX));
        // `stop` is the stored record of why the application has stopped. A replay that fails its check shows edited
        // code, and the operator chooses the fix (rule E2).
        let is_by_check = engine.replay_record().stop.as_ref().is_some_and(|stop| stop.is_check);
        local.failure = Some(Box::new(Failure {
            is_current: true,
            can_rebuild: engine.are_snapshots_possible() && !mutants::on(Mutant::NeverRebuild),
            at: now,
            backoff,
            rebuild_at: (!is_by_check).then_some(now + backoff),
            is_rebuilding: false,
            attempts: 0,
            retry_at: now,
            handover: None,
        }));
        self.groups.turns.request_at(now + backoff, group);
    }

    /// Ends the failure, because the group has a new application or its replica has moved away. The record stays, so
    /// that the backoff grows if the next application fails too.
    pub(in crate::node) fn end_failure(&mut self, group: GroupId) {
        let Some(local) = self.groups.replicas.get_mut(&group) else { return };
        if let Some(failure) = &mut local.failure {
            failure.is_current = false;
            local.replica.failure_cause = None;
            local.replica.engine.set_application_failed(false);
        }
    }

    /// Says that the state of a group has failed on this node, and why; `None` if it has not.
    pub(in crate::node) fn describe_failure(&self, group: GroupId) -> Option<String> {
        let local = self.groups.replicas.get(&group).filter(|local| local.has_failed())?;
        let cause = local.replica.failure_cause.as_ref().map_or_else(String::new, |cause| format!(" ({cause})"));
        Some(format!(
            "its state has failed on node {}{cause}: that node's log has the error and the recovery steps",
            self.id
        ))
    }

    /// Begins the rebuild of a failed replica, if one is due. Call this when its turn begins, and after each poll
    /// while it is awake.
    pub(super) fn rebuild_if_due(&mut self, group: GroupId) {
        let now = self.now.uptime;
        let timeout = self.settings.tuning.election_timeout;
        let Some(local) = self.groups.replicas.get_mut(&group).filter(|it| it.has_failed() && !it.is_ending()) else {
            return;
        };
        let Some(failure) = &mut local.failure else { return };
        let engine = &mut local.replica.engine;
        // Without an application there are no snapshots, so only a rebuild can compact a log that has grown too long.
        let is_due = failure.rebuild_at.is_some_and(|at| now >= at) || engine.needs_compaction();
        if !failure.may_rebuild(now) || !is_due || self.closing.has_begun() {
            return;
        }
        // The leader comes first: a failed one hands over.
        let conf = engine.sorted_conf_state();
        let mut sources = [conf.voters, conf.learners].concat();
        sources.retain(|id| engine.is_healthy_peer(*id));
        sources.sort_by_key(|id| Some(*id) != engine.leader().0);
        // Each failed attempt moves on to the next source. There is none only if no peer is healthy.
        let Some(source) = sources.iter().cycle().nth(failure.attempts as usize) else {
            failure.retry_at = now + BACKOFF_MIN;
            return self.groups.turns.request_at(failure.retry_at, group);
        };
        let time_ns = u64::try_from(failure.grown(timeout * REBUILD_ELECTION_TIMEOUTS).as_nanos()).unwrap_or(u64::MAX);
        let deadline_ns = self.now.clock.boottime_ns.saturating_add(time_ns);
        failure.is_rebuilding = true;
        // `None` means that this node's own replica is repaired.
        engine.handle_repair(Reader { token: REBUILD_TOKEN, deadline_ns }, None, *source);
        self.groups.wake(group);
    }

    /// A rebuild has ended. `CallEnd::Snapshot` means that it has succeeded. After any other end, it is retried with a
    /// backoff.
    pub(in crate::node) fn finish_rebuild(&mut self, group: GroupId, end: &CallEnd) {
        let node = self.id;
        let now = self.now.uptime;
        let failure = self.groups.replicas.get_mut(&group).and_then(|local| local.failure.as_mut());
        let Some(failure) = failure.filter(|failure| failure.is_current) else { return };
        failure.is_rebuilding = false;
        if let CallEnd::Snapshot(index) = *end {
            (failure.attempts, failure.rebuild_at) = (0, None);
            failure.retry_at = now + self.settings.tuning.election_timeout;
            self.groups.turns.request_at(failure.retry_at, group);
            tracing::info!(
                node,
                group,
                index,
                "the failed replica of group {group} was rebuilt from a healthy replica"
            );
            return self.deliver(Completion::GroupRebuilt { group });
        }
        failure.retry_at = now + failure.grown(self.settings.tuning.election_timeout).min(BACKOFF_MAX);
        failure.attempts = failure.attempts.saturating_add(1);
        self.groups.turns.request_at(failure.retry_at, group);
    }
}

impl super::GroupReplica {
    /// Hands the leadership of a failed replica to a healthy voter. Returns whether there is one: the leader must not
    /// hibernate then. It first waits for `delay`, in which followers that have failed too report that.
    pub(super) fn hand_over_if_failed(&mut self, now: Duration, delay: Duration, deadline_ns: u64) -> bool {
        let Some(failure) = self.failure.as_mut().filter(|failure| failure.is_current) else { return false };
        let engine = &mut self.replica.engine;
        let mut healthy: Vec<NodeId> = engine.sorted_conf_state().voters;
        healthy.retain(|id| engine.is_healthy_peer(*id));
        let Some(successor) = crate::engine::preferred_leader(self.replica.group, &healthy) else { return false };
        let (_, term) = engine.leader();
        failure.handover.take_if(|(of_term, _)| *of_term != term);
        if now >= failure.handover.get_or_insert((term, now + delay)).1 {
            self.replica.internal_calls.begin(now);
            engine.handle_transfer(OWN, Some(successor), deadline_ns);
        }
        true
    }
}
