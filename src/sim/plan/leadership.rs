//! Draws leadership transfers, brief faults of the leader, and leaders with different limits.

use std::time::Duration;

use fastrand::Rng;

use super::faults::{Fault, ScheduledFault, Target, scheduled};
use super::{FAULTS_END_AT, LEADER_ELECTED_BY, Plan, pick};
use crate::world::clock::{MS, SECOND};

impl Plan {
    /// Asks for transfers of leadership to a node whose disk is slow, so that this node lacks the leader's last
    /// entries, and the transfer fails. The calls have no deadline, and no other fault would end them.
    pub(super) fn draw_slow_transfer_targets(&mut self, rng: &mut Rng) {
        self.think_time = 50 * MS;
        self.faults.retain(|scheduled| scheduled.at < 25 * SECOND);
        for at in (30 * SECOND..FAULTS_END_AT - 4 * SECOND).step_by(4 * SECOND as usize) {
            let to = rng.usize(0..self.nodes);
            let leader = Target::LeaderOr((to + 1) % self.nodes);
            let slow = Fault::SlowDisk { target: Target::Machine(to), fsync: 3 * SECOND, lasts: 2 * SECOND };
            let transfer = Fault::Transfer { target: leader, to: Some(to), timeout: None };
            self.faults.push(scheduled(at, slow));
            self.faults.push(scheduled(at, Fault::Burst { target: leader, calls: rng.u32(1..20) }));
            self.faults.push(scheduled(at + rng.u64(1..30) * MS, transfer));
        }
    }

    /// Breaks the leader's connections, lets a proxy close new ones, slows its disk, or suspends it: each for a part of
    /// an election timeout, and without any other fault. `keeps_leader` makes the checkers require that no election
    /// follows.
    pub(super) fn draw_brief_leader_faults(&mut self, rng: &mut Rng) {
        (self.keeps_leader, self.has_install_faults, self.has_change_faults) = (true, false, false);
        (self.tuning.election_timeout, self.tuning.heartbeat_interval) =
            (Duration::from_secs(1), Duration::from_millis(100));
        self.faults.clear();
        let mut at = LEADER_ELECTED_BY;
        while at < FAULTS_END_AT - 2 * SECOND {
            let target = Target::LeaderOr(rng.usize(0..self.nodes));
            let lasts = rng.u64(1..300) * MS;
            let fault = match rng.u32(0..6) {
                0 => Fault::Pause { target, lasts },
                1 => Fault::SlowDisk { target, fsync: lasts, lasts },
                2 | 3 => Fault::Reset { target, proxy_closes_for: lasts },
                _ => Fault::Reset { target, proxy_closes_for: 0 },
            };
            self.faults.push(scheduled(at, fault));
            at += rng.u64(1500..4000) * MS;
        }
    }

    /// Gives only some nodes a high `max_entry_bytes`, as if an operator had raised it on only a part of the cluster.
    /// So the next leader may permanently refuse a command that one leader accepted.
    pub(super) fn draw_entry_limits(&mut self, rng: &mut Rng) {
        self.padding = self.padding.max(1000);
        let low = (0..self.machines()).filter(|_| rng.bool());
        self.entry_limits = low.map(|machine| (machine, self.padding as u64 / 2)).collect();
    }
}

/// Draws leadership transfers: none, few or many.
pub(super) fn add_transfers(rng: &mut Rng, nodes: usize, faults: &mut Vec<ScheduledFault>) {
    let count = *pick(rng, &[0, 0, 2, 10, 40]);
    for _ in 0..count {
        let at = rng.u64(SECOND..FAULTS_END_AT - SECOND);
        let machine = rng.usize(0..nodes);
        let target = if rng.u32(0..8) > 0 { Target::LeaderOr(machine) } else { Target::Machine(machine) };
        let to = rng.bool().then(|| rng.usize(0..nodes));
        let timeout = (rng.u32(0..4) > 0).then(|| rng.u64(1..60).pow(2) * MS);
        faults.push(scheduled(at, Fault::Transfer { target, to, timeout }));
    }
    // Some transfers go to a node that is suspended at that moment, and the call has no deadline.
    for _ in 0..*pick(rng, &[0, 0, 0, 2]) {
        let at = rng.u64(5 * SECOND..FAULTS_END_AT - 5 * SECOND);
        let to = rng.usize(0..nodes);
        let target = Target::LeaderOr((to + 1) % nodes);
        faults.push(scheduled(at, Fault::Pause { target: Target::Machine(to), lasts: 4 * SECOND }));
        faults.push(scheduled(at + MS, Fault::Transfer { target, to: Some(to), timeout: None }));
    }
}
