//! A cluster that lost its quorum for good continues from one machine, with everything in that machine's log. The other
//! nodes of the former cluster answer no later call, and stop as superseded (rule M3).

use std::collections::BTreeSet;

use super::{Checker, EventContext, Kept, Verdict};
use crate::engine::membership::Retired;
use crate::engine::BOOTSTRAP;
use crate::sim::event::{ChangeEnded, Ended, MachineEvent, Stopped};
use crate::sim::network::MachineId;

#[derive(Default)]
pub struct Incarnations {
    /// The machine from which the cluster was recovered, and the last entry of its log at that time: index, and hash of
    /// the log up to it.
    from: Option<(MachineId, (u64, u64))>,
    /// The ids that had been removed before the recovery.
    removed: Retired,
    /// Machines whose nodes are members according to their own state.
    known: BTreeSet<MachineId>,
    /// Calls made after the recovery on nodes that the cluster was recovered without.
    vain: BTreeSet<u64>,
}

impl Incarnations {
    fn stopped(&self, context: &EventContext, why: &Stopped) -> Verdict {
        match why {
            Stopped::Removed(id) if context.is_outside && self.known.contains(&context.machine) => {
                match self.removed.contains(*id) {
                    true => Ok(()),
                    false => Err(format!("node {id} stopped as removed: the cluster was recovered without it")),
                }
            }
            _ => Ok(()),
        }
    }
}

impl Checker for Incarnations {
    fn see(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        match event {
            MachineEvent::Started { begin, log, .. } => {
                self.known.remove(&context.machine);
                // An empty log: this is a new disk, after the node has left the cluster or lost its disk.
                let is_new = *begin <= BOOTSTRAP && log.is_empty();
                self.from.take_if(|(machine, _)| is_new && *machine == context.machine && !context.is_outside);
                let recovered = self.from.filter(|(machine, _)| *machine == context.machine && !context.is_outside);
                let Some((_, (last, chain))) =
                    recovered.filter(|(_, (last, _))| *last >= context.logs.first(context.machine))
                else {
                    return Ok(());
                };
                if context.logs.at(context.machine, last).map(|link| link.chain) != Some(chain) {
                    return Err(format!("recovered, it does not hold what its log held through {last}"));
                }
            }
            MachineEvent::Members(view) => {
                let knows_itself = view.membership.members.contains_key(&view.id);
                if knows_itself {
                    self.known.insert(context.machine)
                } else {
                    self.known.remove(&context.machine)
                };
            }
            // A node that is not a member yet had no part in the old cluster, and may still join the recovered one.
            MachineEvent::Called { call, .. } | MachineEvent::CalledForChange { call, .. }
                if context.is_outside && self.known.contains(&context.machine) =>
            {
                self.vain.insert(*call);
            }
            MachineEvent::CallEnded { call, how: Ended::Answered { .. } }
            | MachineEvent::ChangeCallEnded { call, how: ChangeEnded::Done { .. } }
                if self.vain.contains(call) =>
            {
                return Err(format!("call {call} is answered by a node that the cluster was recovered without"));
            }
            MachineEvent::Stopped { why } => return self.stopped(context, why),
            _ => {}
        }
        Ok(())
    }

    fn recovered(&mut self, kept: &Kept) -> Verdict {
        self.from = Some((kept.recovered.machine, kept.last));
        self.removed.clone_from(&kept.recovered.removed);
        Ok(())
    }

    fn looks_at_outsiders(&self) -> bool {
        true
    }
}
