//! `commits()` yields exactly what was applied, in order, on every node and from any index (rule C5).
//!
//! A recovery rebuilds the cluster from one log, and may lose the entries after `kept.through`.

use std::collections::BTreeMap;

use crate::checkers::event::MachineEvent;
use crate::checkers::{Checker, EventContext, RecoveredLog, Verdict};
use crate::world::trace::hash_of;

#[derive(Default)]
pub struct Commits {
    /// A hash of the command that was applied at each index.
    applied: BTreeMap<u64, u64>,
    applied_indexes: BTreeMap<usize, u64>,
}

impl Checker for Commits {
    fn on_recovery(&mut self, kept: &RecoveredLog) -> Verdict {
        self.applied.split_off(&(kept.through + 1));
        Ok(())
    }

    fn on_event(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        match event {
            MachineEvent::Started { application: index, .. } | MachineEvent::Restored { index } => {
                self.applied_indexes.insert(context.machine, *index);
            }
            MachineEvent::Applied { applied } => {
                self.applied.insert(applied.index, hash_of(applied.command.as_bytes()));
            }
            MachineEvent::AppliedThrough { through } => {
                self.applied_indexes.insert(context.machine, *through);
            }
            MachineEvent::Commits { after, through, entries } => {
                let reached = self.applied_indexes.get(&context.machine).copied().unwrap_or(0);
                if through > after && *through > reached {
                    return Err(format!(
                        "commits() read through {through}, but the node applied only through {reached}"
                    ));
                }
                let read = entries.iter().map(|entry| (entry.index, hash_of(entry.command.as_bytes())));
                let range = after + 1..(*through).max(*after) + 1;
                let expected = self.applied.range(range).map(|(index, hash)| (*index, *hash));
                if !read.eq(expected) {
                    return Err(format!("from {after} through {through} it read other commands than were applied"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
