//! How long a candidate waits for votes that are slow to come (rule H2).
//!
//! A voter stores its vote before it answers. If that takes longer than an election timeout, a candidate that starts
//! again at its timeout never counts a vote. So a candidate waits longer once it has seen that writes are slow: because
//! its own vote took long to store, or because an answer came after it had given up.
//!
//! Nothing else makes it wait. Backing off after each failed election would also slow down sound clusters, after a split
//! vote or a long partition.

/// The longest wait, in election timeouts. Without a limit, a disk that has once hung for an hour would let the next
/// split vote last for hours.
const PATIENCE_ELECTION_TIMEOUTS_MAX: usize = 60;

/// What a node has learned about the speed of votes, since it last knew a leader.
#[derive(Debug)]
pub struct SlowVotes {
    election_ticks: usize,
    /// The last term in which this node was a candidate.
    term: u64,
    /// Ticks since that candidacy began. They go on when the node has given it up, to measure late answers.
    ticks: usize,
    /// For how many ticks after the beginning of a candidacy the election timeout does not run.
    patience_ticks: usize,
}

impl SlowVotes {
    pub fn new(election_ticks: usize) -> Self {
        Self { election_ticks, term: 0, ticks: 0, patience_ticks: 0 }
    }

    /// A tick has passed. `candidate_in` is this node's term while it is a candidate.
    pub fn tick(&mut self, candidate_in: Option<u64>) {
        if let Some(term) = candidate_in.filter(|term| *term != self.term) {
            (self.term, self.ticks) = (term, 0);
        }
        self.ticks = self.ticks.saturating_add(1);
    }

    /// The candidate's own vote is still being written. A voter's disk may be as slow, and may have to finish another
    /// write first: that makes three such writes in all.
    pub fn note_slow_own_vote(&mut self) {
        self.wait_for(self.ticks.saturating_mul(3));
    }

    /// A voter has answered a request of `term`, and this node is no longer a candidate. The next candidacy gets twice
    /// the time that this answer took, because the times of writes vary.
    pub fn note_late_answer(&mut self, term: u64) {
        if term == self.term && self.ticks >= self.election_ticks {
            self.wait_for(self.ticks.saturating_mul(2));
        }
    }

    /// Raises the wait for votes to `ticks`, up to the limit. It never lowers the wait.
    fn wait_for(&mut self, ticks: usize) {
        let ticks_max = self.election_ticks.saturating_mul(PATIENCE_ELECTION_TIMEOUTS_MAX);
        self.patience_ticks = self.patience_ticks.max(ticks).min(ticks_max);
    }

    /// A leader is known. The disks may be sound again by the next election.
    pub fn forget(&mut self) {
        (self.term, self.patience_ticks) = (0, 0);
    }

    /// Whether answers to the current candidacy may still be on their way to a disk.
    pub fn may_still_come(&self) -> bool {
        self.ticks < self.patience_ticks
    }
}
