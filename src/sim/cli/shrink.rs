//! Searches for a shorter schedule of faults with which a run still fails.

use crate::plan::Plan;
use crate::{Run, run};

/// How many runs the search may take.
const RUNS_MAX: usize = 300;

/// Returns the shortest schedule that it has found, and its run with a transcript. `plan` must fail.
pub fn shrink(plan: &Plan) -> (Plan, Run) {
    let mut best = plan.clone();
    let mut runs = 0;
    let mut chunk_len = best.faults.len().max(1);
    // Leave out all faults, then halves, quarters, and so on down to single ones, until none can be left out.
    while chunk_len > 0 && runs < RUNS_MAX {
        let mut at = 0;
        let mut has_shrunk = false;
        while at < best.faults.len() && runs < RUNS_MAX {
            let mut candidate = best.clone();
            candidate.faults.drain(at..(at + chunk_len).min(candidate.faults.len()));
            runs += 1;
            if run(&candidate, false).violation.is_some() {
                best = candidate;
                has_shrunk = true;
            } else {
                at += chunk_len;
            }
        }
        if !(has_shrunk && chunk_len == 1) {
            chunk_len /= 2;
        }
    }
    let run = run(&best, true);
    (best, run)
}
