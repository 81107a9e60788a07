//! A node stops, or refuses to start, only for a good reason.

use crate::checkers::event::{MachineEvent, StopReason};
use crate::checkers::{Checker, EventContext, Verdict};

pub struct Stops;

impl Checker for Stops {
    fn sees_outsiders(&self) -> bool {
        true
    }

    fn on_event(&mut self, _: &EventContext, event: &MachineEvent) -> Verdict {
        match event {
            MachineEvent::Stopped { why: StopReason::Unexpected(reason) | StopReason::OutdatedBuild(reason) } => {
                Err(reason.clone())
            }
            _ => Ok(()),
        }
    }
}
