//! Keepalive: closes connections that are open but dead.
//!
//! TCP detects a machine that is gone. It does not detect a suspended process, or a proxy, tunnel or sidecar that has
//! stopped forwarding: their kernels still acknowledge data. So each node sends a frame on each connection to a peer in
//! each interval of [`NetworkOptions::keepalive_interval`](crate::transport::NetworkOptions::keepalive_interval),
//! whichever end dialled, and announces that interval in its [`Hello`](crate::messages::Hello). A connection on which
//! nothing arrives for [`SILENT_INTERVALS_MAX`] intervals is closed, and the dialer makes a new one.
//!
//! The frame contains the sender's wall clock, so that nodes can compare their clocks
//! ([`PeerTraffic::epoch_ns`](crate::app_channel::PeerTraffic::epoch_ns)), and its
//! [`MemoryReport`](crate::messages::MemoryReport).
//!
//! Every received byte counts, so a large frame on a slow link is not silence. Each end checks only what it receives,
//! because it cannot see whether its own frames arrive.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use super::connection::Connection;
use super::peers::Peers;
use crate::messages::wire::{self, FrameKind};
use crate::mutants::{self, Mutant};

/// A connection is closed after this many intervals without a byte.
const SILENT_INTERVALS_MAX: u32 = 4;

/// Counts how long nothing has arrived on a connection. [`run`] ticks it once in each keepalive interval.
pub(in crate::transport) struct IdleTracker {
    /// The peer's interval; zero if it sends no keepalive frames.
    peer_interval: Duration,
    has_received: Cell<bool>,
    silent_ticks: Cell<u32>,
}

impl IdleTracker {
    /// `peer_interval_ms` is from the peer's Hello.
    pub fn new(peer_interval_ms: u32) -> Self {
        Self {
            peer_interval: Duration::from_millis(peer_interval_ms.into()),
            has_received: Cell::new(true),
            silent_ticks: Cell::new(0),
        }
    }

    pub fn record_receive(&self) {
        self.has_received.set(true);
    }

    /// Ends an interval. Returns how long nothing has arrived, if that is too long. This counts ticks instead of
    /// reading a clock. If this process was suspended, a clock would show a long silence before the process has read
    /// the data that arrived meanwhile.
    fn tick(&self, interval: Duration) -> Option<Duration> {
        let silent_ticks = if self.has_received.replace(false) { 0 } else { self.silent_ticks.get().saturating_add(1) };
        self.silent_ticks.set(silent_ticks);
        let silent_for = interval.saturating_mul(silent_ticks);
        let never_closes = mutants::on(Mutant::KeepSilentConnections);
        (!never_closes && silent_for >= self.peer_interval.max(interval).saturating_mul(SILENT_INTERVALS_MAX))
            .then_some(silent_for)
    }
}

/// Sends keepalive frames on all connections to peers, and closes dead connections.
pub(in crate::transport) async fn run(peers: Rc<Peers>) {
    let interval = peers.options.keepalive_interval;
    loop {
        sleep(interval).await;
        // The reader tasks pause while the driver (the node's main loop) has too many bytes left to handle. They then
        // receive nothing, so silence says nothing about the peers.
        let is_reading = peers.events.unread_bytes() <= peers.options.unread_bytes_max;
        for connection in peers.connections() {
            if connection.idle.peer_interval.is_zero() || peers.is_closing() {
                continue;
            }
            if !is_reading {
                connection.idle.record_receive();
            }
            if let Err(reason) = keep_alive(&connection, interval, &peers) {
                peers.close(&connection, reason.into());
            }
        }
    }
}

fn keep_alive(connection: &Connection, interval: Duration, peers: &Peers) -> Result<(), String> {
    if let Some(silent_for) = connection.idle.tick(interval) {
        return Err(format!(
            "it is silent: nothing was received for {silent_for:?} over an open connection; its process hangs, or the \
             network drops data"
        ));
    }
    // If frames are still queued, none is added: their bytes will show the peer that this node is alive.
    match connection.unsent_bytes() {
        0 => send_alive(connection, peers),
        _ => Ok(()),
    }
}

/// Sends this node's memory now, if it is known: the peer accepts commands by it.
pub(in crate::transport) fn report_memory(connection: &Connection, peers: &Peers) {
    if peers.memory.get().is_some() && !connection.idle.peer_interval.is_zero() && !peers.is_closing() {
        // If this fails, the connection's reader or the next keepalive frame fails too, and closes it.
        let _ = send_alive(connection, peers);
    }
}

fn send_alive(connection: &Connection, peers: &Peers) -> Result<(), String> {
    connection.send_frame(FrameKind::Alive, &wire::encode_alive((peers.options.now)().wall_ns, peers.memory.get()))
}
