//! The simulated applications check their replays, and operators replace their states by those of other nodes (rules E1
//! to E3). All run the same code, so no check may fail, and no repair may change a state.

use super::clock::{MS, SECOND};
use super::machine::Application;
use super::network::ProcessId;
use super::plan::HEALED_AT;
use super::world::World;
use crate::engine::{Reader, FIRST_GROUP};
use crate::port::{ReplayRequest, Request, DRIVER_TOKEN};

impl World {
    /// At random, the application stores a check or takes a checkpoint, and an operator repairs one of the node's groups.
    pub(super) fn prepare_replay(&mut self, pid: ProcessId) {
        let (deadline_ns, _) = self.deadline(pid.machine, Some(SECOND + 500 * MS));
        let [node, source] = [(); 2].map(|()| self.machines[self.rng.usize(0..self.plan.machines())].node);
        let repairs = self.now < HEALED_AT && self.rng.u32(0..12) == 0;
        self.with_process(pid, |world, process| {
            let Application { applied, state, unchecked, .. } = &process.application;
            let request = match world.rng.u32(0..4) {
                0 => ReplayRequest::Checkpoint,
                _ => ReplayRequest::Check { index: *applied, digests: state.digest.to_le_bytes().to_vec() },
            };
            if unchecked.is_none() && !world.plan.has_durable_state {
                process.queues.inbox.requests.push(Request::Replay(request));
            }
            if repairs {
                let groups = process.groups.applications.keys().copied().chain([FIRST_GROUP]).collect::<Vec<_>>();
                let call = Reader { token: DRIVER_TOKEN | 1, deadline_ns: deadline_ns.unwrap_or(u64::MAX) };
                process.node.repair(groups[world.rng.usize(0..groups.len())], node, source, call);
            }
        });
    }
}

impl Application {
    /// Compares the state with the stored check, once a batch has reached its index.
    pub(super) fn verify_replay(&mut self) {
        if let Some(check) = self.unchecked.take_if(|check| check.index <= self.applied) {
            assert_eq!(self.applied, check.index, "no batch has ended at the check");
            assert_eq!(self.state.digest.to_le_bytes()[..], check.digests, "the replay has failed its check");
        }
    }
}
