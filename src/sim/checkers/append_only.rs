//! Leader append-only (5.3): a leader never overwrites or deletes entries of its log.

use std::collections::BTreeMap;

use super::{Checker, EventContext, Verdict};
use crate::sim::event::MachineEvent;
use crate::sim::network::MachineId;

#[derive(Default)]
pub struct AppendOnly {
    /// The current leaders and their terms.
    leads: BTreeMap<MachineId, u64>,
    last: BTreeMap<MachineId, u64>,
}

impl Checker for AppendOnly {
    fn see(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        match event {
            MachineEvent::Leads { term } => {
                self.leads.insert(context.machine, *term);
            }
            MachineEvent::Stopped { .. } => {
                self.leads.remove(&context.machine);
            }
            MachineEvent::Started { .. } => {
                self.leads.remove(&context.machine);
                self.last.insert(context.machine, context.logs.last(context.machine));
            }
            MachineEvent::Installed { .. } => {
                self.last.insert(context.machine, context.logs.last(context.machine));
            }
            MachineEvent::Appended { term, entries } => {
                let before = self.last.insert(context.machine, context.logs.last(context.machine)).unwrap_or(0);
                if let Some(term) = term.filter(|term| self.leads.get(&context.machine) == Some(term)) {
                    let first = entries.first().map_or(0, |entry| entry.index);
                    if first <= before {
                        return Err(format!(
                            "leader in term {term}, it wrote entry {first} again: its log ended at {before}"
                        ));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}
