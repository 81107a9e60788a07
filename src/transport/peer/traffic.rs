//! Statistics of each peer's connections, for the status: bytes, snapshot transfers, the peer's clock and memory.

use std::cell::Cell;

use crate::engine::Now;
use crate::measures::MemoryReport;
use crate::transport::snapshots::Progress;

/// Counts sent and received bytes, and stores the peer's clock. All connections of one peer share this.
#[derive(Debug, Default)]
pub(in crate::transport) struct TrafficCounters {
    sent: Cell<u64>,
    received: Cell<u64>,
    epoch_ns: Cell<Option<i64>>,
    /// From the peer's last keepalive frame.
    pub memory: Cell<Option<MemoryReport>>,
}

impl TrafficCounters {
    pub fn record_sent(&self, bytes: usize) {
        self.sent.set(self.sent.get() + bytes as u64);
    }

    pub fn record_received(&self, bytes: usize) {
        self.received.set(self.received.get() + bytes as u64);
    }

    /// Stores the wall clock that the peer has reported. `now` is the time at which the report arrived.
    pub fn set_wall_clock(&self, wall_ns: u64, now: Now) {
        self.epoch_ns.set(Now { wall_ns, ..now }.epoch_ns());
    }

    pub fn epoch_ns(&self) -> Option<i64> {
        self.epoch_ns.get()
    }

    /// The numbers of sent and received bytes.
    pub fn bytes(&self) -> (u64, u64) {
        (self.sent.get(), self.received.get())
    }
}

/// Statistics of the connections to one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerTraffic {
    /// How many times the peer became connected.
    pub connections: u64,
    /// Bytes sent to it.
    pub sent_bytes: u64,
    /// Bytes received from it.
    pub received_bytes: u64,
    /// The snapshot that this node sends to it.
    pub sending: Option<Progress>,
    /// The snapshot that it sends to this node.
    pub receiving: Option<Progress>,
    /// The peer's wall clock minus this machine's monotonic clock (`Now::boottime_ns`), in nanoseconds. Adding the
    /// monotonic clock to it gives the peer's current Unix time. `None` if the peer has not reported its clock.
    pub epoch_ns: Option<i64>,
    /// The peer's memory, from its last keepalive frame. `None` while it starts, and for an older release.
    pub memory: Option<MemoryReport>,
}
