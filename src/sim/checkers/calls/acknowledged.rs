//! Acknowledged commands are not lost: a node that applies entries beyond the index of an answered call has applied
//! that call's command.
//!
//! A recovery rebuilds the cluster from one log, and may lose the entries after `kept.through`.

use std::collections::BTreeMap;

use crate::checkers::event::{CallOutcome, FinalClusterState, MachineEvent};
use crate::checkers::skips::{Reason, Skips};
use crate::checkers::{Checker, EventContext, RecoveredLog, Verdict};
use crate::workloads::objects::decode;
use crate::world::network::MachineId;

#[derive(Default)]
pub struct Acknowledged {
    /// Answered calls, by the index of their entries.
    answered: BTreeMap<u64, u64>,
    /// The calls, by index, that each machine has applied since it last reported its applied index.
    newly_applied: BTreeMap<MachineId, BTreeMap<u64, u64>>,
    applied_indexes: BTreeMap<MachineId, u64>,
}

impl Checker for Acknowledged {
    fn on_recovery(&mut self, kept: &RecoveredLog) -> Verdict {
        self.answered.split_off(&(kept.through + 1));
        Ok(())
    }

    /// Whenever an application reports its applied index, checks that it has applied each answered call since its
    /// previous report.
    fn on_event(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        let machine = context.machine;
        match event {
            // The state that an application starts with, or restores from a snapshot, is compared by another checker
            // (`replica_agreement`).
            MachineEvent::Started { application: index, .. } | MachineEvent::Restored { index } => {
                self.newly_applied.remove(&machine);
                self.applied_indexes.insert(machine, *index);
            }
            MachineEvent::Applied { applied } => {
                if let Some((call, _)) = decode(applied.command.payload()) {
                    self.newly_applied.entry(machine).or_default().insert(applied.index, call);
                }
            }
            MachineEvent::AppliedThrough { through } => {
                let newly_applied = self.newly_applied.remove(&machine).unwrap_or_default();
                let previous = self.applied_indexes.insert(machine, *through).unwrap_or(0);
                if previous >= *through {
                    return Ok(());
                }
                for (index, call) in self.answered.range(previous + 1..=*through) {
                    if newly_applied.get(index) != Some(call) {
                        return Err(format!("call {call} was answered at {index}, but this node skipped it"));
                    }
                }
            }
            MachineEvent::CallEnded { call, how: CallOutcome::Answered { index: Some(index), .. } } => {
                self.answered.insert(*index, *call);
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that at least one node has reached the last answered call.
    fn on_end(&mut self, ending: &FinalClusterState, skips: &Skips) -> Verdict {
        if skips.count(Reason::NoQuorum, !ending.has_healthy_quorum) {
            return Ok(());
        }
        let Some((index, call)) = self.answered.last_key_value() else {
            return Ok(());
        };
        // Another checker (`recovery`) requires that all nodes get that far.
        let furthest = ending.healthy.iter().filter_map(|(_, final_state)| *final_state).map(|it| it.application).max();
        match furthest.filter(|furthest| furthest < index) {
            Some(furthest) => {
                Err(format!("call {call} was answered at {index}, but all nodes end at {furthest} or before"))
            }
            None => Ok(()),
        }
    }
}
