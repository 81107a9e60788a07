//! After the last fault every process is present, and all shards run, evenly spread. No process gives up a shard that it
//! could keep (rule L6). `mutual_exclusion` checks that no shard runs twice.

use std::collections::BTreeMap;

use crate::checkers::event::{FinalClusterState, MachineEvent};
use crate::checkers::skips::{Reason, Skips};
use crate::checkers::{Checker, EventContext, Verdict};
use crate::plan::{LAST_CALLS, Plan};
use crate::world::clock::{SECOND, Time};
use crate::world::network::MachineId;

/// A machine is still catching up if it applies entries later than the first one by the locks' time to live, divided
/// by this. A lease counts from its request, so it may expire before both the grant and the first renewal have arrived.
/// With a small window of appends, that can last long after the last fault.
const LAGS_PER_TTL: Time = 3;

/// The machines report their shards at `LAST_CALLS`, and must have caught up this long before.
const SETTLING_TIME: Time = 2 * SECOND;

pub struct Shards {
    count: usize,
    /// How many shards each machine ran in the end, and how many members it saw.
    last: BTreeMap<MachineId, (usize, usize)>,
    /// When the first machine had applied all entries through each index.
    first_applied: BTreeMap<u64, Time>,
    lag_max: Time,
    has_lagging_machine: bool,
}

impl Shards {
    pub fn new(plan: &Plan) -> Self {
        Self {
            count: plan.shards,
            last: BTreeMap::new(),
            first_applied: BTreeMap::new(),
            lag_max: plan.lock_ttl.unwrap_or(0) / LAGS_PER_TTL,
            has_lagging_machine: false,
        }
    }

    fn note_applied(&mut self, through: u64, now: Time) {
        match self.first_applied.range(through..).next() {
            None => {
                self.first_applied.insert(through, now);
            }
            Some((_, first)) => {
                let is_settling = (LAST_CALLS - SETTLING_TIME..LAST_CALLS).contains(&now);
                self.has_lagging_machine |= is_settling && now > first + self.lag_max;
            }
        }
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
            MachineEvent::AppliedThrough { through } => self.note_applied(through, context.now),
            _ => {}
        }
        Ok(())
    }

    /// Checks that each healthy machine saw all others, and that together they ran all shards, evenly spread. It checks
    /// nothing if a machine was still catching up, or if one took part that is no longer healthy.
    fn on_end(&mut self, ending: &FinalClusterState, skips: &Skips) -> Verdict {
        if self.count == 0
            || skips.count(Reason::NoQuorum, !ending.has_healthy_quorum)
            || skips.count(Reason::Lag, self.has_lagging_machine)
        {
            return Ok(());
        }
        let reporting = self.last.len();
        self.last.retain(|machine, _| ending.healthy.iter().any(|(healthy, _)| healthy == machine));
        let count = self.count;
        let machines = self.last.len();
        // Peers usually refuse a machine whose disk was replaced, and then do not see it.
        let sees_unhealthy = self.last.values().any(|(_, members)| (machines + 1..=reporting).contains(members));
        if skips.count(Reason::UnhealthyMachine, sees_unhealthy) {
            return Ok(());
        }
        let is_fair = |(running, members): &(usize, usize)| {
            *members == machines && (count / machines..=count.div_ceil(machines)).contains(running)
        };
        match self.last.values().all(is_fair) && self.last.values().map(|it| it.0).sum::<usize>() == count {
            true => Ok(()),
            false => Err(format!("of {count} shards, the machines run these, and see these members: {:?}", self.last)),
        }
    }
}
