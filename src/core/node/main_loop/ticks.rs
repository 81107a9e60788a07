//! When the engine's clock ticks. An idle node sleeps through ticks, and counts them when it wakes.

use std::time::Duration;

use crate::mutants::{self, Mutant};
use crate::node::{ClockReading, Node, Routes};

/// The state of the engine's clock.
pub(in crate::node) struct Ticks {
    /// When the next tick is due.
    next: Duration,
    /// The number of ticks, from the next one on, that the node may sleep through if no event comes.
    idle: u32,
    /// Whether this round (one pass of the node's main loop) has counted ticks that the node slept through.
    has_slept: bool,
    /// Ticks since the start.
    count: u64,
}

impl Ticks {
    pub(in crate::node) fn new(next: Duration) -> Self {
        Self { next, idle: 0, has_slept: false, count: 0 }
    }
}

/// When to wake a node if no event comes before: at the earlier of two times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NextWakeup {
    /// A time on the clock of [`ClockReading::uptime`].
    pub up: Duration,
    /// Nanoseconds of boottime, the clock that also runs while the machine is suspended; `u64::MAX` for never.
    pub boottime_ns: u64,
}

impl Node {
    /// Begins a round. First counts the ticks that this node has slept through, because they were due before the events
    /// of this round arrived.
    pub(crate) fn begin_round(&mut self, now: ClockReading) {
        self.now = now;
        let before = self.ticks.count;
        let tick = self.settings.tuning.tick_interval();
        while self.ticks.idle > 0 && now.uptime >= self.ticks.next {
            self.ticks.idle -= 1;
            self.ticks.next += tick;
            self.ticks.count += 1;
            self.replica.engine.handle_tick();
            self.groups.tick(self.ticks.count, self.settings.turns_at_once);
        }
        self.ticks.has_slept = self.ticks.count > before;
    }

    /// Does the work that is due at each tick. It is done only once, even if the node has slept through several ticks.
    /// Returns whether the clock has ticked.
    pub(in crate::node) fn tick(&mut self, routes: &dyn Routes) -> bool {
        let now = self.now.uptime;
        let is_due = now >= self.ticks.next;
        if !is_due && !self.ticks.has_slept {
            return false;
        }
        let is_formed = self.members.borrow().bootstrap.is_formed();
        // Until the cluster is formed, the engines get no ticks, so that they start no election (rule M1).
        if is_due {
            // If the process was paused, further ticks that it missed are not counted. So messages that arrived
            // meanwhile are handled before an election timeout can pass.
            self.ticks.next = (self.ticks.next + self.settings.tuning.tick_interval()).max(now);
            self.ticks.count += 1;
            if is_formed {
                self.replica.engine.handle_tick();
                self.groups.tick(self.ticks.count, self.settings.turns_at_once);
            }
        }
        self.tick_progress_watchdog();
        self.tick_heartbeat_watchdog();
        self.tick_disks();
        self.tick_lag();
        self.tick_roles(routes);
        if is_formed {
            self.tick_members(routes);
            self.tick_discovery(routes);
            self.tick_name_claims(routes);
            self.tick_groups(routes);
            self.tick_quorum_recovery(routes);
            self.warn_if_leaderless(routes);
        } else {
            self.tick_bootstrap(routes);
        }
        true
    }

    /// Makes the next tick due at this time.
    #[cfg(feature = "testing")]
    pub fn tick_at(&mut self, up: Duration) {
        self.ticks.next = up;
    }

    /// Ticks since the start.
    pub fn ticks(&self) -> u64 {
        self.ticks.count
    }

    /// The node has nothing to do, and sleeps. Returns when to wake it.
    pub fn sleep(&mut self) -> NextWakeup {
        self.ticks.idle = self.idle_ticks();
        if mutants::on(Mutant::SleepThroughHeartbeats) && self.replica.engine.leader().0 == Some(self.id) {
            self.ticks.idle *= 32;
        }
        let up = self.ticks.next + self.settings.tuning.tick_interval() * self.ticks.idle;
        NextWakeup { up, boottime_ns: self.replica.wakes_at_ns().min(self.groups.wakes_at_ns()) }
    }

    /// Returns how many ticks this node may sleep through: 0 while it closes, while its cluster is being formed, until
    /// it has reported its last durable index and batch to its peers, or while it has unused snapshot files to remove.
    pub fn idle_ticks(&self) -> u32 {
        let has_unused_files = self.snapshot_files.has_unused;
        let is_settled = !self.closing.has_begun() && self.has_reported_durable() && !has_unused_files;
        let is_formed = self.members.borrow().bootstrap.is_formed();
        if is_settled && is_formed { self.replica.engine.idle_ticks().min(self.groups.idle_ticks()) as u32 } else { 0 }
    }
}
