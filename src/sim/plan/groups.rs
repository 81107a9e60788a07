//! Draws the use of Raft groups, and the faults that move or lose their replicas.

use std::time::Duration;

use fastrand::Rng;

use super::faults::{Crash, Fault, Target, scheduled};
use super::{FAULTS_END_AT, Plan, pick};
use crate::workloads::groups::PAUSE;
use crate::world::clock::{MS, SECOND};

impl Plan {
    /// Lets clients create and use groups besides the main log.
    pub(super) fn draw_groups(&mut self, rng: &mut Rng) {
        self.groups = *pick(rng, &[1, 2, 5]);
        // Peers are certain to detect an old copy of a disk only if it lacks data of the main log.
        self.faults.retain(|it| !matches!(it.fault, Fault::RollBack { .. } | Fault::Clone { .. }));
    }

    /// Lets a recovery lose groups that clients use: it continues from a node that was partitioned before they were
    /// created. The recovered cluster creates groups again, at about the same indexes.
    pub(super) fn draw_lost_groups(&mut self, rng: &mut Rng) {
        self.draw_remotes(rng);
        (self.groups, self.remotes) = (5, 3);
        let survivor = rng.usize(0..self.nodes);
        let from = rng.u64(1500..3500) * MS;
        let lost_at = rng.u64(8 * SECOND..20 * SECOND);
        self.faults = vec![
            scheduled(from, Fault::Isolate { target: Target::Machine(survivor), lasts: lost_at + SECOND - from }),
            scheduled(lost_at, Fault::LoseQuorum { survivor }),
        ];
    }

    /// Lets applications use locks in groups. One machine after the other is partitioned, so that its replicas move
    /// away, and some come back before its claims have expired.
    pub(super) fn draw_locks_in_moving_groups(&mut self, rng: &mut Rng) {
        if self.lock_ttl.is_none() {
            self.draw_locks(rng);
        }
        (self.group_lock_ttl, self.group_pause) = (Some(7 * SECOND), PAUSE);
        (self.groups, self.replicas) = (5, if self.nodes > 3 { 3 } else { 2 });
        // This is shorter than each isolation below, so the cluster moves the replicas of an isolated machine.
        self.tuning.absence_timeout = Duration::from_millis(500);
        (self.has_node_sessions, self.session_ttl) = (self.edition >= 33, self.session_ttl.max(SECOND));
        for at in (6 * SECOND..FAULTS_END_AT - 3 * SECOND).step_by(3 * SECOND as usize) {
            let target = Target::Machine(rng.usize(0..self.nodes));
            let lasts = rng.u64(1000..2500) * MS;
            self.faults.push(scheduled(at, Fault::Isolate { target, lasts }));
        }
    }

    /// The last machine is down again and again. Its replicas move away, and each time that it returns, other nodes'
    /// replicas move to it. In half of these runs, the applications of groups also fail on the first machine.
    pub(super) fn draw_moving_and_failing_replicas(&mut self, rng: &mut Rng) {
        self.draw_snapshots(rng);
        self.takes_snapshots = true;
        self.draw_locks_in_moving_groups(rng);
        (self.fails_replicas, self.only_faulty) = (rng.bool(), Some(self.nodes - 1));
        let target = Target::Machine(self.nodes - 1);
        let crash = |at| {
            scheduled(at, Fault::Crash { target, kind: Crash::PowerLoss, after: 0, down: rng.u64(2000..4000) * MS })
        };
        self.faults = (6 * SECOND..FAULTS_END_AT - 5 * SECOND).step_by(9 * SECOND as usize).map(crash).collect();
    }
}
