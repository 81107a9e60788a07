//! Keepalive frames, which carry their sender's wall clock and memory (`transport::peer::idle`).

use std::cell::Cell;
use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::HostedEvent;
use crate::app_channel::PeerTraffic;
use crate::app_channel::measures::Refusals;
use crate::engine::{NodeId, Now};
use crate::messages::MemoryReport;
use crate::node::Routes;
use crate::node::application::channels::Transport;
use crate::world::World;
use crate::world::clock::{MS, Time};
use crate::world::machine::{Process, ProcessRoutes};
use crate::world::network::{ConnectionId, ProcessId};

const INTERVAL: Time = 500 * MS;

#[derive(Debug)]
pub(crate) struct Keepalive {
    from: NodeId,
    wall_ns: u64,
    memory: Option<MemoryReport>,
}

/// What a node has sent and received.
#[derive(Default)]
pub(super) struct Keepalives {
    memory: Cell<Option<MemoryReport>>,
    sent: BTreeMap<NodeId, (Time, ConnectionId, Option<MemoryReport>)>,
    received: BTreeMap<NodeId, PeerTraffic>,
}

/// A network without certificates and limits, which counts neither bytes nor connections.
pub(super) struct SimulatedTransport<'a>(pub ProcessRoutes<'a>, pub &'a Keepalives);

impl Transport for SimulatedTransport<'_> {
    fn routes(&self) -> &dyn Routes {
        &self.0
    }

    fn traffic(&self, peer: NodeId) -> PeerTraffic {
        self.1.received.get(&peer).copied().unwrap_or_default()
    }

    fn report_memory(&self, memory: MemoryReport) {
        self.1.memory.set(Some(memory));
    }

    fn memory(&self) -> Option<MemoryReport> {
        self.1.memory.get()
    }

    fn client_connections(&self) -> usize {
        0
    }

    fn refusals(&self) -> Refusals {
        Refusals::default()
    }

    fn unreached_address(&self) -> Option<SocketAddr> {
        None
    }

    fn certificates(&self) -> (Option<u64>, Option<String>) {
        (None, None)
    }
}

impl World {
    /// Sends a frame to each peer for which the interval is over, or the connection or the memory is new.
    pub(crate) fn send_keepalives(&mut self, process: &mut Process) {
        let Some(hosted) = &mut process.hosted else { return };
        let own = process.pid.machine;
        let memory = hosted.keepalives.memory.get();
        for (peer, id) in process.network.peers.iter().filter_map(|(peer, it)| Some((*peer, it.route()?))) {
            let last = hosted.keepalives.sent.get(&peer);
            if last.is_some_and(|(at, on, sent)| self.now < at + INTERVAL && (*on, *sent) == (id, memory)) {
                continue;
            }
            let Some(connection) = self.network.connections.get(&id).filter(|it| !it.is_dead) else { continue };
            let end = connection.end_of(process.pid);
            let to = connection.ends[1 - end];
            let at = connection.streams[end].last_arrival;
            if !self.network.is_blocked(own, to.machine) {
                hosted.keepalives.sent.insert(peer, (self.now, id, memory));
                let keepalive = Keepalive { from: process.id, wall_ns: self.clock_reading(own).clock.wall_ns, memory };
                // With the least latency, it overtakes no packet, and none overtakes it.
                self.schedule_hosted(at.max(self.now + self.plan.latency.0), HostedEvent::Keepalive(to, keepalive));
            }
        }
    }

    /// Stores what a peer's frame reports. `epoch_ns` is the peer's wall-clock time at this machine's boottime 0, from
    /// which the node can compute the peer's wall clock at any later time.
    pub(super) fn receive_keepalive(&mut self, pid: ProcessId, Keepalive { from, wall_ns, memory }: Keepalive) {
        let epoch_ns = Now { wall_ns, ..self.clock_reading(pid.machine).clock }.epoch_ns();
        self.with_process(pid, |_, process| {
            if let Some(hosted) = &mut process.hosted {
                hosted.keepalives.received.insert(from, PeerTraffic { epoch_ns, memory, ..PeerTraffic::default() });
            }
        });
    }
}
