//! If every machine that is shut down permanently hands over first, each group keeps its majority (rules V2, V3).

use crate::checkers::event::{FinalClusterState, MachineEvent};
use crate::checkers::skips::{Reason, Skips};
use crate::checkers::{Checker, EventContext, Verdict};
use crate::plan::{Fault, Plan};

pub struct Stranded {
    are_stops_clean: bool,
}

impl Stranded {
    pub fn new(plan: &Plan) -> Self {
        let has_losses = plan.faults.iter().any(|it| matches!(it.fault, Fault::ScaleIn { departure: None, .. }));
        Self { are_stops_clean: plan.scaling.is_some() && !has_losses }
    }
}

impl Checker for Stranded {
    fn on_event(&mut self, _: &EventContext, _: &MachineEvent) -> Verdict {
        Ok(())
    }

    fn on_end(&mut self, ending: &FinalClusterState, skips: &Skips) -> Verdict {
        if !self.are_stops_clean || skips.count(Reason::NoQuorum, !ending.has_healthy_quorum) {
            return Ok(());
        }
        if !ending.lost_groups.is_empty() {
            return Err(format!("the groups {:?} have lost their majority", ending.lost_groups));
        }
        Ok(())
    }
}
