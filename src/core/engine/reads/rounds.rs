//! Linearizable reads. A read barrier is a call that waits for a read index; many barriers share one ReadIndex round
//! (Raft thesis 6.4, rule C6).

use std::collections::VecDeque;

use crate::engine::main_loop::pending_calls::Waiter;
use crate::engine::{Failure, NodeId, Token};
use crate::mutants::{self, Mutant};

/// While fewer rounds are in flight, the next one starts at once.
const IMMEDIATE_ROUNDS: usize = 4;

/// Further rounds start this far apart. On a fast network an answer comes sooner, so many barriers share a round. On a
/// slow one, waiting for an answer would add half a round trip to each read.
const ROUND_INTERVAL_NS: u64 = 4_000_000;

/// The most rounds in flight. Later barriers share the next one.
pub(in crate::engine) const ROUNDS_MAX: usize = 64;

/// The time until a round is retried doubles this many times.
const DOUBLINGS_MAX: u32 = 3;

#[derive(Debug)]
struct Round {
    sequence: u64,
    readers: Vec<Waiter>,
    ticks: usize,
}

#[derive(Debug, Default)]
pub struct Reads {
    node: NodeId,
    boot: u64,
    sequence: u64,
    /// How many requests of followers this node has passed to raft-rs.
    follower_requests: u64,
    waiting: Vec<Waiter>,
    rounds: VecDeque<Round>,
    retry_ticks: usize,
    /// How often rounds were given up since the last answer.
    doublings: u32,
    next_deadline_ns: u64,
    last_round_ns: u64,
    /// When the waiting barriers get their round, if only [`ROUND_INTERVAL_NS`] delays it.
    next_round_ns: Option<u64>,
}

impl Reads {
    /// A round without an answer is retried after `retry_ticks`, then after twice as many, and so on.
    pub fn new(node: NodeId, boot: u64, retry_ticks: usize) -> Self {
        Self { node, boot, retry_ticks, next_deadline_ns: u64::MAX, ..Self::default() }
    }

    /// Adds a barrier to the next round. A round that is in flight may have begun before the call, so it cannot answer
    /// this barrier.
    pub fn add(&mut self, reader: Waiter) {
        self.next_deadline_ns = self.next_deadline_ns.min(reader.deadline_ns);
        if mutants::on(Mutant::JoinRoundInFlight)
            && let Some(round) = self.rounds.back_mut()
        {
            round.readers.push(reader);
            return;
        }
        self.waiting.push(reader);
    }

    /// Starts a round for all waiting barriers. Returns its *context*, the bytes that identify the round in raft-rs.
    /// The context is unique, because raft-rs merges reads with the same context. `None` if no barrier waits, or if the
    /// round must wait because of those in flight.
    pub fn start_round(&mut self, now_ns: u64) -> Option<Vec<u8>> {
        self.cancel_round_timer();
        if self.waiting.is_empty() || self.rounds.len() >= ROUNDS_MAX {
            return None;
        }
        let due_ns = self.last_round_ns.saturating_add(ROUND_INTERVAL_NS);
        if self.rounds.len() >= IMMEDIATE_ROUNDS && now_ns < due_ns {
            self.next_round_ns = Some(due_ns);
            return None;
        }
        self.last_round_ns = now_ns;
        self.sequence += u64::from(!mutants::on(Mutant::ReuseContext));
        let readers = std::mem::take(&mut self.waiting);
        self.rounds.push_back(Round { sequence: self.sequence, readers, ticks: 0 });
        Some(context(self.node, self.boot, self.sequence))
    }

    /// On the leader: appends a number to the context of a follower's request, so that even a duplicate of the request
    /// gets a new one. [`remove_request_number`] restores the follower's context.
    pub fn append_request_number(&mut self, context: &mut Vec<u8>) {
        self.follower_requests += u64::from(!mutants::on(Mutant::TrustDuplicatedReads));
        context.extend(self.follower_requests.to_le_bytes());
    }

    /// When to call [`Self::start_round`] again if no event comes, or `u64::MAX`.
    pub fn next_round_ns(&self) -> u64 {
        self.next_round_ns.unwrap_or(u64::MAX)
    }

    /// Clears the time of `next_round_ns`, so that the engine is not woken for a round that cannot start.
    pub fn cancel_round_timer(&mut self) {
        self.next_round_ns = None;
    }

    /// A round was answered. Returns its readers, or none if the round was given up before.
    pub fn finish_round(&mut self, answer: &[u8]) -> Vec<Waiter> {
        let at = self.rounds.iter().position(|round| context(self.node, self.boot, round.sequence) == answer);
        if at.is_some() {
            self.doublings = 0;
        }
        at.and_then(|at| self.rounds.remove(at)).map_or_else(Vec::new, |round| round.readers)
    }

    /// The leader or the connection to it has changed, so no answers will come: all readers wait for a new round.
    pub fn restart_rounds(&mut self) {
        self.doublings = 0;
        for round in self.rounds.drain(..) {
            self.waiting.extend(round.readers);
        }
    }

    /// A tick has passed. Answers can be lost, so old rounds are given up, and their readers wait for a new one.
    pub fn tick(&mut self) {
        for round in &mut self.rounds {
            round.ticks += 1;
        }
        let retry_ticks = self.retry_ticks << self.doublings;
        while self.rounds.front().is_some_and(|round| round.ticks >= retry_ticks) {
            self.doublings = (self.doublings + 1).min(DOUBLINGS_MAX);
            if let Some(round) = self.rounds.pop_front() {
                self.waiting.extend(round.readers);
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.rounds.is_empty()
    }

    pub fn next_deadline_ns(&self) -> u64 {
        self.next_deadline_ns
    }

    /// Ends barriers whose deadline has passed. `reason` is what they were waiting for.
    pub fn expire(&mut self, now_ns: u64, reason: &str, failed: &mut impl FnMut(Token, Failure)) {
        if now_ns < self.next_deadline_ns {
            return;
        }
        let failure = Failure::TimedOutUnsent { reason: reason.to_string() };
        self.fail_where(|reader| reader.deadline_ns <= now_ns, failure, failed);
        let readers = self.waiting.iter().chain(self.rounds.iter().flat_map(|round| &round.readers));
        self.next_deadline_ns = readers.map(|reader| reader.deadline_ns).min().unwrap_or(u64::MAX);
    }

    /// The node closes: fails all barriers.
    pub fn close(&mut self, failed: &mut impl FnMut(Token, Failure)) {
        self.fail_where(|_| true, Failure::Closed, failed);
    }

    /// Fails the barriers for which `should_fail` holds, and drops the rounds that have no barrier left.
    fn fail_where(
        &mut self,
        should_fail: impl Fn(&Waiter) -> bool,
        failure: Failure,
        failed: &mut impl FnMut(Token, Failure),
    ) {
        let rounds = self.rounds.iter_mut().map(|round| &mut round.readers);
        for readers in rounds.chain(std::iter::once(&mut self.waiting)) {
            readers.retain(|reader| {
                let given_up = should_fail(reader);
                if given_up {
                    failed(reader.token, failure.clone());
                }
                !given_up
            });
        }
        self.rounds.retain(|round| !round.readers.is_empty());
    }
}

const CONTEXT_LEN: usize = 24;

/// The bytes that identify a round. The boot number keeps a late answer to an earlier run from matching a round of this
/// one.
pub(in crate::engine) fn context(node: NodeId, boot: u64, sequence: u64) -> Vec<u8> {
    [node, boot, sequence].iter().flat_map(|word| word.to_le_bytes()).collect()
}

/// The inverse of [`Reads::append_request_number`]. It leaves a context without such a number as it is.
pub(super) fn remove_request_number(context: &mut Vec<u8>) {
    context.truncate(CONTEXT_LEN);
}

/// The node that started the round of a context.
pub fn context_origin(context: &[u8]) -> Option<NodeId> {
    if context.len() != CONTEXT_LEN {
        return None;
    }
    let node = context.first_chunk::<8>()?;
    Some(NodeId::from_le_bytes(*node))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader(token: Token) -> Waiter {
        Waiter { token, deadline_ns: 100 * token }
    }

    #[test]
    fn c6_a_barrier_never_joins_a_round_in_flight_and_a_retry_has_a_new_context() {
        let mut reads = Reads::new(1, 7, 3);
        reads.add(reader(1));
        let first = reads.start_round(0).unwrap();
        reads.add(reader(2));
        let second = reads.start_round(0).unwrap();
        assert_ne!(first, second);
        assert_eq!(reads.finish_round(&first), [reader(1)]);
        reads.restart_rounds();
        let third = reads.start_round(0).unwrap();
        assert_ne!(second, third);
        assert_eq!(reads.finish_round(&second), [], "an answer to a round that was given up");
        assert_eq!(reads.finish_round(&third), [reader(2)]);
        assert!(reads.is_empty());
        assert_eq!(context_origin(&third), Some(1));
        assert_eq!(context_origin(&third[1..]), None);
    }

    #[test]
    fn many_barriers_share_a_round_and_rounds_are_bounded() {
        let mut reads = Reads::new(1, 1, 3);
        for token in 1..=10 {
            reads.add(reader(token));
        }
        let context = reads.start_round(0).unwrap();
        assert_eq!(reads.start_round(0), None);
        assert_eq!(reads.finish_round(&context).len(), 10);
        let contexts = (0..ROUNDS_MAX as u64).map(|token| {
            reads.add(reader(token));
            reads.start_round(token * ROUND_INTERVAL_NS).unwrap()
        });
        let contexts = contexts.collect::<Vec<_>>();
        reads.add(reader(99));
        assert_eq!((reads.start_round(u64::MAX), reads.next_round_ns()), (None, u64::MAX));
        reads.finish_round(&contexts[1]);
        assert!(reads.start_round(u64::MAX).is_some());
    }

    #[test]
    fn after_the_first_few_rounds_a_barrier_waits_for_the_interval_and_not_for_an_answer() {
        let mut reads = Reads::new(1, 1, 3);
        for number in 0..=IMMEDIATE_ROUNDS {
            reads.add(reader(1));
            assert_eq!(reads.start_round(7).is_some(), number < IMMEDIATE_ROUNDS);
        }
        assert_eq!(reads.next_round_ns(), 7 + ROUND_INTERVAL_NS);
        assert!(reads.start_round(7 + ROUND_INTERVAL_NS).is_some());
        assert_eq!(reads.next_round_ns(), u64::MAX);
    }

    #[test]
    fn a_lost_answer_is_asked_for_again() {
        let mut reads = Reads::new(1, 1, 2);
        reads.add(reader(1));
        reads.start_round(0).unwrap();
        reads.tick();
        assert_eq!(reads.start_round(0), None);
        reads.tick();
        assert!(reads.start_round(0).is_some());
    }

    #[test]
    fn rounds_without_an_answer_are_retried_less_and_less() {
        let mut reads = Reads::new(1, 1, 2);
        reads.add(reader(1));
        let begins_round = |_: &u32| {
            let has_begun = reads.start_round(0).is_some();
            reads.tick();
            has_begun
        };
        assert_eq!((0..50).filter(begins_round).collect::<Vec<_>>(), [0, 2, 6, 14, 30, 46]);
    }

    #[test]
    fn readers_time_out_both_in_a_round_and_before_it() {
        let mut reads = Reads::new(1, 1, 2);
        reads.add(reader(1));
        reads.start_round(0);
        reads.add(reader(2));
        let mut failed = Vec::new();
        reads.expire(99, "", &mut |token, _| failed.push(token));
        assert!(failed.is_empty());
        reads.expire(200, "", &mut |token, _| failed.push(token));
        assert_eq!(failed, [1, 2]);
        assert_eq!(reads.next_deadline_ns(), u64::MAX);
    }
}
