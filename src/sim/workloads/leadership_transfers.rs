//! The calls with which simulated applications ask their nodes to transfer leadership.

use std::collections::BTreeMap;

use crate::app_channel::Request;
use crate::checkers::event::MachineEvent;
use crate::engine::Token;
use crate::operators::membership::FIRST_TOKEN as FIRST_CHANGE_TOKEN;
use crate::plan::Target;
use crate::world::World;
use crate::world::clock::{SECOND, Time};
use crate::world::network::MachineId;

/// The token (a call's id) of the first call for a leadership transfer. Clients' calls have lower tokens.
const FIRST_TOKEN: Token = 1 << 48;

/// The calls for leadership transfers.
#[derive(Default)]
pub struct TransferCalls {
    /// The machine of each pending call.
    pending: BTreeMap<Token, MachineId>,
    /// How many calls were made in all.
    count: Token,
}

impl World {
    /// An application asks for a leadership transfer, if it runs and its node is not closing.
    pub(crate) fn request_transfer(&mut self, target: Target, to: Option<MachineId>, timeout: Option<Time>) {
        let machine = self.resolve(target);
        if !self.may_call(machine) {
            return;
        }
        // A node that was wiped during the bootstrap can stay connected without ever catching up. Only its deadline
        // ends a transfer to that node.
        let is_hopeless = self.bootstrap.may_never_form && to.is_some_and(|to| self.machines[to].is_written_off);
        let timeout = timeout.or(is_hopeless.then_some(5 * SECOND));
        let (deadline_ns, deadline) = self.deadline(machine, timeout);
        let token = FIRST_TOKEN + self.callers.transfers.count;
        self.callers.transfers.count += 1;
        self.callers.transfers.pending.insert(token, machine);
        self.report(machine, &MachineEvent::TransferCalled { call: token, deadline });
        let to = to.map(|to| self.machines[to].node);
        self.send_request(machine, Request::TransferLeader { token, to, deadline_ns });
    }

    /// An application asks its node for something.
    pub(crate) fn send_request(&mut self, machine: MachineId, request: Request) {
        if let Some(process) = &mut self.machines[machine].process {
            process.queues.inbox.requests.push(request);
        }
        self.wake_soon(machine);
    }

    /// A call for a leadership transfer ends. Returns `false` if `token` belongs to another kind of call.
    pub(super) fn end_transfer(&mut self, token: Token, is_lost: bool) -> bool {
        let Some(machine) = self.callers.transfers.pending.remove(&token) else {
            // A token in this range is that of a transfer, even if the call is no longer pending.
            return (FIRST_TOKEN..FIRST_CHANGE_TOKEN).contains(&token);
        };
        self.trace.note(self.now, &[20, token], || format!("the leader transfer on machine {machine} ends"));
        self.report(machine, &MachineEvent::TransferCallEnded { call: token, is_lost });
        true
    }

    /// A process has ended, and its pending calls with it.
    pub(crate) fn lose_transfers(&mut self, machine: MachineId) {
        let lost = self.callers.transfers.pending.iter().filter(|(_, at)| **at == machine).map(|(token, _)| *token);
        for token in lost.collect::<Vec<_>>() {
            self.end_transfer(token, true);
        }
    }
}
