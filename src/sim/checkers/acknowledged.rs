//! Acknowledged commands are not lost: a node that applies entries beyond the index of an answered call has applied
//! that call's command.

use std::collections::BTreeMap;

use super::{Checker, EventContext, Kept, Verdict};
use crate::sim::event::{Ended, Ending, MachineEvent};
use crate::sim::network::MachineId;
use crate::sim::objects::decode;

#[derive(Default)]
pub struct Acknowledged {
    /// Answered calls, by the index of their entries.
    answered: BTreeMap<u64, u64>,
    /// The calls, by index, that each machine has applied since it last reported its applied index.
    fresh: BTreeMap<MachineId, BTreeMap<u64, u64>>,
    cursors: BTreeMap<MachineId, u64>,
}

impl Checker for Acknowledged {
    fn recovered(&mut self, kept: &Kept) -> Verdict {
        self.answered.split_off(&(kept.through + 1));
        Ok(())
    }

    fn see(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        let machine = context.machine;
        match event {
            // The state that an application starts with, or restores from a snapshot, is compared by another checker
            // (`digests`).
            MachineEvent::Started { application: index, .. } | MachineEvent::Restored { index } => {
                self.fresh.remove(&machine);
                self.cursors.insert(machine, *index);
            }
            MachineEvent::Applied { applied } => {
                if let Some((call, _)) = decode(applied.command.payload()) {
                    self.fresh.entry(machine).or_default().insert(applied.index, call);
                }
            }
            MachineEvent::Reached { through } => {
                let fresh = self.fresh.remove(&machine).unwrap_or_default();
                let cursor = self.cursors.insert(machine, *through).unwrap_or(0);
                if cursor >= *through {
                    return Ok(());
                }
                for (index, call) in self.answered.range(cursor + 1..=*through) {
                    if fresh.get(index) != Some(call) {
                        return Err(format!("call {call} was answered at {index}, and it went on without it"));
                    }
                }
            }
            MachineEvent::CallEnded { call, how: Ended::Answered { index: Some(index), .. } } => {
                self.answered.insert(*index, *call);
            }
            _ => {}
        }
        Ok(())
    }

    fn end(&mut self, ending: &Ending) -> Verdict {
        let Some((index, call)) = self.answered.last_key_value().filter(|_| ending.recovers) else { return Ok(()) };
        // Another checker (`recovery`) requires that all nodes get that far.
        let furthest = ending.healthy.iter().filter_map(|(_, final_state)| *final_state).map(|it| it.application).max();
        match furthest.filter(|furthest| furthest < index) {
            Some(furthest) => Err(format!("call {call} was answered at {index}, and all end at {furthest} or before")),
            None => Ok(()),
        }
    }
}
