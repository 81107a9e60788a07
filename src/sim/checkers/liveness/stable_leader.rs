//! Checks that broken connections, proxies that close connections, and short pauses of the leader cause no election.
//! Followers must not mistake such a fault for the end of the leader's process (`transport::peer::ended`).

use crate::checkers::event::MachineEvent;
use crate::checkers::{Checker, EventContext, Verdict};
use crate::plan::{LEADER_ELECTED_BY, Plan};
use crate::world::network::MachineId;

pub struct Deposed {
    keeps_leader: bool,
    leader: Option<(MachineId, u64)>,
}

impl Deposed {
    /// Checks only runs in which all faults that hit the leader end long before an election timeout
    /// (`Plan::keeps_leader`).
    pub fn new(plan: &Plan) -> Self {
        Self { keeps_leader: plan.keeps_leader, leader: None }
    }
}

impl Checker for Deposed {
    fn on_event(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        let MachineEvent::Leads { term } = event else { return Ok(()) };
        match self.leader.replace((context.machine, *term)) {
            Some((leader, before)) if before < *term && self.keeps_leader && context.now >= LEADER_ELECTED_BY => {
                Err(format!("it leads in term {term}, but no fault has deposed machine {leader} of term {before}"))
            }
            _ => Ok(()),
        }
    }
}
