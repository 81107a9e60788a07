//! A cluster that chooses its voters ends with the voters, leader and members that its policy asks for (rules V1, V2).

use crate::checkers::event::{FinalClusterState, MachineEvent};
use crate::checkers::skips::Skips;
use crate::checkers::{Checker, EventContext, Verdict};

pub struct Policy;

impl Checker for Policy {
    fn on_event(&mut self, _: &EventContext, _: &MachineEvent) -> Verdict {
        Ok(())
    }

    fn on_end(&mut self, ending: &FinalClusterState, _: &Skips) -> Verdict {
        ending.unmet_policy.clone().map_or(Ok(()), Err)
    }
}
