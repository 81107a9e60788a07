//! The network between the machines: connections that keep the order of their packets, until they break.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use super::clock::Time;
use crate::engine::NodeId;
use crate::ids::LED_GROUPS;
use crate::messages::{Hello, NetworkEvent};
pub use crate::node::Packet;

/// The number of a machine. The node that runs on it has an id of its own.
pub type MachineId = usize;

/// Clients without a replica are numbered from here on. The events for the checkers treat such clients as machines.
pub const FIRST_REMOTE: MachineId = 1 << 16;

/// The number of a connection. It is unique within a run.
pub type ConnectionId = u64;

/// The end of a connection that dialled. [`ACCEPTOR`] is the other one.
pub const DIALLER: usize = 0;
/// The end of a connection that was dialled.
pub const ACCEPTOR: usize = 1;

/// Identifies a process by its machine and a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessId {
    /// The machine.
    pub machine: MachineId,
    /// Grows by one each time a process starts on that machine.
    pub start_number: u64,
}

/// What one end of a connection sends.
#[derive(Debug, Default)]
pub struct OutgoingStream {
    /// The packets on their way, oldest first.
    pub queue: VecDeque<Packet>,
    /// When the link has taken the last of their bytes.
    pub busy_until: Time,
    /// When the last of these packets arrives.
    pub last_arrival: Time,
    /// How many packets are held back by a blocked link. They are delivered when the link works again.
    pub stalled: usize,
}

/// One connection.
#[derive(Debug)]
pub struct Connection {
    /// The two processes, indexed by [`DIALLER`] and [`ACCEPTOR`], as are the other arrays.
    pub ends: [ProcessId; 2],
    /// The hello message of each end.
    pub hellos: [Rc<Hello>; 2],
    /// Whether each end still has the connection open.
    pub open: [bool; 2],
    /// The packets that each end sends.
    pub streams: [OutgoingStream; 2],
    /// When the dialled process answered.
    pub since: Time,
    /// Whether the connection stays open but carries nothing any more. Each end has to detect that by itself.
    pub is_dead: bool,
}

impl Connection {
    /// The end that belongs to this process.
    pub fn end_of(&self, pid: ProcessId) -> usize {
        if self.ends[DIALLER] == pid { DIALLER } else { ACCEPTOR }
    }
}

/// The link from one machine to another, in one direction.
#[derive(Clone, Copy, Debug, Default)]
pub struct MachineLink {
    /// How many faults block it.
    pub blocked: u32,
    /// The maximum additional delay of each packet.
    pub delay: Time,
}

/// All links and connections.
#[derive(Debug, Default)]
pub struct SimulatedNetwork {
    /// The connections that have at least one open end.
    pub connections: BTreeMap<ConnectionId, Connection>,
    links: BTreeMap<(MachineId, MachineId), MachineLink>,
    /// How many of 1,000 packets are lost.
    pub loss_per_mille: u32,
    /// Packets of a broken connection that will be sent again on the next one: sender, receiver, packets.
    pub replays: Vec<(ProcessId, ProcessId, Vec<Packet>)>,
    /// The newest connection on which a packet has arrived, by sender and receiver.
    pub newest: BTreeMap<(MachineId, MachineId), ConnectionId>,
    last_id: ConnectionId,
}

impl SimulatedNetwork {
    /// The link from one machine to another.
    pub fn link(&mut self, from: MachineId, to: MachineId) -> &mut MachineLink {
        self.links.entry((from, to)).or_default()
    }

    /// Whether the link between these machines is blocked.
    pub fn is_blocked(&self, from: MachineId, to: MachineId) -> bool {
        self.links.get(&(from, to)).is_some_and(|link| link.blocked > 0)
    }

    /// Whether either direction between these machines is blocked.
    pub fn has_partition(&self, one: MachineId, other: MachineId) -> bool {
        self.is_blocked(one, other) || self.is_blocked(other, one)
    }

    /// The maximum additional delay between these machines.
    pub fn delay(&self, from: MachineId, to: MachineId) -> Time {
        self.links.get(&(from, to)).map_or(0, |link| link.delay)
    }

    /// Ends all faults of the links.
    pub fn heal(&mut self) {
        self.links.clear();
        self.loss_per_mille = 0;
    }

    /// The connections between two machines.
    pub fn between(&self, one: MachineId, other: MachineId) -> Vec<ConnectionId> {
        let is_between = |connection: &Connection| {
            let [dialler, acceptor] = connection.ends.map(|pid| pid.machine);
            (dialler, acceptor) == (one, other) || (dialler, acceptor) == (other, one)
        };
        self.connections.iter().filter(|(_, connection)| is_between(connection)).map(|(id, _)| *id).collect()
    }

    /// Takes the packets that were held back by links which now work again. Returns the connection and the sending end
    /// of each.
    pub fn take_stalled(&mut self) -> Vec<(ConnectionId, usize)> {
        let Self { connections, links, .. } = self;
        let mut stalled = Vec::new();
        for (id, connection) in connections {
            for sender in [DIALLER, ACCEPTOR] {
                let direction = (connection.ends[sender].machine, connection.ends[1 - sender].machine);
                if links.get(&direction).is_none_or(|link| link.blocked == 0) {
                    let count = std::mem::take(&mut connection.streams[sender].stalled);
                    stalled.extend(std::iter::repeat_n((*id, sender), count));
                }
            }
        }
        stalled
    }

    /// Adds a connection that the acceptor has admitted. The dialler receives the acceptor's answer at time `answered`.
    pub fn connect(
        &mut self,
        since: Time,
        ends: [ProcessId; 2],
        hellos: [Rc<Hello>; 2],
        answered: Time,
    ) -> ConnectionId {
        self.last_id += 1;
        let streams = [OutgoingStream::default(), OutgoingStream { last_arrival: answered, ..Default::default() }];
        let connection = Connection { ends, hellos, open: [true, true], streams, since, is_dead: false };
        self.connections.insert(self.last_id, connection);
        self.last_id
    }
}

/// The connections of a process to one peer.
#[derive(Debug, Default)]
pub struct PeerConnections {
    /// The connection that this process dialled.
    pub dialled: Option<ConnectionId>,
    /// The connections that the peer dialled, oldest first.
    pub inbound: Vec<ConnectionId>,
    /// The boot number (rule S2) of the peer's newest process, and the machine at which this process has dialled it.
    /// If that machine refuses a connection and no other connection is left, the peer's process counts as ended
    /// (`transport::peer::ended`), and this becomes `None`.
    pub start: Option<(u64, Option<MachineId>)>,
    /// The connection that was last reported to the node as the [`route`](Self::route).
    pub reported: Option<ConnectionId>,
    /// The open connections that are or were the route.
    used_routes: BTreeSet<ConnectionId>,
    /// The backoff before the next attempt to dial.
    pub backoff: Time,
    /// Whether an attempt to dial is in progress or scheduled.
    pub is_dialling: bool,
    /// Whether the peer has announced the end of its connections. Only nodes of real applications do.
    pub has_said_goodbye: bool,
}

impl PeerConnections {
    /// The route: the connection on which packets to the peer are sent.
    pub fn route(&self) -> Option<ConnectionId> {
        self.dialled.or(self.inbound.last().copied())
    }

    /// All its connections.
    pub fn connections(&self) -> impl Iterator<Item = ConnectionId> + '_ {
        self.dialled.iter().chain(&self.inbound).copied()
    }

    /// Notes the present route. Returns whether a connection that was the route has ended since the last call
    /// (`transport::peer::peers`).
    pub fn update_used_routes(&mut self) -> bool {
        let open = self.connections().collect::<BTreeSet<_>>();
        let has_one_ended = !self.used_routes.is_subset(&open);
        self.used_routes.retain(|id| open.contains(id));
        self.used_routes.extend(self.route());
        has_one_ended
    }

    /// Removes a connection that has ended.
    pub fn forget(&mut self, id: ConnectionId) {
        self.dialled = self.dialled.filter(|dialled| *dialled != id);
        self.inbound.retain(|inbound| *inbound != id);
    }
}

/// The event that a packet causes at its receiver.
pub fn event_of_packet(from: NodeId, packet: Packet) -> NetworkEvent {
    match packet {
        Packet::Raft(group, outgoing) => NetworkEvent::Raft { from, group, messages: vec![outgoing.message] },
        Packet::Forward(group, command) => NetworkEvent::Propose { from, group, commands: vec![command] },
        Packet::Reject(group, rejected) => NetworkEvent::Rejected { from, group, rejected },
        Packet::Bootstrap(body) => NetworkEvent::Bootstrap { from, body },
        Packet::Durable(group, index) => NetworkEvent::Durable { from, group, index },
        // On the wire, a load is a `Durable` frame with a group id that no group has.
        Packet::Load(load) => NetworkEvent::Durable { from, group: LED_GROUPS, index: load },
        Packet::Groups(report) => NetworkEvent::Groups { from, report },
        Packet::Dropped(group, reason) => NetworkEvent::Dropped { from, group, reason },
    }
}

/// The event that the route to `peer` has changed: packets on their way may be lost.
pub fn route_changed_event(peer: NodeId) -> NetworkEvent {
    NetworkEvent::Rerouted { peer, connection: 0, lost: true }
}
