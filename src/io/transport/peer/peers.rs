//! The peers, their connections and addresses: the state that [`Network`](crate::transport::Network) and its tasks
//! share.
//!
//! A *start* of a peer is one run of its process; each has a higher boot number than the last. *Peer admission*
//! (`PeerAdmission`) decides which connections are accepted. A *dialer* is the task that dials one peer.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::batch::FrameBatch;
use super::connection::{Connection, ConnectionEnd};
use super::ended::PeerStart;
use super::idle;
use super::traffic::TrafficCounters;
use crate::app_channel::PeerTraffic;
use crate::app_channel::measures::{Limit, LimitCounters};
use crate::engine::{GroupId, NodeId, Origin};
use crate::messages::handshake::PeerAdmission;
use crate::messages::wire::WireError;
use crate::messages::{Addresses, Discovered, MemoryReport, NetworkEvent, Source};
use crate::storage::snapshot::SnapshotStore;
use crate::transport::admin::service::Tools;
use crate::transport::client::service::ServedClients;
use crate::transport::common::process::LocalProcess;
use crate::transport::common::sockets::configure;
use crate::transport::common::tasks::Tasks;
use crate::transport::events::Events;
use crate::transport::handshake::io::Handshake;
use crate::transport::handshake::refusals::LogLimits;
use crate::transport::options::NetworkOptions;
use crate::transport::snapshots::SnapshotTransfers;
use crate::transport::snapshots::frames::DIAL_REQUEST;
use crate::transport::tls::access::Holder;
use crate::transport::tls::stream::MaybeTlsStream;

/// A batch of this size is sent at once. Smaller ones wait until the driver's round (one pass of its loop) ends.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// The shared state of one node's network. No cell stays borrowed across an await or a call into peer admission.
pub(in crate::transport) struct Peers {
    pub me: NodeId,
    pub peer_admission: Rc<dyn PeerAdmission>,
    /// Notified when another record of this node is durable.
    pub record_durable: Notify,
    pub options: NetworkOptions,
    pub events: Events,
    pub limits: LimitCounters,
    pub(in crate::transport) services: Services,
    pub tasks: Tasks,
    pub log_limits: LogLimits,
    /// This node's memory, for its keepalive frames.
    pub memory: Cell<Option<MemoryReport>>,
    peers: RefCell<BTreeMap<NodeId, Peer>>,
    /// The number of the last connection.
    last_connection_number: Cell<u64>,
    reachability: Cell<Reachability>,
    closing: Cell<bool>,
}

/// The state of the other protocols that share the node's TCP port.
pub(in crate::transport) struct Services {
    pub snapshots: SnapshotTransfers,
    pub tools: Tools,
    pub clients: ServedClients,
}

/// Whether peers can reach this node by dialling.
#[derive(Clone, Copy)]
enum Reachability {
    Unknown,
    /// Since this time this node has been connected to peers that it dialled, and no peer has dialled it.
    OutboundOnlySince(Instant),
    Reachable,
}

struct Peer {
    /// The peer's addresses; none if this node does not dial it.
    addresses: Addresses,
    dialer: Option<AbortHandle>,
    /// Makes the dialer try immediately.
    dial_now: Rc<Notify>,
    /// Why there is no connection that this node dialled.
    dial_error: Option<String>,
    dialled: Option<Rc<Connection>>,
    /// Connections that the peer dialled, oldest first.
    inbound: Vec<Rc<Connection>>,
    /// The last start of the peer that was connected.
    start: Option<PeerStart>,
    /// The holder of the certificate with which the peer last connected.
    holder: Option<Holder>,
    /// The peer's current start and its process, while the peer is connected and runs on this machine (rule L3).
    local_process: Option<(Origin, LocalProcess)>,
    /// The number of the [`Self::route`] that was last reported to the driver.
    reported_route: Option<u64>,
    /// The numbers of the open connections that are or were the route. Frames may still be on their way on each.
    used_routes: BTreeSet<u64>,
    /// How many times the peer became connected.
    connect_count: u64,
    traffic: Rc<TrafficCounters>,
    batch: FrameBatch,
}

impl Peer {
    fn new(frame_bytes_max: usize) -> Self {
        Self {
            addresses: Addresses::default(),
            dialer: None,
            dial_now: Rc::default(),
            dial_error: None,
            dialled: None,
            inbound: Vec::new(),
            start: None,
            holder: None,
            local_process: None,
            reported_route: None,
            used_routes: BTreeSet::new(),
            connect_count: 0,
            traffic: Rc::default(),
            batch: FrameBatch::new(frame_bytes_max),
        }
    }

    /// The connection on which this node sends to the peer.
    fn route(&self) -> Option<&Rc<Connection>> {
        self.dialled.as_ref().or(self.inbound.last())
    }

    fn connections(&self) -> impl Iterator<Item = &Rc<Connection>> {
        self.dialled.iter().chain(&self.inbound)
    }

    /// Notes the present route. Returns whether a connection that was the route has ended since the last call.
    ///
    /// That need not be the last one. If a firewall silently drops a connection, a new one can take over before this
    /// node notices, and what it has sent in between is lost.
    fn update_used_routes(&mut self) -> bool {
        let open = self.connections().map(|connection| connection.number).collect::<BTreeSet<_>>();
        let has_one_ended = !self.used_routes.is_subset(&open);
        self.used_routes.retain(|number| open.contains(number));
        self.used_routes.extend(self.route().map(|route| route.number));
        has_one_ended
    }

    fn abort_dialer(&mut self) {
        if let Some(dialer) = self.dialer.take() {
            dialer.abort();
        }
    }
}

impl Peers {
    pub fn new(
        me: NodeId,
        peer_admission: Rc<dyn PeerAdmission>,
        options: NetworkOptions,
        events: Events,
        store: Arc<dyn SnapshotStore>,
    ) -> Self {
        Self {
            me,
            peer_admission,
            record_durable: Notify::new(),
            services: Services {
                snapshots: SnapshotTransfers::new(store, &options),
                tools: Tools::default(),
                clients: ServedClients::default(),
            },
            tasks: Tasks::default(),
            log_limits: LogLimits::default(),
            memory: Cell::new(None),
            options,
            events,
            limits: LimitCounters::default(),
            peers: RefCell::default(),
            last_connection_number: Cell::new(0),
            reachability: Cell::new(Reachability::Unknown),
            closing: Cell::new(false),
        }
    }

    /// Logs that data from a peer was dropped, and reports it to the peer.
    pub fn report_dropped(&self, peer: NodeId, group: GroupId, reason: &str) {
        if !self.may_log((peer, "dropped", group, reason)) {
            return;
        }
        tracing::warn!(node = self.me, peer, group, "dropped data from node {peer}: {reason}");
        if self.put(peer, |batch| batch.dropped(group, reason)) {
            self.flush(peer);
        }
    }

    /// Adds a connection whose handshake is complete. Returns `false` if it is closed, or the peer has restarted since.
    pub fn admit(self: &Rc<Self>, handshake: Handshake, stream: MaybeTlsStream, dialled: bool) -> bool {
        let Handshake { hello, version, process, issuer, .. } = handshake;
        let id = hello.from;
        let boot = hello.boot;
        let local = process.map(|it| (Origin { id, boot, nonce: hello.nonce }, it));
        if self.tasks.are_stopped() || configure(stream.socket(), self.options.silence_timeout).is_err() {
            // A socket that cannot be configured is closed already.
            return false;
        }
        let mut replaced = Vec::new();
        if let Some(peer) = self.peers.borrow().get(&id) {
            if peer.connections().any(|other| other.hello.boot > boot) {
                // This is an earlier start of the peer. It passed peer admission before the later one connected.
                return false;
            }
            // The processes at the other end of these connections have ended.
            replaced.extend(peer.connections().filter(|other| other.hello.boot < boot).cloned());
            let retained_max = self.options.inbound_per_peer_max.max(1) - 1;
            if !dialled && peer.inbound.len() > retained_max {
                self.limits.record_refusal(Limit::PeerConnections);
                replaced.extend(peer.inbound.iter().take(peer.inbound.len() - retained_max).cloned());
            }
            if dialled {
                replaced.extend(peer.dialled.iter().cloned());
            }
        }
        let endpoint = if dialled { stream.socket().peer_addr().ok() } else { None };
        let holder = stream.certificate().map(Holder::of);
        let (socket, session) = stream.into_parts();
        let (read, write) = socket.into_split();
        let number = self.last_connection_number.get() + 1;
        self.last_connection_number.set(number);
        let traffic = {
            let mut peers = self.peers.borrow_mut();
            let peer = peers.entry(id).or_insert_with(|| Peer::new(self.options.frame_bytes_max));
            Rc::clone(&peer.traffic)
        };
        let connection = Rc::new(Connection::new(number, hello, issuer, dialled, write, session, traffic));
        // Connections to an earlier start of the peer are closed now, so that the driver gets the events `Down` and
        // `Up`. Those to the same start are closed after the new one is in use, so that the peer stays connected.
        let (same_boot, other_boot): (Vec<_>, Vec<_>) =
            replaced.into_iter().partition(|other| other.hello.boot == boot);
        for other in other_boot {
            self.close(&other, "the peer restarted".into());
        }
        let tasks = [
            self.tasks.spawn(Rc::clone(&connection).run_reader(version, read, Rc::clone(self))),
            self.tasks.spawn(Rc::clone(&connection).run_writer(Rc::clone(self))),
        ];
        connection.tasks.borrow_mut().extend(tasks.into_iter().flatten());
        idle::report_memory(&connection, self);
        let (dial_now, has_ended) = {
            let mut peers = self.peers.borrow_mut();
            let peer = peers.entry(id).or_insert_with(|| Peer::new(self.options.frame_bytes_max));
            let has_ended = PeerStart::observe(&mut peer.start, boot, endpoint);
            peer.local_process = local;
            peer.holder = holder;
            if dialled {
                peer.dialled = Some(connection);
                peer.dial_error = None;
            } else {
                peer.inbound.push(connection);
            }
            (Rc::clone(&peer.dial_now), has_ended)
        };
        if has_ended {
            self.events.push(NetworkEvent::ProcessEnded { peer: id }, 0);
        }
        match self.reachability.get() {
            _ if !dialled => self.reachability.set(Reachability::Reachable),
            Reachability::Unknown => self.reachability.set(Reachability::OutboundOnlySince(Instant::now())),
            Reachability::OutboundOnlySince(_) | Reachability::Reachable => {}
        }
        self.reroute(id, &"".into());
        for other in same_boot {
            self.close(&other, "a newer connection of the peer took its place".into());
        }
        if !dialled {
            dial_now.notify_one();
        }
        true
    }

    pub fn connections(&self) -> Vec<Rc<Connection>> {
        self.peers.borrow().values().flat_map(Peer::connections).cloned().collect()
    }

    /// Closes a connection and updates the route.
    pub fn close(&self, connection: &Rc<Connection>, end: ConnectionEnd) {
        if !connection.close() {
            return;
        }
        let id = connection.peer;
        let reason = &end.reason;
        tracing::debug!(node = self.me, peer = id, dialled = connection.dialled, %reason, "a connection ended");
        if let Some(peer) = self.peers.borrow_mut().get_mut(&id) {
            peer.inbound.retain(|other| other.number != connection.number);
            if peer.dialled.as_ref().is_some_and(|other| other.number == connection.number) {
                peer.dialled = None;
                peer.dial_error = Some(reason.clone());
            }
            let was_dialled = peer.start.as_ref().is_some_and(|start| start.endpoint.is_some());
            if !connection.dialled && was_dialled && peer.route().is_none() {
                // Dial the peer's last address now: a refusal there shows that the process has ended.
                peer.dial_now.notify_one();
            }
        }
        self.reroute(id, &end);
    }

    /// Handles a refused connection: the operating system at `endpoint` reports that no process listens.
    pub fn handle_connection_refused(&self, id: NodeId, endpoint: SocketAddr) {
        let has_ended = self.peers.borrow_mut().get_mut(&id).is_some_and(|peer| {
            peer.route().is_none() && peer.start.take_if(|start| start.endpoint == Some(endpoint)).is_some()
        });
        if has_ended {
            self.events.push(NetworkEvent::ProcessEnded { peer: id }, 0);
        }
    }

    /// The last address and endpoint at which this node has reached `id`, unless the process there is known to have
    /// ended.
    pub fn last_endpoint(&self, id: NodeId) -> Option<(String, SocketAddr)> {
        let peers = self.peers.borrow();
        let peer = peers.get(&id)?;
        Some((peer.addresses.by_source(Source::Dialled)?.to_owned(), peer.start.as_ref()?.endpoint?))
    }

    /// Reports to the driver if the route to `id` has changed, or if frames on an earlier one may be lost.
    fn reroute(&self, id: NodeId, end: &ConnectionEnd) {
        let mut peers = self.peers.borrow_mut();
        let Some(peer) = peers.get_mut(&id) else { return };
        let route = peer.route().map(|route| (route.number, Rc::clone(&route.hello)));
        let lost = peer.update_used_routes();
        let mut has_ended = false;
        let event = match (peer.reported_route, route) {
            (reported, Some((connection, _))) if reported == Some(connection) && !lost => return,
            (None, None) => None,
            (None, Some((connection, hello))) => {
                peer.reported_route = Some(connection);
                peer.connect_count += 1;
                Some(NetworkEvent::Up { peer: id, hello, connection })
            }
            (Some(_), Some((connection, _))) => {
                peer.reported_route = Some(connection);
                Some(NetworkEvent::Rerouted { peer: id, connection, lost })
            }
            (Some(_), None) => {
                peer.reported_route = None;
                peer.batch.clear();
                let ConnectionEnd { reason, clean } = end.clone();
                has_ended = clean && peer.start.take().is_some();
                if let Some((start, process)) = peer.local_process.take() {
                    self.report_exit(process, vec![NetworkEvent::ProcessExited { start }]);
                }
                Some(NetworkEvent::Down { peer: id, reason, clean })
            }
        };
        if peer.addresses.is_empty() && peer.route().is_none() {
            // This node neither dials the peer nor is connected to it.
            peers.remove(&id);
        }
        drop(peers);
        if let Some(event) = event {
            self.events.push(event, 0);
        }
        if has_ended {
            self.events.push(NetworkEvent::ProcessEnded { peer: id }, 0);
        }
    }

    /// Passes `reports` on if `process` exits soon ([`LocalProcess::wait_for_exit`]). Called when its connection has ended.
    pub fn report_exit(&self, process: LocalProcess, reports: Vec<NetworkEvent>) {
        let events = self.events.clone();
        self.tasks.spawn(async move {
            if process.wait_for_exit().await {
                reports.into_iter().for_each(|event| events.push(event, 0));
            }
        });
    }

    /// Appends an item to the batch for `id`. Returns `false` if `id` is not connected or the item is too large.
    pub fn put(&self, id: NodeId, put: impl FnOnce(&mut FrameBatch) -> Result<(), WireError>) -> bool {
        let is_full = {
            let mut peers = self.peers.borrow_mut();
            let Some(peer) = peers.get_mut(&id).filter(|peer| peer.route().is_some()) else { return false };
            if let Err(error) = put(&mut peer.batch) {
                if self.may_log((id, "put", error.to_string())) {
                    tracing::error!(node = self.me, peer = id, "could not send to node {id}: {error}");
                }
                return false;
            }
            peer.batch.len() > BATCH_BYTES_MAX
        };
        if is_full {
            self.flush(id);
        }
        true
    }

    pub fn flush(&self, id: NodeId) {
        let broken = {
            let mut peers = self.peers.borrow_mut();
            let Some(peer) = peers.get_mut(&id) else { return };
            if peer.batch.is_empty() {
                return;
            }
            let Some(route) = peer.route().cloned() else { return peer.batch.clear() };
            let result = route.send(peer.batch.close(), self.options.backlog_bytes_max);
            match result {
                Ok(()) => {
                    peer.batch.shrink();
                    None
                }
                Err(reason) => {
                    peer.batch.clear();
                    if route.unsent_bytes() > self.options.backlog_bytes_max {
                        self.limits.record_refusal(Limit::PeerBacklogBytes);
                    }
                    Some((route, reason))
                }
            }
        };
        if let Some((route, reason)) = broken {
            self.close(&route, reason.into());
        }
    }

    /// Sets the addresses of `id`. Returns the peer's `dial_now` if the caller must start a new dialer.
    pub fn set_addresses(&self, id: NodeId, addresses: Addresses) -> Option<Rc<Notify>> {
        self.change_addresses(id, |known| {
            *known = addresses;
            known.first().is_some()
        })
    }

    /// Adds an address of `id` that `source` has reported. Returns the same as [`Self::set_addresses`].
    pub fn learn_address(&self, id: NodeId, source: Source, address: &str) -> Option<Rc<Notify>> {
        self.change_addresses(id, |known| known.learn(source, address))
    }

    /// Adds the address at which a seed has led to `id`. Returns the same as [`Self::set_addresses`].
    pub fn learn_discovered(&self, id: NodeId, at: Discovered) -> Option<Rc<Notify>> {
        self.change_addresses(id, |known| known.set_discovered(at))
    }

    fn change_addresses(&self, id: NodeId, change: impl FnOnce(&mut Addresses) -> bool) -> Option<Rc<Notify>> {
        if id == self.me || self.tasks.are_stopped() {
            return None;
        }
        let mut peers = self.peers.borrow_mut();
        let peer = peers.entry(id).or_insert_with(|| Peer::new(self.options.frame_bytes_max));
        let is_new = change(&mut peer.addresses);
        // While there is a connection, the dialer need not be restarted. It reads the new addresses after the
        // connection has ended, unless it reaches the peer at the old address again (`dialer::redial_last_endpoint`).
        if peer.dialer.is_some() && (!is_new || peer.dialled.is_some()) {
            return None;
        }
        peer.abort_dialer();
        Some(Rc::clone(&peer.dial_now))
    }

    /// Records that this node has reached `id` at this address.
    pub fn record_dialled_address(&self, id: NodeId, address: &str) {
        if let Some(peer) = self.peers.borrow_mut().get_mut(&id) {
            peer.addresses.record_reached(address);
        }
    }

    pub fn clear_guesses(&self) {
        self.peers.borrow_mut().values_mut().for_each(|peer| peer.addresses.set_guesses(Vec::new()));
    }

    pub fn set_dialer(&self, id: NodeId, dialer: Option<AbortHandle>) {
        if let Some(peer) = self.peers.borrow_mut().get_mut(&id) {
            peer.dialer = dialer;
        }
    }

    pub fn stop_dialling(&self, id: NodeId) {
        let mut peers = self.peers.borrow_mut();
        let Some(peer) = peers.get_mut(&id) else { return };
        peer.abort_dialer();
        peer.addresses = Addresses::default();
        if peer.route().is_none() {
            peers.remove(&id);
        }
    }

    /// Removes `id` and closes its connections.
    pub fn remove(&self, id: NodeId) {
        self.services.snapshots.cancel_peer(self, id, "the peer was removed");
        let connections: Vec<_> = {
            let mut peers = self.peers.borrow_mut();
            let Some(peer) = peers.get_mut(&id) else { return };
            peer.abort_dialer();
            peer.addresses = Addresses::default();
            peer.connections().cloned().collect()
        };
        for connection in connections {
            self.close(&connection, "the peer was removed".into());
        }
        self.peers.borrow_mut().remove(&id);
    }

    /// The connection to `id` that this node dialled.
    pub fn outbound_connection(&self, id: NodeId) -> Option<Rc<Connection>> {
        self.peers.borrow().get(&id)?.dialled.clone()
    }

    pub fn set_dial_error(&self, id: NodeId, error: String) {
        if let Some(peer) = self.peers.borrow_mut().get_mut(&id) {
            peer.dial_error = Some(error);
        }
    }

    pub fn dial_error(&self, id: NodeId) -> Option<String> {
        self.peers.borrow().get(&id)?.dial_error.clone()
    }

    pub fn addresses(&self, id: NodeId) -> Addresses {
        self.peers.borrow().get(&id).map(|peer| peer.addresses.clone()).unwrap_or_default()
    }

    /// The counters of the traffic to and from `id`. For an unknown peer, returns new counters that are not stored.
    pub fn traffic(&self, id: NodeId) -> Rc<TrafficCounters> {
        self.peers.borrow().get(&id).map(|peer| Rc::clone(&peer.traffic)).unwrap_or_default()
    }

    /// Statistics of the connections to `id`.
    pub fn traffic_stats(&self, id: NodeId) -> PeerTraffic {
        let peers = self.peers.borrow();
        let Some(peer) = peers.get(&id) else { return PeerTraffic::default() };
        let (sent_bytes, received_bytes) = peer.traffic.bytes();
        let sending = self.services.snapshots.sending(id);
        let receiving = self.services.snapshots.receiving(id);
        let connections = peer.connect_count;
        let epoch_ns = peer.traffic.epoch_ns();
        let memory = peer.traffic.memory.get();
        PeerTraffic { connections, sent_bytes, received_bytes, sending, receiving, epoch_ns, memory }
    }

    /// Whether a peer has last connected with a certificate of `holder`.
    pub fn has_seen_certificate_of(&self, holder: &Holder) -> bool {
        self.peers.borrow().values().any(|peer| peer.holder.as_ref() == Some(holder))
    }

    /// Whether a peer has not presented a certificate since this node's start.
    pub fn has_unseen_certificates(&self) -> bool {
        self.peers.borrow().values().any(|peer| peer.holder.is_none())
    }

    pub fn certificates_trouble(&self) -> Option<String> {
        self.options.tls.as_ref()?.warning((self.options.now)().wall_ns / 1_000_000_000)
    }

    /// Whether peers probably cannot dial this node: it made its first outbound connection at least
    /// [`NetworkOptions::unreachable_after`] ago, and no peer has ever dialled it.
    pub fn is_unreachable(&self) -> bool {
        let limit = self.options.unreachable_after;
        matches!(self.reachability.get(), Reachability::OutboundOnlySince(since) if since.elapsed() >= limit)
    }

    /// Asks `id` to dial this node and receive a snapshot over that connection, because this node might be unable to
    /// dial `id`. Returns `false` if `id` is not connected.
    pub fn request_dial(&self, id: NodeId) -> bool {
        let is_requested = self.put(id, |batch| batch.bootstrap(DIAL_REQUEST));
        self.flush(id);
        is_requested
    }

    pub fn is_connected(&self, id: NodeId) -> bool {
        self.peers.borrow().get(&id).is_some_and(|peer| peer.route().is_some_and(|route| route.is_open()))
    }

    pub fn connected_peers(&self) -> Vec<NodeId> {
        let peers = self.peers.borrow();
        let open = peers.iter().filter(|(_, peer)| peer.route().is_some_and(|route| route.is_open()));
        open.map(|(id, _)| *id).collect()
    }

    /// Whether this node is closing its connections ([`Self::disconnect`]).
    pub fn is_closing(&self) -> bool {
        self.closing.get()
    }

    /// Stops dialling, sends Goodbye on every connection and waits until the peers have closed them.
    pub async fn disconnect(&self) {
        self.closing.set(true);
        self.services.snapshots.cancel_all(self);
        let ids: Vec<_> = self.peers.borrow().keys().copied().collect();
        for id in ids {
            self.flush(id);
            if let Some(peer) = self.peers.borrow_mut().get_mut(&id) {
                peer.abort_dialer();
            }
        }
        // A pending handshake may add another connection.
        while let Some(connection) = self.send_goodbye() {
            connection.closed().await;
        }
        self.services.clients.disconnect(self).await;
        self.services.tools.disconnect().await;
    }

    /// Sends Goodbye on all open connections. Returns one of them.
    fn send_goodbye(&self) -> Option<Rc<Connection>> {
        let peers = self.peers.borrow();
        let open = peers.values().flat_map(Peer::connections).filter(|connection| connection.is_open());
        open.inspect(|connection| connection.send_goodbye()).last().cloned()
    }

    pub fn stop(&self) {
        if self.tasks.are_stopped() {
            return;
        }
        let ids: Vec<_> = self.peers.borrow().keys().copied().collect();
        for id in ids {
            self.flush(id);
        }
        self.services.clients.stop(self);
        for peer in std::mem::take(&mut *self.peers.borrow_mut()).values() {
            peer.connections().for_each(|connection| {
                connection.close();
            });
        }
        self.tasks.stop();
    }
}
