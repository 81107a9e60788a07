//! In an idle run, only the main log is active, and only for its heartbeats. All other groups hibernate (rule G3), even
//! while a member is down, so that thousands of them cost nothing.

use crate::checkers::event::{IdleWork, MachineEvent};
use crate::checkers::{Checker, EventContext, Verdict};
use crate::engine::MAIN_LOG;
use crate::plan::Plan;
use crate::world::clock::Time;
use crate::world::costs::SETTLED;

pub struct Idle {
    packets: u64,
    packets_max: u64,
}

impl Idle {
    /// Allows the packets of the main log's heartbeats during `SETTLED`, the part of an idle run in which work is
    /// reported.
    pub fn new(plan: &Plan) -> Self {
        let intervals = (SETTLED.end - SETTLED.start) / plan.tuning.heartbeat_interval.as_nanos() as Time;
        // The leader's clock may run fast, and an earlier heartbeat may be sent or answered late.
        let heartbeats = intervals + intervals / 100 + 2;
        // A heartbeat to each follower, and its answer.
        let followers = plan.nodes as u64 - 1;
        Self { packets: 0, packets_max: 2 * followers * heartbeats }
    }
}

impl Checker for Idle {
    fn on_event(&mut self, _: &EventContext, event: &MachineEvent) -> Verdict {
        let MachineEvent::WorksWhileIdle(work) = *event else { return Ok(()) };
        match work {
            IdleWork::Message(MAIN_LOG) | IdleWork::Report => {
                self.packets += 1;
                match self.packets > self.packets_max {
                    true => Err(format!("the idle cluster sends more than {} packets", self.packets_max)),
                    false => Ok(()),
                }
            }
            IdleWork::Message(group) => Err(format!("it sends a message for the idle group {group}")),
            IdleWork::Tick(group) => Err(format!("its replica of the idle group {group} gets ticks")),
            IdleWork::Write => Err("it writes to its disk, although the cluster is idle".into()),
        }
    }
}
