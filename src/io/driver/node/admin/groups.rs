//! Answers admin requests about Raft groups other than the cluster's own, which is called the first group.

use super::{Caller, Driver};
use crate::engine::{GroupId, FIRST_GROUP};
use crate::messages::admin::groups::{Filter, GroupList, GroupOperation, InGroup, ListGroups};
use crate::messages::admin::{Answer, ListLocks, Problem, ProblemKind};
use crate::node::Replica;

impl Driver {
    pub(super) fn groups_for_operators(&self, ListGroups { after, kind, name }: ListGroups) -> GroupList {
        GroupList::new(self.node.groups_after(after, &Filter { kind, name }))
    }

    /// Carries out a request for one group.
    pub(super) fn handle_group_admin_request(&mut self, caller: Caller, request: InGroup, deadline_ns: u64) {
        let group = match self.find_group(&request) {
            Ok(group) => group,
            Err(problem) => return self.answer(caller, Err(problem)),
        };
        match request.ask {
            Some(GroupOperation::Locks(ListLocks { most, name })) => {
                let locks = self.node.group(group).map(|replica| replica.list_locks(most, &name));
                self.answer(caller, Ok(Answer::Locks(locks.unwrap_or_default())));
            }
            Some(GroupOperation::Release(release)) => self.release(caller, group, release, deadline_ns),
            Some(GroupOperation::TransferLeader(to)) => self.transfer(caller, group, to, deadline_ns),
            Some(GroupOperation::Snapshot(())) => self.take_snapshot(caller, group, deadline_ns),
            Some(GroupOperation::Repair(repair)) => self.repair(caller, group, repair, deadline_ns),
            None => self.answer(caller, Err(self.unsupported_request_problem())),
        }
    }

    /// Returns the id of a group of which this node has a replica.
    fn find_group(&self, InGroup { kind, name, .. }: &InGroup) -> Result<GroupId, Problem> {
        let me = self.id;
        let table = self.node.replica.engine.groups();
        let found = table.find(kind, name).and_then(|id| Some((id, table.get(id)?)));
        let Some((id, group)) = found else {
            let reason = format!("node {me} knows of no group {name:?} of {kind:?}: `aioraft groups` lists all");
            return Err(Problem::new(ProblemKind::Refused, reason));
        };
        if group.has_replica_on(me) && self.node.group(id).is_some() {
            return Ok(id);
        }
        let hosts = group.placement.as_ref().map_or(&group.founders, |placement| &placement.hosts);
        let leader = hosts.iter().copied().find(|host| *host != me).unwrap_or_default();
        let leader_address = self.node.address_of(leader, &self.network);
        let reason = format!("node {me} has no copy of group {name:?} of {kind:?}: ask node {leader}");
        Err(Problem { leader, leader_address, ..Problem::new(ProblemKind::NotLeader, reason) })
    }

    /// This node's replica of a group.
    pub(super) fn replica(&self, group: GroupId) -> Option<&Replica> {
        match group {
            FIRST_GROUP => Some(&self.node.replica),
            _ => self.node.group(group),
        }
    }

    /// The group's name in error messages, with a leading space; empty for the first group.
    pub(super) fn group_label(&self, group: GroupId) -> String {
        match self.node.replica.engine.groups().get(group) {
            Some(found) if group != FIRST_GROUP => format!(" group {:?} of {:?}", found.name, found.kind),
            _ => String::new(),
        }
    }
}
