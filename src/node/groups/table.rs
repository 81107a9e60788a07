//! Adds and removes this node's replicas when the table of groups changes.

use super::{Application, GroupReplica, Load, SPREAD_EVERY};
use crate::engine::group_table::{Group, Presence};
use crate::engine::{Fault, GroupId};
use crate::node::group_clients::REMOVED;
use crate::node::{Node, Output, Routes, Task};
use crate::port::Completion;
use crate::transport::admin::groups::GroupCounts;
use crate::transport::client::messages::Problem;

impl Node {
    /// Adapts this node's replicas after these groups changed in the table.
    ///
    /// # Errors
    /// The log of a group cannot be continued.
    pub(in crate::node) fn update_groups(&mut self, changed: &[GroupId], routes: &dyn Routes) -> Result<(), Fault> {
        let is_replaying = self.replica.engine.is_replaying();
        for group in changed {
            let Some(info) = self.replica.engine.groups().get(*group).cloned() else {
                self.remove_group(*group);
                continue;
            };
            let (presence, is_here) = (info.presence(self.id), info.is_on(self.id));
            let before = self.groups.replicas.get_mut(group).map(|it| std::mem::replace(&mut it.presence, presence));
            match before {
                // Create no log during the replay: a later entry may remove the group, and the node may have deleted
                // the group's log for that reason (rule G5).
                None if is_here && is_replaying && !self.groups.store.stored.contains_key(group) => continue,
                None if is_here => self.add_group(*group, &info, routes)?,
                Some(Presence::Host | Presence::Leaving) if !is_here => self.leave_group(*group),
                _ => {}
            }
            // Its leader may have to adapt its members.
            self.groups.wake(*group);
            if before != Some(presence) {
                let (Group { kind, name, .. }, is_leaving) = (info, presence == Presence::Leaving);
                self.deliver(Completion::GroupAdded { group: *group, kind, name, is_here, is_leaving });
            }
        }
        // A group's id is the index of the entry that created it. So if this node has applied that entry, and the group
        // is not in the table, it was removed while the node was down.
        let (applied, table) = (self.replica.engine.applied(), self.replica.engine.groups());
        let known = self.groups.store.stored.keys().copied();
        let gone = known.filter(|group| *group <= applied && table.get(*group).is_none()).collect::<Vec<_>>();
        gone.into_iter().for_each(|group| self.remove_group(group));
        Ok(())
    }

    fn add_group(&mut self, id: GroupId, group: &Group, routes: &dyn Routes) -> Result<(), Fault> {
        let (mut replica, first_write) = self.groups.store.open(id, group, self.groups.shares)?;
        if let Some(persist) = first_write {
            self.put(Output::Write(Task::Ready(id, persist)));
        }
        routes.all_connected().into_iter().for_each(|peer| replica.engine.handle_route(peer));
        let added = GroupReplica {
            load: Load::new(replica.engine.status().commit),
            replica,
            application: Application::Missing,
            wakes_ns: u64::MAX,
            own: 0,
            spreads_at: self.now.up + SPREAD_EVERY,
            clients: None,
            presence: group.presence(self.id),
            counted: GroupCounts::default(),
        };
        self.groups.replicas.insert(id, Box::new(added));
        self.groups.share_memory();
        self.groups.due.insert(id);
        self.groups.awake.insert(id);
        self.members.borrow_mut().groups.insert(id);
        let Group { kind, name, .. } = group;
        tracing::debug!(node = self.id, group = id, kind, name, "node {} has a replica of {kind} {name:?}", self.id);
        Ok(())
    }

    /// The replica of a group has moved to another member.
    fn leave_group(&mut self, group: GroupId) {
        let Some(it) = self.groups.replicas.get_mut(&group) else { return };
        it.clients = None;
        if let Application::Open(_) = it.application {
            it.application = Application::Closed;
            it.leave(&mut self.outputs);
            let reason = "its copy has moved to another node: open it again".to_owned();
            self.put(Output::CloseGroup { group, reason: Some(reason) });
        }
        self.groups.served.remove(&group);
        self.dismiss_clients(group, Problem::Elsewhere, "the group has moved to other nodes");
    }

    fn remove_group(&mut self, group: GroupId) {
        self.members.borrow_mut().groups.remove(&group);
        let stored = self.groups.store.stored.remove(&group);
        let mut is_here = stored.is_some();
        let mut snapshots = stored.and_then(|it| it.snapshot).map(|(name, _)| name).into_iter().collect::<Vec<_>>();
        if let Some(mut it) = self.groups.replicas.remove(&group) {
            is_here = true;
            self.groups.replace_counted(&it.counted, &GroupCounts::default());
            snapshots = it.replica.engine.snapshots_in_use();
            self.groups.alarms.remove(&(it.wakes_ns, group));
            self.groups.due.remove(&group);
            self.groups.awake.remove(&group);
            self.groups.served.remove(&group);
            self.groups.share_memory();
            it.refuse_tools(&mut self.outputs);
            self.put(Output::CloseGroup { group, reason: Some(REMOVED.to_owned()) });
            self.dismiss_clients(group, Problem::Refused, REMOVED);
        }
        self.deliver(Completion::GroupRemoved { group });
        if is_here {
            self.groups.removing.insert(group, snapshots);
            self.put(Output::Write(Task::RemoveGroup(group)));
        }
    }
}
