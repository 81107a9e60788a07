//! Checks whether the history of one object is linearizable (Wing and Gong: Testing and Verifying Concurrent Objects,
//! 1993; with Lowe's cache of visited states: Testing for Linearizability, 2017).
//!
//! The search chooses one call after the other as the next to take effect. A call can be next if no
//! remaining call ended before it began. The search goes back if an answer does not fit, and never tries the same set
//! of calls with the same state of the object twice. A call without an end may take effect at any time after its start,
//! or never.
//!
//! Three facts shorten most searches:
//!
//! - An answered call that changes nothing is chosen as soon as its answer fits: a later position is never better.
//! - Of several unanswered calls with the same action, only the one that began first needs to be tried.
//! - Pushed values that appear in no answer are interchangeable.

use std::collections::HashSet;

use crate::workloads::objects::{Answer, Key, Object, ObjectAction};
use crate::world::clock::{SECOND, Time};

/// Steps after which a search ends without a decision.
const STEPS_MAX: usize = 300_000;

/// How many of 1,000 histories may be undecided. With more, the commands `sim seeds` and `sim judge` fail, because
/// their runs prove too little.
#[cfg(feature = "mutants")]
pub const UNDECIDED_PER_MILLE_MAX: u64 = 20;

/// Whether too many of these histories are undecided.
#[cfg(feature = "mutants")]
pub fn are_too_many_undecided(undecided: u64, histories: u64) -> bool {
    undecided * 1000 > histories * UNDECIDED_PER_MILLE_MAX
}

/// One call of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryCall {
    /// When it began.
    pub called: Time,
    /// When it ended. `None` if it never did, or if it is not known whether it took effect.
    pub ended: Option<Time>,
    /// The action that it requested.
    pub action: ObjectAction,
    /// Its answer, if that is known.
    pub answer: Option<Answer>,
}

impl std::fmt::Display for HistoryCall {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let seconds = |time: Time| time as f64 / SECOND as f64;
        let ended = self.ended.map_or("never".into(), |ended| format!("{:.4}", seconds(ended)));
        write!(f, "{:.4} to {ended}: {:?} -> {:?}", seconds(self.called), self.action, self.answer)
    }
}

/// Whether this history of the object `key` is linearizable. `None` if the search took too many steps.
pub fn check(key: Key, history: &[HistoryCall]) -> Option<bool> {
    let mut calls = history.to_vec();
    calls.sort_by_key(|call| (call.called, call.ended));
    merge_unobserved_values(&mut calls);
    let mut search = Search { calls: &calls, visited: HashSet::new(), steps: 0 };
    search.run(Object::new(key))
}

/// Replaces all pushed values that appear in no answer by one value.
fn merge_unobserved_values(calls: &mut [HistoryCall]) {
    let returned = calls.iter().filter_map(|call| call.answer.flatten()).collect::<HashSet<_>>();
    let unused = (0..).find(|value| !returned.contains(value)).unwrap_or_default();
    for call in calls {
        if matches!(call.action, ObjectAction::Push(value) if !returned.contains(&value)) {
            call.action = ObjectAction::Push(unused);
        }
    }
}

/// The calls that have taken effect, one bit for each.
type ChosenCalls = Vec<u64>;

struct Search<'a> {
    calls: &'a [HistoryCall],
    visited: HashSet<(ChosenCalls, Object)>,
    steps: usize,
}

/// Calls are tried in rounds: first answered calls that change nothing, then all calls that have ended, then the
/// others.
const READ_ONLY: usize = 0;
const ENDED: usize = 1;
const ROUNDS: usize = 3;

/// A call that the search has chosen, and the object's state before it.
struct Step {
    turn: usize,
    before: Object,
}

impl Search<'_> {
    /// Searches depth-first, from the initial state `object`. Returns whether all calls that have ended fit into some
    /// order; `None` after `STEPS_MAX` steps.
    fn run(&mut self, mut object: Object) -> Option<bool> {
        let mut chosen: ChosenCalls = vec![0; self.calls.len().div_ceil(64)];
        let mut path: Vec<Step> = Vec::new();
        let mut ended_left = self.calls.iter().filter(|call| call.ended.is_some()).count();
        let mut from = 0;
        loop {
            if ended_left == 0 {
                return Some(true);
            }
            self.steps += 1;
            if self.steps > STEPS_MAX {
                return None;
            }
            match self.next(&chosen, &object, from) {
                Some((turn, after)) => {
                    let call = turn % self.calls.len();
                    chosen[call / 64] |= 1 << (call % 64);
                    ended_left -= usize::from(self.calls[call].ended.is_some());
                    path.push(Step { turn, before: std::mem::replace(&mut object, after) });
                    from = 0;
                }
                None => {
                    let Some(Step { turn, before }) = path.pop() else { return Some(false) };
                    let call = turn % self.calls.len();
                    chosen[call / 64] &= !(1 << (call % 64));
                    ended_left += usize::from(self.calls[call].ended.is_some());
                    object = before;
                    // A call that changes nothing cannot have caused the dead end, so no other call is tried here.
                    from = if turn / self.calls.len() == READ_ONLY { ROUNDS * self.calls.len() } else { turn + 1 };
                }
            }
        }
    }

    /// The turn of the next call that can take effect, `from` or later, and the object's state after that call. A turn
    /// is `round * calls.len() + call`.
    fn next(&mut self, chosen: &ChosenCalls, object: &Object, from: usize) -> Option<(usize, Object)> {
        let is_chosen = |call: usize| chosen[call / 64] >> (call % 64) & 1 == 1;
        let mut earliest_end = Time::MAX;
        for (at, call) in self.calls.iter().enumerate() {
            if is_chosen(at) {
                continue;
            }
            // Calls are sorted by their start: this call and all later ones began after `earliest_end`.
            if call.called > earliest_end {
                break;
            }
            earliest_end = earliest_end.min(call.ended.unwrap_or(Time::MAX));
        }
        // Calls that have ended come first: they restrict the search most, and their answers usually fit without any
        // call of unknown outcome.
        let count = self.calls.len();
        for turn in from..ROUNDS * count {
            let round = turn / count;
            let at = turn % count;
            let call = self.calls[at];
            let is_its_turn = call.ended.is_some() == (round <= ENDED);
            if !is_its_turn || call.called > earliest_end || is_chosen(at) {
                continue;
            }
            let is_the_same = |other: &HistoryCall| other.ended.is_none() && other.action == call.action;
            if round > ENDED && (0..at).any(|earlier| is_the_same(&self.calls[earlier]) && !is_chosen(earlier)) {
                continue;
            }
            let mut after = object.clone();
            let answer = after.act(call.action);
            if call.answer.is_some_and(|expected| expected != answer) {
                continue;
            }
            // The first round needs a known answer. Without one, a call that changes nothing here, such as a pop from
            // an empty queue, could change the object at a later position.
            if round == READ_ONLY && (call.answer.is_none() || after != *object) {
                continue;
            }
            let mut chosen_after = chosen.clone();
            chosen_after[at / 64] |= 1 << (at % 64);
            if self.visited.insert((chosen_after, after.clone())) {
                return Some((turn, after));
            }
            if round == READ_ONLY {
                return None;
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workloads::objects::{ObjectKind, kind};

    const REGISTER: Key = 0;
    const COUNTER: Key = 1;
    const QUEUE: Key = 2;

    fn call(called: Time, ended: Time, action: ObjectAction, answer: Answer) -> HistoryCall {
        HistoryCall { called, ended: Some(ended), action, answer: Some(answer) }
    }

    fn unanswered_call(called: Time, action: ObjectAction) -> HistoryCall {
        HistoryCall { called, ended: None, action, answer: None }
    }

    #[test]
    fn a_read_sees_the_last_write_that_ended_before_it() {
        let write = |at, value, before| call(at, at + 5, ObjectAction::Write(value), before);
        let history = [write(0, 1, None), write(10, 2, Some(1)), call(20, 25, ObjectAction::Read, Some(2))];
        assert_eq!(check(REGISTER, &history), Some(true));
        let stale = [history[0], history[1], call(20, 25, ObjectAction::Read, Some(1))];
        assert_eq!(check(REGISTER, &stale), Some(false));
        let during = [history[0], history[1], call(12, 25, ObjectAction::Read, Some(1))];
        assert_eq!(check(REGISTER, &during), Some(true), "the second write may come after the read");
    }

    #[test]
    fn two_reads_one_after_the_other_do_not_go_back() {
        let write = call(0, 100, ObjectAction::Write(7), None);
        let forward = [write, call(10, 20, ObjectAction::Read, None), call(30, 40, ObjectAction::Read, Some(7))];
        assert_eq!(check(REGISTER, &forward), Some(true));
        let back = [write, call(10, 20, ObjectAction::Read, Some(7)), call(30, 40, ObjectAction::Read, None)];
        assert_eq!(check(REGISTER, &back), Some(false));
    }

    #[test]
    fn a_call_with_unknown_outcome_may_take_effect_late_or_never() {
        let lost = unanswered_call(0, ObjectAction::Add(5));
        let read = |at, value| call(at, at + 5, ObjectAction::Read, Some(value));
        assert_eq!(check(COUNTER, &[lost, read(10, 0), read(20, 0)]), Some(true));
        assert_eq!(check(COUNTER, &[lost, read(10, 0), read(20, 5)]), Some(true));
        assert_eq!(check(COUNTER, &[lost, read(10, 5), read(20, 0)]), Some(false));
        assert_eq!(check(COUNTER, &[lost, read(10, 5), read(20, 10)]), Some(false), "once, not twice");
    }

    #[test]
    fn a_queue_gives_everything_once_and_in_order() {
        let push = |at, value, length| call(at, at + 5, ObjectAction::Push(value), Some(length));
        let pop = |at, value| call(at, at + 5, ObjectAction::Pop, value);
        assert_eq!(check(QUEUE, &[push(0, 1, 1), push(10, 2, 2), pop(20, Some(1)), pop(30, Some(2))]), Some(true));
        assert_eq!(check(QUEUE, &[push(0, 1, 1), push(10, 2, 2), pop(20, Some(2))]), Some(false));
        assert_eq!(check(QUEUE, &[push(0, 1, 1), pop(10, Some(1)), pop(20, Some(1))]), Some(false));
        assert_eq!(check(QUEUE, &[push(0, 1, 1), pop(10, None)]), Some(false));
    }

    #[test]
    fn many_concurrent_calls_are_checked_in_reasonable_time() {
        let adds = (0..60).map(|at| call(at, 1000 + at, ObjectAction::Add(1), Some(at + 1)));
        let lost = (0..10).map(|at| unanswered_call(at, ObjectAction::Add(1)));
        let history = adds.chain(lost).collect::<Vec<_>>();
        assert_eq!(check(COUNTER, &history), Some(true));
    }

    /// The search without any shortcuts, to compare with.
    fn is_linearizable(calls: &[HistoryCall], object: &Object) -> bool {
        let earliest_end = calls.iter().filter_map(|call| call.ended).min();
        let Some(earliest_end) = earliest_end else { return true };
        (0..calls.len()).filter(|at| calls[*at].called <= earliest_end).any(|at| {
            let (mut rest, mut after) = (calls.to_vec(), object.clone());
            let call = rest.remove(at);
            let answer = after.act(call.action);
            call.answer.is_none_or(|expected| expected == answer) && is_linearizable(&rest, &after)
        })
    }

    /// Draws a history that is linearizable, or nearly.
    fn draw(key: Key, rng: &mut fastrand::Rng) -> Vec<HistoryCall> {
        let mut object = Object::new(key);
        let calls = (0..rng.u64(2..8)).map(|number| {
            let action = match (kind(key), rng.u32(0..4)) {
                (_, 0) => ObjectAction::Read,
                (ObjectKind::Register, 1) => ObjectAction::CompareAndSet(Some(rng.u64(0..3)), number),
                (ObjectKind::Register, _) => ObjectAction::Write(rng.u64(0..3)),
                (ObjectKind::Counter, _) => ObjectAction::Add(rng.u64(1..3)),
                (ObjectKind::Queue, 1) => ObjectAction::Pop,
                (ObjectKind::Queue, _) => ObjectAction::Push(rng.u64(0..9)),
            };
            let is_lost = rng.u32(0..3) == 0;
            let takes_effect = !is_lost || rng.bool();
            let answer = if takes_effect { object.act(action) } else { None };
            let answer = if rng.u32(0..8) == 0 { Some(rng.u64(0..4)) } else { answer };
            let (called, ended) = (10 * number - rng.u64(0..=10 * number), 10 * number + rng.u64(0..30));
            let ended = (!is_lost).then_some(ended);
            HistoryCall { called, ended, action, answer: (!is_lost && rng.u32(0..9) > 0).then_some(answer) }
        });
        calls.collect()
    }

    #[test]
    fn shortcuts_of_the_search_change_no_verdict() {
        let mut verdicts = [0, 0];
        for seed in 0..6000 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let key = seed % 3;
            let history = draw(key, &mut rng);
            let expected = is_linearizable(&history, &Object::new(key));
            assert_eq!(check(key, &history), Some(expected), "seed {seed}: {history:#?}");
            verdicts[usize::from(expected)] += 1;
        }
        assert!(verdicts.iter().all(|count| *count > 1000), "{verdicts:?}");
    }

    #[test]
    fn pushes_and_pops_with_unknown_outcome_are_checked_in_reasonable_time() {
        let lost = (0..24)
            .map(|at| unanswered_call(at, if at % 3 == 0 { ObjectAction::Pop } else { ObjectAction::Push(1000 + at) }));
        let known = (0..40).map(|at| {
            let called = 100 + 10 * at;
            match at % 2 {
                0 => call(called, called + 15, ObjectAction::Push(at), Some(at / 2 % 5 + 1)),
                _ => call(called, called + 15, ObjectAction::Pop, Some(at - 1)),
            }
        });
        assert!(check(QUEUE, &lost.chain(known).collect::<Vec<_>>()).is_some());
    }
}
