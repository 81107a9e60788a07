//! Draws membership changes, and faults during bootstrap and during those changes.

use fastrand::Rng;

use super::base::draw_fault;
use super::faults::{Crash, Fault, JoinId, PlannedChange, ScheduledFault, Since, Target, scheduled};
use super::{FAULTS_END_AT, Plan, pick};
use crate::world::clock::{MS, SECOND};

impl Plan {
    /// Draws membership changes.
    pub(super) fn draw_changes(&mut self, rng: &mut Rng) {
        self.spares = rng.usize(1..=3);
        self.has_change_faults = rng.bool();
        // A node detects that a peer runs from an old copy of its disk only if it has met that peer since the copy was
        // taken. A new node has not, so it could accept such a peer. docs/reference/guarantees.md states this limit.
        self.faults.retain(|it| !matches!(it.fault, Fault::RollBack { .. } | Fault::Clone { .. }));
        let machines = self.machines();
        for _ in 0..*pick(rng, &[5, 12, 30]) {
            let at = rng.u64(3 * SECOND..FAULTS_END_AT - 2 * SECOND);
            let machine = rng.usize(0..machines);
            let target = if rng.u32(0..3) == 0 { Target::LeaderOr(machine) } else { Target::Machine(machine) };
            let ask = match rng.u32(0..20) {
                0..=5 => {
                    let id = *pick(rng, &[JoinId::New, JoinId::New, JoinId::Open, JoinId::Used]);
                    PlannedChange::Join { machine: rng.usize(0..machines), id }
                }
                6..=9 => PlannedChange::Promote,
                10..=11 => PlannedChange::Demote,
                12..=13 => PlannedChange::Remove,
                14..=16 => PlannedChange::Replace,
                17..=18 => PlannedChange::Several,
                _ => PlannedChange::Update,
            };
            let timeout = (rng.u32(0..5) > 0).then(|| rng.u64(20..9000) * MS);
            let twice = rng.u32(0..3) == 0;
            self.faults.push(scheduled(at, Fault::Change { at: target, ask, timeout, twice }));
        }
        // These faults hit the new members, too.
        for _ in 0..*pick(rng, &[0, 5, 15]) {
            let at = rng.u64(5 * SECOND..FAULTS_END_AT - 2 * SECOND);
            // Kinds of `draw_fault`: power loss, kill, close, pause, partition, cut link, slow link, broken connection,
            // slow disk, failed disk, and a wiped disk or wrong members.
            let kind = *pick(rng, &[0, 2, 3, 4, 6, 8, 9, 11, 12, 13, 15]);
            let fault = match rng.u32(0..8) {
                0 => Fault::Move { machine: rng.usize(0..machines), down: rng.u64(1..2000) * MS },
                _ => draw_fault(rng, kind, machines, at),
            };
            self.faults.push(scheduled(at, fault));
        }
    }

    /// Gives all nodes one seed, and changes their addresses a few times. A node with seeds always has a name, with
    /// which it writes its address to the log.
    pub(super) fn draw_changing_addresses(&mut self, rng: &mut Rng) {
        (self.has_shared_seed, self.has_names) = (true, true);
        for _ in 0..rng.usize(1..=3) {
            let at = rng.u64(SECOND..FAULTS_END_AT - 6 * SECOND);
            let fault = Fault::Readdress { swaps: rng.bool(), down: *pick(rng, &[100 * MS, SECOND, 6 * SECOND]) };
            self.faults.push(scheduled(at, fault));
        }
    }

    /// Gives the nodes names. Disks are lost, and their machines join again by name.
    pub(super) fn draw_names(&mut self, rng: &mut Rng) {
        self.has_names = true;
        let machines = self.machines();
        for _ in 0..*pick(rng, &[1, 3, 6]) {
            let at = rng.u64(4 * SECOND..FAULTS_END_AT - 8 * SECOND);
            let machine = rng.usize(0..machines);
            let target = if rng.u32(0..3) == 0 { Target::LeaderOr(machine) } else { Target::Machine(machine) };
            let down = rng.u64(1..70).pow(2) * MS;
            self.faults.push(scheduled(at, Fault::Wipe { target, down }));
        }
        for _ in 0..*pick(rng, &[4, 10, 20]) {
            let at = rng.u64(3 * SECOND..FAULTS_END_AT - 3 * SECOND);
            let target = Target::Machine(rng.usize(0..machines));
            let ask = PlannedChange::JoinByName { machine: rng.usize(0..machines) };
            let timeout = Some(rng.u64(200..5000) * MS);
            self.faults.push(scheduled(at, Fault::Change { at: target, ask, timeout, twice: rng.u32(0..4) == 0 }));
        }
    }

    /// Restarts a node twice, and then rolls its disk back to a time before both restarts. Its peers have then seen a
    /// higher boot number than the disk has.
    pub(super) fn draw_old_disk(&mut self, rng: &mut Rng) {
        let target = Target::Machine(rng.usize(0..self.nodes));
        let copied = rng.u64(6 * SECOND..30 * SECOND);
        let crash = Fault::Crash { target, kind: Crash::Kill, after: 0, down: 300 * MS };
        let old = scheduled(copied + 8 * SECOND, Fault::RollBack { target, copied, down: 300 * MS });
        self.faults.extend([scheduled(copied + SECOND, crash), scheduled(copied + 4 * SECOND, crash), old]);
    }

    /// Removes or demotes one voter after the other, and lets the leader lose power at that moment. In half of the
    /// cases, a slow disk and two more power losses follow, while the next leader is elected.
    pub(super) fn draw_crashes_during_removals(&mut self, rng: &mut Rng) {
        self.has_change_faults = true;
        for step in 1..self.nodes as u64 {
            let at = 5 * SECOND * step + rng.u64(0..SECOND);
            let down = rng.u64(100..1000) * MS;
            let target = Target::LeaderOr(rng.usize(0..self.nodes));
            let ask = if rng.bool() { PlannedChange::Remove } else { PlannedChange::Demote };
            let removal = Fault::Change { at: target, ask, timeout: Some(4 * SECOND), twice: false };
            let crash = |after| Fault::Crash { target, kind: Crash::PowerLoss, after, down };
            let slow = Fault::SlowDisk { target, fsync: rng.u64(200..1500) * MS, lasts: 3 * SECOND };
            self.faults.push(scheduled(at, removal));
            self.faults.push(scheduled(at + rng.u64(0..40) * MS, crash(rng.u32(0..30))));
            if rng.bool() {
                self.faults.push(scheduled(at + SECOND, slow));
                self.faults.push(scheduled(at + SECOND + MS, crash(0)));
                self.faults.push(scheduled(at + rng.u64(2000..4000) * MS, crash(rng.u32(0..60))));
            }
        }
    }

    /// Demotes all voters but one. That voter loses power again and again while its disk is slow: usually before its
    /// new term is durable, though its learners may know that term already.
    pub(super) fn draw_sole_voter_crashes(&mut self, rng: &mut Rng) {
        (self.think_time, self.has_change_faults) = (50 * MS, false);
        self.faults.clear();
        for step in 1..self.nodes as u64 {
            let target = Target::LeaderOr(rng.usize(0..self.nodes));
            let demotion =
                Fault::Change { at: target, ask: PlannedChange::Demote, timeout: Some(4 * SECOND), twice: false };
            self.faults.push(scheduled(3 * SECOND + 1500 * MS * step, demotion));
        }
        let mut at = 14 * SECOND;
        while at < FAULTS_END_AT - 4 * SECOND {
            let target = Target::LeaderOr(rng.usize(0..self.nodes));
            let after = rng.u32(0..30);
            let down = rng.u64(20..200) * MS;
            self.faults
                .push(scheduled(at, Fault::SlowDisk { target, fsync: rng.u64(100..500) * MS, lasts: 3 * SECOND }));
            self.faults.push(scheduled(at + MS, Fault::Crash { target, kind: Crash::PowerLoss, after, down }));
            at += rng.u64(300..1500) * MS;
        }
    }
}

/// Disks are lost and links blocked while the cluster forms (rule M1).
pub(super) fn draw_bootstrap_faults(rng: &mut Rng, nodes: usize) -> Vec<ScheduledFault> {
    let mut faults = Vec::new();
    for _ in 0..rng.usize(1..2 * nodes) {
        let from = rng.usize(0..nodes);
        let lasts = rng.u64(0..8 * SECOND);
        let to = (from + rng.usize(1..nodes)) % nodes;
        let fault = Fault::Cut { from, to, one_way: rng.u32(0..3) == 0, lasts };
        faults.push(scheduled(rng.u64(0..SECOND), fault));
    }
    for _ in 0..rng.usize(1..4) {
        // Kinds of `draw_fault`: power loss, kill, broken connection, and most often a wiped disk or wrong members.
        let at = rng.u64(0..6 * SECOND);
        let kind = *pick(rng, &[0, 2, 11, 15, 15, 15]);
        faults.push(scheduled(at, draw_fault(rng, kind, nodes, at)));
    }
    faults
}

/// Nodes crash, and lose their disks or their links, between two steps of the cluster's formation (rule M1).
pub(super) fn draw_faults_between_stages(rng: &mut Rng, nodes: usize) -> Vec<ScheduledFault> {
    let draw_one = |rng: &mut Rng| {
        // Each initial member stores up to two stages. The kinds of `draw_fault` are power loss, kill, partition, cut
        // link, broken connection, and a wiped disk or wrong members.
        let since = Since::Stage(rng.u32(1..=2 * nodes as u32));
        let kind = *pick(rng, &[0, 2, 6, 8, 11, 15]);
        ScheduledFault { since, at: rng.u64(0..50) * MS, fault: draw_fault(rng, kind, nodes, 0) }
    };
    (0..rng.usize(1..6)).map(|_| draw_one(rng)).collect()
}

/// All initial members connect, except that one of them (`lost`) and a few late ones do not reach each other. When the
/// first node has stored who the members are, the late ones are partitioned from the rest. Then `lost` loses its disk,
/// and its new process connects to the late ones. If a node took part as soon as it had connected to all initial
/// members, each side could bootstrap a cluster (`engine::bootstrap`).
pub(super) fn draw_split_bootstrap(rng: &mut Rng, nodes: usize) -> Vec<ScheduledFault> {
    let mut others = (0..nodes).collect::<Vec<_>>();
    rng.shuffle(&mut others);
    let lost = others.swap_remove(0);
    let (late_members, early) = others.split_at((nodes - 1) / 2);
    let mut faults = Vec::new();
    let apart_for = rng.u64(1000..2500) * MS;
    for &late in late_members {
        faults.push(scheduled(0, Fault::Cut { from: lost, to: late, one_way: false, lasts: apart_for }));
        for &from in early {
            let fault = Fault::Cut { from, to: late, one_way: false, lasts: rng.u64(2000..8000) * MS };
            faults.push(ScheduledFault { since: Since::Stage(1), at: 0, fault });
        }
    }
    let fault = Fault::Wipe { target: Target::Machine(lost), down: rng.u64(1..300) * MS };
    faults.push(ScheduledFault { since: Since::Stage(1), at: rng.u64(200..1500) * MS, fault });
    faults
}
