//! Draws how snapshots are taken, and the faults that make a node install one.

use fastrand::Rng;

use super::faults::{Crash, Fault, Target, scheduled};
use super::{COMMAND_BYTES, FAULTS_END_AT, Plan, pick};
use crate::world::clock::{MS, SECOND};

impl Plan {
    /// Draws how snapshots are taken, and whether state machines are durable.
    pub(super) fn draw_snapshots(&mut self, rng: &mut Rng) {
        self.takes_snapshots = rng.u32(0..8) > 0;
        self.has_durable_state = rng.u32(0..4) == 0;
        let tuning = &mut self.tuning;
        tuning.snapshot_entries = *pick(rng, &[5, 30, 200, 1000, u64::MAX]);
        tuning.snapshot_bytes = *pick(rng, &[2000, 30_000, u64::MAX]);
        tuning.snapshot_trail = *pick(rng, &[0, 0, 10, 200]);
        if tuning.snapshot_entries != 30 {
            self.take_snapshots_early();
        }
    }

    /// Lowers `snapshot_bytes`, so that nodes take a snapshot after `snapshot_entries` entries. Otherwise a node would
    /// also wait until these entries are as large as its last snapshot. In the simulator they usually are not: states
    /// are small, but commands are even smaller.
    pub(super) fn take_snapshots_early(&mut self) {
        let tuning = &mut self.tuning;
        tuning.snapshot_bytes = tuning.snapshot_bytes.min(tuning.snapshot_entries.saturating_mul(COMMAND_BYTES));
    }

    /// Isolates nodes while the others compact their logs at once. Some of these nodes lead, and have entries that they
    /// cannot commit. When they install a snapshot later, processes crash and disks are slow.
    pub(super) fn draw_install_faults(&mut self, rng: &mut Rng) {
        self.has_install_faults = true;
        self.think_time = 50 * MS;
        self.take_snapshots_every(*pick(rng, &[5, 20]));
        self.faults.clear();
        let mut at = 3 * SECOND;
        while at < FAULTS_END_AT - 8 * SECOND {
            let lasts = rng.u64(500..4000) * MS;
            let one = rng.usize(0..self.nodes);
            let target = if rng.bool() { Target::LeaderOr(one) } else { Target::Machine(one) };
            let fault = match rng.u32(0..4) {
                0 => Fault::Crash { target, kind: Crash::PowerLoss, after: rng.u32(0..60), down: lasts },
                _ => Fault::Isolate { target, lasts },
            };
            self.faults.push(scheduled(at, fault));
            at += lasts + rng.u64(500..2500) * MS;
        }
    }

    /// Blocks the links to one node, but not those from it. The leader commits that node's calls, and compacts their
    /// entries. When the node gets the snapshot that contains them, its disk is slow: many calls must end before the
    /// application has the new state.
    pub(super) fn draw_compacted_calls(&mut self, rng: &mut Rng) {
        (self.takes_snapshots, self.has_install_faults) = (true, false);
        self.think_time = 50 * MS;
        self.tuning.snapshot_entries = 5;
        self.tuning.snapshot_trail = 0;
        self.take_snapshots_early();
        self.faults.clear();
        for at in (6 * SECOND..FAULTS_END_AT - 6 * SECOND).step_by(6 * SECOND as usize) {
            let machine = rng.usize(0..self.nodes);
            let target = Target::Machine(machine);
            let lasts = rng.u64(300..1500) * MS;
            let others = ((1 << self.nodes) - 1) & !(1 << machine);
            self.faults.extend([
                scheduled(at, Fault::Partition { mask: others, one_way: true, lasts }),
                scheduled(at + rng.u64(0..20) * MS, Fault::Burst { target, calls: 40 }),
                scheduled(at + lasts - MS, Fault::SlowDisk { target, fsync: 3 * SECOND, lasts: 4 * SECOND }),
            ]);
        }
    }

    /// Makes a burst of calls on each isolated leader. When its links work again, it has entries that the other nodes
    /// lack.
    pub(super) fn draw_bursts(&mut self, rng: &mut Rng) {
        self.sort_faults();
        let partitioned = self.faults.iter().filter_map(|it| match it.fault {
            Fault::Isolate { target: target @ Target::LeaderOr(_), .. } => Some((it.at, target)),
            _ => None,
        });
        let bursts =
            partitioned.map(|(at, target)| scheduled(at + MS, Fault::Burst { target, calls: rng.u32(20..120) }));
        let bursts = bursts.collect::<Vec<_>>();
        self.faults.extend(bursts);
    }

    /// Isolates the leader until the last fault ends, with pending calls that have no deadline. When its links work
    /// again, the other nodes have compacted their logs. So the previous leader receives no entry that shows that its
    /// own entries are lost, not even from a later leader.
    pub(super) fn draw_long_isolated_leader(&mut self, rng: &mut Rng) {
        self.has_install_faults = true;
        (self.clients, self.think_time) = (3, 50 * MS);
        self.take_snapshots_every(5);
        self.faults.retain(|scheduled| scheduled.at < 30 * SECOND);
        let target = Target::LeaderOr(rng.usize(0..self.nodes));
        let at = FAULTS_END_AT - rng.u64(4000..7000) * MS;
        self.faults.push(scheduled(at, Fault::Isolate { target, lasts: FAULTS_END_AT - at }));
    }
}
