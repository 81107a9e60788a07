//! Members that have admitted different clones of a node report that, and no others do (rule M9).
//! `crate::faults::clones` has the faults.

use crate::checkers::event::{FinalClusterState, MachineEvent};
use crate::checkers::skips::Skips;
use crate::checkers::{Checker, EventContext, Verdict};
use crate::plan::{Fault, Plan};

pub struct Clones {
    /// Whether every member must report cloned nodes; `None` if that depends on which members have met a node with a
    /// copied disk.
    are_expected: Option<bool>,
}

impl Clones {
    pub fn new(plan: &Plan) -> Self {
        let has_disk_copies =
            plan.faults.iter().any(|it| matches!(it.fault, Fault::RollBack { .. } | Fault::Clone { .. }));
        Self { are_expected: (!has_disk_copies).then(|| plan.has_clones()) }
    }
}

impl Checker for Clones {
    fn on_event(&mut self, _: &EventContext, _: &MachineEvent) -> Verdict {
        Ok(())
    }

    fn on_end(&mut self, ending: &FinalClusterState, _: &Skips) -> Verdict {
        let Some(are_expected) = self.are_expected else { return Ok(()) };
        match ending.healthy.iter().find(|(machine, _)| ending.showing_clones.contains(machine) != are_expected) {
            Some((machine, _)) if are_expected => Err(format!("machine {machine} has not detected the clones")),
            Some((machine, _)) => Err(format!("machine {machine} reports clones, although no disk was copied")),
            None => Ok(()),
        }
    }
}
