//! Draws damage to synced data, and the faults that make a node read its data again (`faults::damage`).

use fastrand::Rng;

use super::faults::{Damage, DamagedFile, Fault, Target, scheduled};
use super::{FAULTS_END_AT, Plan, pick};
use crate::world::clock::{MS, SECOND, Time};

impl Plan {
    /// Makes this a run in which files are damaged. It keeps a few of the common faults.
    pub(super) fn draw_damage(&mut self, rng: &mut Rng) {
        self.uses_files = true;
        // Large commands fill several log files. Without a cache, every entry is read back from its file.
        self.padding = *pick(rng, &[100, 2000, 2000]);
        self.tuning.entry_cache_bytes = *pick(rng, &[0, 0, 1000]);
        (self.clients, self.think_time) = (2, 150 * MS);
        if rng.u32(0..4) > 0 {
            self.take_snapshots_every(*pick(rng, &[20, 100]));
            self.has_durable_state = rng.u32(0..4) == 0;
        }
        // Entries that share a batch with those of other groups have checksums of their own.
        self.groups = *pick(rng, &[0, 2]);
        self.detects_process_ends = rng.bool();
        if rng.bool() {
            self.draw_remotes(rng);
        }
        // A copy of a damaged disk would be damaged too. A node with a wrong list of members may refuse to start for
        // any reason, which would hide a wrong one.
        let is_excluded =
            |fault| matches!(fault, Fault::RollBack { .. } | Fault::Clone { .. } | Fault::WrongMembers { .. });
        self.faults.retain(|scheduled| !is_excluded(scheduled.fault));
        self.faults.truncate(8);
        for _ in 0..rng.u32(3..8) {
            self.draw_damaged_file(rng);
        }
    }

    /// Makes this a run in which the snapshots of running nodes are damaged (`faults::damaged_snapshots`).
    pub(super) fn draw_damaged_snapshots(&mut self, rng: &mut Rng) {
        self.has_replaceable_damage = true;
        (self.clients, self.think_time) = (2, 150 * MS);
        self.padding = *pick(rng, &[0, 100]);
        // In most runs, no regular snapshot replaces a damaged one by chance.
        self.take_snapshots_every(*pick(rng, &[100, u64::MAX, u64::MAX]));
        self.takes_metadata_snapshots = rng.u32(0..3) == 0;
        self.has_durable_state = self.takes_metadata_snapshots || rng.u32(0..4) == 0;
        self.groups = *pick(rng, &[0, 2]);
        self.uses_tools = rng.u32(0..3) == 0;
        self.checks_replays = rng.bool();
        self.faults.clear();
        for at in [8 * SECOND, 21 * SECOND, 34 * SECOND] {
            self.draw_damaged_catch_up(at, rng);
        }
    }

    /// Isolates one node, while the others compact their logs and their snapshots are damaged. If closing nodes verify
    /// their snapshots, one of the others may close then.
    fn draw_damaged_catch_up(&mut self, at: Time, rng: &mut Rng) {
        let lagging = rng.usize(0..self.nodes);
        self.faults.push(scheduled(at, Fault::Isolate { target: Target::Machine(lagging), lasts: 6 * SECOND }));
        for machine in (0..self.nodes).filter(|machine| *machine != lagging) {
            self.faults.push(scheduled(at + 3 * SECOND, Fault::TakeSnapshots { machine }));
            // The later damage strikes exports, replacements, and files that are being sent.
            for after_ms in [rng.u64(5200..5900), rng.u64(6000..9000)] {
                let damage = *pick(rng, &[Damage::FlipBit, Damage::Zero, Damage::Truncate, Damage::Delete]);
                self.faults.push(scheduled(at + after_ms * MS, Fault::DamageSnapshots { machine, damage }));
            }
        }
        if self.checks_replays {
            let target = Target::Machine((lagging + 1) % self.nodes);
            let close = Fault::Close { target, drain: 10 * SECOND, down: rng.u64(1..1000) * MS };
            self.faults.push(scheduled(at + rng.u64(5900..7000) * MS, close));
        }
    }

    /// Damages the files of one node. If that node keeps running, another node is isolated around that time, and then needs entries
    /// or a snapshot.
    fn draw_damaged_file(&mut self, rng: &mut Rng) {
        let at = rng.u64(8 * SECOND..FAULTS_END_AT - 5 * SECOND);
        let machine = rng.usize(0..self.nodes);
        let target = *pick(rng, &[Target::LeaderOr(machine), Target::LeaderOr(machine), Target::Machine(machine)]);
        let file = if self.takes_snapshots && rng.bool() { DamagedFile::Snapshot } else { DamagedFile::Log };
        let damage = *pick(rng, &[Damage::FlipBit, Damage::FlipBit, Damage::Zero, Damage::Truncate, Damage::Delete]);
        // A running node notices a deleted log file by a check that runs in real time (rule D4), which is off here.
        let must_be_down = file == DamagedFile::Log && damage == Damage::Delete;
        let down = (must_be_down || rng.u32(0..3) == 0).then(|| rng.u64(1..2000) * MS);
        let fault = scheduled(at, Fault::Damage { target, file, damage, down });
        self.faults.push(fault);
        if down.is_none() {
            // A running node reads few of its bytes again, so it is hit several times.
            self.faults.extend(vec![fault; rng.usize(0..4)]);
            let lagging = Target::Machine((machine + rng.usize(1..self.nodes)) % self.nodes);
            let before = rng.u64(1000..4000) * MS;
            let lasts = before + rng.u64(1..300) * MS;
            self.faults.push(scheduled(at - before, Fault::Isolate { target: lagging, lasts }));
        }
    }
}
