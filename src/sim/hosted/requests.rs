//! The requests with which the nodes of real applications join (`transport::admin::client`).

use aioraft_io::transport::admin::client::{CallError, ToolCall};

use super::{Host, HostedEvent};
use crate::messages::NetworkEvent;
use crate::messages::admin::{AdminRequest, Answer};
use crate::node::admin::ToTool;
use crate::world::clock::{MS, SECOND, Time};
use crate::world::network::MachineId;
use crate::world::{ScheduledEvent, World};

/// How a request has ended.
pub type RequestEnd = Result<Answer, CallError>;

impl Host {
    /// Sends a request from a machine, and returns its number.
    pub fn send_request(&mut self, from: usize, call: ToolCall) -> u64 {
        let world = &mut self.0;
        world.hosting().last_request += 1;
        let number = world.hosting().last_request;
        let timeout = call.timeout.as_nanos() as Time;
        let to = (0..world.machines.len()).find(|machine| world.address(*machine) == call.address);
        let to = to.filter(|to| !world.network.has_partition(from, *to) && !world.machines[*to].faults.is_off);
        let receiver = to.and_then(|to| Some(world.machines[to].process.as_ref()?.pid));
        world.hosting().requests.insert(number, (from, receiver));
        // A failure is always scheduled. If an answer comes first, `end_request` ignores the failure.
        let (after, error) = match receiver {
            Some(pid) => {
                let request = AdminRequest { number, timeout_ms: timeout / MS, ask: Some(call.ask) };
                let at = world.now + world.draw_latency(from, pid.machine).min(timeout);
                world.schedule(
                    at,
                    ScheduledEvent::Arrival(pid, Box::new(NetworkEvent::ToolRequest { connection: number, request })),
                );
                (timeout + SECOND, CallError::Lost(format!("{}: no answer came", call.address)))
            }
            None => (
                if to.is_some() { MS } else { timeout },
                CallError::Unreachable(format!("{}: cannot connect", call.address)),
            ),
        };
        world.schedule_hosted(world.now + after, HostedEvent::RequestEnds(number, Box::new(Err(error))));
        number
    }

    /// The requests that have ended since the last call, by their numbers.
    pub fn take_ended_requests(&mut self) -> Vec<(u64, RequestEnd)> {
        std::mem::take(&mut self.0.hosting().ended_requests)
    }
}

impl World {
    /// Sends the answer of the node on `machine` to the requester, unless the request has ended or the link is blocked.
    pub(super) fn answer_request(&mut self, machine: MachineId, number: u64, answer: ToTool) {
        let (Some((to, _)), ToTool::Answer(answer)) = (self.hosting().requests.get(&number).copied(), answer) else {
            return;
        };
        let end = match *answer {
            Answer::Problem(problem) => Err(CallError::Problem(problem)),
            answer => Ok(answer),
        };
        if !self.network.is_blocked(machine, to) {
            let at = self.now + self.draw_latency(machine, to);
            self.schedule_hosted(at, HostedEvent::RequestEnds(number, Box::new(end)));
        }
    }

    /// Ends a request, unless it has ended before. The node that has received it sees its connection close.
    pub(super) fn end_request(&mut self, number: u64, end: RequestEnd) {
        let Some((_, receiver)) = self.hosting().requests.remove(&number) else { return };
        self.hosting().ended_requests.push((number, end));
        if let Some(pid) = receiver {
            self.deliver_event(pid, NetworkEvent::ToolDisconnected { connection: number });
        }
    }
}
