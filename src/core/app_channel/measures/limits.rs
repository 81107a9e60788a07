//! The limits of a node, and how often each has refused something. Every resource that the application, a peer, a
//! client or an unauthenticated sender can consume has a limit.

use std::cell::Cell;

/// A limit. If Python's `Config` has a field for it, the names are the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Bytes of a command.
    MaxEntryBytes,
    /// Pending proposals of this process.
    MaxPendingProposals,
    /// Bytes of these proposals.
    MaxPendingBytes,
    /// Bytes of uncommitted entries in a leader's log.
    MaxUncommittedBytes,
    /// Connections before their handshake, in all and from one address.
    Handshakes,
    /// Duration of a handshake.
    HandshakeTimeout,
    /// Inbound connections of one peer.
    PeerConnections,
    /// Bytes that wait to be sent to a peer.
    PeerBacklogBytes,
    /// Bytes of a frame.
    FrameBytes,
    /// Connections of clients.
    MaxClients,
    /// Connections of clients from one address.
    MaxClientsPerAddress,
    /// Idempotency keys that the cluster remembers.
    Keys,
    /// Sessions of clients in the cluster.
    ClientSessions,
    /// Pending calls of one client.
    ClientCalls,
    /// Locks that one client holds or waits for.
    ClientLocks,
    /// Bytes that wait to be sent to a client.
    ClientBacklogBytes,
    /// The time after which a silent client is disconnected.
    ClientSilence,
    /// Connections of operators' tools.
    AdminConnections,
}

/// All limits in their order, with their names in Python.
pub const LIMITS: [(Limit, &str); 18] = [
    (Limit::MaxEntryBytes, "max_entry_bytes"),
    (Limit::MaxPendingProposals, "max_pending_proposals"),
    (Limit::MaxPendingBytes, "max_pending_bytes"),
    (Limit::MaxUncommittedBytes, "max_uncommitted_bytes"),
    (Limit::Handshakes, "handshakes"),
    (Limit::HandshakeTimeout, "handshake_timeout"),
    (Limit::PeerConnections, "peer_connections"),
    (Limit::PeerBacklogBytes, "peer_backlog_bytes"),
    (Limit::FrameBytes, "frame_bytes"),
    (Limit::MaxClients, "max_clients"),
    (Limit::MaxClientsPerAddress, "max_clients_per_address"),
    (Limit::Keys, "keys"),
    (Limit::ClientSessions, "client_sessions"),
    (Limit::ClientCalls, "client_calls"),
    (Limit::ClientLocks, "client_locks"),
    (Limit::ClientBacklogBytes, "client_backlog_bytes"),
    (Limit::ClientSilence, "client_silence"),
    (Limit::AdminConnections, "admin_connections"),
];

/// How often each limit has refused or delayed something, in the order of [`LIMITS`].
pub type Refusals = [u64; LIMITS.len()];

/// The counters of one thread.
#[derive(Debug, Default)]
pub struct LimitCounters(Cell<Refusals>);

impl LimitCounters {
    /// Counts a refusal.
    pub fn record_refusal(&self, limit: Limit) {
        let mut refusals = self.0.get();
        if let Some(count) = refusals.get_mut(limit as usize) {
            *count += 1;
        }
        self.0.set(refusals);
    }

    /// All counters.
    pub fn refusals(&self) -> Refusals {
        self.0.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_limit_has_its_position_and_a_unique_name() {
        let limits = LimitCounters::default();
        for (position, (limit, name)) in LIMITS.into_iter().enumerate() {
            assert_eq!(limit as usize, position, "{name}");
            assert!(LIMITS.iter().filter(|(_, other)| *other == name).count() == 1, "{name}");
            (0..=position).for_each(|_| limits.record_refusal(limit));
        }
        assert!(limits.refusals().into_iter().eq(1..=LIMITS.len() as u64));
    }
}
