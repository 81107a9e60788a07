//! The progress watchdog: detects a *stalled* application, reports it, and moves leadership away from it (rule H4).
//!
//! Consensus does not depend on the application, so the node of a stalled one keeps voting and storing. An application
//! always has work pending, at least the timer of its next heartbeat. It makes progress by a heartbeat, or by beginning
//! or ending work that the driver has sent. The latter matters in a long batch, during which no timer runs.
//!
//! All groups share one event loop, so the node watches it once for all of them. Time counts in ticks, which stand still
//! while the whole process is suspended.
//!
//! During a `Pause`, entries wait for the application's database while the event loop keeps running: for a checkpoint,
//! or for a slow write in a thread.

use std::collections::BTreeMap;
use std::time::Duration;

use super::stall_advice::{advice_for, describe_migration};
use crate::app_channel::{ActivitySample, Pause, Work};
use crate::engine::NodeId;
use crate::engine::apply::replay_record::Stop;
use crate::ids::{GroupId, MAIN_LOG};
use crate::messages::MigrationReport;
use crate::messages::wire::printable;
use crate::mutants::{self, Mutant};
use crate::node::groups::status::health::label;
use crate::node::{Node, Routes};

/// An application is stalled after this many election timeouts without progress, and at least as many seconds.
const STALL_PERIODS: u32 = 10;

/// The longest time between two heartbeats of an application.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// A log event with this field must be written without the application's event loop.
pub const BYPASSES_LOOP: &str = "bypasses_loop";

/// What a node knows about the progress of its own application, and about the stalls of its peers.
#[derive(Default)]
pub(in crate::node) struct ProgressWatchdog {
    /// What the application was running at the start of this round.
    pub activity: ActivitySample,
    /// The application's last report on its migrations; `None` unless its state machine is a `Database`.
    pub migrations: Option<MigrationReport>,
    /// The tick of its last progress; `None` before the first.
    progress_tick: Option<u64>,
    /// The tick at which the current [`Pause`] began. Heartbeats continue meanwhile, although no entry is applied.
    pause_tick: Option<u64>,
    pace: Pace,
    /// The stalled members, which may include this node, with a description of what each is running.
    members: BTreeMap<NodeId, String>,
    /// While this node is stalled: the peers that report that they keep up, and do not count as hung.
    peers_keeping_up: Vec<NodeId>,
}

impl ProgressWatchdog {
    /// What this member is running, if it is stalled.
    pub fn of(&self, member: NodeId) -> Option<&String> {
        self.members.get(&member)
    }

    fn advice_for(&self, work: &str) -> &'static str {
        advice_for(work, self.migrations.is_some())
    }

    fn describe_entry(&self, index: u64, group: GroupId) -> String {
        let migration = match &self.migrations {
            Some(migrations) if group == MAIN_LOG => describe_migration(migrations, index),
            _ => None,
        };
        migration.unwrap_or_else(|| format!("entry {index}"))
    }

    pub fn members(&self) -> Vec<NodeId> {
        self.members.keys().copied().collect()
    }

    /// Whether this node's application keeps up with the main log. `None` unless some member is stalled, so that a busy
    /// cluster sends no reports about it.
    pub fn keeps_up(&self) -> Option<bool> {
        (!self.members.is_empty()).then_some(self.pace.keeps_up)
    }
}

const CHECKPOINT: &str = "a checkpoint of its database, or a wait for file descriptors";

fn describe_stall(member: NodeId, work: &str) -> String {
    format!("the application of node {member} is stalled in {work}")
}

/// Measures whether the application applies entries soon after their commit.
#[derive(Default)]
struct Pace {
    /// The commit index that the application has to reach next, and the tick at which it was read.
    target: u64,
    target_tick: u64,
    keeps_up: bool,
}

impl Pace {
    /// The application keeps up if it reaches each target within `ticks_max`. The current commit index then becomes the
    /// next target.
    fn tick(&mut self, tick: u64, committed: u64, applied: u64, ticks_max: u64) {
        let is_in_time = tick - self.target_tick <= ticks_max;
        if applied >= self.target {
            *self = Self { target: committed, target_tick: tick, keeps_up: is_in_time };
        } else {
            self.keeps_up &= is_in_time;
        }
    }
}

impl Node {
    /// Takes a new reading of what the application is running.
    pub fn handle_activity(&mut self, activity: ActivitySample) {
        if activity.pause != self.progress_watchdog.activity.pause {
            self.progress_watchdog.pause_tick = activity.pause.map(|_| self.ticks());
        }
        if std::mem::replace(&mut self.progress_watchdog.activity, activity).progress != activity.progress {
            self.note_application_progress();
        }
    }

    pub(super) fn note_application_progress(&mut self) {
        self.progress_watchdog.progress_tick = Some(self.ticks());
    }

    /// Names each stalled member; `None` if there is none.
    pub(in crate::node) fn describe_stalls(&self) -> Option<String> {
        let mut by_advice = BTreeMap::<&str, Vec<String>>::new();
        for (id, work) in &self.impairments.stalled {
            by_advice.entry(self.progress_watchdog.advice_for(work)).or_default().push(describe_stall(*id, work));
        }
        let parts = by_advice.iter().map(|(advice, stalls)| format!("{}: {advice}", stalls.join("; ")));
        (!by_advice.is_empty()).then(|| parts.collect::<Vec<_>>().join("; "))
    }

    /// The unit in which stalls are measured: an election timeout, and at least a second.
    fn stall_period(&self) -> Duration {
        self.settings.tuning.election_timeout.max(Duration::from_secs(1))
    }

    fn ticks_in(&self, duration: Duration) -> u64 {
        duration.div_duration_f64(self.settings.tuning.tick_interval()).ceil() as u64
    }

    /// Whether entries have waited too long in a pause. Only the event loop can end one. So the pause counts until the
    /// loop's last progress, and is not blamed for other code that blocks the loop.
    fn is_pause_stalled(&self) -> bool {
        let Some(pause_tick) = self.progress_watchdog.pause_tick else { return false };
        let Some(progress_tick) = self.progress_watchdog.progress_tick else { return false };
        progress_tick.saturating_sub(pause_tick) > self.ticks_in(self.stall_period() * STALL_PERIODS)
    }

    /// Whether the event loop has made no progress for too long. False before its first progress.
    fn is_application_stalled(&self) -> bool {
        let mut limit = self.stall_period() * STALL_PERIODS;
        if !self.progress_watchdog.activity.work.is_from_driver() {
            // This code may have begun just before the next heartbeat was due.
            limit += HEARTBEAT_INTERVAL;
        }
        self.progress_watchdog.progress_tick.is_some_and(|tick| self.ticks() - tick > self.ticks_in(limit))
    }

    /// The work in which this node's application is stalled, on its event loop or in a thread, with its group.
    fn stalled_work(&self) -> Option<(Work, GroupId)> {
        let ActivitySample { work, group, pause, .. } = self.progress_watchdog.activity;
        match pause {
            _ if self.is_application_stalled() => Some((work, group)),
            Some(Pause::SlowWrite(index)) if self.is_pause_stalled() => Some((Work::entry(index), MAIN_LOG)),
            _ => None,
        }
    }

    /// Updates which members are stalled, from this node's application and the peers' reports.
    pub(in crate::node) fn tick_progress_watchdog(&mut self) {
        if self.closing.has_begun() {
            return;
        }
        let reported_pace = self.progress_watchdog.keeps_up();
        let committed = self.replica.engine.committed();
        let applied = self.replica.application_applied;
        self.progress_watchdog.pace.tick(self.ticks(), committed, applied, self.ticks_in(self.stall_period()));

        let own = self.stalled_work().map(|(work, group)| (self.id, self.describe_work(work, group)));
        let own = own.or_else(|| self.is_pause_stalled().then(|| (self.id, CHECKPOINT.to_owned())));
        let of_peers = self.groups.status_reports.stalled_peers().map(|(id, work)| (id, printable(work)));
        let members = of_peers.chain(own).collect::<BTreeMap<_, _>>();
        if members != self.progress_watchdog.members {
            self.set_stalled_members(members);
        }
        if self.progress_watchdog.keeps_up() != reported_pace {
            self.groups.status_reports.request();
        }
        self.wake_groups_for_successors();
    }

    /// Describes stalled work for operators. Peers get this text, and parse it to choose their advice.
    fn describe_work(&self, work: Work, group: GroupId) -> String {
        let running = match work {
            Work::Other => return "other code on its event loop".to_owned(),
            Work::Entries { first, last } if first == last => self.progress_watchdog.describe_entry(first, group),
            Work::Entries { first, last } => format!("one of the entries {first} to {last}"),
            Work::Upgrade(index) => format!("the upgrade at entry {index}"),
            Work::ClientQuery(_) | Work::WatchedQuery(_) | Work::LocalQuery => "a query".to_owned(),
            Work::Snapshot => "snapshot()".to_owned(),
            Work::Restore => "restore()".to_owned(),
        };
        match self.replica.engine.groups().get(group) {
            Some(group) => format!("{running} of group {}", label(group)),
            None => running,
        }
    }

    /// Logs the stalls that have begun or ended, and passes the new set to all engines and to the next report.
    fn set_stalled_members(&mut self, members: BTreeMap<NodeId, String>) {
        let me = self.id;
        let before = std::mem::replace(&mut self.progress_watchdog.members, members.clone());
        for (&peer, work) in members.iter().filter(|(id, _)| !before.contains_key(id)) {
            let message = format!("{}: {}", describe_stall(peer, work), self.progress_watchdog.advice_for(work));
            if peer == me {
                tracing::warn!(node = me, { BYPASSES_LOOP } = true, "{message}");
                self.record_stall();
            } else {
                tracing::warn!(node = me, peer, "{message}");
            }
        }
        for &peer in before.keys().filter(|id| !members.contains_key(id)) {
            let is_running = peer == me || self.groups.status_reports.report_of(peer).is_some();
            if is_running {
                tracing::info!(node = me, peer, "the application of node {peer} is no longer stalled");
                // Idle groups return to their preferred leader, and remove the record of a stalled entry.
                self.request_turns_for_leaders();
            }
        }
        if !members.keys().eq(before.keys()) {
            let ids = self.progress_watchdog.members();
            for replica in self.groups.iter_mut().chain([&mut self.replica]) {
                replica.engine.set_stalled_nodes(&ids);
            }
        }
        self.groups.status_reports.request();
        self.reporting.is_status_changed = true;
    }

    /// Stores the stalled entry, so that `aioraft inspect` can name it after the process was killed. The engine removes
    /// the record once the entry is applied. If the entry is interrupted instead, as by Ctrl-C, it stays.
    fn record_stall(&mut self) {
        let Some((work, group)) = self.stalled_work() else { return };
        // A `Stop` is the stored record of where the application has stopped: its method, and a range of entries.
        let stop = match work {
            Work::Entries { first, last } => Stop::stalled("apply", first, last),
            Work::Upgrade(index) => Stop::stalled("upgrade", index, index),
            _ => return,
        };
        if let Some(engine) = self.engine_of(group) {
            engine.handle_application_stop(stop);
        }
    }

    /// Wakes the idle groups that a stalled node leads once a peer can take them over. `groups::placement::maintenance`
    /// transfers them.
    fn wake_groups_for_successors(&mut self) {
        let is_stalled = self.progress_watchdog.of(self.id).is_some();
        let mut peers =
            if is_stalled { self.groups.status_reports.peers_whose_pace_is(true).collect() } else { Vec::new() };
        peers.retain(|peer| !self.hung_nodes().contains(peer));
        if peers.iter().any(|peer| !self.progress_watchdog.peers_keeping_up.contains(peer)) {
            self.request_turns_for_leaders();
        }
        self.progress_watchdog.peers_keeping_up = peers;
    }

    /// The members to which this node transfers no group while it is stalled: those with priority 0, which are not
    /// meant to lead, and those that report that they do not keep up.
    pub(in crate::node) fn unfit_successors(&self) -> Vec<NodeId> {
        if self.progress_watchdog.of(self.id).is_none() {
            return Vec::new();
        }
        let members = self.replica.engine.membership().members.iter();
        let arbiters = members.filter(|(_, member)| member.priority() == 0).map(|(id, _)| *id);
        arbiters.chain(self.groups.status_reports.peers_whose_pace_is(false)).collect()
    }

    /// If this node leads the cluster and is stalled: the voter that should lead instead. There is none while all
    /// members run the same slow entry, such as a migration.
    pub(in crate::node) fn successor_of_stalled_leader(&self, routes: &dyn Routes) -> Option<NodeId> {
        let engine = &self.replica.engine;
        if engine.leader().0 != Some(self.id) || mutants::on(Mutant::StalledLeaderStays) {
            return None;
        }
        let candidates = self.progress_watchdog.peers_keeping_up.iter().filter_map(|&id| {
            let member = engine.membership().members.get(&id)?;
            let may_lead = engine.has_vote(id) && member.priority() > 0 && member.departure().is_none();
            (may_lead && self.impairment_of(id, routes).is_none()).then_some((member.priority(), id))
        });
        candidates.max().map(|(_, id)| id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn h4_an_application_keeps_up_only_while_it_applies_entries_soon_after_their_commit() {
        let mut pace = Pace::default();
        let mut keeps_up = |tick, committed, applied| {
            pace.tick(tick, committed, applied, 10);
            pace.keeps_up
        };
        assert!(keeps_up(1, 100, 90) && keeps_up(5, 200, 99) && keeps_up(9, 300, 150), "it is always a little behind");
        assert!(!keeps_up(20, 900, 299));
        assert!(!keeps_up(21, 900, 300) && !keeps_up(22, 900, 400), "it is working through a backlog");
        assert!(keeps_up(25, 900, 900));
    }
}
