//! Times and limits of a node.

use std::time::Duration;

use crate::clock;
use crate::engine::FORWARDED_BYTES_MAX;
use crate::transport;
use crate::transport::client::messages::REQUESTS_SPARE_BYTES;

/// How often a node sends something on each connection to a peer: twice in an election timeout, within these bounds. A
/// connection is closed after a few intervals of silence. With a shorter interval, nodes under load would close working
/// connections. With a longer one, a dead connection would be detected too late.
const KEEPALIVE_INTERVAL_MIN: Duration = Duration::from_millis(500);
const KEEPALIVE_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// The largest `max_entry_bytes` and `max_message_bytes` that Python's `Config` takes.
const MESSAGE_BYTES_MAX: u64 = 64 << 20;

/// Times and limits. The Python `Config` documents each and holds the defaults.
#[derive(Clone, Debug)]
pub struct Tuning {
    /// A follower that receives nothing from a leader for this long, or up to twice as long, starts an election.
    pub election_timeout: Duration,
    /// The time between two heartbeats of a leader.
    pub heartbeat_interval: Duration,
    /// The largest payload of a command.
    pub max_entry_bytes: u64,
    /// The most bytes of entries in one message to a peer.
    pub max_message_bytes: u64,
    /// The most messages to a peer that it has not acknowledged yet.
    pub max_inflight_messages: usize,
    /// The most bytes of uncommitted entries in a leader's log.
    pub max_uncommitted_bytes: u64,
    /// The most bytes of commands that were handed to the application and are not applied yet.
    pub max_unapplied_bytes: usize,
    /// The most bytes of entries that are kept in memory for peers and readers.
    pub entry_cache_bytes: usize,
    /// A snapshot is taken after this many applied entries, once they have at least as many bytes as the last snapshot;
    /// `u64::MAX` for never.
    pub snapshot_entries: u64,
    /// A snapshot is taken after this many bytes of applied entries; `u64::MAX` for never.
    pub snapshot_bytes: u64,
    /// How many entries before a snapshot's index stay in the log, for followers that lag a little.
    pub snapshot_trail: u64,
    /// The size of the log's files at which they are purged, in bytes.
    pub log_bytes: u64,
    /// The most bytes of snapshots that are sent in a second, to all peers together.
    pub snapshot_rate: u64,
    /// The time limit for a handshake.
    pub handshake_timeout: Duration,
    /// The most connected clients.
    pub max_clients: usize,
    /// The most connected clients from one address.
    pub max_clients_per_address: usize,
    /// Whether the node may listen on non-loopback addresses without encryption.
    pub insecure: bool,
    /// The files of this node's certificates; without them, connections are not encrypted.
    pub tls: Option<transport::tls::TlsFiles>,
    /// From where operators' tools may connect.
    pub admin_from: AdminFrom,
    /// After a member has been unreachable for this long, its replicas move to other members. This concerns only groups
    /// that are not on all members.
    pub absence_timeout: Duration,
    /// Whether the locks of this process are released once it has exited: by other nodes on this machine (rule L3), or
    /// by this node when it restarts.
    pub release_locks_on_exit: bool,
}

/// From where operators' tools may connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdminFrom {
    /// The node's own machine.
    Localhost,
    /// Every machine that reaches the node's port.
    Anywhere,
}

impl Tuning {
    /// Ticks between two heartbeats. Election timeouts are measured in ticks.
    pub const HEARTBEAT_TICKS: u32 = 4;

    /// Derives the network's limits from these settings. All messages that may be in flight to a peer fit into a
    /// connection's backlog. The largest command and the largest message fit into a frame with room to spare. The limit
    /// for frames is the same on all nodes: a follower must be able to receive what a leader with higher settings has
    /// accepted.
    pub fn network_options(&self) -> transport::NetworkOptions {
        let frame_bytes_for = |largest: u64| (4 * largest as usize).saturating_add(16 << 20);
        let largest = self.max_entry_bytes.max(self.max_message_bytes);
        let frame_bytes_max = frame_bytes_for(largest.max(MESSAGE_BYTES_MAX));
        let window = (self.max_message_bytes as usize).saturating_mul(self.max_inflight_messages);
        let backlog_bytes_max = (2 * window).saturating_add(FORWARDED_BYTES_MAX).saturating_add(frame_bytes_max);
        let snapshot_bytes_per_s = self.snapshot_rate;
        let client_frame_bytes_max = (self.max_entry_bytes as usize).saturating_add(REQUESTS_SPARE_BYTES);
        transport::NetworkOptions {
            frame_bytes_max,
            backlog_bytes_max,
            snapshot_bytes_per_s,
            client_frame_bytes_max,
            client_backlog_bytes_max: 2 * frame_bytes_for(largest),
            handshake_timeout: self.handshake_timeout,
            sends_process_mark: self.release_locks_on_exit,
            now: clock::now,
            keepalive_interval: (self.election_timeout / 2).clamp(KEEPALIVE_INTERVAL_MIN, KEEPALIVE_INTERVAL_MAX),
            client_connections_max: self.max_clients,
            client_connections_per_address_max: self.max_clients_per_address,
            ..Default::default()
        }
    }

    /// Reduces the sizes so that the log, with all that is written between two snapshots, fits into its share of a
    /// small volume. A `snapshot_bytes` of `u64::MAX` (never) is left unchanged.
    pub fn fit_to_disk(&mut self, share_bytes: u64) {
        self.log_bytes = self.log_bytes.min(share_bytes);
        if self.snapshot_bytes < u64::MAX {
            self.snapshot_bytes = self.snapshot_bytes.min(share_bytes);
        }
        self.max_uncommitted_bytes = self.max_uncommitted_bytes.min(share_bytes.max(self.max_entry_bytes));
    }

    /// Whether the unapplied bytes, in falling from `before` to `left`, have just reached half of
    /// `max_unapplied_bytes`. The application must then wake the node, so that it delivers more entries.
    pub fn has_room_again(&self, before: usize, left: usize) -> bool {
        (left..before).contains(&(self.max_unapplied_bytes / 2))
    }

    /// The time between two ticks.
    pub fn tick_interval(&self) -> Duration {
        (self.heartbeat_interval / Self::HEARTBEAT_TICKS).max(Duration::from_millis(1))
    }

    /// The number of ticks in an election timeout.
    pub fn election_ticks(&self) -> usize {
        let ticks = self.election_timeout.as_nanos() / self.tick_interval().as_nanos().max(1);
        usize::try_from(ticks).unwrap_or(usize::MAX / 4).max(Self::HEARTBEAT_TICKS as usize + 1)
    }
}

#[cfg(test)]
pub(crate) mod tests;
