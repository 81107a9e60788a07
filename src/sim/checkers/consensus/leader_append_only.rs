//! Leader append-only (section 5.3 of the Raft paper): a leader never overwrites or deletes entries of its log.

use std::collections::BTreeMap;

use crate::checkers::event::MachineEvent;
use crate::checkers::{Checker, EventContext, Verdict};
use crate::world::network::MachineId;

#[derive(Default)]
pub struct AppendOnly {
    /// The current leaders and their terms.
    leaders: BTreeMap<MachineId, u64>,
    last_indexes: BTreeMap<MachineId, u64>,
}

impl Checker for AppendOnly {
    fn on_event(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        match event {
            MachineEvent::Leads { term } => {
                self.leaders.insert(context.machine, *term);
            }
            MachineEvent::Stopped { .. } => {
                self.leaders.remove(&context.machine);
            }
            MachineEvent::Started { .. } => {
                self.leaders.remove(&context.machine);
                self.last_indexes.insert(context.machine, context.logs.last_index(context.machine));
            }
            MachineEvent::Installed { .. } => {
                self.last_indexes.insert(context.machine, context.logs.last_index(context.machine));
            }
            MachineEvent::Appended { term, entries } => {
                let before =
                    self.last_indexes.insert(context.machine, context.logs.last_index(context.machine)).unwrap_or(0);
                // `term` is the node's current term, if this write contains the hard state. Other writes are not
                // checked.
                if let Some(term) = term.filter(|term| self.leaders.get(&context.machine) == Some(term)) {
                    let first = entries.first().map_or(0, |entry| entry.index);
                    if first <= before {
                        return Err(format!(
                            "the leader of term {term} wrote entry {first} again: its log ended at {before}"
                        ));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}
