//! Settings of the network.

use std::rc::Rc;
use std::time::Duration;

use super::common::resolve::Resolver;
use super::tls::Tls;
use crate::engine::{FORWARDED_BYTES_MAX, Now};
use crate::messages::admin::REQUEST_BYTES_MAX;
use crate::messages::client::REQUESTS_SPARE_BYTES;
use crate::node::Tuning;
use crate::system::clock;
use crate::transport::snapshots::frames::PIECE_BYTES_MAX;

/// The largest `max_entry_bytes` and `max_message_bytes` that Python's `Config` takes.
const MESSAGE_BYTES_MAX: u64 = 64 << 20;

/// Limits and durations. The defaults are for production.
#[derive(Clone)]
pub struct NetworkOptions {
    /// The limit for a frame's body, and for the memory of its decoded content. It must be the same on all nodes.
    pub frame_bytes_max: usize,
    /// A connection with more unsent bytes than this is closed.
    pub backlog_bytes_max: usize,
    /// The reader tasks pause while more than this many bytes are queued for the driver.
    pub unread_bytes_max: usize,
    /// Pending handshakes of incoming connections. If there are more, the address with the most handshakes loses its
    /// oldest. The Unix socket has its own count, and drops the new connection instead.
    pub handshakes_max: usize,
    /// Pending handshakes from one address. An IPv6 network of 64 bits counts as one address.
    pub handshakes_per_address_max: usize,
    /// Incoming connections of one peer. If there are more, the oldest is closed.
    pub inbound_per_peer_max: usize,
    /// The timeout of a handshake, on either side.
    pub handshake_timeout: Duration,
    /// How long an attempt waits for a name lookup, and then for the connection to each address.
    pub connect_timeout: Duration,
    /// The first backoff before dialling again.
    pub redial_min: Duration,
    /// The longest backoff before dialling again.
    pub redial_max: Duration,
    /// When a connection ends that has lasted this long, its peer is dialled again immediately, and the backoff is
    /// reset to its minimum.
    pub stable_after: Duration,
    /// This node considers itself unreachable if it has dialled peers successfully, but no peer has dialled it for this
    /// long.
    pub unreachable_after: Duration,
    /// A connection is closed if the other machine has acknowledged nothing for this long. That does not detect a
    /// suspended process, whose kernel still acknowledges data: [`super::peer::idle`] does.
    pub silence_timeout: Duration,
    /// The node sends at least one frame in each interval of this length on each connection to a peer.
    pub keepalive_interval: Duration,
    /// Bytes of snapshots sent in a second, to all peers together.
    pub snapshot_bytes_per_s: u64,
    /// Bytes of a snapshot in one frame: at most 128 KiB, and fewer if the rate is low.
    pub snapshot_piece_bytes: usize,
    /// A snapshot's transfer fails if it makes no progress for this long.
    pub snapshot_progress_timeout: Duration,
    /// Connections of operators' tools. If there are more, the oldest one without a pending request is closed.
    pub admin_connections_max: usize,
    /// The largest request of a tool.
    pub admin_request_bytes_max: usize,
    /// Pending requests of one tool. At this limit, the node stops reading from the tool.
    pub admin_in_flight_max: usize,
    /// A tool is disconnected if it has no pending request and sends none for this long, or does not read its answers.
    pub admin_idle_timeout: Duration,
    /// The longest timeout of a tool's request.
    pub admin_timeout_max: Duration,
    /// The maximum number of client connections.
    pub client_connections_max: usize,
    /// Connections of clients from one address. All that use the Unix socket count as one address.
    pub client_connections_per_address_max: usize,
    /// The limit for the body of a client's frame, and for the memory of its decoded content.
    pub client_frame_bytes_max: usize,
    /// Pending requests of one client in one group. At this limit, the node lets the client send no more to the group.
    pub client_in_flight_max: usize,
    /// A client is disconnected if more bytes than this from earlier rounds are still unsent at the end of a round
    /// of the driver's loop.
    pub client_backlog_bytes_max: usize,
    /// A client is disconnected if nothing arrives from it for this long. A running client sends something every few
    /// seconds.
    pub client_silence_timeout: Duration,
    /// Reads the machine's clocks.
    pub now: fn() -> Now,
    /// This node's certificates. Without them, connections are neither encrypted nor authenticated.
    pub tls: Option<Rc<Tls>>,
    /// Whether only processes of this user and of root may connect. The node must listen on 127.0.0.1.
    pub admits_only_own_user: bool,
    /// Whether peers on this machine may release this node's locks when this process has exited (rule L3).
    pub sends_process_mark: bool,
    /// Resolves names.
    pub resolver: Resolver,
}

impl Default for NetworkOptions {
    fn default() -> Self {
        Self {
            frame_bytes_max: 64 << 20,
            backlog_bytes_max: 64 << 20,
            unread_bytes_max: 16 << 20,
            handshakes_max: 256,
            handshakes_per_address_max: 64,
            inbound_per_peer_max: 4,
            handshake_timeout: Duration::from_secs(5),
            connect_timeout: Duration::from_secs(3),
            redial_min: Duration::from_millis(50),
            redial_max: Duration::from_secs(2),
            stable_after: Duration::from_secs(1),
            unreachable_after: Duration::from_secs(5),
            silence_timeout: Duration::from_secs(5),
            keepalive_interval: Duration::from_millis(500),
            snapshot_bytes_per_s: 64 << 20,
            snapshot_piece_bytes: PIECE_BYTES_MAX,
            snapshot_progress_timeout: Duration::from_secs(30),
            admin_connections_max: 16,
            admin_request_bytes_max: REQUEST_BYTES_MAX,
            admin_in_flight_max: 8,
            admin_idle_timeout: Duration::from_secs(60),
            admin_timeout_max: Duration::from_secs(3600),
            client_connections_max: 4096,
            client_connections_per_address_max: 1024,
            client_frame_bytes_max: 16 << 20,
            client_in_flight_max: 64 << 10,
            client_backlog_bytes_max: 16 << 20,
            client_silence_timeout: Duration::from_secs(15),
            now: Now::default,
            tls: None,
            admits_only_own_user: false,
            sends_process_mark: false,
            resolver: Resolver::system(),
        }
    }
}

impl NetworkOptions {
    /// Derives the network's limits from a node's settings. All messages that may be in flight to a peer fit into a
    /// connection's backlog. The largest command and the largest message fit into a frame with room to spare. The limit
    /// for frames is the same on all nodes: a follower must be able to receive what a leader with higher settings has
    /// accepted.
    pub fn of_node(tuning: &Tuning) -> Self {
        let frame_bytes_for = |largest: u64| (4 * largest as usize).saturating_add(16 << 20);
        let largest = tuning.max_entry_bytes.max(tuning.max_message_bytes);
        let frame_bytes_max = frame_bytes_for(largest.max(MESSAGE_BYTES_MAX));
        let window = (tuning.max_message_bytes as usize).saturating_mul(tuning.max_inflight_messages);
        let backlog_bytes_max = (2 * window).saturating_add(FORWARDED_BYTES_MAX).saturating_add(frame_bytes_max);
        let snapshot_bytes_per_s = tuning.snapshot_rate;
        let client_frame_bytes_max = (tuning.max_entry_bytes as usize).saturating_add(REQUESTS_SPARE_BYTES);
        Self {
            frame_bytes_max,
            backlog_bytes_max,
            snapshot_bytes_per_s,
            client_frame_bytes_max,
            client_backlog_bytes_max: 2 * frame_bytes_for(largest),
            handshake_timeout: tuning.handshake_timeout,
            sends_process_mark: tuning.release_locks_on_exit,
            redial_max: tuning.redial_max(),
            now: clock::now,
            keepalive_interval: tuning.keepalive_interval(),
            client_connections_max: tuning.max_clients,
            client_connections_per_address_max: tuning.max_clients_per_address,
            ..Default::default()
        }
    }
}
