//! Staggers snapshots, so that the nodes of a cluster take them at different times.
//!
//! All nodes apply the same entries, so they would all reach a threshold at the same one. A snapshot can block its
//! node's event loop, and then no node would be free to answer. So each node has a *phase*: a fraction of the interval
//! between two snapshots, by which its own are shifted.

use crate::engine::{BOOTSTRAP, NodeId};

/// The fractional part of the golden ratio, in 64 bits. However many of its multiples are taken in a row, they are
/// spread almost evenly. So a node needs only its id, and keeps its phase when the members change.
const GOLDEN_FRACTION: u64 = 0x9e37_79b9_7f4a_7c15;

/// A fraction from 0 to just below 1, in 64 bits.
#[derive(Clone, Copy, Debug, Default)]
pub struct SnapshotPhase(u64);

impl SnapshotPhase {
    /// Node 1 has the phase 0, and so a cluster of one is not shifted.
    pub fn of_node(id: NodeId) -> Self {
        Self(id.wrapping_sub(1).wrapping_mul(GOLDEN_FRACTION))
    }

    /// The first index after `last` at which a node with a snapshot every `interval` entries takes one.
    ///
    /// These indexes do not depend on earlier snapshots. So nodes come apart again after they had the same snapshot,
    /// as when one has sent it to another.
    pub fn next_index(self, last: u64, interval: u64) -> u64 {
        let interval = interval.max(1);
        let position = last.saturating_sub(BOOTSTRAP.0) % interval;
        let own = self.part_of(interval);
        last.saturating_add(if own > position { own - position } else { interval - (position - own) })
    }

    /// Shortens an interval of `bytes` by up to a half. Unlike an index, a count of bytes begins again at each start,
    /// and means nothing to other nodes. So one shorter interval sets the phase, and the later ones keep it.
    pub fn shorten(self, bytes: u64) -> u64 {
        bytes - self.part_of(bytes) / 2
    }

    /// This fraction of `amount`, rounded down.
    fn part_of(self, amount: u64) -> u64 {
        ((u128::from(amount) * u128::from(self.0)) >> 64) as u64
    }
}
