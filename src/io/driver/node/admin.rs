//! Answers the requests of operators' tools, such as `aioraft transfer`. The driver (the node's main loop) makes the
//! same engine calls for a tool as for the application, but with separate tokens, which identify calls
//! ([`DRIVER_TOKEN`]).

mod backup;
mod groups;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::backup::Backups;
use super::Driver;
use crate::engine::clients::{self, CLIENT_BIT};
use crate::engine::command::{Command, CommandKind};
use crate::engine::coordination::{self, HeldClaim};
use crate::engine::formation::Identity;
use crate::engine::membership::{decode_changes, is_guarded, Change, Metadata};
use crate::engine::{level, membership, CallEnd, Failure, GroupId, NodeId, Reader, Token, FIRST_GROUP};
use crate::messages::admin::clients::{ClientConnection, ClientList, ListedClient};
use crate::messages::admin::{
    AdminOperation, AdminRequest, Answer, Changed, GroupPiece, Join, Joined, ListLocks, ListedPeer, Member, MemberList,
    Problem, ProblemKind, Release, Repair, Response, Status,
};
use crate::node::auto_changes::{running_member_named, NAME_KEY};
use crate::port::{Exclusion, PeerStatus, DRIVER_TOKEN};
use crate::system::clock;

/// Where an answer goes: a tool's connection, and its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Caller {
    connection: u64,
    /// The number of the request.
    number: u64,
}

/// Calls of tools that the engine is working on.
#[derive(Debug, Default)]
pub(super) struct AdminCalls {
    call_count: u64,
    callers: BTreeMap<Token, Caller>,
    /// Calls with which new nodes request to join.
    join_calls: BTreeSet<Token>,
    /// Calls whose only change is the removal of this node.
    self_removal_calls: BTreeSet<Token>,
    backups: Backups,
}

impl AdminCalls {
    fn begin(&mut self, caller: Caller) -> Token {
        self.call_count += 1;
        let token = DRIVER_TOKEN | self.call_count;
        self.callers.insert(token, caller);
        token
    }

    fn end(&mut self, token: Token) -> Option<Caller> {
        self.join_calls.remove(&token);
        self.self_removal_calls.remove(&token);
        self.backups.end(token);
        self.callers.remove(&token)
    }

    /// Forgets the calls of a tool that has disconnected. The engine still carries them out.
    pub fn forget(&mut self, connection: u64) {
        self.callers.retain(|_, caller| caller.connection != connection);
        self.join_calls.retain(|token| self.callers.contains_key(token));
        self.self_removal_calls.retain(|token| self.callers.contains_key(token));
        self.backups.forget(connection, |token| !self.callers.contains_key(&token));
    }
}

impl Driver {
    /// Handles a request of a tool.
    pub(super) fn handle_admin_request(&mut self, connection: u64, request: AdminRequest) {
        let AdminRequest { number, timeout_ms, ask } = request;
        let caller = Caller { connection, number };
        if self.node.is_closing() {
            return self
                .answer(caller, Err(Problem::new(ProblemKind::Closed, "this node is closing: ask another one")));
        }
        let deadline_ns = clock::boottime_ns().saturating_add(timeout_ms.saturating_mul(1_000_000));
        let answer = match ask {
            Some(AdminOperation::Status(())) => Ok(Answer::Status(Box::new(self.status_for_operators()))),
            Some(AdminOperation::Members(())) => Ok(Answer::Members(self.members_for_operators())),
            Some(AdminOperation::Clients(())) => Ok(Answer::Clients(self.clients_for_operators())),
            Some(AdminOperation::Locks(ListLocks { most, name })) => {
                Ok(Answer::Locks(self.node.replica.list_locks(most, &name)))
            }
            Some(AdminOperation::Groups(query)) => Ok(Answer::Groups(self.groups_for_operators(query))),
            Some(AdminOperation::Snapshot(())) => return self.take_snapshot(caller, FIRST_GROUP, deadline_ns),
            Some(AdminOperation::Repair(repair)) => return self.repair(caller, FIRST_GROUP, repair, deadline_ns),
            Some(AdminOperation::Backup(is_stale)) => return self.back_up(caller, is_stale, deadline_ns),
            Some(AdminOperation::Piece(offset)) => {
                return self.read_backup(caller, &GroupPiece { group: FIRST_GROUP, offset })
            }
            Some(AdminOperation::GroupBackup(query)) => return self.back_up_group(caller, &query, deadline_ns),
            Some(AdminOperation::GroupPiece(query)) => return self.read_backup(caller, &query),
            Some(AdminOperation::TransferLeader(to)) => return self.transfer(caller, FIRST_GROUP, to, deadline_ns),
            Some(AdminOperation::Release(release)) => return self.release(caller, FIRST_GROUP, release, deadline_ns),
            Some(AdminOperation::InGroup(request)) => {
                return self.handle_group_admin_request(caller, request, deadline_ns)
            }
            Some(AdminOperation::Change(change)) => match self.check_changes(&change.encoded) {
                Ok(changes) => {
                    let is_guarded = is_guarded(&change.encoded);
                    tracing::info!(node = self.id, ?changes, is_guarded, "an operator changes the members");
                    let token = self.admin_calls.begin(caller);
                    if changes == [Change::Remove(self.id)] {
                        self.admin_calls.self_removal_calls.insert(token);
                    }
                    return self.node.change_members(token, &changes, is_guarded, deadline_ns, &self.network);
                }
                Err(problem) => Err(problem),
            },
            Some(AdminOperation::Join(join)) => match self.check_join(&join) {
                Ok(change) => {
                    tracing::info!(node = self.id, "{:?} at {} asks to join the cluster", join.name, join.address);
                    let token = self.admin_calls.begin(caller);
                    self.admin_calls.join_calls.insert(token);
                    return self.node.change_members(token, &[change], false, deadline_ns, &self.network);
                }
                Err(problem) => Err(problem),
            },
            None => Err(self.unsupported_request_problem()),
        };
        self.answer(caller, answer);
    }

    /// Decodes membership changes. Refuses those that an operator may not make in a running cluster.
    fn check_changes(&self, encoded: &[u8]) -> Result<Vec<Change>, Problem> {
        let changes = decode_changes(encoded).ok_or_else(|| self.unsupported_request_problem())?;
        let reason = changes.iter().find_map(|change| match change {
            // Only `aioraft recover` makes this change, in a data directory that no node has open.
            Change::Recover(_) => {
                Some("a running cluster cannot be recovered: stop this node, and call `aioraft recover`")
            }
            Change::Withdraw(_) | Change::PlacementVersion(_) => {
                Some("only nodes make this change, and only in groups other than the first one")
            }
            _ => None,
        });
        reason.map_or(Ok(changes), |reason| Err(Problem::new(ProblemKind::Refused, reason)))
    }

    fn take_snapshot(&mut self, caller: Caller, group: GroupId, deadline_ns: u64) {
        tracing::info!(node = self.id, group, "an operator asks for a snapshot");
        let token = self.admin_calls.begin(caller);
        if let Some(replica) = self.node.replica_of(group) {
            replica.engine.handle_snapshot_call(token, deadline_ns);
        }
    }

    /// Has `node` replace the state of a group's application by that of node `source`.
    fn repair(&mut self, caller: Caller, group: GroupId, Repair { node, source }: Repair, deadline_ns: u64) {
        let (me, too_old) = (self.id, self.node.replica.engine.members_below(level::EPOCHS));
        if let Some(id) = [source, node].into_iter().find(|id| too_old.contains(id)) {
            let reason = format!("node {id} runs a release of aioraft without repairs: upgrade it");
            return self.answer(caller, Err(Problem::new(ProblemKind::Refused, reason)));
        }
        tracing::warn!(node = me, group, peer = node, "an operator has node {node} take the state of node {source}");
        let token = self.admin_calls.begin(caller);
        self.node.repair(group, node, source, Reader { token, deadline_ns });
    }

    /// Transfers the leadership of a group to node `to`; 0 means the voter with the most entries.
    fn transfer(&mut self, caller: Caller, group: GroupId, to: NodeId, deadline_ns: u64) {
        if let Some(problem) = self.not_leader_problem(group) {
            return self.answer(caller, Err(problem));
        }
        tracing::info!(node = self.id, group, to, "an operator asks for another leader");
        let token = self.admin_calls.begin(caller);
        if let Some(replica) = self.node.replica_of(group) {
            replica.engine.handle_transfer(token, Some(to).filter(|to| *to != 0), deadline_ns);
        }
    }

    fn release(&mut self, caller: Caller, group: GroupId, release: Release, deadline_ns: u64) {
        let command = match self.release_command(group, &release) {
            Ok(command) => command,
            Err(problem) => return self.answer(caller, Err(problem)),
        };
        let Release { name: lock, token, .. } = release;
        tracing::warn!(node = self.id, group, lock, token, "an operator releases the lock {lock:?} by force");
        let call = self.admin_calls.begin(caller);
        if let Some(replica) = self.node.replica_of(group) {
            replica.engine.handle_proposal(call, command, deadline_ns);
        }
    }

    /// Returns the command that takes a lock from the holder with this fencing token. It is an ordinary command, so
    /// nodes of older versions can apply it too. If the holder is a node, that node must propose the release of its
    /// claim (its request for the lock). If the holder is a client, the command closes its session, which releases all
    /// its locks.
    ///
    /// Refuses if the lock has been held for less than its time to live. The holder detects a loss by watching its
    /// claim, and begins to watch only at its first renewal, after a third of the time to live. Before that it would
    /// miss the release, and go on working without the lock (rule L1).
    fn release_command(
        &self,
        group: GroupId,
        Release { name, token, with_others }: &Release,
    ) -> Result<Command, Problem> {
        let refused = |reason| Err(Problem::new(ProblemKind::Refused, reason));
        let Some(replica) = self.replica(group) else { return refused("the group was removed".into()) };
        let engine = &replica.engine;
        let held = engine
            .coordination()
            .list_held(usize::MAX, Some(name))
            .into_iter()
            .find(|held| held.holder.token == *token);
        let Some(HeldClaim { holder, since_ns, .. }) = held else {
            return refused(format!("{name:?} is not held with token {token} any more"));
        };
        let held_ns = engine.status().timestamp_ns.saturating_sub(since_ns);
        let ttl_ns = engine.coordination().ttl_ns(&holder);
        if held_ns < ttl_ns {
            let left = Duration::from_nanos(ttl_ns - held_ns).as_secs_f64();
            return refused(format!(
                "{name:?} was granted less than its ttl ago, and its holder cannot be warned in time: try again in \
                 {left:.1} s"
            ));
        }
        let (me, owner) = (self.id, holder.owner);
        if owner & CLIENT_BIT != 0 {
            let others = engine.coordination().claim_count(owner).saturating_sub(1);
            if others > 0 && !with_others {
                return refused(format!(
                    "the client that holds {name:?} holds or waits for {others} other locks, and would lose them too: \
                     add --with-others to confirm"
                ));
            }
            return Ok(Command::of(CommandKind::Client, &clients::SessionAction::Close { client: owner }.encode()));
        }
        if owner == me {
            return Ok(Command::of(
                CommandKind::Coordination,
                &coordination::CoordinationAction::Release { claim: holder.claim }.encode(),
            ));
        }
        let leader_address = self.node.address_of(owner, &self.network);
        let reason = format!("node {owner} holds {name:?}, and only that node can release it: ask at {leader_address}");
        Err(Problem { leader: owner, leader_address, ..Problem::new(ProblemKind::NotLeader, reason) })
    }

    fn unsupported_request_problem(&self) -> Problem {
        let (me, version) = (self.id, env!("CARGO_PKG_VERSION"));
        let reason = format!("node {me} runs aioraft {version}, which does not know this request: upgrade it");
        Problem::new(ProblemKind::Unsupported, reason)
    }

    /// Returns the change that adds a new node. Refuses the name of a running member. If a stopped member has that
    /// name, the new node replaces that member when it becomes a voter.
    fn check_join(&self, join: &Join) -> Result<Change, Problem> {
        let members = self.node.members.borrow();
        if !members.formation.is_formed() {
            return Err(Problem::new(ProblemKind::Forming, self.node.why_not_formed(&self.network)));
        }
        let identity = <[u8; 16]>::try_from(join.identity.as_slice()).map_or(0, Identity::from_be_bytes);
        if identity == 0 || join.name.is_empty() || join.address.is_empty() {
            let reason = "a joining node must send its name, its address and the identity of its data directory";
            return Err(Problem::new(ProblemKind::Refused, reason));
        }
        let is_running = |id| id == self.id || self.network.is_connected(id);
        if let Some(id) = running_member_named(&join.name, identity, members.formation.membership(), is_running) {
            let reason = format!(
                "node {id} runs under the name {:?}: stop it first, or give the new node another name",
                join.name
            );
            return Err(Problem::new(ProblemKind::Refused, reason));
        }
        let mut metadata: Metadata = join.metadata.clone();
        metadata.insert(NAME_KEY.into(), join.name.clone());
        let address = join.address.clone();
        let member = membership::Member { identity, address, metadata, auto_promote: true, ..Default::default() };
        Ok(Change::AddLearner { id: 0, member })
    }

    fn join_answer(&self, id: NodeId) -> Joined {
        let members = self.node.replica.engine.membership().members.keys().filter(|member| **member != id);
        let addresses = members.map(|id| (*id, self.address_of(*id))).filter(|(_, address)| !address.is_empty());
        Joined { id, members: addresses.collect() }
    }

    /// Returns an error that names the leader of a group, for a request that only the leader can carry out; `None` if
    /// this node leads it.
    fn not_leader_problem(&self, group: GroupId) -> Option<Problem> {
        let (me, what) = (self.id, self.group_label(group));
        match self.replica(group).and_then(|replica| replica.engine.leader().0) {
            Some(leader) if leader == me => None,
            Some(leader) => {
                let address = self.network.address_of(leader).unwrap_or_default();
                let reason = format!("node {me} does not lead{what}: ask node {leader} at {address}, which does");
                Some(Problem { leader, leader_address: address, ..Problem::new(ProblemKind::NotLeader, reason) })
            }
            None => {
                let trouble =
                    self.node.obstacle(&self.network).map(|trouble| format!(" ({trouble})")).unwrap_or_default();
                let of = if what.is_empty() { "" } else { " of" };
                let reason = format!("node {me} knows of no leader{of}{what}{trouble}: wait for one, and ask it");
                Some(Problem::new(ProblemKind::NotLeader, reason))
            }
        }
    }

    /// Answers a tool whose call has ended.
    pub(super) fn answer_tool(&mut self, token: Token, end: CallEnd) {
        // Mark the status as outdated, because the tool's next step may depend on it.
        self.reported.is_stale = true;
        let answer = match end {
            CallEnd::Barrier(index) => return self.back_up_after_read(token, index),
            CallEnd::Answered { index, .. } if self.admin_calls.backups.has(token) => {
                return self.back_up_from(token, index)
            }
            CallEnd::Snapshot(index) => match self.admin_calls.backups.end(token) {
                Some(group) => {
                    if let Some(caller) = self.admin_calls.end(token) {
                        self.send_backup(caller, group, index);
                    }
                    return;
                }
                None => Ok(Answer::Snapshot(index)),
            },
            CallEnd::Transferred(leader) => Ok(Answer::LeaderTransferred(leader)),
            CallEnd::Changed { index, ids } => match ids.first() {
                Some(id) if self.admin_calls.join_calls.contains(&token) => Ok(Answer::Joined(self.join_answer(*id))),
                _ => Ok(Answer::Changed(Changed { index, ids })),
            },
            CallEnd::Answered { .. } => Ok(Answer::Released(())),
            CallEnd::Failed(failure) => Err(failure_to_problem(failure)),
        };
        // There is no caller if the tool has disconnected.
        if let Some(caller) = self.admin_calls.end(token) {
            self.answer(caller, answer);
        }
    }

    /// Answers all tools, because this node no longer belongs to the cluster and may never see the results of their
    /// calls. A call that asked only for the removal of this node has succeeded, even if this node has learned of its
    /// removal from a peer and has not applied the change.
    pub(super) fn answer_all_tools(&mut self, ended: Exclusion) {
        for (token, caller) in std::mem::take(&mut self.admin_calls.callers) {
            let is_done = ended == Exclusion::Removed && self.admin_calls.self_removal_calls.contains(&token);
            let answer = match is_done {
                true => Ok(Answer::Changed(Changed {
                    index: self.node.replica.engine.membership().version,
                    ids: vec![self.id],
                })),
                false => Err(Problem::new(
                    ProblemKind::Unknown,
                    format!("{ended}; check on another node whether the request took effect"),
                )),
            };
            self.answer(caller, answer);
        }
    }

    fn answer(&self, caller: Caller, answer: Result<Answer, Problem>) {
        let Caller { connection, number } = caller;
        let answer = Some(answer.unwrap_or_else(Answer::Problem));
        self.network.answer(connection, &Response { number, answer });
    }

    pub(super) fn status_for_operators(&mut self) -> Status {
        self.publish_status();
        let status = self.port.status.lock().clone();
        let troubles = [self.node.obstacle(&self.network), status.out_of_reach, status.certificates_trouble];
        let trouble = troubles.into_iter().flatten().collect::<Vec<_>>();
        Status {
            cluster: self.options.cluster.clone(),
            id: status.id,
            address: self.node.own_address(&self.network),
            version: env!("CARGO_PKG_VERSION").into(),
            role: status.role.into(),
            term: status.term,
            leader: status.leader.unwrap_or_default(),
            trouble: (!trouble.is_empty()).then(|| trouble.join("; ")),
            commit: status.commit,
            applied: status.applied,
            application_applied: self.port.cursor.applied(),
            first_index: status.first_index,
            last_index: status.last_index,
            snapshot_index: status.snapshot_index,
            snapshot_bytes: status.snapshot_bytes,
            timestamp_ns: status.timestamp_ns,
            boot: status.boot,
            pending_proposals: status.pending_proposals,
            peers: status.peers.into_iter().map(listed_peer).collect(),
            lists_locks: true,
            difference: status.difference,
            memory: status.memory,
            memory_trouble: status.memory_trouble,
            groups: status.groups,
            ..Status::default().with_engine_counters(status.engine_counters).with_log_counters(status.log_counters)
        }
    }

    /// The status that the clients of a group get.
    pub(super) fn status_for_clients(&mut self, group: GroupId) -> Status {
        let status = self.status_for_operators();
        let Some(replica) = self.node.group(group).filter(|_| group != FIRST_GROUP) else { return status };
        let engine = replica.engine.status();
        Status {
            role: engine.role.into(),
            term: engine.term,
            leader: engine.leader.unwrap_or_default(),
            commit: engine.commit,
            applied: engine.applied,
            application_applied: self.ports.get(group).map_or(0, |port| port.cursor.applied()),
            first_index: engine.first_index,
            last_index: engine.last_index,
            snapshot_index: engine.snapshot_index,
            snapshot_bytes: engine.snapshot_bytes,
            timestamp_ns: engine.timestamp_ns,
            ..status.with_engine_counters(engine.counters)
        }
    }

    fn clients_for_operators(&self) -> ClientList {
        let ns = |ago: Duration| u64::try_from(ago.as_nanos()).unwrap_or(u64::MAX);
        let connections = self.node.connected_clients().map(|(connection, session, connected, idle)| {
            let address = self.network.client_address(connection);
            (session, ClientConnection { address, connected_ns: ns(connected), idle_ns: ns(idle) })
        });
        let (mut connections, now_ns) =
            (connections.collect::<BTreeMap<_, _>>(), self.node.replica.engine.status().timestamp_ns);
        let sessions = self.node.replica.engine.clients().renewal_times().map(|(session, renewed_ns)| ListedClient {
            session,
            silent_ns: now_ns.saturating_sub(renewed_ns),
            connection: connections.remove(&session),
        });
        ClientList::new(sessions.collect())
    }

    fn members_for_operators(&self) -> MemberList {
        let conf = self.node.replica.engine.conf_state();
        let member = |(id, member): (&NodeId, &membership::Member)| Member {
            id: *id,
            address: self.address_of(*id),
            votes: conf.voters.contains(id) || conf.voters_outgoing.contains(id),
            identity: if member.identity == 0 { Vec::new() } else { member.identity.to_be_bytes().to_vec() },
            metadata: member.metadata.clone(),
            connected: *id == self.id || self.network.is_connected(*id),
        };
        let membership = self.node.replica.engine.membership();
        MemberList {
            leader: self.node.replica.engine.leader().0.unwrap_or_default(),
            members: membership.members.iter().map(member).collect(),
            incarnation: membership.incarnation,
        }
    }
}

fn listed_peer(status: PeerStatus) -> ListedPeer {
    let PeerStatus { id, address, connected, trouble, matched, state, .. } = status;
    ListedPeer { id, address, connected, trouble, matched, state: state.map(str::to_owned) }
}

/// Returns the error that a tool gets for a failed call.
fn failure_to_problem(failure: Failure) -> Problem {
    let (kind, reason) = match failure {
        Failure::TimedOutUnsent { reason } => (ProblemKind::TimedOut, format!("it was not done in time: {reason}")),
        Failure::TimedOut => {
            let reason =
                "the deadline passed, but the request may take effect, now or later: check its outcome before you \
                 retry";
            (ProblemKind::Unknown, reason.into())
        }
        Failure::ChangeTimedOut { reason } => {
            let reason = format!("the deadline passed ({reason}), but the change may still take effect: repeat it");
            (ProblemKind::Unknown, reason)
        }
        Failure::Unknown { reason } => (ProblemKind::Unknown, reason),
        Failure::Refused { reason }
        | Failure::TooLong { reason }
        | Failure::Snapshot { reason }
        | Failure::Transfer { reason } => (ProblemKind::Refused, reason),
        Failure::AppliedWithoutResult { index } => {
            let reason = format!("it was done at or before index {index}, but its result is lost: check the state");
            (ProblemKind::Unknown, reason)
        }
        Failure::ClosedUnsent => {
            (ProblemKind::Closed, "the node closed before the request ran: ask another one".into())
        }
        Failure::Closed => {
            (ProblemKind::Unknown, "the node closed during the request: check its outcome before you retry".into())
        }
    };
    Problem::new(kind, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_of_a_disconnected_tool_are_forgotten_and_all_tokens_have_the_driver_bit() {
        let mut calls = AdminCalls::default();
        let caller = |connection| Caller { connection, number: 1 };
        let (one, two) = (calls.begin(caller(1)), calls.begin(caller(2)));
        assert!(one & two & DRIVER_TOKEN != 0 && one != two);
        calls.forget(1);
        assert_eq!(calls.end(one), None);
        assert_eq!(calls.end(two), Some(caller(2)));
        assert_eq!(calls.end(two), None, "a call is answered once");
    }
}
