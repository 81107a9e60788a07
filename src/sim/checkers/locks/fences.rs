//! A command with a fence is not applied after its lock was granted again (rule L5).

use std::collections::{BTreeMap, BTreeSet};

use crate::checkers::event::{FinalClusterState, MachineEvent};
use crate::checkers::skips::Skips;
use crate::checkers::{Checker, EventContext, RecoveredLog, Verdict};
use crate::workloads::objects::decode;

#[derive(Default)]
pub struct Fences {
    /// The lock and the fencing token in each call's fence.
    calls: BTreeMap<u64, (u64, u64)>,
    /// The index at which each of these calls was applied.
    applied: BTreeMap<u64, u64>,
    /// The lock and the token of each grant. Until a recovery, a token is the index of its grant.
    grants: BTreeSet<(u64, u64)>,
    is_recovered: bool,
}

impl Checker for Fences {
    fn on_event(&mut self, _: &EventContext, event: &MachineEvent) -> Verdict {
        match event {
            _ if self.is_recovered => {}
            MachineEvent::Fences { call, name, token } => _ = self.calls.insert(*call, (*name, *token)),
            MachineEvent::HoldsLock { name, token, .. } => _ = self.grants.insert((*name, *token)),
            MachineEvent::Applied { applied } if applied.command.fences().next().is_some() => {
                self.applied.extend(decode(applied.command.payload()).map(|(call, _)| (call, applied.index)));
            }
            _ => {}
        }
        Ok(())
    }

    fn on_recovery(&mut self, _: &RecoveredLog) -> Verdict {
        self.is_recovered = true;
        Ok(())
    }

    /// Checks that no later grant of its lock lies between a call's fencing token and the index at which it was
    /// applied.
    fn on_end(&mut self, _: &FinalClusterState, _: &Skips) -> Verdict {
        for (call, index) in &self.applied {
            let (name, token) = self.calls[call];
            if let Some((_, next)) = self.grants.range((name, token + 1)..=(name, *index)).next() {
                return Err(format!("call {call} is applied at {index}, but lock {name} was granted again at {next}"));
            }
        }
        Ok(())
    }
}
