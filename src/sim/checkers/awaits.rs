//! Every call ends: by its deadline, or when its node ends. A call without a deadline ends once the cluster has
//! recovered, unless it removes a member of a group that has lost its majority.

use std::collections::BTreeMap;

use super::{Checker, EventContext, Verdict};
use crate::engine::membership::Change;
use crate::engine::NodeId;
use crate::sim::clock::{Time, SECOND};
use crate::sim::event::{ChangeEnded, Ended, Ending, MachineEvent, Stopped};
use crate::sim::network::{MachineId, REMOTES};

/// How long after its deadline a call may end, if the application runs.
const GRACE: Time = SECOND;

#[derive(Default)]
pub struct Awaits {
    open: BTreeMap<u64, (MachineId, Option<Time>)>,
    /// When a process or its application last continued after a pause.
    ran_again: BTreeMap<MachineId, Time>,
    closed: BTreeMap<MachineId, bool>,
    /// Calls that remove a member, and that member.
    removals: Vec<(u64, NodeId)>,
}

impl Awaits {
    fn ended(&mut self, context: &EventContext, call: u64, is_lost: bool) -> Verdict {
        let Some((machine, deadline)) = self.open.remove(&call) else {
            return Err(format!("call {call} ended twice"));
        };
        if is_lost && self.closed.get(&machine) == Some(&true) {
            return Err(format!("its node closed, and call {call} did not end"));
        }
        let ran_again = self.ran_again.get(&machine).copied().unwrap_or(0);
        let due = deadline.unwrap_or(Time::MAX).max(ran_again).saturating_add(GRACE);
        if !is_lost && due < context.now {
            return Err(format!("call {call} ended {} s after its deadline", (context.now - due + GRACE) / SECOND));
        }
        Ok(())
    }
}

impl Checker for Awaits {
    fn looks_at_outsiders(&self) -> bool {
        true
    }

    fn see(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        match event {
            MachineEvent::Started { .. } => {
                self.closed.insert(context.machine, false);
            }
            MachineEvent::Stopped { why } => {
                self.closed.insert(context.machine, **why == Stopped::Closed);
            }
            MachineEvent::WasHeldUp => {
                self.ran_again.insert(context.machine, context.now);
            }
            MachineEvent::Called { call, deadline, .. } | MachineEvent::CalledForLeader { call, deadline } => {
                self.open.insert(*call, (context.machine, *deadline));
            }
            MachineEvent::CalledForChange { call, deadline, changes } => {
                self.open.insert(*call, (context.machine, *deadline));
                self.removals.extend(changes.iter().filter_map(|change| match change {
                    Change::Remove(id) => Some((*call, *id)),
                    _ => None,
                }));
            }
            MachineEvent::ChangeCallEnded { call, how } => {
                return self.ended(context, *call, **how == ChangeEnded::Lost)
            }
            MachineEvent::CallEnded { call, how } => return self.ended(context, *call, *how == Ended::Lost),
            MachineEvent::LeaderCallEnded { call, is_lost } => return self.ended(context, *call, *is_lost),
            _ => {}
        }
        Ok(())
    }

    fn end(&mut self, ending: &Ending) -> Verdict {
        let is_healthy =
            |machine: &MachineId| *machine >= REMOTES || ending.healthy.iter().any(|(healthy, _)| healthy == machine);
        let must_wait =
            |call: &u64| self.removals.iter().any(|(of, id)| of == call && ending.in_lost_groups.contains(id));
        for (call, (machine, deadline)) in &self.open {
            let can_end = ending.recovers && is_healthy(machine) && !must_wait(call);
            if can_end || deadline.is_some_and(|deadline| deadline < 58 * SECOND) {
                return Err(format!("call {call} on machine {machine} never ended; its deadline was {deadline:?}"));
            }
        }
        Ok(())
    }
}
