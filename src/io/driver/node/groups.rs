//! The ports of all groups except the *first group*, which is the cluster's own log. A *port* has the queues between
//! the driver and a group's application (its state machine and callers). All groups share the driver's thread and its
//! wake-ups.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use super::status::GroupStatusVersion;
use super::{Driver, Stop};
use crate::engine::{GroupId, FIRST_GROUP};
use crate::port::{Completion, Fatal, InboxBatch, Port};

/// The ports of the groups that an application uses.
#[derive(Default)]
pub(super) struct GroupPorts {
    ports: BTreeMap<GroupId, GroupPort>,
    /// The groups with messages for their applications.
    to_push: Vec<GroupId>,
}

pub(super) struct GroupPort {
    pub port: Port,
    pub status_version: Cell<Option<GroupStatusVersion>>,
    /// Messages to the application, which gets them at the end of the round (one iteration of the driver's loop).
    completions: Vec<Completion>,
}

impl GroupPorts {
    fn deliver(&mut self, group: GroupId, completion: Completion) {
        if let Some(port) = self.ports.get_mut(&group) {
            if port.completions.is_empty() {
                self.to_push.push(group);
            }
            port.completions.push(completion);
        }
    }

    /// Sends the round's completions to the applications.
    pub fn push(&mut self) {
        for group in self.to_push.drain(..) {
            if let Some(GroupPort { port, completions, .. }) = self.ports.get_mut(&group) {
                // The buffer is freed, not reused, because thousands of groups may be idle.
                port.completions.push(&mut std::mem::take(completions));
            }
        }
    }

    /// Whether an application on this node uses the group.
    pub fn has_application(&self, group: GroupId) -> bool {
        self.ports.contains_key(&group)
    }

    /// Closes a group's port, and sends `Completion::Stopped` to its application.
    pub fn close(&mut self, group: GroupId, reason: Option<String>) {
        if let Some(port) = self.ports.remove(&group) {
            port.stop(reason.map(Fatal::new));
        }
    }

    /// Closes the ports of all groups, because the node has ended.
    pub fn close_all(&mut self, fatal: Option<&Fatal>) {
        for (_, port) in std::mem::take(&mut self.ports) {
            port.stop(fatal.cloned());
        }
    }
}

impl GroupPort {
    fn stop(mut self, fatal: Option<Fatal>) {
        self.completions.push(Completion::Stopped { fatal });
        self.port.completions.push(&mut self.completions);
    }
}

impl Driver {
    /// The port of a group's application.
    pub(super) fn port_of(&self, group: GroupId) -> Option<&Port> {
        match group {
            FIRST_GROUP => Some(&self.first.port),
            _ => self.groups.ports.get(&group).map(|it| &it.port),
        }
    }

    /// Queues a completion, which the group's application gets at the end of the round.
    pub(super) fn deliver(&mut self, group: GroupId, completion: Completion) {
        match group {
            FIRST_GROUP => self.first.completions.push(completion),
            _ => self.groups.deliver(group, completion),
        }
    }

    /// Adds the port of an application that begins to use a group. If the node refuses the group, stops that port
    /// instead.
    pub(super) fn open_group(&mut self, group: GroupId, port: Port, takes_snapshots: bool) {
        let (cursor, results) = (port.cursor.clone(), port.results.clone());
        let port = GroupPort { port, status_version: Cell::default(), completions: Vec::new() };
        match self.node.open_group(group, cursor, results, takes_snapshots) {
            Ok(()) => {
                self.groups.close(group, Some("its copy has moved: open it again".to_owned()));
                self.groups.ports.insert(group, port);
            }
            Err(reason) => port.stop(Some(Fatal::new(reason))),
        }
    }

    /// Passes the proposals and requests in the inboxes of the `woken` groups to the node.
    pub(super) fn take_group_inboxes(&mut self, woken: BTreeSet<GroupId>) -> Result<(), Stop> {
        for group in woken {
            let Some(GroupPort { port, .. }) = self.groups.ports.get(&group) else { continue };
            let mut inbox = InboxBatch::default();
            port.inbox.take(&mut inbox);
            self.node.handle_group_requests(group, inbox.proposals, inbox.requests, &self.network)?;
        }
        Ok(())
    }

    /// Sets when the application of a group must wake this thread, and updates the group's status. `has_withheld` says
    /// that the driver holds entries back until the application has applied the earlier ones.
    pub(super) fn update_group_port(&self, group: GroupId, has_withheld: bool) {
        let Some(port) = self.groups.ports.get(&group) else { return };
        let has_reached = port.port.cursor.set_awaited(self.node.next_awaited_index(group));
        let has_applied_all = port.port.completions.set_withheld(has_withheld);
        if has_reached || has_applied_all {
            self.first.port.woken_groups.lock().insert(group);
            self.wake.notify_one();
        }
        self.update_group_status(group, port);
    }
}
