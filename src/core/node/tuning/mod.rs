//! The timeouts and limits of a node.

use std::time::Duration;

use crate::storage::Retention;

/// The bounds of [`Tuning::keepalive_interval`]. A connection is closed after a few intervals of silence. With a shorter
/// interval, nodes under load would close working connections. With a longer one, a dead connection would be detected
/// too late.
const KEEPALIVE_INTERVAL_MIN: Duration = Duration::from_millis(500);
const KEEPALIVE_INTERVAL_MAX: Duration = Duration::from_secs(5);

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
    /// Up to how many entries the log may grow beyond that for a member that lacks them (rule P6).
    pub catch_up_entries: u64,
    /// The size of the log's files at which they are purged, in bytes.
    pub log_bytes: u64,
    /// How long the log retains compacted entries, if it does.
    pub retention: Option<Retention>,
    /// Set if the application has said nothing about a retention. One that the data directory remembers then goes on,
    /// with this [`Retention::memory_bytes`].
    pub remembered_retention_memory_bytes: Option<u64>,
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
    /// From where operators' tools may connect.
    pub admin_from: AdminFrom,
    /// After a member has been unreachable for this long, its replicas move to other members. This concerns only groups
    /// that are not on all members.
    pub absence_timeout: Duration,
    /// Whether the locks of this process are released once it has exited: by other nodes on this machine (rule L3), or
    /// by this node when it restarts.
    pub release_locks_on_exit: bool,
    /// Whether the node never bootstraps a cluster (rule M5).
    pub join_only: bool,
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

    /// The longest backoff between two attempts to dial a peer.
    pub fn redial_max(&self) -> Duration {
        (2 * self.election_timeout).clamp(Duration::from_millis(100), Duration::from_secs(2))
    }

    /// How often a node sends something on each connection to a peer: twice in an election timeout, within bounds.
    pub fn keepalive_interval(&self) -> Duration {
        (self.election_timeout / 2).clamp(KEEPALIVE_INTERVAL_MIN, KEEPALIVE_INTERVAL_MAX)
    }

    /// The time between two ticks.
    pub fn tick_interval(&self) -> Duration {
        (self.heartbeat_interval / Self::HEARTBEAT_TICKS).max(Duration::from_millis(1))
    }

    /// The number of ticks in an election timeout. It always exceeds the ticks between two heartbeats, as raft-rs
    /// requires.
    pub fn election_ticks(&self) -> usize {
        let ticks = self.election_timeout.as_nanos() / self.tick_interval().as_nanos().max(1);
        usize::try_from(ticks).unwrap_or(usize::MAX / 4).max(Self::HEARTBEAT_TICKS as usize + 1)
    }
}

/// Short times, for tests on one machine.
#[cfg(any(test, feature = "testing"))]
pub fn short_timeouts() -> Tuning {
    Tuning {
        election_timeout: Duration::from_millis(300),
        heartbeat_interval: Duration::from_millis(40),
        max_entry_bytes: 1 << 20,
        max_message_bytes: 1 << 20,
        max_inflight_messages: 64,
        max_uncommitted_bytes: 1 << 26,
        max_unapplied_bytes: 1 << 22,
        entry_cache_bytes: 1 << 22,
        snapshot_entries: u64::MAX,
        snapshot_bytes: u64::MAX,
        snapshot_trail: 0,
        catch_up_entries: 0,
        log_bytes: 256 << 20,
        retention: None,
        remembered_retention_memory_bytes: None,
        snapshot_rate: 1 << 26,
        handshake_timeout: Duration::from_secs(5),
        max_clients: 4096,
        max_clients_per_address: 1024,
        insecure: false,
        admin_from: AdminFrom::Localhost,
        absence_timeout: Duration::from_secs(300),
        release_locks_on_exit: true,
        join_only: false,
    }
}

#[cfg(test)]
mod tests;
