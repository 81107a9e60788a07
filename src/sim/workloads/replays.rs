//! The simulated applications check their replays, and operators replace their states by those of other nodes (rules E1
//! to E3). All run the same code, so no check may fail, and no repair may change a state.
//!
//! A *check* is a stored digest of the state at one index, which the replay after a restart must reproduce. It is
//! `unchecked` until the replay has reached it.

use crate::app_channel::{ReplayRequest, Request};
use crate::engine::MAIN_LOG;
use crate::messages::admin::Repair;
use crate::messages::admin::groups::GroupOperation;
use crate::operators::admin_tools::{ToolPurpose, request_for_group};
use crate::plan::FAULTS_END_AT;
use crate::world::World;
use crate::world::clock::{MS, SECOND};
use crate::world::machine::Application;
use crate::world::network::ProcessId;

impl World {
    /// At random, the application stores a check or takes a checkpoint, and an operator repairs one of the node's groups.
    pub(super) fn prepare_replay(&mut self, pid: ProcessId) {
        let [node, source] = [(); 2].map(|()| self.machines[self.rng.usize(0..self.plan.machines())].node);
        let repairs = self.now < FAULTS_END_AT && self.rng.u32(0..12) == 0 && !self.plan.has_replaceable_damage;
        let repair = self.with_process(pid, |world, process| {
            let Application { applied, state, unchecked, .. } = &process.application;
            let request = match world.rng.u32(0..4) {
                0 => ReplayRequest::Checkpoint,
                _ => ReplayRequest::Check {
                    index: *applied,
                    digests: state.digest.to_le_bytes().to_vec(),
                    is_in_doubt: false,
                },
            };
            // A checkpoint is a snapshot that does not compact the log. The application requests neither that nor a new
            // check until its replay has reached the stored check.
            if unchecked.is_none() && !world.plan.has_durable_state {
                process.queues.inbox.requests.push(Request::Replay(request));
            }
            if !repairs {
                return None;
            }
            let groups = process.groups.applications.keys().copied().chain([MAIN_LOG]).collect::<Vec<_>>();
            let group = groups[world.rng.usize(0..groups.len())];
            request_for_group(process, group, GroupOperation::Repair(Repair { node, source }))
        });
        if let Some(ask) = repair.flatten() {
            let number = self.callers.tools.next_number();
            self.send_tool_request(pid.machine, number, ask, Some(SECOND + 500 * MS), ToolPurpose::None);
        }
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
