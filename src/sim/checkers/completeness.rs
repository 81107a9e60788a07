//! Leader completeness (5.4): an entry that was committed is in the log of every later leader.

use std::collections::BTreeMap;

use super::{Checker, Kept, Scene, Verdict};
use crate::sim::event::MachineEvent;

#[derive(Default)]
pub struct Completeness {
    /// The highest applied index on any node, with its term and the hash of the log up to it.
    committed: Option<(u64, u64, u64)>,
    /// Terms whose leaders have been checked.
    leaders: BTreeMap<u64, usize>,
}

impl Checker for Completeness {
    fn recovered(&mut self, kept: &Kept) -> Verdict {
        self.committed = self.committed.filter(|(index, ..)| *index <= kept.through);
        self.leaders.clear();
        Ok(())
    }

    fn see(&mut self, scene: &Scene, event: &MachineEvent) -> Verdict {
        match event {
            MachineEvent::Reached { through } => {
                let Some(link) = scene.logs.at(scene.machine, *through) else { return Ok(()) };
                if self.committed.is_none_or(|(index, ..)| index < *through) {
                    self.committed = Some((*through, link.term, link.chain));
                }
            }
            MachineEvent::Leads { term } if self.leaders.insert(*term, scene.machine).is_none() => {
                let Some((index, committed_term, chain)) = self.committed else { return Ok(()) };
                let has = scene.logs.at(scene.machine, index).map(|link| link.chain);
                // The leader may have compacted this entry: then its snapshot contains it.
                let is_behind = index < scene.logs.first(scene.machine);
                if committed_term < *term && !is_behind && has != Some(chain) {
                    return Err(format!("leader in term {term}, it lacks what was committed through {index}"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
