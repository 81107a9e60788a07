//! Draws the use of locks, shards and client sessions, and the faults that test their leases.

use fastrand::Rng;

use super::faults::{Crash, Fault, Since, Target, scheduled};
use super::{FAULTS_END_AT, IdlePeriod, Plan, pick};
use crate::world::clock::{ClientClock, DRIFT_PPM_MAX, MS, SECOND, Time};

impl Plan {
    /// Lets applications use locks. Each `Fault::Sleep` is replaced by a `Fault::Pause`: a clock that jumps while its
    /// process runs would drift by more than locks allow (rule L1).
    pub(super) fn draw_locks(&mut self, rng: &mut Rng) {
        self.lock_ttl = Some(*pick(rng, &[1500, 3000]) * MS);
        for scheduled in &mut self.faults {
            if let Fault::Sleep { target, by } = scheduled.fault {
                scheduled.fault = Fault::Pause { target, lasts: by / 4 };
            }
        }
    }

    /// Draws clients without a replica. Some of them use locks.
    pub(super) fn draw_remotes(&mut self, rng: &mut Rng) {
        (self.remotes, self.session_ttl) = (rng.usize(1..=3), *pick(rng, &[1000, 2000]) * MS);
        if self.lock_ttl.is_none() && rng.u32(0..4) == 0 {
            self.draw_locks(rng);
        }
    }

    /// Gives each client without a replica a clock that drifts. Most are as slow or as fast as locks allow (rule L1).
    pub(super) fn draw_remote_clocks(&mut self, rng: &mut Rng) {
        for _ in 0..self.remotes {
            let within_limits = rng.i64(-DRIFT_PPM_MAX..=DRIFT_PPM_MAX);
            let drift_ppm = *pick(rng, &[-DRIFT_PPM_MAX, DRIFT_PPM_MAX, within_limits]);
            self.remote_clocks.push(ClientClock { drift_ppm });
        }
    }

    /// Lets answers about locks be lost, because clients lose their connections, and snapshots replace entries.
    pub(super) fn draw_lost_answers(&mut self, rng: &mut Rng) {
        self.loses_answers = true;
        if self.remotes == 0 {
            self.draw_remotes(rng);
        }
        if self.lock_ttl.is_none() {
            self.draw_locks(rng);
        }
        self.take_snapshots_every(*pick(rng, &[5, 20]));
        for at in (5 * SECOND..FAULTS_END_AT - 4 * SECOND).step_by(4 * SECOND as usize) {
            let target = Target::Machine(rng.usize(0..self.nodes));
            let lasts = rng.u64(100..1000) * MS;
            self.faults.push(scheduled(at, Fault::Isolate { target, lasts }));
        }
    }

    /// Draws idle periods that are longer than an unrenewed lease. At the end of each, the leader is isolated, paused
    /// or crashed while it takes a few calls. It then has entries that the other nodes lack, with timestamps much later
    /// than those of all earlier entries. Soon that node leads again. The timestamps of its overwritten entries must
    /// not advance cluster time then, or leases would expire early (rule L1).
    pub(super) fn draw_gaps(&mut self, rng: &mut Rng, ttl: Time) {
        let mut from = rng.u64(5..10) * SECOND;
        while from < FAULTS_END_AT - 16 * SECOND {
            let until = from + ttl + rng.u64(1500..5000) * MS;
            self.idle_periods.push(IdlePeriod { from, until, keeps_locks: rng.u32(0..3) == 0 });
            // No other fault begins in the idle period. Those timed from a stage of the bootstrap have no known time.
            self.faults.retain(|it| it.since != Since::Beginning || !(from..until).contains(&it.at));
            let machine = rng.usize(0..self.nodes);
            let target = Target::LeaderOr(machine);
            let lasts = rng.u64(500..3000) * MS;
            let lost_at = until - rng.u64(0..500) * MS;
            let apart = rng.u64(0..5) * MS;
            let loss = match rng.u32(0..5) {
                0 => Fault::Pause { target, lasts },
                1 => Fault::Crash { target, kind: Crash::PowerLoss, after: rng.u32(0..60), down: lasts },
                _ => Fault::Isolate { target, lasts },
            };
            // A leader that is only isolated can still be called.
            let called_at = if matches!(loss, Fault::Isolate { .. }) { lost_at + apart } else { lost_at - apart };
            let leads = |target| Fault::Transfer { target, to: Some(machine), timeout: Some(2 * SECOND) };
            let back_at = lost_at + lasts + rng.u64(100..1000) * MS;
            self.faults.extend([
                scheduled(from, leads(target)),
                scheduled(lost_at, loss),
                scheduled(called_at, Fault::Burst { target, calls: rng.u32(1..5) }),
                scheduled(back_at, leads(target)),
                scheduled(back_at + SECOND, leads(target)),
            ]);
            from = until + rng.u64(5..12) * SECOND;
        }
    }

    /// Lets the applications share shards, and write under them.
    pub(super) fn draw_shards(&mut self, rng: &mut Rng) {
        self.draw_snapshots(rng);
        self.draw_locks(rng);
        (self.shards, self.fenced_percent) = (*pick(rng, &[2, 7, 16]), 30);
    }

    /// Skips time while nodes and clients hold locks, on leaders and on followers.
    pub(super) fn draw_skipped_time(&mut self, rng: &mut Rng) {
        self.draw_snapshots(rng);
        self.draw_locks(rng);
        self.draw_remotes(rng);
        for _ in 0..12 {
            let machine = rng.usize(0..self.nodes);
            let target = *pick(rng, &[Target::LeaderOr(machine), Target::Machine(machine)]);
            let by = *pick(rng, &[1, 600, 86_400]) * SECOND;
            self.faults.push(scheduled(rng.u64(5 * SECOND..FAULTS_END_AT), Fault::SkipTime { target, by }));
        }
    }
}
