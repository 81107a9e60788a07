//! Draws damage to synced data, and the faults that make a node read its data again (`faults::damage`).

use fastrand::Rng;

use super::faults::{Damage, DamagedFile, Fault, Target, scheduled};
use super::{FAULTS_END_AT, Plan, pick};
use crate::world::clock::{MS, SECOND};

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
