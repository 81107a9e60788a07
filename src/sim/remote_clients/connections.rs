//! The connections between *remote clients* (processes without a replica) and nodes, and their faults. A connection
//! keeps the order of each direction until it breaks. This file stands in for `transport::client`.
//!
//! A `remote` is the index of such a client, and its *host* is the node that it is connected to.
//!
//! A machine is *written off* if its node is no longer expected to take part, for example because its disk was wiped,
//! rolled back or cloned.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use prost::Message as _;

use super::round::RemoteEvent;
use crate::client::{Connection, DialError, LinkEvent, ReachedNode};
use crate::engine::GroupId;
use crate::messages::admin::{ListedPeer, Status};
use crate::messages::client::{ClientRequest, Reply, Requests};
use crate::messages::handshake::{HandshakeOffer, Hello, Role, check_non_node};
use crate::messages::{Address, NetworkEvent, PeerAdmission as _};
use crate::node::main_loop::output::ToClient;
use crate::plan::FAULTS_END_AT;
use crate::world::clock::{MS, SECOND, Time};
use crate::world::machine::Process;
use crate::world::network::{ConnectionId, MachineId, ProcessId};
use crate::world::{ScheduledEvent, World};

/// A connection, until the simulator has closed it.
pub(crate) struct Wire {
    pub remote: usize,
    pub host: ProcessId,
    socket: Rc<RefCell<Socket>>,
    /// The maximum additional delay of each frame of requests.
    lag: Time,
    /// When the last request and the last reply arrive. Later ones arrive no earlier, so each direction keeps its
    /// order.
    pub arrivals: (Time, Time),
}

/// What the client's operating system keeps of a connection.
#[derive(Default)]
struct Socket {
    /// Requests that the client has written in this round.
    written: Requests,
    /// Frames that the client has not read.
    received: VecDeque<Vec<u8>>,
    /// Whether the connection ends after these frames.
    is_ended: bool,
}

/// The client's end of a connection.
pub(crate) struct RemoteConnection {
    /// The machine at the other end.
    pub machine: MachineId,
    /// Whether a node of another cluster has answered at that machine's address.
    pub is_foreign: bool,
    socket: Rc<RefCell<Socket>>,
    unsent: Vec<u8>,
    /// The frame that the client is handling.
    frame: Vec<u8>,
}

impl RemoteConnection {
    fn new(machine: MachineId, socket: Rc<RefCell<Socket>>) -> Self {
        Self { machine, is_foreign: false, socket, unsent: Vec::new(), frame: Vec::new() }
    }

    /// What a read would find now.
    pub fn event(&self) -> Option<LinkEvent> {
        let socket = self.socket.borrow();
        match socket.received.is_empty() {
            false => Some(LinkEvent::Received),
            true => socket.is_ended.then(|| LinkEvent::Ended("the connection broke".to_owned())),
        }
    }
}

impl Connection for RemoteConnection {
    fn put(&mut self, request: &ClientRequest<'_>) {
        request.put(&mut self.unsent);
    }

    fn unsent_bytes(&self) -> usize {
        self.unsent.len()
    }

    fn flush(&mut self) -> Result<bool, String> {
        self.socket.borrow_mut().written.append(&std::mem::take(&mut self.unsent));
        Ok(true)
    }

    fn next_answers(&mut self) -> Result<Option<&[u8]>, String> {
        let Some(frame) = self.socket.borrow_mut().received.pop_front() else { return Ok(None) };
        self.frame = frame;
        Ok(Some(&self.frame))
    }
}

/// The address that clients are given for a machine. Like a name in DNS, it stays valid when the node moves. Addresses
/// that clients get from nodes do not.
pub(super) fn given_address(machine: MachineId) -> Address {
    Address::Tcp(format!("machine-{machine}"))
}

impl World {
    /// How long a message between a client and a node takes.
    pub(super) fn draw_remote_latency(&mut self) -> Time {
        let (least, most) = self.plan.latency;
        self.callers.remotes.rng.u64(least..=most)
    }

    /// Connects a client to the node at `address`. Returns `None` if nothing answers.
    pub(super) fn connect_remote(
        &mut self,
        remote: usize,
        address: &Address,
    ) -> Option<Result<(ReachedNode, RemoteConnection), DialError>> {
        let refused = |reason: &str| Some(Err(DialError { reason: reason.to_owned(), is_misconfiguration: false }));
        let Some(machine) = self.machine_at(remote, address) else { return refused("no process listens there") };
        if let Some(reached) = self.foreign_node_at(machine) {
            // A client that has not reached a cluster yet can recognize another one only by its name.
            if !self.callers.remotes.all[remote].running.as_ref().is_some_and(|running| running.knows_cluster()) {
                return refused("no process listens there");
            }
            return Some(Ok((
                reached,
                RemoteConnection { is_foreign: true, ..RemoteConnection::new(machine, Rc::default()) },
            )));
        }
        let machine_state = &self.machines[machine];
        let is_partitioned = self.callers.remotes.all[remote].partitioned_until > self.now
            || self.machine_of_remote(remote).is_some_and(|own| self.network.has_partition(own, machine));
        if is_partitioned || machine_state.faults.is_off || machine_state.faults.paused_until > self.now {
            return None;
        }
        let Some(process) = &machine_state.process else { return refused("no process listens there") };
        if process.node.is_closing() {
            return refused("the node closes");
        }
        let peer_admission = &process.network.peer_admission;
        let welcome = process.network.peer_admission.hello(0);
        let offer = HandshakeOffer::new(Hello::for_non_node(&welcome.cluster, Role::Client));
        if let Err(refusal) = check_non_node(&welcome, &offer, address.is_local(), peer_admission) {
            return refused(&refusal.reason);
        }
        let reached = ReachedNode::new(&welcome, None);
        let is_slow = self.callers.remotes.rng.u32(0..4) == 0 && self.is_unreliable();
        let remotes = &mut self.callers.remotes;
        let lag = if is_slow { remotes.rng.u64(100..4000) * MS } else { 0 };
        let socket = Rc::<RefCell<Socket>>::default();
        remotes.connections += 1;
        let wire = Wire { remote, host: process.pid, socket: socket.clone(), lag, arrivals: (0, 0) };
        remotes.wires.insert(remotes.connections, wire);
        let connection = remotes.connections;
        self.trace.note(self.now, &[32, remote as u64, machine as u64], || {
            format!("remote {remote}: connection {connection} to machine {machine}, with a lag of {} ms", lag / MS)
        });
        Some(Ok((reached, RemoteConnection::new(machine, socket))))
    }

    /// The machine that this client reaches at `address`. A Unix socket is on its own machine. After the last fault,
    /// the given addresses lead only to members.
    fn machine_at(&self, remote: usize, address: &Address) -> Option<MachineId> {
        if let Address::Unix(_) = address {
            return self.machine_of_remote(remote);
        }
        let is_listed = |machine: MachineId| {
            let machine_state = &self.machines[machine];
            self.now < FAULTS_END_AT
                || !machine_state.is_written_off
                    && self.newest_members().membership.members.contains_key(&machine_state.node)
        };
        (0..self.plan.machines()).find(|machine| {
            *address == Address::Tcp(self.address(*machine))
                || *address == given_address(*machine) && is_listed(*machine)
        })
    }

    /// The connections for which `predicate` is true.
    pub(crate) fn wires_where(&self, predicate: impl Fn(&Wire) -> bool) -> Vec<ConnectionId> {
        self.callers.remotes.wires.iter().filter(|(_, wire)| predicate(wire)).map(|(id, _)| *id).collect()
    }

    // From the client

    /// Sends the requests that a client has written, and closes the connections that it has dropped.
    pub(crate) fn send_to_hosts(&mut self, remote: usize) {
        for connection in self.wires_where(|wire| wire.remote == remote) {
            let latency = self.draw_remote_latency();
            let remotes = &mut self.callers.remotes;
            let wire = remotes.wires.get_mut(&connection).expect("it was just listed");
            let requests = std::mem::take(&mut wire.socket.borrow_mut().written);
            // The socket's only other owner is the client's `RemoteConnection`.
            let is_dropped = Rc::strong_count(&wire.socket) == 1;
            for request in requests.iter() {
                self.figures.hibernations += u64::from(request == ClientRequest::Hibernation);
                self.figures.attached += u64::from(matches!(request, ClientRequest::Attach { .. }));
                if let ClientRequest::Propose { number, .. } | ClientRequest::ProposeUnchecked { number, .. } = request
                {
                    self.figures.resent_commands += u64::from(!remotes.all[remote].sent.insert(number));
                }
            }
            if !requests.is_empty() {
                let lag = if self.now < FAULTS_END_AT { remotes.rng.u64(0..=wire.lag) } else { 0 };
                wire.arrivals.0 = wire.arrivals.0.max(self.now + latency + lag);
                let at = wire.arrivals.0;
                let host = wire.host;
                let arrival = NetworkEvent::ClientRequests { connection, requests };
                self.schedule(at, ScheduledEvent::Arrival(host, Box::new(arrival)));
            }
            if is_dropped {
                self.close_wire(connection, false);
            }
        }
    }

    /// Breaks all connections of a client, which may notice that only by their silence. Returns whether it had any.
    pub(super) fn break_wires(&mut self, remote: usize, is_noticed: bool) -> bool {
        let connections = self.wires_where(|wire| wire.remote == remote);
        for connection in &connections {
            self.close_wire(*connection, is_noticed);
        }
        !connections.is_empty()
    }

    /// Delays the next requests on a client's connections, or the next replies, until `until`. The client meanwhile
    /// sends its commands to another host.
    pub(super) fn stall_wires(&mut self, remote: usize, until: Time) {
        let remotes = &mut self.callers.remotes;
        for wire in remotes.wires.values_mut().filter(|wire| wire.remote == remote) {
            let arrival = if remotes.rng.bool() { &mut wire.arrivals.0 } else { &mut wire.arrivals.1 };
            *arrival = until.max(*arrival);
        }
    }

    /// Closes a connection. Replies on their way are lost. The host notices later, and may or may not receive the
    /// requests that are on their way.
    pub(crate) fn close_wire(&mut self, connection: ConnectionId, does_client_notice: bool) {
        let is_unreliable = self.is_unreliable();
        let remotes = &mut self.callers.remotes;
        let Some(wire) = remotes.wires.remove(&connection) else { return };
        let mut delay = remotes.rng.u64(0..20 * MS);
        if is_unreliable && remotes.rng.bool() {
            delay = remotes.rng.u64(SECOND..5 * SECOND);
            if remotes.rng.bool() {
                remotes.broken.insert(connection);
            }
        }
        self.trace
            .note(self.now, &[38, connection], || format!("remote {}: connection {connection} ends", wire.remote));
        let left = NetworkEvent::ClientDisconnected { connection };
        self.schedule(wire.arrivals.0.max(self.now + delay), ScheduledEvent::Arrival(wire.host, Box::new(left)));
        if does_client_notice {
            wire.socket.borrow_mut().is_ended = true;
            self.wake_remote(wire.remote, self.now);
        }
    }

    /// Whether this is a request on a connection that has broken.
    pub(crate) fn is_on_broken_connection(&self, arrival: &NetworkEvent) -> bool {
        matches!(arrival, NetworkEvent::ClientRequests { connection, .. } if self.callers.remotes.broken.contains(connection))
    }

    // From the host

    /// Sends a node's answer to its client, if the two are still connected.
    pub(crate) fn answer_remote(&mut self, process: &Process, connection: ConnectionId, answer: &ToClient) {
        let results_of = |group| process.results_of(group).map(|results| &**results);
        process.node.with_reply(answer, &process.routes(), results_of, |reply| self.send_reply(connection, reply));
    }

    /// Answers a client's heartbeat with those parts of a node's status on which the client's decisions depend.
    pub(crate) fn answer_heartbeat(&mut self, process: &Process, group: GroupId, connection: ConnectionId, call: u64) {
        let node = &process.node;
        let routes = process.routes();
        let engine = &node.group(group).unwrap_or(node.main_log()).engine;
        let application = process.groups.applications.get(&group);
        let index = application.map_or(process.application.applied, |application| application.final_state().0);
        let others = node.main_log().engine.membership().members.keys().filter(|id| **id != process.id);
        let peer = |id: &_| ListedPeer { id: *id, address: node.address_of(*id, &routes), ..ListedPeer::default() };
        let (leader, term) = engine.leader();
        let status = Status {
            address: node.own_address(&routes),
            term,
            leader: leader.unwrap_or(0),
            commit: engine.status().commit,
            application_applied: index,
            peers: others.map(peer).collect(),
            ..Status::default()
        };
        self.send_reply(connection, Reply::Answered { call, index, answer: &status.encode_to_vec() });
    }

    /// A closing node asks its clients to connect to other nodes.
    pub(crate) fn redirect_remotes(&mut self, host: ProcessId) {
        for connection in self.wires_where(|wire| wire.host == host) {
            self.send_reply(connection, Reply::HostClosing);
        }
    }

    /// A node's process has ended. Its operating system closes its connections, unless the machine has lost power.
    pub(crate) fn drop_remote_connections(&mut self, host: ProcessId, silently: bool) {
        for connection in self.wires_where(|wire| wire.host == host) {
            match silently {
                // After a power loss, a client notices only the silence. For a real application's client, the simulator
                // ends the connection when its pings would time out.
                true if self.hosting.is_some() => self.silence_wire(connection),
                true => self.close_wire(connection, false),
                false => self.schedule_at_client(connection, RemoteEvent::Closed(connection)),
            }
        }
    }

    pub(crate) fn send_reply(&mut self, connection: ConnectionId, reply: Reply<'_>) {
        let mut frame = Vec::new();
        reply.put(&mut frame);
        self.schedule_at_client(connection, RemoteEvent::Reply(connection, frame));
    }

    /// Schedules an event after the replies that are in flight.
    fn schedule_at_client(&mut self, connection: ConnectionId, event: RemoteEvent) {
        let latency = self.draw_remote_latency();
        let Some(wire) = self.callers.remotes.wires.get_mut(&connection) else { return };
        wire.arrivals.1 = wire.arrivals.1.max(self.now + latency);
        let at = wire.arrivals.1;
        let remote = wire.remote;
        self.schedule(at, ScheduledEvent::Remote(remote, Box::new(event)));
    }

    /// Puts a frame into the client's socket, unless the connection has closed or broken.
    pub(super) fn reply_arrives(&mut self, connection: ConnectionId, frame: Vec<u8>) {
        let remotes = &self.callers.remotes;
        if remotes.broken.contains(&connection) {
            return;
        }
        let Some(wire) = remotes.wires.get(&connection) else { return };
        wire.socket.borrow_mut().received.push_back(frame);
        self.wake_remote(wire.remote, self.now);
    }
}
