//! How processes connect: dialling, the handshake with its check of peers, and the connection on which packets are
//! sent.
//!
//! The rules are those of `transport`. A connection is one ordered stream. A node sends on the connection that it
//! dialled, otherwise on the newest one that its peer dialled. When a peer has started again, its old connections are
//! closed.
//!
//! The two ends of a connection are numbered `DIALLER` (0) and `ACCEPTOR` (1), so `1 - end` is the other one. The
//! handshake has three messages: the dialler's hello, the acceptor's welcome, and the dialler's confirmation.

use std::rc::Rc;

use raft::eraftpb::{Message, MessageType};

use super::clock::{MS, SECOND, Time};
use super::costs::packet_bytes;
use super::machine::Process;
use super::network::{ACCEPTOR, ConnectionId, DIALLER, MachineId, Packet, ProcessId, event_of_packet};
use super::round::fingerprint;
use super::{ScheduledEvent, World};
use crate::checkers::event::MachineEvent;
use crate::engine::NodeId;
use crate::messages::handshake::{HandshakeOffer, check_peer};
use crate::messages::{Addresses, Hello, NetworkEvent, PeerAdmission as _, Refusal};
use crate::mutants::{self, Mutant};

/// How often a handshake checks whether the node has durably recorded the peer's *start*: the current run of the peer's
/// process, which has its own boot number.
const RECORD_POLL: Time = 5 * MS;
const REDIAL_MIN: Time = 50 * MS;
const REDIAL_MAX: Time = 2 * SECOND;
/// An end of a connection on which nothing has arrived for this long counts as silent: four or five times the keepalive
/// interval (`transport::NetworkOptions::keepalive_interval`).
const SILENCE: std::ops::Range<Time> = 2000 * MS..2500 * MS;
/// How many inbound connections a process keeps from one peer.
const INBOUND_MAX: usize = 4;

impl World {
    /// How long a packet takes from one machine to another.
    pub(crate) fn draw_latency(&mut self, from: MachineId, to: MachineId) -> Time {
        let (least, most) = self.plan.latency;
        let delay = self.network.delay(from, to);
        self.rng.u64(least..=most) + if delay > 0 { self.rng.u64(0..delay) } else { 0 }
    }

    fn process(&mut self, pid: ProcessId) -> Option<&mut Process> {
        self.machines[pid.machine].process.as_deref_mut().filter(|process| process.pid == pid)
    }

    /// Calls `run` with a process, which is taken out of its machine for the call. Returns `None` if it has ended.
    pub(crate) fn with_process<T>(
        &mut self,
        pid: ProcessId,
        run: impl FnOnce(&mut Self, &mut Process) -> T,
    ) -> Option<T> {
        let process = self.machines[pid.machine].process.take_if(|process| process.pid == pid);
        let mut process = process?;
        let result = run(self, &mut process);
        self.machines[pid.machine].process = Some(process);
        Some(result)
    }

    /// Begins an attempt to connect to `peer`, unless this process already has a dialled connection to it.
    pub(crate) fn dial(&mut self, pid: ProcessId, peer: NodeId) {
        let Some(process) = self.process(pid) else { return };
        let entry = process.network.peers.entry(peer).or_default();
        if entry.dialled.is_some() {
            entry.is_dialling = false;
            return;
        }
        entry.is_dialling = true;
        let hello = Rc::new(process.network.peer_admission.hello(peer));
        let Some(addresses) = process.network.addresses.get(&peer).map(Addresses::all) else {
            // The node no longer dials this peer.
            process.network.peers.entry(peer).or_default().is_dialling = false;
            return;
        };
        // All addresses are tried at nearly the same time. The one at which the peer answers wins.
        let machine_at =
            |address: &String| (0..self.plan.machines()).find(|machine| *address == self.address(*machine));
        let answering = addresses.iter().filter_map(machine_at).collect::<Vec<_>>();
        let is_peer = |machine: &&MachineId| self.machines[**machine].node == peer;
        let target = answering.iter().find(is_peer).or(answering.first()).copied();
        let reachable = target.filter(|target| {
            !self.network.is_blocked(pid.machine, *target) && !self.plan.cannot_dial.contains(&(pid.machine, *target))
        });
        match reachable {
            Some(target) if !self.network.is_blocked(target, pid.machine) => {
                let at = self.now + self.draw_latency(pid.machine, target);
                self.schedule(at, ScheduledEvent::Hello(pid, target, hello));
            }
            _ => self.redial(pid, peer, SECOND),
        }
    }

    /// An attempt to dial has failed, or a connection has ended: schedules the next attempt after a backoff.
    fn redial(&mut self, pid: ProcessId, peer: NodeId, attempt_duration: Time) {
        let jitter = self.rng.f64() / 2.0 + 0.5;
        // Seeds that were recorded under an earlier `edition` of the plans replay with the fixed limit of that time.
        let most = if self.plan.edition >= 38 { self.plan.tuning.redial_max().as_nanos() as Time } else { REDIAL_MAX };
        let Some(process) = self.process(pid) else { return };
        let entry = process.network.peers.entry(peer).or_default();
        entry.is_dialling = true;
        entry.backoff = (2 * entry.backoff).clamp(REDIAL_MIN, most);
        let backoff = entry.backoff as f64 * jitter;
        let at = self.now + attempt_duration + backoff as Time;
        self.schedule(at, ScheduledEvent::Dial(pid, peer));
    }

    /// A hello arrives at machine `to`. Its process refuses it, answers it, or checks again later if the dialler's
    /// start is not durably recorded yet.
    pub(super) fn handle_hello(&mut self, from: ProcessId, to: MachineId, hello: &Rc<Hello>) {
        let peer = hello.to;
        // A proxy in front of either machine closes the new connection at once.
        if self.machines[to].faults.proxy_closes_until.max(self.machines[from.machine].faults.proxy_closes_until)
            > self.now
        {
            return self.redial(from, peer, MS);
        }
        let Some(process) = &self.machines[to].process else {
            if self.plan.detects_process_ends && !self.machines[to].faults.is_off {
                self.schedule(self.now + MS, ScheduledEvent::NotListening(from, peer, to));
            }
            return self.redial(from, peer, MS);
        };
        let id = process.id;
        let pid = process.pid;
        let ours = Rc::new(process.network.peer_admission.hello(hello.from));
        let admitted = check_hello(process, &ours, hello);
        let latency = self.draw_latency(to, from.machine);
        match admitted {
            Ok(false) => {
                self.wake_soon(to);
                self.schedule(self.now + RECORD_POLL, ScheduledEvent::Hello(from, to, Rc::clone(hello)));
            }
            Ok(true) => {
                let at = self.now + latency;
                let connection = self.network.connect(self.now, [from, pid], [Rc::clone(hello), ours], at);
                self.schedule(at, ScheduledEvent::Welcome(connection));
            }
            Err(refusal) => {
                self.trace_refusal(id, hello.from, &refusal.reason);
                // The node may have learned that it is no longer a member.
                self.wake_soon(to);
                let code = refusal.code;
                let reason = refusal.reason;
                let refused = NetworkEvent::Refused { peer, by_us: false, dialled: true, code, reason };
                self.schedule(self.now + latency, ScheduledEvent::Arrival(from, Box::new(refused)));
                self.redial(from, peer, latency);
            }
        }
    }

    /// The operating system at `peer_machine` reports that no process listens. If no connection to the peer is left,
    /// the process that was dialled there has ended (`transport::Peers::handle_connection_refused`).
    pub(super) fn handle_not_listening(&mut self, pid: ProcessId, peer: NodeId, peer_machine: MachineId) {
        let Some(process) = self.process(pid) else { return };
        let entry = process.network.peers.entry(peer).or_default();
        let has_ended = entry.route().is_none() && entry.start.take_if(|(_, at)| *at == Some(peer_machine)).is_some();
        if has_ended {
            process.network.events.push(NetworkEvent::ProcessEnded { peer });
            self.wake_soon(pid.machine);
        }
    }

    fn trace_refusal(&mut self, by: NodeId, peer: NodeId, reason: &str) {
        self.figures.refused += 1;
        self.trace.note(self.now, &[5, by, peer], || format!("node {by} refuses node {peer}: {reason}"));
    }

    /// The acceptor's answer arrives. The dialler checks it as the acceptor has checked the hello, and then confirms.
    pub(super) fn handle_welcome(&mut self, id: ConnectionId) {
        // If the connection broke during the handshake, `close_local` has already scheduled the next dial.
        let Some(connection) = self.network.connections.get(&id).filter(|it| it.open[DIALLER]) else { return };
        let ends = connection.ends;
        let hellos = connection.hellos.clone();
        let dialler = ends[DIALLER];
        let peer = hellos[DIALLER].to;
        let is_lost = connection.is_dead || !connection.open[ACCEPTOR];
        if is_lost || self.network.is_blocked(ends[ACCEPTOR].machine, dialler.machine) {
            self.hang_up(id, DIALLER);
            return self.redial(dialler, peer, SECOND);
        }
        let Some(process) = self.process(dialler) else { return self.hang_up(id, DIALLER) };
        let own_id = process.id;
        let admitted = check_hello(process, &hellos[DIALLER], &hellos[ACCEPTOR]);
        match admitted {
            Ok(false) => {
                self.schedule(self.now + RECORD_POLL, ScheduledEvent::Welcome(id));
                self.wake_soon(dialler.machine);
            }
            Ok(true)
                if self.with_process(dialler, |world, process| world.admit(process, id, DIALLER)) == Some(true) =>
            {
                let at = self.now + self.draw_latency(dialler.machine, ends[ACCEPTOR].machine);
                if let Some(connection) = self.network.connections.get_mut(&id) {
                    connection.streams[DIALLER].last_arrival = at;
                }
                self.schedule(at, ScheduledEvent::Confirm(id));
                self.wake_soon(dialler.machine);
            }
            // A newer start of the same peer is connected already, or this node has refused the peer.
            _ => {
                if let Err(refusal) = admitted {
                    self.trace_refusal(own_id, peer, &refusal.reason);
                }
                self.wake_soon(dialler.machine);
                self.hang_up(id, DIALLER);
                self.redial(dialler, peer, MS);
            }
        }
    }

    /// The dialler's confirmation arrives: it has accepted the handshake too. Only now does the acceptor use the
    /// connection.
    pub(super) fn handle_confirm(&mut self, id: ConnectionId) {
        let Some(connection) = self.network.connections.get(&id).filter(|it| it.open[ACCEPTOR]) else { return };
        let ends = connection.ends;
        let hello = Rc::clone(&connection.hellos[DIALLER]);
        let acceptor = ends[ACCEPTOR];
        let is_lost = connection.is_dead || !connection.open[DIALLER];
        let is_lost = is_lost || self.network.is_blocked(ends[DIALLER].machine, acceptor.machine);
        let admitted = self.with_process(acceptor, |world, process| {
            !is_lost && process.network.peer_admission.admit(&hello).is_ok() && world.admit(process, id, ACCEPTOR)
        });
        match admitted {
            Some(true) => self.wake_soon(acceptor.machine),
            Some(false) | None => self.hang_up(id, ACCEPTOR),
        }
    }

    /// Adds a connection to a process. Returns `false` if a newer start of the peer is already connected
    /// (`transport::Peers::admit`).
    fn admit(&mut self, process: &mut Process, id: ConnectionId, end: usize) -> bool {
        let Some(connection) = self.network.connections.get(&id) else { return false };
        let hello = Rc::clone(&connection.hellos[1 - end]);
        let peer = hello.from;
        let boot = hello.boot;
        let peer_machine = connection.ends[1 - end].machine;
        let peer_address = self.address(peer_machine);
        // The boot number of the peer's process at the far end of the connection `other`.
        let boot_of = |world: &Self, process: &Process, other: ConnectionId| {
            let connection = world.network.connections.get(&other)?;
            Some(connection.hellos[1 - connection.end_of(process.pid)].boot)
        };
        let entry = process.network.peers.entry(peer).or_default();
        let mut outdated = Vec::new();
        let others = entry.connections().collect::<Vec<_>>();
        if end == ACCEPTOR && entry.inbound.len() >= INBOUND_MAX {
            outdated.extend(entry.inbound.first().copied());
        }
        if end == DIALLER {
            outdated.extend(entry.dialled);
        }
        for other in others {
            match boot_of(self, process, other) {
                Some(theirs) if theirs > boot => {
                    self.network.connections.remove(&id);
                    return false;
                }
                Some(theirs) if theirs < boot => {
                    outdated.retain(|outdated| *outdated != other);
                    self.close_local(process, other);
                }
                _ => {}
            }
        }
        let entry = process.network.peers.entry(peer).or_default();
        // `start` has the peer's boot number, and the machine at which this process has dialled that start, if it has.
        let before = entry.start.filter(|(known, _)| *known == boot).and_then(|(_, at)| at);
        let earlier = entry.start.replace((boot, if end == DIALLER { Some(peer_machine) } else { before }));
        if self.plan.detects_process_ends && earlier.is_some_and(|(earlier, _)| earlier < boot) {
            process.network.events.push(NetworkEvent::ProcessEnded { peer });
        }
        if end == DIALLER {
            entry.dialled = Some(id);
            entry.is_dialling = false;
            entry.backoff = 0;
            if let Some(addresses) = process.network.addresses.get_mut(&peer) {
                addresses.record_reached(&peer_address);
            }
        } else {
            entry.inbound.push(id);
        }
        self.trace.note(self.now, &[6, id, end as u64], || {
            format!("node {}: connection {id} to node {peer} (boot {boot})", process.id)
        });
        reroute(process, peer, Some(hello));
        for other in outdated {
            self.close_local(process, other);
        }
        self.replay(process, peer, id, end);
        true
    }

    /// A process closes its end of a connection.
    pub(super) fn close_local(&mut self, process: &mut Process, id: ConnectionId) {
        let Some(connection) = self.network.connections.get(&id) else { return };
        let end = connection.end_of(process.pid);
        let peer = connection.hellos[1 - end].from;
        let Some(entry) = process.network.peers.get_mut(&peer) else { return };
        // After a connection of a second or more, the node redials at once (`transport::peer::dialer`).
        let has_lasted = self.plan.detects_process_ends && self.now >= connection.since + SECOND;
        entry.forget(id);
        self.trace.note(self.now, &[7, id], || format!("node {}: connection {id} to node {peer} ends", process.id));
        reroute(process, peer, None);
        self.hang_up(id, end);
        // The dialler dials again, even if the connection was still in its handshake.
        if end == DIALLER {
            let backoffs = if has_lasted { 0..MS } else { REDIAL_MIN / 2..REDIAL_MIN };
            let pid = process.pid;
            let backoff = self.rng.u64(backoffs);
            self.schedule(self.now + backoff, ScheduledEvent::Dial(pid, peer));
        }
    }

    /// Closes one end of a connection. The other end notices soon, or later if the link is blocked.
    pub(super) fn hang_up(&mut self, id: ConnectionId, end: usize) {
        let Some(connection) = self.network.connections.get_mut(&id) else { return };
        connection.open[end] = false;
        let from = connection.ends[end].machine;
        let to = connection.ends[1 - end].machine;
        if !connection.open[1 - end] {
            self.network.connections.remove(&id);
            return;
        }
        if connection.is_dead {
            return;
        }
        // The other end notices only after all packets that were already sent have arrived.
        let sent = connection.streams[end].last_arrival;
        let delay = if self.network.is_blocked(from, to) {
            self.rng.u64(SECOND..5 * SECOND)
        } else {
            self.draw_latency(from, to)
        };
        self.schedule(sent.max(self.now + delay), ScheduledEvent::Closed(id, 1 - end));
    }

    /// An end of a connection notices that the connection has ended.
    pub(super) fn handle_closed(&mut self, id: ConnectionId, end: usize) {
        let Some(connection) = self.network.connections.get(&id).filter(|connection| connection.open[end]) else {
            return;
        };
        let pid = connection.ends[end];
        if self.with_process(pid, |world, process| world.close_local(process, id)).is_some() {
            self.wake_soon(pid.machine);
        } else {
            self.hang_up(id, end);
        }
    }

    /// Checks whether an end of a connection has received nothing for too long. That end closes the connection if a
    /// link is still blocked, the connection is dead, or the other process is still suspended.
    pub(super) fn close_if_silent(&mut self, id: ConnectionId, end: usize) {
        let Some(connection) = self.network.connections.get(&id) else { return };
        let [one, other] = connection.ends.map(|pid| pid.machine);
        let is_paused = self.machines[connection.ends[1 - end].machine].faults.paused_until > self.now;
        let is_blocked = self.network.is_blocked(one, other) || self.network.is_blocked(other, one);
        if (is_blocked || connection.is_dead || is_paused) && !mutants::on(Mutant::KeepSilentConnections) {
            self.handle_closed(id, end);
        }
    }

    /// Sends the packets of a round. Each goes on its peer's *route*: the connection that is now used for sending to
    /// that peer.
    pub(crate) fn flush(&mut self, process: &mut Process) {
        for (peer, packet) in std::mem::take(&mut process.network.outbox) {
            let Some(id) = process.network.peers.get(&peer).and_then(super::network::PeerConnections::route) else {
                continue;
            };
            if let Packet::Raft(group, outgoing) = &packet {
                let message = &outgoing.message;
                // A checker counts how often a leader sends each entry to a follower.
                if message.get_msg_type() == MessageType::MsgAppend {
                    self.report(process.pid.machine, &MachineEvent::SentAppend { group: *group, append: message });
                }
            }
            self.send(process.pid, id, packet);
        }
    }

    /// Queues a packet on a connection. It arrives after its transmission time and latency, and never before an earlier
    /// one.
    fn send(&mut self, pid: ProcessId, id: ConnectionId, packet: Packet) {
        let Some(connection) = self.network.connections.get(&id) else { return };
        let end = connection.end_of(pid);
        let latency = self.draw_latency(pid.machine, connection.ends[1 - end].machine);
        let Some(connection) = self.network.connections.get_mut(&id) else { return };
        let stream = &mut connection.streams[end];
        stream.busy_until =
            stream.busy_until.max(self.now) + self.plan.link_bandwidth.time_for(|| packet_bytes(&packet));
        stream.last_arrival = stream.last_arrival.max(stream.busy_until + latency);
        stream.queue.push_back(packet);
        let at = stream.last_arrival;
        self.schedule(at, ScheduledEvent::Deliver(id, end));
    }

    /// The oldest packet from the end `sender` arrives, unless it is lost. At a blocked link it waits for
    /// `deliver_stalled`.
    pub(crate) fn deliver(&mut self, id: ConnectionId, sender: usize) {
        let Some(connection) = self.network.connections.get(&id) else { return };
        let from = connection.ends[sender].machine;
        let to = connection.ends[1 - sender];
        let blocked = self.network.is_blocked(from, to.machine);
        let Some(connection) = self.network.connections.get_mut(&id) else { return };
        if blocked {
            connection.streams[sender].stalled += 1;
            return;
        }
        let Some(packet) = connection.streams[sender].queue.pop_front() else { return };
        if !connection.open[1 - sender] || connection.is_dead {
            return;
        }
        let peer = connection.hellos[sender].from;
        let recipient = connection.hellos[sender].to;
        let is_lost = self.network.loss_per_mille > 0 && self.rng.u32(0..1000) < self.network.loss_per_mille;
        // Nodes rely on TCP for these reports, and resend them only on a new connection.
        if is_lost && !matches!(packet, Packet::Groups(_)) {
            self.figures.lost += 1;
            self.report(from, &MachineEvent::LinkDisturbed { one: peer, other: recipient });
            return;
        }
        // For the figures: a packet is late if one on a newer connection from the same machine has overtaken it.
        let newest = self.network.newest.entry((from, to.machine)).or_default();
        self.figures.late += u64::from(*newest > id);
        *newest = id.max(*newest);
        self.trace.note(self.now, &[8, id, fingerprint(&packet)], || {
            format!("node {peer} -> node {recipient}: {}", describe(&packet))
        });
        let has_duplicates = self.plan.has_duplicates;
        let Some(process) = self.process(to) else { return };
        if has_duplicates && matches!(packet, Packet::Raft(..)) {
            process.network.received.push((peer, packet.clone()));
        }
        // No call waits for a report, so it does not wake the process. The next round handles it.
        let is_for_later = matches!(packet, Packet::Durable(..) | Packet::Load(_) | Packet::Groups(_));
        process.network.events.push(event_of_packet(peer, packet));
        if !is_for_later {
            self.wake_soon(to.machine);
        }
    }

    /// Delivers packets that had arrived at a blocked link, if the link works again.
    pub(crate) fn deliver_stalled(&mut self) {
        for (id, sender) in self.network.take_stalled() {
            self.schedule(self.now + MS, ScheduledEvent::Deliver(id, sender));
        }
    }

    /// All connections between two machines stay open but carry nothing any more. New ones work
    /// (`transport::peer::idle`).
    pub(crate) fn stall_connections(&mut self, one: MachineId, other: MachineId) {
        for id in self.network.between(one, other) {
            if let Some(connection) = self.network.connections.get_mut(&id) {
                connection.is_dead = true;
            }
            self.schedule_silence_checks(id);
        }
    }

    /// Schedules a check at both ends, after [`SILENCE`], of whether the connection is still silent.
    pub(crate) fn schedule_silence_checks(&mut self, id: ConnectionId) {
        for end in [DIALLER, ACCEPTOR] {
            let at = self.now + self.rng.u64(SILENCE);
            self.schedule(at, ScheduledEvent::Silent(id, end));
        }
    }

    /// All connections between two machines break. Of the packets on their way some arrive, some are lost, and some are
    /// sent again on the next connection.
    pub(crate) fn break_connections(&mut self, one: MachineId, other: MachineId) {
        for id in self.network.between(one, other) {
            for sender in [DIALLER, ACCEPTOR] {
                let Some(connection) = self.network.connections.get_mut(&id) else { continue };
                let from = connection.ends[sender];
                let to = connection.ends[1 - sender];
                let raft = |packet: &&Packet| matches!(packet, Packet::Raft(..));
                let resent = connection.streams[sender].queue.iter().filter(raft).take(4).cloned().collect::<Vec<_>>();
                let delivered_count = if resent.is_empty() { 0 } else { self.rng.usize(0..=resent.len()) };
                self.network.replays.push((from, to, resent));
                for _ in 0..delivered_count {
                    self.deliver(id, sender);
                }
            }
            for end in [DIALLER, ACCEPTOR] {
                // One end may notice long before the other.
                let most = if self.rng.bool() { 50 * MS } else { 2 * SECOND };
                let at = self.now + self.rng.u64(0..most);
                self.schedule(at, ScheduledEvent::Closed(id, end));
            }
        }
    }

    /// All connections of a machine break at once, and all ends notice. The machine can be dialled again, but for a
    /// while a proxy in front of it closes each new connection.
    pub(crate) fn reset_connections(&mut self, machine: MachineId, proxy_closes_for: Time) {
        self.machines[machine].faults.proxy_closes_until = self.now + proxy_closes_for;
        for id in (0..self.machines.len()).flat_map(|other| self.network.between(machine, other)).collect::<Vec<_>>() {
            for end in [DIALLER, ACCEPTOR] {
                let at = self.now + self.rng.u64(0..MS);
                self.schedule(at, ScheduledEvent::Closed(id, end));
            }
        }
    }

    /// Sends the packets that `break_connections` has kept for this peer again, on the new connection `id`. They are
    /// dropped if that is not the route.
    fn replay(&mut self, process: &mut Process, peer: NodeId, id: ConnectionId, end: usize) {
        let Some(connection) = self.network.connections.get(&id) else { return };
        let from = connection.ends[end];
        let to = connection.ends[1 - end];
        let route = process.network.peers.get(&peer).and_then(super::network::PeerConnections::route);
        let replays = std::mem::take(&mut self.network.replays);
        for (sender, receiver, packets) in replays {
            if (sender, receiver) != (from, to) {
                self.network.replays.push((sender, receiver, packets));
            } else if route == Some(id) {
                self.figures.duplicated += packets.len() as u64;
                packets.into_iter().for_each(|packet| self.send(from, id, packet));
            }
        }
    }
}

/// Checks a peer's hello message. Returns whether this node has durably recorded this start of the peer. Until then,
/// the node must not answer.
fn check_hello(process: &Process, ours: &Hello, theirs: &Hello) -> Result<bool, Refusal> {
    check_peer(ours, &HandshakeOffer::new(theirs.clone()), &process.network.peer_admission)?;
    Ok(process.network.peer_admission.has_recorded(theirs))
}

/// Reports to the node if the route to `peer` has changed (`transport::Peers::reroute`). `hello` is the peer's hello
/// message, if a connection was added.
fn reroute(process: &mut Process, peer: NodeId, hello: Option<Rc<Hello>>) {
    let Some(entry) = process.network.peers.get_mut(&peer) else { return };
    // Whether a connection that was the route has ended, so that packets may be lost even if the route is the same.
    let lost = entry.update_used_routes();
    let occurred = match (entry.reported, entry.route()) {
        (reported, route) if reported == route && !lost => return,
        (None, Some(_)) => hello.map(|hello| NetworkEvent::Up { peer, hello, connection: 0 }),
        (Some(_), Some(_)) => Some(NetworkEvent::Rerouted { peer, connection: 0, lost }),
        (Some(_), None) => {
            process.network.outbox.retain(|(to, _)| *to != peer);
            Some(NetworkEvent::Down {
                peer,
                reason: "it broke".into(),
                clean: std::mem::take(&mut entry.has_said_goodbye),
            })
        }
        (None, None) => None,
    };
    entry.reported = entry.route();
    process.network.events.extend(occurred);
}

/// A packet, for the transcript.
pub(crate) fn describe(packet: &Packet) -> String {
    match packet {
        Packet::Raft(_, outgoing) => {
            let Message { term, log_term, index, commit, entries, reject, .. } = &outgoing.message;
            let kind = outgoing.message.get_msg_type();
            let count = entries.len();
            format!(
                "{kind:?} term {term} log_term {log_term} index {index} commit {commit} entries {count} reject {reject}"
            )
        }
        Packet::Forward(_, command) => format!("forwarded {:?}", command.header()),
        Packet::Reject(_, rejection) => format!("{rejection:?}"),
        Packet::Bootstrap(_) => "formation report".into(),
        Packet::Durable(_, index) => format!("durable through {index}"),
        Packet::Groups(report) => format!("{report:?}"),
        Packet::Load(load) => format!("load {load}"),
        Packet::Dropped(_, reason) => format!("dropped: {reason}"),
    }
}
