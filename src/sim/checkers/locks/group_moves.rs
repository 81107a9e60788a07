//! A node that runs and is connected loses no lock when its replica of a group moves away (rule G8).

use crate::checkers::event::MachineEvent;
use crate::checkers::{Checker, EventContext, Verdict};
use crate::world::network::MachineId;

pub struct Moves {
    /// The only machine with faults; `None` if any may have some, so that nothing is checked.
    pub faulty: Option<MachineId>,
}

impl Checker for Moves {
    fn on_event(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        match event {
            MachineEvent::ReplicaMoved { group, holds_lock: true }
                if self.faulty.is_some_and(|it| it != context.machine) =>
            {
                Err(format!("its copy of group {group} has moved away while it held a lock there"))
            }
            _ => Ok(()),
        }
    }
}
