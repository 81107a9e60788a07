//! Fast failover: decides when a follower campaigns after its leader's process has ended
//! ([`Engine::handle_peer_process_ended`](crate::engine::Engine::handle_peer_process_ended)).
//!
//! The follower need not wait for an election timeout. But all followers detect the end at the same time, and two
//! candidates can split the votes, especially on busy machines. So they take turns: the connected voter whose id
//! follows the leader's campaigns at once, and each further voter one delay later. A follower that is asked for its
//! vote gives the candidate time to win. If its own log is more up to date than the candidate's, its turn comes one
//! delay earlier instead. The delays double with each attempt; after a few, the ordinary election timeout decides.

use fastrand::Rng;

/// The delay between two followers' first attempts is an election timeout divided by this. In a local network, an
/// election takes less time than that delay.
const DELAYS_PER_ELECTION_TIMEOUT: u64 = 20;

/// The most early campaigns of one follower after a leader's process has ended.
const ATTEMPTS_MAX: u32 = 4;

/// The delay of a node that cannot campaign yet, because it has to apply or write something first.
const RECHECK_NS: u64 = 2_000_000;

/// The longest `Config.election_timeout`, an hour. It keeps the doubled delays from overflowing.
const ELECTION_TIMEOUT_MAX_NS: u64 = 3_600_000_000_000;

/// State of a follower without a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The election timeout decides.
    Idle,
    /// The length of the follower's next delay is not chosen yet.
    NeedsDelay,
    /// The follower campaigns after a delay.
    Waiting { until_ns: u64 },
}

/// Decides when a follower campaigns before its election timeout. The delays vary at random, based on a seed.
#[derive(Debug)]
pub struct EarlyCampaign {
    rng: Rng,
    /// The delay between the first attempts of two followers.
    delay_ns: u64,
    stage: Stage,
    /// How many other followers have their turn before this one.
    followers_ahead: u64,
    attempts: u32,
    /// Another candidate has asked for this node's vote.
    has_other_candidate: bool,
}

impl EarlyCampaign {
    pub fn new(seed: u64, election_timeout_ns: u64) -> Self {
        let delay_ns = election_timeout_ns.min(ELECTION_TIMEOUT_MAX_NS) / DELAYS_PER_ELECTION_TIMEOUT;
        let rng = Rng::with_seed(seed ^ 0x5eed);
        Self { rng, delay_ns, stage: Stage::Idle, followers_ahead: 0, attempts: 0, has_other_candidate: false }
    }

    /// The leader's process has ended, and `followers_ahead` other followers have their turn before this one.
    pub fn begin(&mut self, followers_ahead: u64) {
        (self.stage, self.followers_ahead, self.attempts, self.has_other_candidate) =
            (Stage::NeedsDelay, followers_ahead, 0, false);
    }

    /// Cancels the early campaign: the election timeout decides again.
    pub fn end(&mut self) {
        self.stage = Stage::Idle;
    }

    /// Postpones this node's campaign, because another candidate that can win has requested its vote.
    pub fn yield_to_candidate(&mut self) {
        if self.stage != Stage::Idle {
            (self.stage, self.has_other_candidate) = (Stage::NeedsDelay, true);
        }
    }

    /// A candidate whose log is less up to date asks for this node's vote. This node refuses it, and takes its own turn
    /// one delay earlier.
    pub fn advance_turn(&mut self) {
        match &mut self.stage {
            Stage::Idle => {}
            Stage::NeedsDelay => self.followers_ahead = self.followers_ahead.saturating_sub(1),
            Stage::Waiting { until_ns } => *until_ns = until_ns.saturating_sub(self.delay_ns),
        }
    }

    /// Counts a campaign. Another one follows after a longer delay, until `ATTEMPTS_MAX` is reached.
    pub fn record_attempt(&mut self) {
        self.attempts += 1;
        self.stage = if self.attempts < ATTEMPTS_MAX { Stage::NeedsDelay } else { Stage::Idle };
    }

    /// The delay is over, but the node cannot campaign yet.
    pub fn recheck_later(&mut self, now_ns: u64) {
        self.stage = Stage::Waiting { until_ns: now_ns.saturating_add(RECHECK_NS) };
    }

    /// Whether this node is to campaign now. If the delay is not chosen yet, this call chooses it, and it begins at
    /// `now_ns`.
    pub fn is_due(&mut self, now_ns: u64) -> bool {
        if self.stage == Stage::NeedsDelay {
            // If another candidate can win, this node gives it time: it waits at least as long as after two attempts.
            let delay_ns = match self.attempts.max(2 * u32::from(self.has_other_candidate)) {
                0 => self.delay_ns.saturating_mul(self.followers_ahead),
                times => {
                    let min_ns = self.delay_ns << (times - 1);
                    min_ns.saturating_mul(self.followers_ahead + 1).saturating_add(self.rng.u64(0..=min_ns / 2))
                }
            };
            self.stage = Stage::Waiting { until_ns: now_ns.saturating_add(delay_ns) };
        }
        self.due_ns() <= now_ns
    }

    /// When [`Self::is_due`] becomes true, or `u64::MAX`.
    pub fn due_ns(&self) -> u64 {
        match self.stage {
            Stage::Waiting { until_ns } => until_ns,
            Stage::Idle | Stage::NeedsDelay => u64::MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    /// How long a node waits before each attempt.
    fn delays_ns(seed: u64, followers_ahead: u64, mut before_each: impl FnMut(&mut EarlyCampaign)) -> Vec<u64> {
        let mut succession = EarlyCampaign::new(seed, 1000 * MS);
        assert!(!succession.is_due(u64::MAX - 1), "no leader has ended");
        succession.begin(followers_ahead);
        let (mut now_ns, mut delays) = (0, Vec::new());
        loop {
            succession.is_due(now_ns);
            before_each(&mut succession);
            succession.is_due(now_ns);
            let due_ns = succession.due_ns();
            if due_ns == u64::MAX {
                return delays;
            }
            assert!(due_ns == now_ns || !succession.is_due(due_ns - 1));
            assert!(succession.is_due(due_ns));
            delays.push(due_ns - now_ns);
            now_ns = due_ns;
            succession.record_attempt();
        }
    }

    fn assert_between(delays_ns: &[u64], bounds_ms: [(u64, u64); 4]) {
        let is_within = |(delay, (least, most)): (&u64, (u64, u64))| (least * MS..=most * MS).contains(delay);
        assert!(delays_ns.len() == 4 && delays_ns.iter().zip(bounds_ms).all(is_within), "{delays_ns:?}");
    }

    #[test]
    fn delays_double_until_only_the_election_timeout_is_left() {
        let drawn = delays_ns(7, 0, |_| {});
        assert_between(&drawn, [(0, 0), (50, 75), (100, 150), (200, 300)]);
        assert_eq!(drawn, delays_ns(7, 0, |_| {}));
        assert_ne!(drawn, delays_ns(8, 0, |_| {}));
    }

    #[test]
    fn followers_have_their_turns_one_after_the_other() {
        assert_between(&delays_ns(7, 1, |_| {}), [(50, 50), (100, 125), (200, 250), (400, 500)]);
        assert_between(&delays_ns(7, 2, |_| {}), [(100, 100), (150, 175), (300, 350), (600, 700)]);
    }

    #[test]
    fn another_candidate_gets_its_time_however_often_it_asks() {
        let drawn = delays_ns(7, 0, |succession| (0..9).for_each(|_| succession.yield_to_candidate()));
        assert_between(&drawn, [(100, 150), (100, 150), (100, 150), (200, 300)]);
    }

    #[test]
    fn a_follower_takes_the_turn_of_a_candidate_that_cannot_win() {
        let mut succession = EarlyCampaign::new(7, 1000 * MS);
        succession.begin(1);
        assert!(!succession.is_due(0));
        succession.advance_turn();
        assert!(succession.is_due(0));
    }
}
