//! Counts the checks that checkers skip. A bug could disable the checker that would find it, for example by making a
//! machine lag. So `sim seeds` fails if a checker skips more than a small share.
//!
//! A checker counts each skip that depends on what the cluster has done. It does not count a check that does not apply
//! to the plan, because no bug can change that.

use std::cell::RefCell;
use std::collections::BTreeMap;

/// The largest share of its checks that a checker may skip for one reason.
pub const SHARE_MAX: f64 = 0.1;

/// So many runs may skip a check beyond that share, which a few seeds can exceed by chance.
const SPARE_RUNS: f64 = 3.0;

/// Why a checker skips a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// The run ends without a majority of healthy voters.
    NoQuorum,
    /// A machine was still catching up.
    Lag,
    /// A machine is no longer a healthy member.
    UnhealthyMachine,
    /// A group has lost its majority, or moves to a dead voter.
    StuckGroup,
    /// A log's snapshot is in progress, or has just failed.
    PendingSnapshot,
    /// The entry to compare is no longer in the log.
    Compacted,
    /// No event has reported the state or the request to compare with.
    NotReported,
    /// An operator may have released the lock by force.
    ForcedRelease,
    /// The simulator cannot tell when the leader appended an entry, or whether the next leader knew its age.
    UnknownTime,
}

/// The checks of one checker in one run: how many were due, and how many of them were skipped, by reason.
#[derive(Debug, Default)]
pub struct Skips(RefCell<BTreeMap<Reason, (u64, u64)>>);

impl Skips {
    /// Counts a check that is due, and that `reason` may prevent. Returns `is_skipped`.
    pub fn count(&self, reason: Reason, is_skipped: bool) -> bool {
        let mut counts = self.0.borrow_mut();
        let (due, skipped) = counts.entry(reason).or_default();
        *due += 1;
        *skipped += u64::from(is_skipped);
        is_skipped
    }
}

/// The skips of one checker for one reason. Each run has the same weight, however many checks it has.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Total {
    /// The runs in which a check was due.
    runs: u64,
    /// The sum of the shares that these runs have skipped.
    skipped_runs: f64,
}

/// The skips of all checkers, over any number of runs.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SkipTotals(BTreeMap<(&'static str, Reason), Total>);

impl SkipTotals {
    /// The skips of one run, given those of each checker.
    pub fn of_run<'a>(checkers: impl Iterator<Item = (&'static str, &'a Skips)>) -> Self {
        let mut totals = BTreeMap::new();
        for (checker, skips) in checkers {
            for (&reason, &(due, skipped)) in skips.0.borrow().iter() {
                totals.insert((checker, reason), Total { runs: 1, skipped_runs: skipped as f64 / due as f64 });
            }
        }
        Self(totals)
    }

    /// Adds other runs.
    pub fn add(&mut self, other: &Self) {
        for (key, other) in &other.0 {
            let total = self.0.entry(*key).or_default();
            total.runs += other.runs;
            total.skipped_runs += other.skipped_runs;
        }
    }

    /// The checkers that skip too much, each with the reason.
    pub fn excessive(&self) -> Vec<(&'static str, Reason)> {
        let is_excessive = |total: &Total| total.skipped_runs > SHARE_MAX * total.runs as f64 + SPARE_RUNS;
        self.0.iter().filter(|(_, total)| is_excessive(total)).map(|(key, _)| *key).collect()
    }
}

impl std::fmt::Display for SkipTotals {
    /// A table with a row for each checker and reason that has skipped anything.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "| checker | reason | runs | skipped |\n|---|---|--:|--:|")?;
        for ((checker, reason), Total { runs, skipped_runs }) in &self.0 {
            if *skipped_runs > 0.0 {
                write!(f, "\n| {checker} | {reason:?} | {runs} | {:.1} % |", 100.0 * skipped_runs / *runs as f64)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The totals of `runs` runs with this many checks each. The first `lagging` runs skip all of theirs.
    fn totals(runs: u64, lagging: u64, checks: u64) -> SkipTotals {
        let mut totals = SkipTotals::default();
        for run in 0..runs {
            let skips = Skips::default();
            (0..checks).for_each(|_| assert_eq!(skips.count(Reason::Lag, run < lagging), run < lagging));
            totals.add(&SkipTotals::of_run([("shards", &skips)].into_iter()));
        }
        totals
    }

    #[test]
    fn a_checker_may_skip_only_a_small_share() {
        assert_eq!(totals(1000, 100, 1).excessive(), []);
        assert_eq!(totals(1000, 110, 1).excessive(), [("shards", Reason::Lag)]);
        assert_eq!(totals(4, 4, 1).excessive(), [("shards", Reason::Lag)]);
    }

    #[test]
    fn one_run_that_skips_many_checks_is_no_failure() {
        assert_eq!(totals(2, 1, 1000).excessive(), []);
    }
}
