//! Serves the application (the state machine) of a Raft group other than the first group, which is the cluster's own
//! log: opens the group, handles its requests, and delivers entries to it.

use std::sync::Arc;

use super::Application;
use crate::engine::{Fault, GroupId};
use crate::messages::client::ReadFailure;
use crate::node::group_clients::GROUP_STOPPED_REASON;
use crate::node::replica::DeliveryLimits;
use crate::node::{Node, Output, Routes};
use crate::port::results::Results;
use crate::port::{Completion, Cursor, Proposal, Request};

/// The groups share a budget for entries that wait for their applications. One group may use the budget divided by
/// this.
const QUEUE_DIVISOR: usize = 4;

/// The size of a batch for a group's application once that budget is used up, in bytes.
const SMALL_BATCH_BYTES: usize = 4 << 10;

impl Node {
    /// Lets an application use a group. `cursor` is its applied index, and `results` has the results of clients'
    /// commands.
    ///
    /// # Errors
    /// Why the group cannot be opened, in one sentence.
    pub fn open_group(
        &mut self,
        group: GroupId,
        cursor: Arc<Cursor>,
        results: Arc<Results>,
        takes_snapshots: bool,
    ) -> Result<(), String> {
        let found = self.groups.replicas.get_mut(&group).filter(|local| !local.replica.engine.is_sealed());
        let Some(local) = found else { return Err("the group was removed".into()) };
        if local.has_moved_away() {
            return Err("the group has moved to another node".into());
        }
        // The previous application, if there was one, has received entries that the new one lacks. So delivery starts
        // again, with the whole state.
        if !matches!(local.application, Application::Missing) {
            local.end_calls(&mut self.outputs);
            local.replica.restart_application();
        }
        local.application = Application::Open(cursor);
        local.replica.results = results;
        local.replica.engine.set_snapshots_possible(takes_snapshots);
        if self.settings.checks_replays {
            local.replica.announce_replay(&mut self.outputs);
        }
        // The new application has missed the earlier notifications about which node leads.
        self.outputs.push_back(Output::Deliver(group, Completion::Leadership(local.replica.engine.leadership())));
        self.groups.due.insert(group);
        Ok(())
    }

    /// Handles what the application of a group has asked for.
    ///
    /// # Errors
    /// The log cannot be read.
    pub fn handle_group_requests(
        &mut self,
        group: GroupId,
        proposals: impl IntoIterator<Item = Proposal>,
        requests: impl IntoIterator<Item = Request>,
        routes: &dyn Routes,
    ) -> Result<(), Fault> {
        let _ = self.groups.wake(group);
        let Some(local) = self.groups.replicas.get_mut(&group) else { return Ok(()) };
        local.sync_applied_index();
        proposals.into_iter().for_each(|proposal| local.replica.propose(proposal));
        for request in requests {
            let Some(local) = self.groups.replicas.get_mut(&group) else { break };
            match request {
                Request::Close { .. } => {
                    local.application = Application::Closed;
                    local.end_calls(&mut self.outputs);
                    local.clients = None;
                    // Without an application no snapshot can be taken, so a new member catches up from the log.
                    local.replica.engine.set_snapshots_possible(false);
                    self.outputs.push_back(Output::CloseGroup { group, reason: None });
                    self.groups.groups_with_clients.remove(&group);
                    self.redirect_group_clients(group, ReadFailure::Elsewhere, GROUP_STOPPED_REASON);
                }
                Request::ApplicationAnswers(answers) => {
                    self.with_clients_no_wake(group, routes, |clients, context| {
                        clients.handle_application_answers(context, answers)
                    });
                }
                request => local.replica.handle_request(request, &mut self.outputs)?,
            }
        }
        Ok(())
    }

    /// [`Self::deliver_entries`] for another group. `queued` bytes wait for its application, and `queued_total` bytes
    /// for the applications of all groups but the first one. The delivered bytes are added to `queued_total`.
    ///
    /// These applications share a budget as large as that of the first group. Once it is used up, each application gets
    /// a small batch whenever it has applied all entries that it has received. So an application that is slow, or
    /// hangs, holds up no other group.
    ///
    /// Returns false if entries may have been withheld. Then the application must wake the node with
    /// [`Self::handle_group_requests`] once it has applied all entries that it has received.
    ///
    /// # Errors
    /// The log cannot be read.
    pub(crate) fn deliver_group_entries(
        &mut self,
        group: GroupId,
        queued: usize,
        queued_total: &mut usize,
    ) -> Result<bool, Fault> {
        let Some(local) = self.groups.replicas.get_mut(&group) else { return Ok(true) };
        let Application::Open(_) = local.application else { return Ok(true) };
        let DeliveryLimits { queue_bytes_max, batch_bytes } = local.replica.delivery_limits(&self.settings.tuning);
        let room = match *queued_total < queue_bytes_max {
            true => DeliveryLimits {
                queue_bytes_max: (queue_bytes_max / QUEUE_DIVISOR).max(1),
                batch_bytes: batch_bytes.min(queue_bytes_max / QUEUE_DIVISOR),
            },
            false => DeliveryLimits { queue_bytes_max: 1, batch_bytes: batch_bytes.min(SMALL_BATCH_BYTES) },
        };
        let waiting = local.replica.deliver_entries(queued, room, &mut self.outputs)?;
        *queued_total += waiting - queued;
        if local.replica.has_more {
            self.groups.due.insert(group);
        }
        Ok(waiting < room.queue_bytes_max)
    }
}
