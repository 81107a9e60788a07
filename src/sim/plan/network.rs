//! Draws unusual networks: late answers, dead connections, one-way dialling and empty messages.

use fastrand::Rng;

use super::faults::{Fault, Forgery, Target, scheduled};
use super::{FAULTS_END_AT, Plan, pick};
use crate::world::clock::{MS, SECOND, Time};

impl Plan {
    /// Lets members send empty messages to each other again and again, so that leaders receive some, too.
    pub(super) fn draw_empty_messages(&mut self, rng: &mut Rng) {
        for at in (6 * SECOND..FAULTS_END_AT - 2 * SECOND).step_by(SECOND as usize) {
            let from = rng.usize(0..self.nodes);
            let to = (from + rng.usize(1..self.nodes)) % self.nodes;
            self.faults.push(scheduled(at, Fault::Forge { from, to, forgery: Forgery::Empty }));
        }
    }

    /// Lets reads be answered after their callers have given up and read again. Packets to and from one node are
    /// delayed by up to two election timeouts, and other clients write to the same objects meanwhile.
    pub(super) fn draw_late_answers(&mut self, rng: &mut Rng) {
        (self.has_short_read_deadlines, self.think_time, self.clients) = (true, 50 * MS, 3);
        if self.edition >= 26 {
            // With the smallest messages, a follower would never catch up: it would receive entries no faster than
            // these clients propose them.
            self.tuning.max_message_bytes = self.tuning.max_message_bytes.max(16 << 10);
        }
        let timeout = self.tuning.election_timeout.as_nanos() as Time;
        for at in (5 * SECOND..FAULTS_END_AT - 9 * SECOND).step_by(8 * SECOND as usize) {
            let slow_machine = rng.usize(0..self.nodes);
            let delay = rng.u64(timeout / 2..2 * timeout);
            for other in (0..self.nodes).filter(|other| *other != slow_machine) {
                self.faults.push(scheduled(at, Fault::SlowLink { one: slow_machine, other, delay, lasts: 7 * SECOND }));
            }
        }
    }

    /// Lets a proxy stop forwarding on existing connections between two machines, or between one machine and all
    /// others.
    pub(super) fn draw_dead_connections(&mut self, rng: &mut Rng) {
        for _ in 0..*pick(rng, &[1, 3, 10]) {
            let at = rng.u64(SECOND..FAULTS_END_AT - SECOND);
            let one = rng.usize(0..self.nodes);
            let all = rng.bool();
            let others = (0..self.nodes).filter(|other| *other != one && (all || *other == (one + 1) % self.nodes));
            self.faults.extend(others.map(|other| scheduled(at, Fault::Stall { one, other })));
        }
    }

    /// Puts one machine behind NAT, or lets firewalls allow connections in one direction only: of any two machines, one
    /// can dial the other. A machine that is isolated for a while then needs a snapshot.
    pub(super) fn draw_one_way_dialling(&mut self, rng: &mut Rng) {
        let mut order = (0..self.nodes).collect::<Vec<_>>();
        rng.shuffle(&mut order);
        let unreachable_count = if rng.bool() { 1 } else { self.nodes };
        for (at, to) in order.iter().enumerate().take(unreachable_count) {
            self.cannot_dial.extend(order[at + 1..].iter().map(|from| (*from, *to)));
        }
        self.take_snapshots_every(*pick(rng, &[5, 20]));
        for at in (5 * SECOND..FAULTS_END_AT - 5 * SECOND).step_by(5 * SECOND as usize) {
            let target = Target::Machine(order[0]);
            let lasts = rng.u64(500..4000) * MS;
            self.faults.push(scheduled(at, Fault::Isolate { target, lasts }));
        }
    }
}
