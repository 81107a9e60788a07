//! Damage to synced data on a minority of the machines: to the part of the log that the guard covers (rule D3), and to
//! snapshot files. These runs keep both in real files, and only the real storage code detects the damage.
//!
//! A damaged node may refuse to start, or stop, with an error that reports damage. It is then started again and again,
//! as a supervisor would do. All safety checkers still apply to it, so it must not serve or send wrong data. When the
//! faults end, the operator takes its machine out of service, and the other machines must recover without it.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use fastrand::Rng;

use crate::checkers::event::{MachineEvent, StopReason};
use crate::engine::{MAIN_LOG, NodeId};
use crate::plan::{Damage, DamagedFile, Fault, Plan, Target};
use crate::storage::StorageError;
use crate::storage::snapshot::SnapshotFile;
use crate::world::World;
use crate::world::clock::Time;
use crate::world::disk::{Disk, SyncedFile};
use crate::world::network::MachineId;

/// The longest range that is overwritten with zeros: one block of a file system.
const ZEROED_BYTES_MAX: usize = 4096;

/// Half of the damage is this close to the end of a file's synced data. In a log, most older entries are compacted, and
/// no node reads them again.
const RECENT_BYTES: usize = 8 << 10;

impl Plan {
    /// Whether this is a run with damaged files.
    pub(crate) fn has_damage(&self) -> bool {
        self.faults.iter().any(|scheduled| matches!(scheduled.fault, Fault::Damage { .. }))
    }
}

impl World {
    /// Damages one file of the target's node. With `down`, its process is killed first, and stays down for that time.
    /// Does nothing if the node is not running, or if the cluster needs it for its quorum.
    pub(super) fn damage_file(&mut self, target: Target, file: DamagedFile, damage: Damage, down: Option<Time>) {
        let machine = self.resolve(target);
        let is_formed = self.machines[machine].process.as_ref().is_some_and(|process| process.is_formed());
        if !is_formed || self.machines[machine].is_written_off || !self.may_lose(machine) {
            return;
        }
        if file == DamagedFile::Log && !self.update_guard(machine) {
            return;
        }
        let Some(SyncedFile { name, bytes }) = self.choose_file(machine, file) else { return };
        let synced_commit = synced_commit(&self.machines[machine].storage.disk).unwrap_or(0);
        if let Some(down) = down {
            self.kill(machine, down);
        }
        let storage = &mut self.machines[machine].storage;
        // A crash moves the log to another directory, so the path is known only now.
        let directory = match file {
            DamagedFile::Log => storage.disk.directory(),
            DamagedFile::Snapshot => storage.snapshot_directory.as_ref(),
        };
        let path = directory.expect("the file was found there").path().join(&name);
        let offset = apply(damage, &path, bytes, &mut self.rng).expect("a simulated disk can change its files");
        let Some(offset) = offset else { return };
        storage.is_damaged = true;
        self.figures.damaged += 1;
        self.report(machine, &MachineEvent::Damaged { synced_commit });
        self.trace.note(self.now, &[90, machine as u64, offset as u64], || {
            format!("machine {machine}: {damage:?} at byte {offset} of {bytes} in {}", name.display())
        });
    }

    /// Lets the guard cover all that is synced, as the persist thread does every 100 ms. A node cannot tell damage
    /// beyond its guard from a torn write. Returns `false` if the log has failed.
    fn update_guard(&mut self, machine: MachineId) -> bool {
        let process = self.machines[machine].process.as_mut();
        process.is_some_and(|process| process.persister.writer.maintain().is_ok())
    }

    /// Chooses one of the machine's files of this kind. Half of the time it is the newest.
    fn choose_file(&mut self, machine: MachineId, file: DamagedFile) -> Option<SyncedFile> {
        let storage = &self.machines[machine].storage;
        let mut files = match file {
            DamagedFile::Log => storage.disk.synced_log_files(),
            DamagedFile::Snapshot => storage.snapshot_directory.as_ref()?.files_in("", "snapshot"),
        };
        if self.rng.bool() { files.pop() } else { self.rng.choice(files) }
    }

    /// The reason to report for a node that stops, or does not start, with this error. The error is expected only if it
    /// reports damage, and a fault has damaged this machine.
    pub(crate) fn stop_reason_of(&mut self, machine: MachineId, error: &StorageError) -> StopReason {
        if !error.is_damage() || !self.machines[machine].storage.is_damaged {
            return StopReason::Unexpected(error.to_string());
        }
        self.figures.stopped_by_damage += 1;
        StopReason::Damaged
    }

    /// Reads the application's state from a snapshot. Returns `None` if the real reader finds damage that a fault has
    /// done. The application must then stop.
    pub(crate) fn read_state(&mut self, machine: MachineId, file: Arc<dyn SnapshotFile>) -> Option<Vec<u8>> {
        match file.chunks().collect::<Result<Vec<_>, _>>() {
            Ok(chunks) => Some(chunks.concat()),
            Err(error) => {
                assert_eq!(self.stop_reason_of(machine, &error), StopReason::Damaged, "a snapshot cannot be restored");
                None
            }
        }
    }

    /// Whether a fault has damaged a file of this node.
    pub(super) fn is_damaged(&self, id: NodeId) -> bool {
        self.machines.iter().any(|machine| machine.node == id && machine.storage.is_damaged)
    }

    /// Stops the damaged machines permanently. A node that has not read its damaged data yet could otherwise stop at the
    /// very end of the run, and leave the cluster no time to recover.
    pub(super) fn retire_damaged_machines(&mut self) {
        for machine in 0..self.machines.len() {
            if self.machines[machine].storage.is_damaged {
                self.kill(machine, 0);
                self.machines[machine].should_run = false;
                self.machines[machine].is_written_off = true;
            }
        }
    }
}

/// The commit index in the synced part of a disk's main log. Returns `None` if earlier damage makes the log unreadable.
fn synced_commit(disk: &Disk) -> Option<u64> {
    let mut copy = Disk::new(true);
    copy.replace(disk.copy());
    let opened = copy.open(None).ok()?;
    Some(opened.groups.get(&MAIN_LOG)?.hard_state.commit)
}

/// Damages a file within its first `synced_bytes`. Returns the offset at which the damage begins, or `None` if earlier
/// damage has left nothing of the file.
pub(super) fn apply(damage: Damage, path: &Path, synced_bytes: usize, rng: &mut Rng) -> io::Result<Option<usize>> {
    let mut contents = fs::read(path)?;
    let end = synced_bytes.min(contents.len());
    if end == 0 {
        return Ok(None);
    }
    let begin = if rng.bool() { end.saturating_sub(RECENT_BYTES) } else { 0 };
    let offset = rng.usize(begin..end);
    match damage {
        Damage::FlipBit => contents[offset] ^= 1 << rng.u32(0..8),
        Damage::Zero => contents[offset..end.min(offset + rng.usize(1..=ZEROED_BYTES_MAX))].fill(0),
        Damage::Truncate => contents.truncate(offset),
        Damage::Delete => return fs::remove_file(path).map(|()| Some(0)),
    }
    // This keeps the inode, so a running node reads the new contents through the file that it has open.
    fs::write(path, contents)?;
    Ok(Some(offset))
}
