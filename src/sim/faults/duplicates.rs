//! Raft messages that arrive again, long after their originals and across elections. The transport never does that, but
//! Raft's safety must not depend on it.

use fastrand::Rng;

use crate::engine::NodeId;
use crate::plan::{FAULTS_END_AT, Fault, LEADER_ELECTED_BY, Plan, Target, pick, scheduled};
use crate::world::clock::{MS, SECOND, Time};
use crate::world::connections::describe;
use crate::world::network::{MachineId, Packet, ProcessId, event_of_packet};
use crate::world::round::fingerprint;
use crate::world::{ScheduledEvent, World};

/// The time between two bursts of duplicates. Each burst repeats a stretch of what the process has received, in order.
const BURST_INTERVAL: Time = 50 * MS;
const BURST_PACKETS_MAX: usize = 20;

/// Half of the bursts come from this many of the newest packets, which are more likely to be of the current term.
const RECENT_PACKETS: usize = 500;

impl Plan {
    /// Lets leaders and other machines receive duplicates. Some of the leaders are isolated meanwhile. The old answers
    /// of their followers then keep them from stepping down, while the others elect a successor.
    pub(crate) fn draw_duplicates(&mut self, rng: &mut Rng) {
        for _ in 0..*pick(rng, &[2, 5]) {
            let lasts = rng.u64(SECOND..4 * SECOND);
            let at = rng.u64(LEADER_ELECTED_BY..FAULTS_END_AT - lasts);
            let machine = rng.usize(0..self.nodes);
            let target = if rng.u32(0..3) == 0 { Target::Machine(machine) } else { Target::LeaderOr(machine) };
            self.faults.push(scheduled(at, Fault::Duplicate { target, lasts }));
            if rng.bool() {
                self.faults.push(scheduled(at, Fault::Isolate { target, lasts }));
            }
        }
        self.has_duplicates = true;
    }

    /// Isolates one leader after another, while duplicates keep it from stepping down. A stale read shows only if one
    /// of its clients is free to read after the successor has committed, so there are many clients and no other faults.
    pub(crate) fn draw_deposed_leaders(&mut self, rng: &mut Rng) {
        self.faults.clear();
        self.has_duplicates = true;
        self.clients = 4;
        self.think_time = 400 * MS;
        for at in (LEADER_ELECTED_BY..FAULTS_END_AT - 7 * SECOND).step_by(7 * SECOND as usize) {
            let target = Target::LeaderOr(rng.usize(0..self.nodes));
            let lasts = rng.u64(4 * SECOND..6 * SECOND);
            self.faults.push(scheduled(at, Fault::Duplicate { target, lasts }));
            self.faults.push(scheduled(at, Fault::Isolate { target, lasts }));
        }
    }
}

impl World {
    /// Schedules bursts of duplicates for the process on `machine`.
    pub(crate) fn schedule_duplicates(&mut self, machine: MachineId, lasts: Time) {
        for at in (self.now..self.now + lasts).step_by(BURST_INTERVAL as usize) {
            let Some(process) = &self.machines[machine].process else { return };
            let pid = process.pid;
            let received = &process.network.received;
            let oldest = if self.rng.bool() { 0 } else { received.len().saturating_sub(RECENT_PACKETS) };
            let first = self.rng.usize(oldest..=received.len());
            let burst = received[first..].iter().take(self.rng.usize(1..=BURST_PACKETS_MAX));
            for (from, packet) in burst.cloned().collect::<Vec<_>>() {
                self.schedule(at, ScheduledEvent::Duplicate(pid, from, Box::new(packet)));
            }
        }
    }

    /// A duplicate arrives, unless its receiver has ended.
    pub(crate) fn deliver_duplicate(&mut self, pid: ProcessId, from: NodeId, packet: Packet) {
        let Some(to) = self.with_process(pid, |_, process| process.id) else { return };
        self.figures.duplicated_late += 1;
        self.trace.note(self.now, &[91, from, fingerprint(&packet)], || {
            format!("node {from} -> node {to}, again: {}", describe(&packet))
        });
        self.deliver_event(pid, event_of_packet(from, packet));
    }
}
