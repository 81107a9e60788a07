//! A node whose files were damaged starts with all committed entries that it had synced, or not at all (rule D3).
//! Otherwise it could help to elect a leader that lacks them. Its peers often reject such a node, so the other checkers
//! would rarely notice.

use std::collections::BTreeMap;

use crate::checkers::event::MachineEvent;
use crate::checkers::{Checker, EventContext, Verdict};
use crate::world::network::MachineId;

#[derive(Default)]
pub struct Durability {
    /// For each damaged machine, the highest commit index that its disk had synced before a damage.
    synced_commits: BTreeMap<MachineId, u64>,
}

impl Checker for Durability {
    fn on_event(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        match event {
            MachineEvent::Damaged { synced_commit } => {
                let highest = self.synced_commits.entry(context.machine).or_default();
                *highest = (*highest).max(*synced_commit);
            }
            MachineEvent::Started { .. } => {
                let last = context.logs.last_index(context.machine);
                if let Some(synced) = self.synced_commits.get(&context.machine).filter(|synced| **synced > last) {
                    return Err(format!("it starts with a log that ends at {last}, but had synced entry {synced}"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
