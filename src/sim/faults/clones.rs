//! Cloned nodes that different peers admit (rule M9). While one member, the *observer*, is down, a machine's disk is
//! copied, and its node restarts. Later the clone runs where only the observer reaches it. Two of five are no majority,
//! so no logs diverge, and all checkers still hold. `checkers::membership::clones` checks that the members notice once
//! they meet.

use fastrand::Rng;

use super::gray_failures::FAULTS_BEGIN;
use crate::plan::{Crash, Fault, Plan, Target, scheduled};
use crate::world::World;
use crate::world::clock::{MS, SECOND, Time};
use crate::world::network::MachineId;

impl Plan {
    /// Makes this a run with a cloned node. It needs five nodes.
    pub(crate) fn draw_clones(&mut self, rng: &mut Rng) {
        self.draw_steady_load(rng);
        let machine = rng.usize(0..self.nodes);
        let observer = (machine + rng.usize(1..self.nodes)) % self.nodes;
        let at = |seconds: u64| FAULTS_BEGIN + seconds * SECOND;
        let kill = |machine, down| Fault::Crash { target: Target::Machine(machine), kind: Crash::Kill, after: 0, down };
        // The observer restarts during this partition, which separates it and the clone from the other three.
        let apart = Fault::Partition { mask: 1 << machine | 1 << observer, one_way: false, lasts: 12 * SECOND };
        self.faults.push(scheduled(at(0), kill(observer, 12 * SECOND)));
        // Either clone may be the one that has started more often.
        let restarts = (0..rng.u64(1..3)).map(|number| scheduled(at(4 + 2 * number), kill(machine, 100 * MS)));
        self.faults.extend(restarts);
        self.faults.extend([scheduled(at(9), apart), scheduled(at(10), Fault::StartClone { machine, copied: at(3) })]);
        self.faults.extend(rng.bool().then(|| scheduled(at(15), kill(machine, 100 * MS))));
        self.faults.push(scheduled(at(19), Fault::StopClone { machine }));
    }

    /// Whether this is a run with a cloned node.
    pub(crate) fn has_clones(&self) -> bool {
        self.faults.iter().any(|scheduled| matches!(scheduled.fault, Fault::StartClone { .. }))
    }
}

impl World {
    /// Restarts the machine from the copy of its disk that was taken at the time `copied`, if there is one.
    pub(super) fn start_clone(&mut self, machine: MachineId, copied: Time) {
        if let Some(image) = self.machines[machine].storage.copies.remove(&copied) {
            self.replace_disk(Target::Machine(machine), image, 100 * MS);
        }
    }

    /// Kills the clone, and cancels its restart.
    pub(super) fn stop_clone(&mut self, machine: MachineId) {
        self.kill(machine, 0);
        (self.machines[machine].should_run, self.machines[machine].starts_at) = (false, None);
    }

    /// Whether the status of the node on this machine reports cloned nodes.
    pub(crate) fn shows_clones(&self, machine: MachineId) -> bool {
        self.machines[machine].process.as_ref().is_some_and(|process| process.node.describe_clones().next().is_some())
    }
}
