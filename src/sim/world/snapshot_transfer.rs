//! Snapshots on their way to other machines, each on a connection of its own. A snapshot arrives completely or not at
//! all.

use std::sync::Arc;

use raft::eraftpb::Message;

use super::clock::{MS, SECOND};
use super::machine::Process;
use super::network::{MachineId, ProcessId};
use super::{ScheduledEvent, World};
use crate::checkers::event::MachineEvent;
use crate::engine::{GroupId, NodeId};
use crate::messages::NetworkEvent;
use crate::mutants::{self, Mutant};
use crate::storage::StorageError;
use crate::storage::snapshot::{SnapshotFile, SnapshotName, SnapshotStore};

impl World {
    /// Sends a snapshot to `message.to`.
    pub(super) fn send_snapshot(&mut self, process: &Process, name: &SnapshotName, message: Box<Message>) {
        let pid = process.pid;
        let peer = message.to;
        let file = self.machines[pid.machine].storage.snapshots.open(name);
        self.figures.damaged_transfers +=
            u64::from(file.is_err() && self.machines[pid.machine].storage.was_ever_damaged());
        let target = self.snapshot_receiver(process, peer);
        // It has its own connection, so it can overtake appends.
        self.report(pid.machine, &MachineEvent::LinkDisturbed { one: process.id, other: peer });
        let duration_max = [20 * MS, 300 * MS, 3000 * MS][self.rng.usize(0..3)];
        let at = self.now + self.rng.u64(MS..duration_max) + self.plan.link_bandwidth.time_for(|| name.bytes as usize);
        // Some plans make snapshots much slower, so that a catch-up or the move of a group takes seconds.
        let at = at + self.move_time(name.group);
        if let Some(receiver) = target.and_then(|pid| self.machines[pid.machine].process.as_mut()) {
            receiver.network.receives_until = receiver.network.receives_until.max(at);
        }
        self.trace.note(self.now, &[27, pid.machine as u64, peer, name.index], || {
            format!("node {} -> node {peer}: begins to send the snapshot at {}", process.id, name.index)
        });
        match (file, target) {
            (Ok(file), Some(target)) => self.schedule(at, ScheduledEvent::Snapshot(pid, target.machine, message, file)),
            // A newer snapshot has replaced the file, the file is damaged, or the receiver is not connected.
            _ => self.schedule(at, snapshot_sent_event(pid, peer, name.group, false)),
        }
    }

    /// The process at the other end of a connection to `peer`. To send a snapshot, the sender dials the receiver. If
    /// the sender cannot dial, it uses an existing connection to ask the receiver to dial back
    /// (`transport::snapshots`). So a connection in either direction is enough.
    fn snapshot_receiver(&self, process: &Process, peer: u64) -> Option<ProcessId> {
        let peer = process.network.peers.get(&peer)?;
        // A mutant is a deliberate bug, which the checkers must find.
        let route = if mutants::on(Mutant::NeverAskToDialBack) { peer.dialled } else { peer.route() };
        let connection = self.network.connections.get(&route?)?;
        Some(connection.ends[1 - connection.end_of(process.pid)])
    }

    /// A snapshot arrives if its sender is still connected and the links work. Its sender gets a confirmation, which
    /// may be lost.
    pub(super) fn snapshot_arrives(
        &mut self,
        from: ProcessId,
        to: MachineId,
        message: Box<Message>,
        file: &Arc<dyn SnapshotFile>,
    ) {
        let peer = message.to;
        let sender = self.machines[from.machine].process.as_ref().filter(|process| process.pid == from);
        let pid = sender.and_then(|process| self.snapshot_receiver(process, peer)).filter(|pid| pid.machine == to);
        let links_work = !self.network.is_blocked(from.machine, to) && !self.network.is_blocked(to, from.machine);
        // One transfer in ten fails, until the faults end.
        let lost = self.draw_failure(10);
        let pid = pid.filter(|_| links_work && !lost && self.machines[to].faults.paused_until <= self.now);
        let arrived = pid.is_some_and(|pid| {
            let copy = copy_snapshot(file.as_ref(), self.machines[to].storage.snapshots.as_ref());
            let copy = match copy {
                Ok(copy) => copy,
                Err(error) => {
                    assert!(
                        self.machines[from.machine].storage.was_ever_damaged(),
                        "an intact snapshot is refused: {error}"
                    );
                    self.figures.damaged_transfers += 1;
                    return false;
                }
            };
            let id = message.from;
            self.report(to, &MachineEvent::SnapshotArrived { from: id, to: message.to });
            self.deliver_event(
                pid,
                NetworkEvent::SnapshotReceived { from: id, group: file.name().group, message, file: copy },
            );
            true
        });
        // The confirmation may be lost. Then the sender gives up after a while.
        let is_unconfirmed = self.draw_failure(8);
        let is_confirmed = arrived && !is_unconfirmed;
        let at = self.now + if is_confirmed { self.draw_latency(to, from.machine) } else { self.rng.u64(0..SECOND) };
        self.trace.note(
            self.now,
            &[28, from.machine as u64, peer, u64::from(arrived), u64::from(is_confirmed)],
            || {
                let end = match (arrived, is_confirmed) {
                    (true, true) => "has arrived",
                    (true, false) => "has arrived, but its sender gets no confirmation",
                    (false, _) => "is lost",
                };
                format!("machine {} -> node {peer}: the snapshot {end}", from.machine)
            },
        );
        self.schedule(at, snapshot_sent_event(from, peer, file.name().group, is_confirmed));
    }

    /// Passes a network event to a process, if the process still runs.
    pub(crate) fn deliver_event(&mut self, pid: ProcessId, occurred: NetworkEvent) {
        // A client's requests are lost if their connection has broken while they were on their way.
        if !self.is_on_broken_connection(&occurred)
            && self.with_process(pid, |_, process| process.network.events.push(occurred)).is_some()
        {
            self.wake_soon(pid.machine);
        }
    }
}

/// The event that reports to the sender of a snapshot whether the snapshot has arrived.
fn snapshot_sent_event(pid: ProcessId, to: NodeId, group: GroupId, has_arrived: bool) -> ScheduledEvent {
    let outcome = if has_arrived { Ok(()) } else { Err("it was lost".to_owned()) };
    ScheduledEvent::Arrival(pid, Box::new(NetworkEvent::SnapshotSent { to, group, index: 0, outcome }))
}

/// Copies a snapshot file to another disk, without changes. Fails if the real receiver finds the file damaged.
pub(super) fn copy_snapshot(
    file: &dyn SnapshotFile,
    to: &dyn SnapshotStore,
) -> Result<Arc<dyn SnapshotFile>, StorageError> {
    let mut receiver = to.receive(file.name()).expect("simulated disks have room for snapshots");
    loop {
        let bytes = file.read_at(receiver.offset(), 1 << 16)?;
        if bytes.is_empty() {
            return receiver.finish();
        }
        receiver.write(&bytes)?;
    }
}
