//! Damage to the snapshot files of running nodes, whose state is intact (rule D11).
//!
//! Unlike those of `damage`, these faults may strike all machines, and no machine is written off. So the ordinary
//! checkers demand that the cluster heals: every follower catches up, and every node starts again after it has closed.

use std::sync::atomic::AtomicBool;

use super::damage::apply;
use crate::engine::MAIN_LOG;
use crate::plan::Damage;
use crate::storage::snapshot::{SnapshotName, complete_file_name, find_damage};
use crate::world::clock::MS;
use crate::world::machine::Process;
use crate::world::network::{MachineId, ProcessId};
use crate::world::{ScheduledEvent, World};

impl World {
    /// Damages each snapshot that the machine's node can replace.
    pub(super) fn damage_snapshots(&mut self, machine: MachineId, damage: Damage) {
        let Some(process) = &self.machines[machine].process else { return };
        for name in replaceable_snapshots(process) {
            let storage = &mut self.machines[machine].storage;
            let directory = storage.snapshot_directory.as_ref().expect("this plan has real snapshot files");
            let path = directory.path().join(complete_file_name(name));
            // An earlier fault may have deleted the file.
            let Ok(Some(offset)) = apply(damage, &path, usize::MAX, &mut self.rng) else { continue };
            storage.had_replaceable_damage = true;
            self.figures.damaged += 1;
            self.trace.note(self.now, &[91, machine as u64, offset as u64], || {
                format!("machine {machine}: {damage:?} at byte {offset} in {name:?}")
            });
        }
    }

    /// Verifies a snapshot with the real code. Real files take a while, in which the node may replace them.
    pub(crate) fn verify_snapshot(&mut self, pid: ProcessId, name: SnapshotName) {
        let storage = &self.machines[pid.machine].storage;
        let damage = find_damage(storage.snapshots.as_ref(), &name, &AtomicBool::new(false));
        let duration = if storage.snapshot_directory.is_some() { self.rng.u64(0..300 * MS) } else { 0 };
        self.schedule(self.now + duration, ScheduledEvent::Verified(pid, Box::new((name, damage))));
    }

    /// Gives the node the outcome of a verification, if its process still runs.
    pub(crate) fn finish_verification(&mut self, pid: ProcessId, (name, damage): (SnapshotName, Option<String>)) {
        let is_damaged = damage.is_some();
        self.trace.note(self.now, &[92, pid.machine as u64, name.index, u64::from(is_damaged)], || {
            format!("machine {}: has verified {name:?}, damaged: {is_damaged}", pid.machine)
        });
        if self.with_process(pid, |_, process| process.queues.verified.push((name, damage))).is_some() {
            self.wake_soon(pid.machine);
        }
    }
}

/// The snapshots in use whose state an application has. A closing node may have verified its files already.
fn replaceable_snapshots(process: &Process) -> Vec<SnapshotName> {
    if process.node.is_closing() {
        return Vec::new();
    }
    let groups = process.groups.applications.iter().map(|(group, application)| (*group, application.final_state().0));
    let mut names = Vec::new();
    for (group, applied) in groups.chain([(MAIN_LOG, process.application.applied)]) {
        let Some(replica) = process.node.group(group) else { continue };
        names.extend(replica.engine.snapshots_in_use().into_iter().filter(|name| name.index <= applied));
    }
    names
}
