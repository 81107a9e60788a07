//! The permanent loss of a majority of the voters. The operator recovers the cluster from one data directory, by
//! running the code of `aioraft recover`. The simulator may crash that command too.
//!
//! A machine is *written off* if its node is no longer expected to take part, for example because its disk was wiped,
//! rolled back or cloned.

use std::collections::BTreeSet;
use std::path::Path;

use raft::eraftpb::Entry;

use super::membership::has_quorum;
use crate::checkers::Recovered;
use crate::driver::recover::{RecoverError, plan_recovery, replay_log};
use crate::engine::MAIN_LOG;
use crate::plan::{Crash, FAULTS_END_AT};
use crate::storage::OpenLog;
use crate::workloads::callers::first_unused_key;
use crate::world::clock::{MS, SECOND, Time};
use crate::world::machine::{MachineStorage, StorageImage};
use crate::world::network::MachineId;
use crate::world::{ScheduledEvent, World};

/// How long the operator waits for a leader.
const LEADER_TIMEOUT: u64 = 3 * SECOND;

/// When the operator stops trying to recover the cluster.
const RECOVERY_DEADLINE: Time = FAULTS_END_AT + 3 * SECOND;

/// The name of the directory, for errors.
const DIR: &str = "simulated";

impl World {
    /// Destroys machines until no quorum is left. One machine survives: `first`, or the next intact one after it.
    pub(super) fn lose_quorum(&mut self, first: MachineId) {
        let count = self.plan.machines();
        let mut members = (0..count).map(|step| (first + step) % count).filter(|machine| self.is_intact(*machine));
        let Some(survivor) = members.next() else { return };
        let mut others = members.collect::<Vec<_>>();
        self.rng.shuffle(&mut others);
        while self.has_any_quorum() {
            // A sole voter remains a quorum by itself.
            let Some(lost) = others.pop() else { return };
            self.trace.note(self.now, &[25, lost as u64], || format!("machine {lost} is lost for good"));
            self.kill(lost, SECOND);
            let machine_state = &mut self.machines[lost];
            machine_state.storage.restore_image(StorageImage::default());
            (machine_state.should_run, machine_state.is_written_off, machine_state.starts_at) = (false, true, None);
        }
        self.schedule(self.now + LEADER_TIMEOUT, ScheduledEvent::Recover(survivor));
    }

    /// Whether this machine runs a current member that has completed the bootstrap, is meant to run, and is not written
    /// off.
    fn is_intact(&self, machine: MachineId) -> bool {
        let machine_state = &self.machines[machine];
        machine_state.should_run
            && !machine_state.is_written_off
            && machine_state.process.as_ref().is_some_and(|process| {
                process.is_formed() && self.newest_members().membership.members.contains_key(&process.id)
            })
    }

    /// Whether the remaining machines are a quorum according to any voter among them. What a learner knows does not
    /// matter, because a learner cannot become leader.
    fn has_any_quorum(&self) -> bool {
        let is_available = |id| self.is_healthy(id);
        let processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        processes.filter(|process| process.is_formed()).any(|process| {
            let conf = process.node.main_log().engine.conf_state();
            let votes = conf.voters.contains(&process.id) || conf.voters_outgoing.contains(&process.id);
            votes && has_quorum(&conf, is_available)
        })
    }

    /// The operator recovers the cluster from this machine. All other machines are written off afterwards.
    pub(crate) fn recover(&mut self, machine: MachineId) {
        // A pending change may still alter the members, and a node that has not started yet may know other members: the
        // operator tries again later.
        let machines = self.machines[..self.plan.machines()].iter();
        let all_run = machines
            .filter(|machine_state| machine_state.should_run && !machine_state.is_written_off)
            .all(|machine_state| machine_state.process.is_some());
        if !all_run || self.has_any_quorum() || !self.is_intact(machine) {
            if self.now < RECOVERY_DEADLINE {
                self.schedule(self.now + SECOND, ScheduledEvent::Recover(machine));
            }
            return;
        }
        let removed = self.newest_members().membership.retired;
        let kind = if self.rng.bool() { Crash::PowerLoss } else { Crash::Kill };
        if let Some(process) = self.machines[machine].process.take() {
            self.crash(machine, process, kind);
        }
        self.machines[machine].starts_at = None;
        let Some((begin, log)) = self.write_recovery(machine) else {
            return self.start_at(machine, self.now + SECOND);
        };
        let replicated = replay_log(Path::new(DIR), &self.open_stopped(machine)).expect("it was recovered").replicated;
        let outsiders = (0..self.machines.len()).filter(|other| *other != machine).collect::<BTreeSet<_>>();
        for outsider in &outsiders {
            let machine_state = &mut self.machines[*outsider];
            (machine_state.has_old_disk, machine_state.is_written_off) = (true, true);
        }
        let recovered = Recovered {
            machine,
            id: self.machines[machine].node,
            begin,
            log: &log,
            conf: &replicated.conf_state,
            membership: &replicated.membership,
            removed,
            outsiders,
            first_unused_key: first_unused_key(self.now),
        };
        let (through, lost) = self.checkers.recover(self.now, &recovered);
        self.figures.recovered += 1;
        self.figures.lost_in_recovery += lost;
        self.trace.note(self.now, &[26, machine as u64, through, lost], || {
            let last = log.last().map_or(begin.0, |entry| entry.index);
            format!("recovery from machine {machine}: {through} of {last} entries were committed, {lost} are lost")
        });
        let begins = self.now + self.rng.u64(0..3000) * MS;
        self.start_at(machine, begins);
    }

    /// Opens the log and the snapshots of a machine on which no process runs.
    fn open_stopped(&mut self, machine: MachineId) -> OpenLog {
        let MachineStorage { disk, snapshots, .. } = &mut self.machines[machine].storage;
        let mut opened = disk.open(self.plan.tuning.retention).expect("the directory is unused and undamaged");
        opened.snapshots = snapshots.clone();
        opened
    }

    /// Runs `aioraft recover` until it reports that nothing is left to do. Returns the (index, term) that precedes the
    /// log's first entry, and the entries as they were before the recovery. `None` if the cluster cannot continue from
    /// this node.
    fn write_recovery(&mut self, machine: MachineId) -> Option<((u64, u64), Vec<Entry>)> {
        let mut before = None;
        loop {
            let mut opened = self.open_stopped(machine);
            let wall_ns = self.machines[machine].clock.now(self.now).wall_ns;
            let batch = match plan_recovery(Path::new(DIR), &opened, wall_ns) {
                Ok((batch, _)) => batch,
                // The node is the only member: an earlier pass has written the recovery, or none was needed.
                Err(RecoverError::Alone(_)) => return before,
                Err(RecoverError::Removed(_)) => return None,
                Err(error) => panic!("machine {machine} cannot be recovered: {error}"),
            };
            let group = &opened.groups[&MAIN_LOG];
            let begin = group.truncated;
            let end = group.last_index + 1;
            let log = opened.reader.entries(MAIN_LOG, begin.0 + 1, end, u64::MAX).expect("it was opened");
            before = Some((begin, log));
            match self.rng.u32(0..4) {
                // `aioraft recover` is killed before it writes anything.
                0 => {}
                1 => {
                    // It crashes during its write, which may or may not reach the disk.
                    let power_fails = self.rng.bool();
                    let disk = &mut self.machines[machine].storage.disk;
                    disk.begin(&batch);
                    disk.crash(opened.writer.as_mut(), Some(batch), power_fails, &mut self.rng);
                }
                _ => opened.writer.write(batch).expect("its disk is in order"),
            }
        }
    }
}
