//! Which voters lack much of the log, as their leader sees it (rule H3).
//!
//! Under load every follower lacks some entries, and no number of entries or bytes fits all clusters. So lag is
//! measured in time, by *rounds* (Raft thesis 4.2.1): a round ends when the voter has what was committed at its
//! beginning. A voter begins to lag in a long round, and stops lagging only after a short one. The gap between the two
//! limits keeps the result from flickering.

use std::collections::BTreeMap;

use raft::{Progress, ProgressState};

use crate::engine::NodeId;

/// A voter lags once a round has lasted this many election timeouts.
const LONG_ROUND_ELECTION_TIMEOUTS: usize = 5;

/// It has caught up when a round ends within this many.
const SHORT_ROUND_ELECTION_TIMEOUTS: usize = 2;

#[derive(Clone, Copy, Debug)]
struct Round {
    /// The commit index at the beginning of the round.
    target: u64,
    /// For how long the round has lasted.
    ticks: usize,
}

/// A leader's measurements of the other voters.
#[derive(Debug)]
pub struct Lag {
    election_ticks: usize,
    rounds: BTreeMap<NodeId, Round>,
    /// The voters that lag, ascending.
    lagging: Vec<NodeId>,
}

impl Lag {
    pub fn new(election_ticks: usize) -> Self {
        Self { election_ticks, rounds: BTreeMap::new(), lagging: Vec::new() }
    }

    /// The voters that lag, ascending.
    pub fn lagging(&self) -> &[NodeId] {
        &self.lagging
    }

    /// Forgets the members that no longer vote.
    pub fn retain_voters(&mut self, is_voter: impl Fn(NodeId) -> bool) {
        self.rounds.retain(|id, _| is_voter(*id));
        self.lagging.retain(|id| is_voter(*id));
    }

    /// Measures one voter. Call this with each tick.
    pub fn tick(&mut self, voter: NodeId, progress: &Progress, is_connected: bool, committed: u64) {
        let long_ticks = self.election_ticks.saturating_mul(LONG_ROUND_ELECTION_TIMEOUTS);
        let short_ticks = self.election_ticks.saturating_mul(SHORT_ROUND_ELECTION_TIMEOUTS);
        let next_round = Round { target: committed, ticks: 0 };
        // A new leader does not know whether a voter has lagged before. So the first round has one election timeout.
        let first_round = Round { ticks: long_ticks - self.election_ticks, ..next_round };
        let round = self.rounds.entry(voter).or_insert(first_round);
        round.ticks = round.ticks.saturating_add(1);

        let has_lagged = self.lagging.contains(&voter);
        let lags = if progress.matched >= committed {
            *round = next_round;
            false
        } else if !is_connected {
            // Mark it as lagging now, so that it does not count as caught up as soon as it reconnects.
            *round = next_round;
            true
        } else if progress.matched >= round.target {
            let was_short = round.ticks <= short_ticks;
            *round = next_round;
            has_lagged && !was_short
        } else {
            has_lagged || round.ticks >= long_ticks || progress.state == ProgressState::Snapshot
        };

        match self.lagging.binary_search(&voter) {
            Ok(at) if !lags => _ = self.lagging.remove(at),
            Err(at) if lags => self.lagging.insert(at, voter),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ELECTION_TICKS: u64 = 10;

    /// Whether a voter lags at each tick, while the leader commits one entry in each. `delay_at` says how many ticks the
    /// voter is behind, and is `None` while it is not connected.
    fn lags_at(ticks: u64, delay_at: impl Fn(u64) -> Option<u64>) -> Vec<bool> {
        let (mut lag, mut progress) = (Lag::new(ELECTION_TICKS as usize), Progress::new(1, 256));
        let measure = |tick: u64| {
            let (delay, committed) = (delay_at(tick), 1000 + tick);
            progress.matched = progress.matched.max(delay.map_or(0, |delay| committed - delay));
            lag.tick(2, &progress, delay.is_some(), committed);
            lag.lagging() == [2]
        };
        (0..ticks).map(measure).collect()
    }

    fn changes(lags: &[bool]) -> usize {
        lags.windows(2).filter(|pair| pair[0] != pair[1]).count()
    }

    #[test]
    fn h3_a_voter_that_is_always_some_entries_behind_does_not_lag() {
        let swinging = |tick| Some(if tick % 100 < 50 { 1 } else { 4 * ELECTION_TICKS });
        assert!(!lags_at(1000, swinging).contains(&true));
    }

    #[test]
    fn h3_a_voter_near_the_limit_does_not_flicker() {
        let near_the_limit = |tick| match tick {
            0..50 => Some(1),
            _ if tick % 400 < 200 => Some(6 * ELECTION_TICKS),
            _ => Some(3 * ELECTION_TICKS),
        };
        let lags = lags_at(2000, near_the_limit);
        assert_eq!((changes(&lags), lags.last()), (1, Some(&true)));
    }

    #[test]
    fn h3_a_voter_that_returns_lags_until_it_has_caught_up() {
        let returning = |tick| match tick {
            0..50 | 200.. => Some(1),
            50..100 => None,
            _ => Some(200),
        };
        let lags = lags_at(300, returning);
        assert_eq!((lags[49], lags[50], lags[199], lags[205], changes(&lags)), (false, true, true, false, 2));
    }

    #[test]
    fn h3_a_new_leader_soon_finds_a_voter_that_has_lagged_before() {
        let lags = lags_at(100, |_| Some(500));
        assert!(!lags[0] && lags[ELECTION_TICKS as usize]);
    }
}
