//! After the last fault every process is present, and all shards run, evenly spread. No process gives up a shard that it
//! could keep (rule L6). `mutual_exclusion` checks that no shard runs twice.

use std::collections::BTreeMap;

use crate::checkers::event::{FinalClusterState, MachineEvent};
use crate::checkers::{Checker, EventContext, Verdict};
use crate::plan::Plan;
use crate::world::network::MachineId;

pub struct Shards {
    count: usize,
    /// How many shards each machine ran in the end, and how many members it saw.
    last: BTreeMap<MachineId, (usize, usize)>,
}

impl Shards {
    pub fn new(plan: &Plan) -> Self {
        Self { count: plan.shards, last: BTreeMap::new() }
    }
}

impl Checker for Shards {
    fn on_event(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        match *event {
            MachineEvent::GivesUpShards { kept, members } if kept < self.count / members => {
                return Err(format!("it keeps only {kept} of {} shards among {members} members", self.count));
            }
            MachineEvent::EndsSharing { running, members } => {
                self.last.insert(context.machine, (running, members));
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that each machine saw all others, and that together they ran all shards, evenly spread. It checks nothing
    /// if one of them is no longer healthy.
    fn on_end(&mut self, ending: &FinalClusterState) -> Verdict {
        if !ending.has_healthy_quorum
            || !self.last.keys().all(|machine| ending.healthy.iter().any(|it| it.0 == *machine))
        {
            return Ok(());
        }
        let (count, machines) = (self.count, self.last.len());
        let is_fair = |(running, members): &(usize, usize)| {
            *members == machines && (count / machines..=count.div_ceil(machines)).contains(running)
        };
        match self.last.values().all(is_fair) && self.last.values().map(|it| it.0).sum::<usize>() == count {
            true => Ok(()),
            false => Err(format!("of {count} shards, the machines run these, and see these members: {:?}", self.last)),
        }
    }
}
