//! Reported outcomes are correct (rules S4, S5): a call that ended as "not committed" is never applied, and a call that
//! ended as "applied without a result" was applied once, at or before the reported index.
//!
//! A recovery rebuilds the cluster from one log, and may lose the entries after `kept.through`.

use std::collections::{BTreeMap, BTreeSet};

use crate::checkers::event::{CallOutcome, FinalClusterState, MachineEvent};
use crate::checkers::skips::Skips;
use crate::checkers::{Checker, EventContext, RecoveredLog, Verdict};
use crate::workloads::objects::decode;

#[derive(Default)]
pub struct Outcomes {
    not_committed: BTreeSet<u64>,
    /// The reported index of each call that has ended as "applied without a result".
    without_result: BTreeMap<u64, u64>,
    /// The index at which each call was first applied.
    applied: BTreeMap<u64, u64>,
}

impl Checker for Outcomes {
    fn on_recovery(&mut self, kept: &RecoveredLog) -> Verdict {
        self.applied.retain(|_, index| *index <= kept.through);
        self.without_result.retain(|call, _| self.applied.contains_key(call));
        // A recovery (`aioraft recover`) rebuilds the cluster from one node's log, including entries that were never
        // committed. So a command in that log can take effect although its call has ended as "not committed".
        for call in kept.calls_beyond_committed() {
            self.not_committed.remove(&call);
        }
        Ok(())
    }

    fn on_event(&mut self, _: &EventContext, event: &MachineEvent) -> Verdict {
        match event {
            MachineEvent::Applied { applied } => {
                let Some((call, _)) = decode(applied.command.payload()) else { return Ok(()) };
                self.applied.entry(call).or_insert(applied.index);
                if self.not_committed.contains(&call) {
                    return Err(format!("call {call} ended as not committed, but is applied at {}", applied.index));
                }
            }
            MachineEvent::CallEnded { call, how: CallOutcome::NotCommitted } => {
                self.not_committed.insert(*call);
                if let Some(index) = self.applied.get(call) {
                    return Err(format!("call {call} ends as not committed, but was applied at {index}"));
                }
            }
            MachineEvent::CallEnded { call, how: CallOutcome::AppliedWithoutResult { index } } => {
                self.without_result.insert(*call, *index);
            }
            _ => {}
        }
        Ok(())
    }

    fn on_end(&mut self, _: &FinalClusterState, _: &Skips) -> Verdict {
        for (call, index) in &self.without_result {
            if self.applied.get(call).is_none_or(|applied| applied > index) {
                return Err(format!("call {call} ended as applied by index {index}, but was not applied by then"));
            }
        }
        Ok(())
    }
}
