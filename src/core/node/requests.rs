//! Requests of the application.

use std::time::Duration;

use super::{Node, Output, Routes};
use crate::engine::membership::Change;
use crate::engine::{Fault, GroupId, NodeId, Reader};
use crate::port::{transfer_timeout_ns, Proposal, Request};

impl Node {
    /// The application has applied everything through `index`. Call this before handling the requests that it sent
    /// since, because they may depend on it.
    pub fn handle_application_applied(&mut self, index: u64) {
        self.replica.set_application_applied(index);
    }

    /// Handles a proposal of the application.
    pub fn handle_proposal(&mut self, proposal: Proposal) {
        self.replica.propose(proposal);
    }

    /// Handles any other request of the application.
    ///
    /// # Errors
    /// The log cannot be read.
    pub fn handle_request(&mut self, request: Request, routes: &dyn Routes) -> Result<(), Fault> {
        match request {
            Request::Change { token, changes, is_guarded, deadline_ns } => {
                if changes == [Change::Remove(self.id)] {
                    self.changes.self_removals.insert(token);
                }
                self.change_members(token, &changes, is_guarded, deadline_ns.unwrap_or(u64::MAX), routes);
            }
            Request::PrepareToClose => self.closing.is_announced = true,
            Request::Close { drain } => self.handle_close(drain),
            Request::ApplicationAnswers(answers) => {
                self.with_clients_no_wake(self.replica.group, routes, |clients, context| {
                    clients.handle_application_answers(context, answers)
                });
            }
            Request::OfferGroups { kind, replicas } => self.offer_groups(kind, replicas),
            request => self.replica.handle_request(request, &mut self.outputs)?,
        }
        Ok(())
    }

    /// An operator has `node` replace the state of a group's application by that of node `source` (rule E3).
    pub fn repair(&mut self, group: GroupId, node: NodeId, source: NodeId, call: Reader) {
        if let Some(engine) = self.engine_of(group) {
            engine.handle_repair(call, Some(node), source);
        }
    }

    fn handle_close(&mut self, drain: Duration) {
        self.push_output(Output::RedirectClients);
        self.prepare_last_checkpoints(drain);
        // A leader that must close at once has no time to transfer its leadership.
        if let Some(transfer_timeout_ns) = transfer_timeout_ns(drain) {
            let until_ns = self.now.clock.boottime_ns.saturating_add(transfer_timeout_ns);
            self.replica.engine.prepare_to_close(until_ns);
            self.groups.transfer_leaderships(until_ns);
        }
        let until = self.now.uptime.saturating_add(drain);
        self.closing.begin(until);
    }
}
