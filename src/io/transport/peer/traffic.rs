//! Statistics of each peer's connections, for the status: bytes, snapshot transfers, the peer's clock and memory.

use std::cell::Cell;

use crate::engine::Now;
use crate::messages::MemoryReport;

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
