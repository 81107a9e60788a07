//! Checks that the cluster recovers after the last fault: all nodes agree on the leader and the log, and every node
//! answers its clients.

use std::collections::BTreeMap;

use crate::checkers::event::{CallOutcome, FinalClusterState, FinalState, MachineEvent};
use crate::checkers::skips::{Reason, Skips};
use crate::checkers::{Checker, EventContext, Verdict};
use crate::plan::FAULTS_END_AT;
use crate::world::clock::SECOND;
use crate::world::network::MachineId;

pub struct Recovery {
    nodes: usize,
    /// How many calls on each machine were answered after the cluster had time to recover. An answer without a result
    /// counts, too: a node that was far behind learns from a snapshot that its command was applied, but not the result.
    answered: BTreeMap<MachineId, u64>,
}

impl Recovery {
    pub fn new(nodes: usize) -> Self {
        Self { nodes, answered: BTreeMap::new() }
    }
}

impl Checker for Recovery {
    fn on_event(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        if let MachineEvent::CallEnded {
            how: CallOutcome::Answered { .. } | CallOutcome::AppliedWithoutResult { .. },
            ..
        } = event
            && context.now > FAULTS_END_AT + 5 * SECOND
        {
            *self.answered.entry(context.machine).or_default() += 1;
        }
        Ok(())
    }

    fn on_end(&mut self, ending: &FinalClusterState, skips: &Skips) -> Verdict {
        if skips.count(Reason::NoQuorum, !ending.has_healthy_quorum) {
            return Ok(());
        }
        let mut agreed = None;
        for (machine, final_state) in &ending.healthy {
            let Some(FinalState { leader, engine, application, .. }) = final_state else {
                return Err(format!("machine {machine} does not run"));
            };
            if leader.is_none() || engine != application {
                return Err(format!("machine {machine} ends with {final_state:?}"));
            }
            if *agreed.get_or_insert((leader, engine)) != (leader, engine) {
                let nodes = self.nodes;
                return Err(format!("machine {machine} of {nodes} ends with {final_state:?}, others with {agreed:?}"));
            }
            if !self.answered.contains_key(machine) {
                return Err(format!("no call on machine {machine} was answered after the faults ended"));
            }
        }
        Ok(())
    }
}
