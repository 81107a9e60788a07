//! Once the cluster has recovered, the logs of a node's groups are together within its budget (rule P5).
//!
//! A log's `allowance` does not count: that is the size of its snapshot, if the disk has space for a log of that size.

use std::collections::BTreeMap;

use crate::checkers::event::{FinalClusterState, MachineEvent};
use crate::checkers::skips::{Reason, Skips};
use crate::checkers::{Checker, EventContext, Verdict};
use crate::engine::MAIN_LOG;
use crate::plan::Plan;

pub struct LogBudget {
    allowed: u64,
}

impl LogBudget {
    /// The budget is half of `log_bytes`, as the node computes it.
    pub fn new(plan: &Plan) -> Self {
        Self { allowed: plan.tuning.log_bytes / 2 }
    }
}

impl Checker for LogBudget {
    fn on_event(&mut self, _: &EventContext, _: &MachineEvent) -> Verdict {
        Ok(())
    }

    /// Sums the logs of each machine's groups. One whose snapshot is in progress is about to be compacted, and does not
    /// count.
    fn on_end(&mut self, ending: &FinalClusterState, skips: &Skips) -> Verdict {
        if skips.count(Reason::NoQuorum, !ending.has_healthy_quorum) {
            return Ok(());
        }
        let allowed = self.allowed;
        let mut sums = BTreeMap::<_, u64>::new();
        for log in ending.logs.iter().filter(|log| log.group != MAIN_LOG) {
            if !skips.count(Reason::PendingSnapshot, log.is_taking_snapshot || log.awaits_retry) {
                *sums.entry(log.machine).or_default() += log.bytes_with_trail.saturating_sub(log.allowance);
            }
        }
        sums.into_iter().find(|(_, bytes)| *bytes > allowed).map_or(Ok(()), |(machine, bytes)| {
            Err(format!("machine {machine} keeps {bytes} bytes in the logs of its groups, but {allowed} are allowed"))
        })
    }
}
