//! Detects that a peer's process has ended, and not only its connection.
//!
//! Connections end for many reasons: a broken link, a proxy that closes them, a slow machine.
//! [`NetworkEvent::ProcessEnded`](crate::messages::NetworkEvent::ProcessEnded) reports that the process has ended if
//! no connection to it is left and one of these holds:
//!
//! - The peer has sent Goodbye, the frame with which a closing node ends its connections.
//! - The peer has restarted, and this node has admitted its new process.
//! - The address at which this node had dialled that process refuses connections: the operating system there reports
//!   that no process listens.
//!
//! A proxy that accepts and closes connections proves nothing about the process. Neither does an address that does not
//! answer, or an address at which this node has reached only another process of the peer. A firewall can refuse
//! connections while the process still runs. So this event may speed up a failover, but safety must never depend on it.

use std::net::SocketAddr;

/// A *start* of a peer: one run of its process. This one has connected, and is not known to have ended.
#[derive(Debug)]
pub(in crate::transport) struct PeerStart {
    boot: u64,
    /// The address at which this node has dialled this start.
    pub endpoint: Option<SocketAddr>,
}

impl PeerStart {
    /// Records a connection to a peer's start. `boot` is its boot number, which grows with each start. `endpoint` is
    /// the address if this node has dialled, and `None` if the peer has. Returns whether the start that was `known`
    /// before has ended.
    pub fn observe(known: &mut Option<Self>, boot: u64, endpoint: Option<SocketAddr>) -> bool {
        let before = known.take();
        let has_ended = before.as_ref().is_some_and(|before| before.boot < boot);
        let endpoint = endpoint.or(before.filter(|before| before.boot == boot).and_then(|before| before.endpoint));
        *known = Some(Self { boot, endpoint });
        has_ended
    }
}
