//! A stalled leader hands over to a machine whose application runs, and a stall causes no other election (rule H4),
//! not even when it ends. `faults::gray_failures` has the faults.

use crate::checkers::event::MachineEvent;
use crate::checkers::{Checker, EventContext, Verdict};
use crate::faults::gray_failures::{FAULTS_BEGIN, STALL_LASTS};
use crate::plan::{Plan, Target};
use crate::world::clock::{SECOND, Time};
use crate::world::network::MachineId;

/// The earliest and the latest time for the new leader. The clocks of the machines drift a little.
const MOVES_FROM: Time = FAULTS_BEGIN + 10 * SECOND;
const MOVES_UNTIL: Time = FAULTS_BEGIN + 15 * SECOND;

pub struct Stalls {
    targets: Vec<Target>,
    nodes: usize,
    /// The leader when the stalls began.
    first_leader: Option<MachineId>,
    has_moved: bool,
}

impl Stalls {
    pub fn new(plan: &Plan) -> Self {
        Self { targets: plan.stalled_applications(), nodes: plan.nodes, first_leader: None, has_moved: false }
    }

    /// Whether the plan stalls this machine's application. A target that names no fixed machine is the first leader.
    fn is_stalled(&self, machine: MachineId) -> bool {
        self.targets.iter().any(|target| match target {
            Target::Machine(stalled) => *stalled == machine,
            _ => self.first_leader == Some(machine),
        })
    }

    /// Whether the first leader is stalled, and another machine is not.
    fn must_move(&self) -> bool {
        let has_successor = (0..self.nodes).any(|machine| !self.is_stalled(machine));
        has_successor && self.first_leader.is_some_and(|leader| self.is_stalled(leader))
    }
}

impl Checker for Stalls {
    fn on_event(&mut self, &EventContext { now, machine, .. }: &EventContext, event: &MachineEvent) -> Verdict {
        if self.targets.is_empty() {
            return Ok(());
        }
        match event {
            MachineEvent::Leads { .. } if now < FAULTS_BEGIN => self.first_leader = Some(machine),
            MachineEvent::Leads { .. } if now >= FAULTS_BEGIN + STALL_LASTS => {
                return Err("it has become the leader when the stalled applications resumed".to_owned());
            }
            MachineEvent::Leads { .. } if self.is_stalled(machine) => {
                return Err("it has become the leader, although its application is stalled".to_owned());
            }
            MachineEvent::Leads { .. } if now < MOVES_FROM || !self.must_move() => {
                return Err("it has replaced a leader that was not stalled".to_owned());
            }
            MachineEvent::Leads { .. } => self.has_moved = true,
            _ if now > MOVES_UNTIL && !self.has_moved && self.must_move() => {
                return Err("the leader's application is stalled, and no other machine has taken over".to_owned());
            }
            _ => {}
        }
        Ok(())
    }
}
