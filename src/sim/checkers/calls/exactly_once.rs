//! Exactly once (rule S1): no call is applied twice, however often its command was lost and sent again.
//!
//! A recovery rebuilds the cluster from one log, and may lose the entries after `kept.through`.

use std::collections::BTreeMap;

use crate::checkers::event::{CallOutcome, MachineEvent};
use crate::checkers::{Checker, EventContext, RecoveredLog, Verdict};
use crate::workloads::objects::decode;

#[derive(Default)]
pub struct ExactlyOnce {
    /// The index at which each call was applied.
    applied: BTreeMap<u64, u64>,
}

impl Checker for ExactlyOnce {
    fn on_recovery(&mut self, kept: &RecoveredLog) -> Verdict {
        self.applied.retain(|_, index| *index <= kept.through);
        Ok(())
    }

    fn on_event(&mut self, _: &EventContext, event: &MachineEvent) -> Verdict {
        match event {
            MachineEvent::Applied { applied } => {
                let Some((call, _)) = decode(applied.command.payload()) else {
                    return Err(format!("entry {} was proposed by no client", applied.index));
                };
                let first = *self.applied.entry(call).or_insert(applied.index);
                if first != applied.index {
                    return Err(format!("call {call} was applied at {first} and at {}", applied.index));
                }
            }
            MachineEvent::CallEnded { call, how: CallOutcome::Answered { index: Some(index), .. } }
                if self.applied.get(call) != Some(index) =>
            {
                return Err(format!("call {call} was answered for entry {index}, which is not its own"));
            }
            _ => {}
        }
        Ok(())
    }
}
