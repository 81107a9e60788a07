//! Snapshots on their way to other machines, each on a connection of its own. A snapshot arrives completely or not at
//! all.

use std::sync::Arc;

use raft::eraftpb::Message;

use super::clock::{MS, SECOND};
use super::machine::Process;
use super::network::{MachineId, Place};
use super::world::{ScheduledEvent, World};
use crate::engine::{GroupId, NodeId};
use crate::mutants::{self, Mutant};
use crate::storage::snapshot::{SnapshotFile, SnapshotName, SnapshotStore};
use crate::transport::NetworkEvent;

impl World {
    /// Sends a snapshot to `message.to`.
    pub(super) fn send_snapshot(&mut self, process: &Process, name: &SnapshotName, message: Box<Message>) {
        let (place, peer) = (process.place, message.to);
        let file = self.machines[place.machine].storage.snapshots.open(name);
        let there = self.receiver(process, peer);
        let takes = [20 * MS, 300 * MS, 3000 * MS][self.rng.usize(0..3)];
        let at = self.now + self.rng.u64(MS..takes);
        self.trace.note(self.now, &[27, place.machine as u64, peer, name.index], || {
            format!("node {} -> node {peer}: begins to send the snapshot at {}", process.id, name.index)
        });
        match (file, there) {
            (Ok(file), Some(there)) => self.schedule(at, ScheduledEvent::Snapshot(place, there.machine, message, file)),
            // A newer snapshot has replaced the file, or the receiver is not connected.
            _ => self.schedule(at, sent(place, peer, name.group, false)),
        }
    }

    /// The process at the other end of a connection to `peer`. To send a snapshot, the sender dials the receiver. If it
    /// cannot, it asks the receiver over the route to dial the sender (`transport::snapshots`). So a route in either
    /// direction is enough.
    fn receiver(&self, process: &Process, peer: u64) -> Option<Place> {
        let peer = process.network.peers.get(&peer)?;
        let route = if mutants::on(Mutant::NeverAskToDialBack) { peer.dialled } else { peer.route() };
        let connection = self.wires.connections.get(&route?)?;
        Some(connection.ends[1 - connection.end_of(process.place)])
    }

    /// A snapshot arrives if its sender is still connected and the links work. Its sender gets a confirmation, unless
    /// the links have failed since.
    pub(super) fn snapshot_arrives(
        &mut self,
        from: Place,
        to: MachineId,
        message: Box<Message>,
        file: &Arc<dyn SnapshotFile>,
    ) {
        let peer = message.to;
        let sender = self.machines[from.machine].process.as_ref().filter(|process| process.place == from);
        let place = sender.and_then(|process| self.receiver(process, peer)).filter(|place| place.machine == to);
        let passes = !self.wires.is_blocked(from.machine, to) && !self.wires.is_blocked(to, from.machine);
        let lost = self.goes_wrong(10);
        let place = place.filter(|_| passes && !lost && self.machines[to].faults.paused_until <= self.now);
        let arrived = place.is_some_and(|place| {
            let copy = copy(file.as_ref(), self.machines[to].storage.snapshots.as_ref());
            let id = message.from;
            self.occurs(
                place,
                NetworkEvent::SnapshotReceived { from: id, group: file.name().group, message, file: copy },
            );
            true
        });
        // The confirmation may be lost. Then the sender gives up after a while.
        let is_unconfirmed = self.goes_wrong(8);
        let is_known = arrived && !is_unconfirmed;
        let at = self.now + if is_known { self.way(to, from.machine) } else { self.rng.u64(0..SECOND) };
        self.trace.note(self.now, &[28, from.machine as u64, peer, u64::from(arrived), u64::from(is_known)], || {
            let end = match (arrived, is_known) {
                (true, true) => "is there",
                (true, false) => "is there, and its sender gets no confirmation",
                (false, _) => "is lost",
            };
            format!("machine {} -> node {peer}: the snapshot {end}", from.machine)
        });
        self.schedule(at, sent(from, peer, file.name().group, is_known));
    }

    /// Passes a network event to a process, if the process still runs.
    pub(super) fn occurs(&mut self, place: Place, occurred: NetworkEvent) {
        if !self.is_torn(&occurred) && self.with(place, |_, process| process.network.occurred.push(occurred)).is_some()
        {
            self.wake_soon(place.machine);
        }
    }
}

/// The sender of a snapshot learns whether it has arrived.
fn sent(place: Place, to: NodeId, group: GroupId, is_there: bool) -> ScheduledEvent {
    let outcome = if is_there { Ok(()) } else { Err("it was lost".to_owned()) };
    ScheduledEvent::Arrival(place, Box::new(NetworkEvent::SnapshotSent { to, group, index: 0, outcome }))
}

/// Copies a snapshot file to another disk, without changes.
pub(super) fn copy(file: &dyn SnapshotFile, to: &dyn SnapshotStore) -> Arc<dyn SnapshotFile> {
    let mut receiver = to.receive(file.name()).expect("simulated disks have room for snapshots");
    loop {
        let bytes = file.read_at(receiver.offset(), 1 << 16).expect("the file is whole");
        if bytes.is_empty() {
            return receiver.finish().expect("all of it is there");
        }
        receiver.write(&bytes).expect("the file is what it was");
    }
}
