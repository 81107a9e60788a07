//! Serves the application of a group: opens the group, handles its requests, and hands it entries.

use std::sync::Arc;

use super::Application;
use crate::engine::{Fault, GroupId};
use crate::node::group_clients::STOPPED;
use crate::node::replica::Room;
use crate::node::{Node, Output, Routes};
use crate::port::results::Results;
use crate::port::{Completion, Cursor, Proposal, Request};
use crate::transport::client::messages::Problem;

/// The groups share a budget for entries that wait for their applications. One group may use 1/4 of it.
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
        let Some(it) = self.groups.replicas.get_mut(&group) else { return Err("the group was removed".into()) };
        if it.is_former() {
            return Err("the group has moved to another node".into());
        }
        // The previous application, if there was one, has been handed entries that the new one lacks.
        if !matches!(it.application, Application::Missing) {
            it.end_calls(&mut self.outputs);
            it.replica.restart_application();
        }
        it.application = Application::Open(cursor);
        it.replica.results = results;
        it.replica.engine.set_snapshots_possible(takes_snapshots);
        // The new application has missed earlier reports of the leader.
        self.outputs.push_back(Output::Deliver(group, Completion::Leadership(it.replica.engine.leadership())));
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
        let Some(it) = self.groups.replicas.get_mut(&group) else { return Ok(()) };
        it.follow_application();
        proposals.into_iter().for_each(|proposal| it.replica.propose(proposal));
        for request in requests {
            let Some(it) = self.groups.replicas.get_mut(&group) else { break };
            match request {
                Request::Close { .. } => {
                    it.application = Application::Closed;
                    it.end_calls(&mut self.outputs);
                    it.clients = None;
                    // Without an application no snapshot can be taken, so a new member catches up from the log.
                    it.replica.engine.set_snapshots_possible(false);
                    self.outputs.push_back(Output::CloseGroup { group, reason: None });
                    self.groups.served.remove(&group);
                    self.dismiss_clients(group, Problem::Elsewhere, STOPPED);
                }
                Request::ApplicationAnswers(answers) => {
                    self.watch_clients(group, routes, |clients, context| clients.take_answers(context, answers));
                }
                request => it.replica.request(request, &mut self.outputs)?,
            }
        }
        Ok(())
    }

    /// [`Self::hand_out`] for another group. `queued` bytes wait for its application, and `of_all` bytes for the
    /// applications of all groups but the first one. The bytes handed out are added to `of_all`.
    ///
    /// These applications share a budget as large as that of the first group. Once it is used up, each application gets
    /// a small batch whenever it has applied all that it was handed. So an application that is slow, or hangs, holds up
    /// no other group.
    ///
    /// Returns false if entries may have been kept back. Then the application must wake the node with
    /// [`Self::handle_group_requests`] once it has applied all that it was handed.
    ///
    /// # Errors
    /// The log cannot be read.
    pub fn hand_out_of_group(&mut self, group: GroupId, queued: usize, of_all: &mut usize) -> Result<bool, Fault> {
        let Some(it) = self.groups.replicas.get_mut(&group) else { return Ok(true) };
        let Application::Open(_) = it.application else { return Ok(true) };
        let Room { most, batch } = it.replica.room(&self.settings.tuning);
        let room = match *of_all < most {
            true => Room { most: (most / QUEUE_DIVISOR).max(1), batch: batch.min(most / QUEUE_DIVISOR) },
            false => Room { most: 1, batch: batch.min(SMALL_BATCH_BYTES) },
        };
        let waiting = it.replica.hand_out(queued, room, &mut self.outputs)?;
        *of_all += waiting - queued;
        if it.replica.has_more {
            self.groups.due.insert(group);
        }
        Ok(waiting < room.most)
    }
}
