//! Election timeouts, drawn from a seed so that a simulated run can be replayed.
//!
//! raft-rs itself draws them from the thread's random source. To detect its draws, the engine configures it to draw
//! from a huge range. A value of at least twice the election timeout then shows that raft-rs has drawn again, and
//! [`ElectionTimeout`] replaces that value by a draw from the seed. It is enough to do so before each tick, because
//! raft-rs reads the timeout only in a tick. If raft-rs draws a value below that limit by chance (once in 2^50), the
//! value is a valid timeout, and stays.

use fastrand::Rng;
use raft::{Raft, Storage};

/// The end of the range from which raft-rs draws.
pub const RAFT_TIMEOUT_RANGE_END: usize = usize::MAX >> 1;

#[derive(Debug)]
pub struct ElectionTimeout {
    rng: Rng,
    election_ticks: usize,
}

impl ElectionTimeout {
    /// Draws between `election_ticks` and twice that.
    pub fn new(seed: u64, election_ticks: usize) -> Self {
        Self { rng: Rng::with_seed(seed), election_ticks }
    }

    /// Replaces the timeout if raft-rs has drawn a new one. To be called before every tick.
    pub fn redraw_if_reset<S: Storage>(&mut self, raft: &mut Raft<S>) {
        if raft.randomized_election_timeout() >= 2 * self.election_ticks {
            raft.set_randomized_election_timeout(self.rng.usize(self.election_ticks..2 * self.election_ticks));
        }
    }
}
