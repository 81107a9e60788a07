//! The network, as the driver uses it. The driver is the thread that runs a node; a *round* is one pass of its loop.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use raft::eraftpb::Message;
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use super::events::Events;
use super::listener;
use super::options::NetworkOptions;
use super::peer::batch::FrameBatch;
use super::peer::peers::Peers;
use super::peer::{dialer, idle, seeds};
use super::tls::{secure, untrusted_peers};
use crate::app_channel::PeerTraffic;
use crate::app_channel::measures::LimitCounters;
use crate::engine::{GroupId, NodeId};
use crate::messages::admin::{Answer, Response};
use crate::messages::client::Reply;
use crate::messages::wire::WireError;
use crate::messages::{Addresses, Discovered, MemoryReport, PeerAdmission, Refusal, Source};
use crate::storage::snapshot::{SnapshotFile, SnapshotStore};
use crate::transport::admin::download::send_piece;
use crate::transport::client::socket::{self, ClientSocket};

/// The network of one node.
///
/// Every node dials every peer, and sends on the connection that it has dialled. If it has none, it sends on the newest
/// one that the peer has dialled, which is the only way to a peer behind NAT. Two connections between two nodes are
/// normal. Each snapshot has a connection of its own. If this node cannot dial the receiver, it asks the receiver to
/// dial.
///
/// The methods that change something are for **membership**: [`set_peer`](Self::set_peer),
/// [`learn_address`](Self::learn_address), [`remove_peer`](Self::remove_peer); for **sending**, in the driver's round:
/// [`send`](Self::send) encodes into a buffer for each peer, then one [`flush`](Self::flush) writes all buffers; and
/// for **closing**: [`disconnect`](Self::disconnect), [`shutdown`](Self::shutdown), then [`join`](Self::join). Received
/// data is in [`Events`].
pub struct Network {
    peers: Rc<Peers>,
    address: SocketAddr,
    listener: Option<AbortHandle>,
    /// Accepts clients on this machine, over a Unix socket.
    client_listener: Option<AbortHandle>,
    /// The last search through the seeds.
    search: Option<AbortHandle>,
    /// Peers whose batch is not empty.
    unflushed: Vec<NodeId>,
}

impl Network {
    /// Wakes the handshakes that wait for a durable record. Called after each write of the record is durable.
    pub fn notify_record_durable(&self) {
        self.peers.record_durable.notify_waiters();
    }

    /// Starts to listen. Received snapshots are stored in `snapshots`. The caller must start and use the network within
    /// a [`tokio::task::LocalSet`], because all its tasks are local.
    ///
    /// # Errors
    /// tokio cannot use the listener.
    pub fn start(
        listener: std::net::TcpListener,
        me: NodeId,
        peer_admission: Rc<dyn PeerAdmission>,
        options: NetworkOptions,
        events: Events,
        snapshots: Arc<dyn SnapshotStore>,
    ) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        let address = listener.local_addr()?;
        let peers = Rc::new(Peers::new(me, peer_admission, options, events, snapshots));
        let listener = peers.tasks.spawn(listener::run(Rc::clone(&peers), listener));
        peers.tasks.spawn(idle::run(Rc::clone(&peers)));
        peers.tasks.spawn(secure::watch_certificates(Rc::clone(&peers)));
        peers.tasks.spawn(untrusted_peers::run(Rc::clone(&peers)));
        Ok(Self { peers, address, listener, client_listener: None, search: None, unflushed: Vec::new() })
    }

    /// The address on which this node listens.
    pub fn local_address(&self) -> SocketAddr {
        self.address
    }

    /// Dials `peer` at these addresses, which replace all known ones. Does nothing for this node itself.
    pub fn set_peer(&mut self, peer: NodeId, addresses: impl Into<Addresses>) {
        let dial_now = self.peers.set_addresses(peer, addresses.into());
        self.spawn_dialer(peer, dial_now);
    }

    /// Adds an address of `peer` (`host:port`, looked up at each attempt), which `source` has reported. An existing
    /// connection stays, whatever its address. Does nothing for this node itself.
    pub fn learn_address(&mut self, peer: NodeId, source: Source, address: &str) {
        let dial_now = self.peers.learn_address(peer, source, address);
        self.spawn_dialer(peer, dial_now);
    }

    /// Reports the nodes that answer at the addresses of these seeds, with
    /// [`NetworkEvent::SeedAnswered`](crate::messages::NetworkEvent::SeedAnswered). Does nothing while the previous
    /// search is running.
    pub fn ask_seeds(&mut self, seeds: Vec<String>) {
        if self.search.as_ref().is_none_or(AbortHandle::is_finished) {
            let peers = Rc::clone(&self.peers);
            self.search = self.peers.tasks.spawn(async move { seeds::ask(&peers, &seeds).await });
        }
    }

    /// Adds the address at which a seed has led to `peer`. Otherwise as [`Self::learn_address`].
    pub fn learn_discovered(&mut self, peer: NodeId, at: Discovered) {
        let dial_now = self.peers.learn_discovered(peer, at);
        self.spawn_dialer(peer, dial_now);
    }

    fn spawn_dialer(&self, peer: NodeId, dial_now: Option<Rc<Notify>>) {
        if let Some(dial_now) = dial_now {
            let task = dialer::run(Rc::clone(&self.peers), peer, dial_now);
            self.peers.set_dialer(peer, self.peers.tasks.spawn(task));
        }
    }

    /// From now on, dials peers only at addresses that are known to be theirs.
    pub fn clear_guesses(&mut self) {
        self.peers.clear_guesses();
    }

    /// Stops dialling `peer`. Existing connections stay.
    pub fn stop_dialling(&mut self, peer: NodeId) {
        self.peers.stop_dialling(peer);
    }

    /// Stops dialling `peer` and closes its connections. The [`PeerAdmission`] decides whether it may connect again.
    pub fn remove_peer(&mut self, peer: NodeId) {
        self.peers.remove(peer);
    }

    /// The address of `peer` that is tried first.
    pub fn address_of(&self, peer: NodeId) -> Option<String> {
        self.peers.addresses(peer).first().map(str::to_owned)
    }

    /// The last address at which this node has reached `peer`.
    pub fn last_dialled_address(&self, peer: NodeId) -> Option<String> {
        self.peers.addresses(peer).by_source(Source::Dialled).map(str::to_owned)
    }

    /// Whether `peer` is connected.
    pub fn is_connected(&self, peer: NodeId) -> bool {
        self.peers.is_connected(peer)
    }

    /// Whether peers probably cannot dial this node: it is connected to some peers, made its first outbound connection
    /// at least [`NetworkOptions::unreachable_after`] ago, and no peer has ever dialled it.
    pub fn is_unreachable(&self) -> bool {
        self.peers.is_unreachable() && !self.peers.connected_peers().is_empty()
    }

    /// When the first of this node's certificates expires, in seconds since 1970; `None` without TLS.
    pub fn certificates_expire_s(&self) -> Option<u64> {
        self.peers.options.tls.as_ref()?.expires_s()
    }

    /// A warning, if a certificate expires soon or keeps this node and its peers from connecting again.
    pub fn certificates_trouble(&self) -> Option<String> {
        self.peers.certificates_trouble()
    }

    /// All connected peers.
    pub fn connected_peers(&self) -> Vec<NodeId> {
        self.peers.connected_peers()
    }

    /// Why this node has no connection to `peer` that it dialled itself: one sentence.
    pub fn dial_error(&self, peer: NodeId) -> Option<String> {
        self.peers.dial_error(peer)
    }

    /// How many bytes of snapshots this node has received since its start.
    pub fn snapshot_bytes_received(&self) -> u64 {
        self.peers.services.snapshots.received_bytes.get()
    }

    /// Statistics of the connections to `peer`.
    pub fn traffic(&self, peer: NodeId) -> PeerTraffic {
        self.peers.traffic_stats(peer)
    }

    /// This node's memory, as [`Self::report_memory`] has set it.
    pub fn memory(&self) -> Option<MemoryReport> {
        self.peers.memory.get()
    }

    /// Sets this node's memory, and sends it to the peers if it has changed.
    pub fn report_memory(&self, memory: MemoryReport) {
        if self.peers.memory.replace(Some(memory)) != Some(memory) {
            self.peers.connections().iter().for_each(|connection| idle::report_memory(connection, &self.peers));
        }
    }

    /// How many times each limit on incoming data was reached.
    pub fn limits(&self) -> &LimitCounters {
        &self.peers.limits
    }

    /// Adds what `put` appends to this round's batch for `to`. Returns `false` if `to` is not connected or the item is
    /// too large for a frame. If the item was a Raft message, the caller then reports `to` to raft-rs as unreachable.
    pub fn send(&mut self, to: NodeId, put: impl FnOnce(&mut FrameBatch) -> Result<(), WireError>) -> bool {
        let is_queued = self.peers.put(to, put);
        if is_queued && !self.unflushed.contains(&to) {
            self.unflushed.push(to);
        }
        is_queued
    }

    /// Starts to send a snapshot to `to`, on a connection of its own. `message` is its MsgSnapshot, whose data is the
    /// name of `file`. [`NetworkEvent::SnapshotSent`](crate::messages::NetworkEvent::SnapshotSent) reports the outcome
    /// once.
    ///
    /// If that file is already being sent to `to`, the transfer continues with the new message. A transfer of another
    /// file of the same group is cancelled.
    pub fn send_snapshot(&mut self, to: NodeId, group: GroupId, message: &Message, file: Arc<dyn SnapshotFile>) {
        self.peers.services.snapshots.send(&self.peers, to, group, message, file);
    }

    /// Answers a request of an operator's tool
    /// ([`NetworkEvent::ToolRequest`](crate::messages::NetworkEvent::ToolRequest)). Does nothing if the tool has
    /// disconnected.
    pub fn answer(&self, connection: u64, response: &Response) {
        self.peers.services.tools.answer(connection, response);
    }

    /// Answers a request of an operator's tool with a piece of a snapshot's file from `offset` on, once it is read.
    /// `wrap` puts the piece into the answer.
    pub fn answer_with_piece(
        &self,
        connection: u64,
        number: u64,
        file: Arc<dyn SnapshotFile>,
        offset: u64,
        wrap: impl FnOnce(Vec<u8>) -> Answer + 'static,
    ) {
        send_piece(&self.peers, connection, number, file, offset, wrap);
    }

    /// Starts to serve clients on this machine, over this Unix socket.
    pub fn serve_clients(&mut self, socket: ClientSocket) {
        self.client_listener = self.peers.tasks.spawn(socket::run(Rc::clone(&self.peers), socket));
    }

    /// Adds an answer to this round's frames for a client ([`crate::messages::NetworkEvent::ClientRequests`]). Does
    /// nothing if the client has disconnected.
    pub fn send_to_client(&self, connection: u64, answer: Reply<'_>) {
        self.peers.services.clients.add_answer(connection, answer);
    }

    /// As [`Self::send_to_client`], for a [`Reply::Answered`]. A long one is not copied.
    pub fn answer_read(&self, connection: u64, call: u64, index: u64, answer: Vec<u8>) {
        self.peers.services.clients.add_read_answer(connection, call, index, answer);
    }

    /// Sends a client the reason, then closes its channel or connection.
    pub fn refuse_client(&self, connection: u64, refusal: Refusal) {
        self.peers.services.clients.refuse(&self.peers, connection, refusal);
    }

    /// How many connections of clients there are, however many channels they have.
    pub fn client_connections(&self) -> usize {
        self.peers.services.clients.count()
    }

    /// Whether the certificate of this client allows it to change anything.
    pub fn client_may_write(&self, connection: u64) -> bool {
        self.peers.services.clients.may_write(connection)
    }

    /// The client's address or process, for operators; empty if it has disconnected.
    pub fn client_address(&self, connection: u64) -> String {
        self.peers.services.clients.address(connection)
    }

    /// Asks all clients to connect to other nodes, and refuses new ones, because this node is about to close. Clients
    /// stay connected until they have found another node, or this node closes.
    pub fn redirect_clients(&self) {
        self.peers.services.clients.redirect(&self.peers);
    }

    /// Writes this round's batches without waiting. If a socket does not take all bytes, its connection's task writes
    /// the rest later.
    pub fn flush(&mut self) {
        for peer in self.unflushed.drain(..) {
            self.peers.flush(peer);
        }
        self.peers.services.clients.flush(&self.peers);
    }

    /// Stops listening and dialling, sends Goodbye on all connections, and waits until the peers have closed them. Data
    /// that arrives meanwhile is ignored. Call [`shutdown`](Self::shutdown) afterwards, even if this is cancelled.
    pub async fn disconnect(&mut self) {
        for task in [self.listener.take(), self.client_listener.take(), self.search.take()].into_iter().flatten() {
            task.abort();
        }
        self.peers.disconnect().await;
    }

    /// Writes as much as the sockets accept, closes all connections and ends all tasks. No event follows.
    pub fn shutdown(&mut self) {
        self.peers.stop();
    }

    /// Waits until all tasks have ended and all sockets are closed. Then the address can be bound again. Call this
    /// after [`shutdown`](Self::shutdown).
    pub async fn join(&mut self) {
        self.peers.stop();
        self.peers.tasks.join().await;
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.peers.stop();
    }
}
