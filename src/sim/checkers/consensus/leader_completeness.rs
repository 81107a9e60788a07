//! Leader completeness (Raft paper, section 5.4): an entry that was committed is in the log of every later leader.
//!
//! A recovery rebuilds the cluster from one log, and may lose the entries after `kept.through`. An entry's `chain` is a
//! hash of the log up to it.

use std::collections::BTreeMap;

use crate::checkers::event::MachineEvent;
use crate::checkers::skips::Reason;
use crate::checkers::{Checker, EventContext, RecoveredLog, Verdict};

#[derive(Default)]
pub struct Completeness {
    /// The highest applied index on any node, with its term and the hash of the log up to it.
    committed: Option<(u64, u64, u64)>,
    /// Terms whose leaders have been checked.
    leaders: BTreeMap<u64, usize>,
}

impl Checker for Completeness {
    fn on_recovery(&mut self, kept: &RecoveredLog) -> Verdict {
        self.committed = self.committed.filter(|(index, ..)| *index <= kept.through);
        self.leaders.clear();
        Ok(())
    }

    fn on_event(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        match event {
            MachineEvent::AppliedThrough { through } => {
                let Some(entry) = context.logs.at(context.machine, *through) else { return Ok(()) };
                if self.committed.is_none_or(|(index, ..)| index < *through) {
                    self.committed = Some((*through, entry.term, entry.chain));
                }
            }
            MachineEvent::Leads { term } if self.leaders.insert(*term, context.machine).is_none() => {
                let Some((index, committed_term, chain)) = self.committed else { return Ok(()) };
                let leader_hash = context.logs.at(context.machine, index).map(|entry| entry.chain);
                // The leader may have compacted this entry: then its snapshot contains it.
                let is_compacted =
                    context.skips.count(Reason::Compacted, index < context.logs.begin_index(context.machine));
                if committed_term < *term && !is_compacted && leader_hash != Some(chain) {
                    return Err(format!("the leader of term {term} lacks entries committed through {index}"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
