//! The timestamps of entries (cluster time) never decrease along the log. Locks, sessions and keys expire by these
//! timestamps.

use std::collections::BTreeMap;

use crate::checkers::event::MachineEvent;
use crate::checkers::{Checker, EventContext, Verdict};
use crate::world::network::MachineId;

#[derive(Default)]
pub struct TimeChecker(BTreeMap<MachineId, u64>);

impl Checker for TimeChecker {
    fn on_event(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        match event {
            MachineEvent::Started { .. } | MachineEvent::Restored { .. } => {
                self.0.insert(context.machine, 0);
            }
            MachineEvent::Applied { applied } => {
                let timestamp = applied.command.header().timestamp_ns;
                let before = self.0.insert(context.machine, timestamp).unwrap_or(0);
                if timestamp < before {
                    return Err(format!(
                        "entry {} has timestamp {timestamp}, but an earlier one {before}",
                        applied.index
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
