//! In a loaded run, the cluster acknowledges commands near its capacity while it is overloaded. Soon after an overload
//! or a pause of its disks, it answers every call quickly again.
//!
//! In a *loaded* run, calls come at a fixed percentage of the cluster's capacity. Above 100, that is an overload.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::checkers::event::{CallOutcome, FinalClusterState, MachineEvent};
use crate::checkers::skips::Skips;
use crate::checkers::{Checker, EventContext, Verdict};
use crate::engine::Token;
use crate::plan::{Fault, Plan};
use crate::world::clock::{SECOND, Time};
use crate::world::costs::{CAPACITY_PER_S, LOAD_TIMEOUT};

/// The time to clear the backlog. The calls from before have ended after [`LOAD_TIMEOUT`]. The calls that have come
/// meanwhile, at 60 % of the capacity, are served with the other 40 %, in 1.5 times that time. The rest is a margin for
/// chance.
const BACKLOG_CLEARED_WITHIN: Time = 3 * LOAD_TIMEOUT;

/// How long a call may take in a cluster without a backlog. A queue of this length does not form by chance.
const LATENCY_MAX: Time = SECOND;

/// The least share of the capacity that is acknowledged during an overload. It is 95 % on average, but varies by 7 %,
/// because an overload has only 200 commands, of random sizes.
const OVERLOAD_PERCENT_MIN: u64 = 60;

#[derive(Default)]
pub struct OverloadRecovery {
    is_loaded: bool,
    /// The periods in which a call may be slow or fail.
    disturbed: Vec<Range<Time>>,
    /// The parts of overloads in which calls reach their deadlines, and how many commands were acknowledged in each.
    overloads: Vec<(Range<Time>, u64)>,
    /// When each pending call began that must be answered quickly.
    pending: BTreeMap<Token, Time>,
}

impl OverloadRecovery {
    /// Derives from the plan's faults when calls may be slow, and when the cluster's throughput is measured.
    pub fn new(plan: &Plan) -> Self {
        let mut checker = Self { is_loaded: plan.is_loaded(), ..Self::default() };
        for planned in &plan.faults {
            let lasts = match planned.fault {
                // The last slow write begins just before the fault ends.
                Fault::SlowDisk { fsync, lasts, .. } => lasts + fsync,
                Fault::Load { percent: 101.., lasts, .. } => {
                    checker.overloads.push((planned.at + LOAD_TIMEOUT..planned.at + lasts, 0));
                    lasts
                }
                _ => continue,
            };
            checker.disturbed.push(planned.at.saturating_sub(LATENCY_MAX)..planned.at + lasts + BACKLOG_CLEARED_WITHIN);
        }
        checker
    }
}

impl Checker for OverloadRecovery {
    fn on_event(&mut self, &EventContext { now, .. }: &EventContext, event: &MachineEvent) -> Verdict {
        match *event {
            _ if !self.is_loaded => {}
            MachineEvent::LoadCalled { call } if !self.disturbed.iter().any(|period| period.contains(&now)) => {
                self.pending.insert(call, now);
            }
            MachineEvent::CallEnded { call, how } => {
                let is_acknowledged = matches!(how, CallOutcome::Answered { index: Some(_), .. });
                for (_, count) in self.overloads.iter_mut().filter(|(period, _)| period.contains(&now)) {
                    *count += u64::from(is_acknowledged);
                }
                let Some(took) = self.pending.remove(&call).map(|began| now - began) else { return Ok(()) };
                if !is_acknowledged || took > LATENCY_MAX {
                    let took = took as f64 / SECOND as f64;
                    return Err(format!(
                        "the load is below the capacity, but call {call} ends after {took:.1} s: {how:?}"
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn on_end(&mut self, _: &FinalClusterState, _: &Skips) -> Verdict {
        for (period, acknowledged) in &self.overloads {
            let capacity = (period.end - period.start) * CAPACITY_PER_S / SECOND;
            if acknowledged * 100 < capacity * OVERLOAD_PERCENT_MIN {
                return Err(format!(
                    "in an overload, {acknowledged} commands were acknowledged, of {capacity} that fit"
                ));
            }
        }
        Ok(())
    }
}
