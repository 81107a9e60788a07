//! Keepalive: closes connections that are open but dead.
//!
//! TCP detects a machine that is gone. It does not detect a suspended process, or a proxy, tunnel or sidecar that has
//! stopped forwarding: their kernels still acknowledge data. So each node sends a frame on each connection to a peer in
//! each interval of [`NetworkOptions::speaks_every`](crate::transport::NetworkOptions::speaks_every), whichever end
//! dialled, and announces that interval in its [`Hello`](crate::transport::Hello). A connection on which nothing
//! arrives for [`ROUNDS_MAX`] intervals is closed, and the dialer makes a new one.
//!
//! The frame contains the sender's wall clock, so that nodes can compare their clocks
//! ([`PeerTraffic::epoch_ns`](super::traffic::PeerTraffic::epoch_ns)).
//!
//! Every received byte counts, so a large frame on a slow link is not silence. Each end checks only what it receives,
//! because it cannot see whether its own frames arrive.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use super::connection::Connection;
use super::peers::Peers;
use crate::mutants::{self, Mutant};
use crate::transport::wire::FrameKind;

/// A connection is closed after this many intervals without a byte.
const ROUNDS_MAX: u32 = 4;

/// How long nothing has arrived on a connection, in rounds of [`run`].
pub(in crate::transport) struct IdleConnection {
    /// The peer's interval; zero if it sends no keepalive frames.
    peer_speaks_every: Duration,
    has_received: Cell<bool>,
    silent_rounds: Cell<u32>,
}

impl IdleConnection {
    /// `peer_speaks_every_ms` is from the peer's Hello.
    pub fn new(peer_speaks_every_ms: u32) -> Self {
        Self {
            peer_speaks_every: Duration::from_millis(peer_speaks_every_ms.into()),
            has_received: Cell::new(true),
            silent_rounds: Cell::new(0),
        }
    }

    pub fn received(&self) {
        self.has_received.set(true);
    }

    /// Ends a round. Returns how long nothing has arrived, if that is too long. This counts rounds instead of reading a
    /// clock, because this process may have been suspended, and must then first read what has arrived meanwhile.
    fn end_round(&self, round: Duration) -> Option<Duration> {
        let silent_rounds =
            if self.has_received.replace(false) { 0 } else { self.silent_rounds.get().saturating_add(1) };
        self.silent_rounds.set(silent_rounds);
        let silent_for = round.saturating_mul(silent_rounds);
        let is_kept = mutants::on(Mutant::KeepSilentConnections);
        (!is_kept && silent_for >= self.peer_speaks_every.max(round).saturating_mul(ROUNDS_MAX)).then_some(silent_for)
    }
}

/// Sends keepalive frames on all connections to peers, and closes dead connections.
pub(in crate::transport) async fn run(peers: Rc<Peers>) {
    let round = peers.options.speaks_every;
    loop {
        sleep(round).await;
        // While the readers wait for the driver, they receive nothing, so silence says nothing about the peers.
        let is_reading = peers.events.unread_bytes() <= peers.options.unread_bytes_max;
        for connection in peers.connections() {
            if connection.idle.peer_speaks_every.is_zero() || peers.is_closing() {
                continue;
            }
            if !is_reading {
                connection.idle.received();
            }
            if let Err(reason) = keep_alive(&connection, round, (peers.options.now)().wall_ns) {
                peers.close(&connection, reason.into());
            }
        }
    }
}

fn keep_alive(connection: &Connection, round: Duration, wall_ns: u64) -> Result<(), String> {
    if let Some(silent_for) = connection.idle.end_round(round) {
        return Err(format!(
            "it is silent: nothing came for {silent_for:?} over a connection that is open; its process hangs, or the \
             network drops data"
        ));
    }
    // Unsent frames serve as keepalive.
    match connection.unsent_bytes() {
        0 => connection.send_frame(FrameKind::Alive, &wall_ns.to_le_bytes()),
        _ => Ok(()),
    }
}
