//! A node stops, or refuses to start, only for a good reason.

use super::{Checker, EventContext, Verdict};
use crate::sim::event::{MachineEvent, Stopped};

pub struct Stops;

impl Checker for Stops {
    fn looks_at_outsiders(&self) -> bool {
        true
    }

    fn see(&mut self, _: &EventContext, event: &MachineEvent) -> Verdict {
        match event {
            MachineEvent::Stopped { why: Stopped::ByItself(reason) } => Err(reason.clone()),
            _ => Ok(()),
        }
    }
}
