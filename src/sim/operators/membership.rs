//! The simulated operator, who changes the members. The operator adds machines with empty disks, and promotes, demotes
//! and removes members. A request goes to any node, and concerns one member or several. The operator chooses from the
//! members that the called node knows, which may be out of date. A request is that of a tool, or of the
//! node's application. A machine that joins by name always sends its own request, as a tool does.
//!
//! An *identity* is the random number of a data directory. In a change, the identity 0 gives none, and the id 0 lets
//! the cluster choose one.
//!
//! A machine is *written off* if its node is no longer expected to take part, for example because its disk was wiped,
//! rolled back or cloned.

use std::collections::{BTreeMap, BTreeSet};

use super::admin_tools::ToolPurpose;
use crate::app_channel::Request;
use crate::checkers::event::{ChangeOutcome, MachineEvent};
use crate::driver::options::JoinOptions;
use crate::engine::{BOOTSTRAP, NodeId, Token};
use crate::faults::membership::has_quorum;
use crate::messages::admin::{AdminOperation, Join, MemberChanges};
use crate::node::membership::auto_changes::NAME_KEY;
use crate::plan::{FAULTS_END_AT, JoinId, PlannedChange, Target};
use crate::state::membership::{Change, Identity, Member, Membership, Metadata, encode_changes};
use crate::world::clock::{MS, SECOND, Time};
use crate::world::machine::{Process, StorageImage, name};
use crate::world::network::MachineId;
use crate::world::{ScheduledEvent, World};

/// The token of the operator's first call. Clients' calls and leadership transfers have lower tokens.
pub const FIRST_TOKEN: Token = 1 << 49;

/// The distance between the ids that the operator chooses. The ids that the cluster chooses lie between them.
const ID_STEP: NodeId = 1000;

/// A request that will be repeated.
#[derive(Clone, Debug)]
pub(crate) struct ChangeRetry {
    /// The machine through which it is retried.
    at: MachineId,
    request: ChangeRequest,
    timeout: Option<Time>,
}

/// A request of the operator.
#[derive(Clone, Debug)]
struct ChangeRequest {
    changes: Vec<Change>,
    /// The machine that is started when the cluster has chosen an id for it.
    joins: Option<JoiningMachine>,
    /// Whether the cluster must refuse the request.
    is_impossible: bool,
}

impl ChangeRequest {
    /// Whether a machine joins by name.
    fn is_by_name(&self) -> bool {
        self.joins.as_ref().is_some_and(|joins| joins.by_name.is_some())
    }
}

/// A machine that joins.
#[derive(Clone, Debug)]
struct JoiningMachine {
    machine: MachineId,
    /// The name and the new data directory, if it joins by name.
    by_name: Option<JoinOptions>,
}

struct OperatorCall {
    machine: MachineId,
    retry: Option<ChangeRetry>,
    joins: Option<JoiningMachine>,
}

/// The state of the operator.
#[derive(Default)]
pub(crate) struct Operator {
    pending: BTreeMap<Token, OperatorCall>,
    calls: Token,
    ids: NodeId,
    has_moved: bool,
    /// The identities of the data directories that were created for machines that joined by name.
    created_identities: BTreeSet<Identity>,
}

impl Operator {
    /// How many calls are pending on this machine.
    pub fn open_calls(&self, machine: MachineId) -> usize {
        self.pending.values().filter(|call| call.machine == machine).count()
    }

    fn new_id(&mut self) -> NodeId {
        self.ids += 1;
        self.ids * ID_STEP
    }
}

/// The members as the called node knows them.
struct KnownMembers {
    membership: Membership,
    voters: Vec<NodeId>,
    learners: Vec<NodeId>,
}

impl World {
    /// The process on a machine, if its application can ask for a membership change: it runs, and its node is part of
    /// the cluster.
    fn calling_process(&self, machine: MachineId) -> Option<&Process> {
        let machine_state = &self.machines[machine];
        if !self.may_call(machine) || machine_state.is_written_off {
            return None;
        }
        machine_state.process.as_deref().filter(|process| process.is_formed())
    }

    /// The operator asks for a membership change.
    pub(crate) fn request_change(&mut self, at: Target, planned: PlannedChange, timeout: Option<Time>, twice: bool) {
        let machine = self.resolve(at);
        let Some(process) = self.calling_process(machine) else { return };
        let conf = process.node.main_log().engine.conf_state();
        let membership = process.node.main_log().engine.membership().clone();
        let learners = membership.members.keys().copied().filter(|id| !conf.voters.contains(id)).collect();
        let view = KnownMembers { membership, voters: conf.voters, learners };
        let Some(request) = self.choose_request(&view, planned) else { return };
        if !request.is_impossible && !self.keeps_quorum_after(&request.changes) {
            return;
        }
        // The promotion of a learner that never catches up would not end without a deadline.
        let promotes = request.changes.iter().any(|change| matches!(change, Change::Promote(_)));
        let timeout = if promotes || request.is_impossible { timeout.or(Some(3 * SECOND)) } else { timeout };
        if twice {
            // The answer was lost or is late: the operator retries the request, through the same node or another one.
            let retry = self.retry_on_any_machine(&request, timeout);
            let later = self.now + self.rng.u64(1..3000) * MS;
            self.schedule(later, ScheduledEvent::RetryChange(Box::new(retry)));
        }
        // A machine that joins by name retries its request until it is a member, or until the node that it asks is
        // down.
        let retries = request.is_by_name() || !request.is_impossible && self.rng.bool();
        let retry = retries.then(|| self.retry_on_any_machine(&request, timeout));
        self.call_for_change(machine, request, timeout, retry);
    }

    /// The same request, to be retried through any machine.
    fn retry_on_any_machine(&mut self, request: &ChangeRequest, timeout: Option<Time>) -> ChangeRetry {
        ChangeRetry { at: self.rng.usize(0..self.plan.machines()), request: request.clone(), timeout }
    }

    /// The operator retries a request.
    pub(crate) fn retry_change(&mut self, retry: ChangeRetry) {
        let ChangeRetry { at, request, timeout } = retry;
        if self.now < FAULTS_END_AT
            && self.calling_process(at).is_some()
            && (request.is_impossible || self.keeps_quorum_after(&request.changes))
        {
            let retry = request.is_by_name().then(|| self.retry_on_any_machine(&request, timeout));
            self.call_for_change(at, request, timeout, retry);
        }
    }

    /// Sends a request to the node on `machine`, as a tool or as its application. `retry` is scheduled if the call
    /// fails.
    fn call_for_change(
        &mut self,
        machine: MachineId,
        request: ChangeRequest,
        timeout: Option<Time>,
        retry: Option<ChangeRetry>,
    ) {
        let Some(process) = self.calling_process(machine) else { return };
        let members = process.node.main_log().engine.membership().members.keys().copied().collect::<Vec<_>>();
        let token = FIRST_TOKEN + self.callers.operator.calls;
        self.callers.operator.calls += 1;
        let (deadline_ns, deadline) = self.deadline(machine, timeout);
        let is_by_name = request.is_by_name();
        let ChangeRequest { mut changes, joins, .. } = request;
        // Most calls store their number in the metadata of a member, so that the checkers find them in the log.
        if self.rng.u32(0..4) > 0 {
            self.tag_with_call(&mut changes, &members, token);
        }
        for change in &mut changes {
            // A new learner gets placeholder metadata if the call did not store its number there. Otherwise a member
            // that is added again would keep its metadata, with the number of an earlier call.
            match change {
                Change::AddLearner { id: 1.., member } if member.metadata.is_empty() => {
                    member.metadata.insert("call".to_owned(), "unknown".to_owned());
                }
                _ => {}
            }
        }
        self.trace.note(self.now, &[23, token, machine as u64], || {
            format!("the operator on machine {machine}: call {token}, {changes:?}, until {deadline:?}")
        });
        self.callers.operator.pending.insert(token, OperatorCall { machine, retry, joins });
        let ask = match changes.as_slice() {
            [Change::AddLearner { member, .. }] if is_by_name => AdminOperation::Join(join_request(member)),
            _ if self.plan.uses_tools => {
                AdminOperation::Change(MemberChanges { encoded: encode_changes(&changes, false) })
            }
            _ => {
                self.report(machine, &MachineEvent::ChangeCalled { call: token, deadline, changes: &changes });
                return self.send_request(machine, Request::Change { token, changes, is_guarded: false, deadline_ns });
            }
        };
        self.send_tool_request(machine, token, ask, timeout, ToolPurpose::Change(changes));
        self.wake_soon(machine);
    }

    /// Stores `token` in the metadata of a member: of the new learner, or else of a member that the changes do not
    /// concern, if there is one.
    fn tag_with_call(&mut self, changes: &mut Vec<Change>, members: &[NodeId], token: Token) {
        let metadata = Metadata::from([("call".to_owned(), token.to_string())]);
        if let [Change::AddLearner { member, .. }] = changes.as_mut_slice() {
            member.metadata.extend(metadata);
            return;
        }
        let is_touched = |id: &NodeId| changes.iter().any(|change| member_of(change) == *id);
        let others = members.iter().copied().filter(|id| !is_touched(id)).collect::<Vec<_>>();
        if let Some(id) = self.pick_one(&others) {
            changes.push(Change::Update { id, identity: 0, address: String::new(), metadata: Some(metadata) });
        }
    }

    /// A call for a membership change ends.
    pub(crate) fn end_change(&mut self, token: Token, how: &ChangeOutcome) {
        let Some(OperatorCall { machine: called_machine, retry, joins }) = self.callers.operator.pending.remove(&token)
        else {
            // The autoscaler's hand-overs end like membership changes, but are not calls of the operator.
            return self.close_after_hand_over(token);
        };
        self.trace.note(self.now, &[24, token], || format!("call {token} ends: {how:?}"));
        self.report(called_machine, &MachineEvent::ChangeCallEnded { call: token, how });
        let ids = match how {
            ChangeOutcome::Done { ids, .. } => ids.as_slice(),
            ChangeOutcome::Joined { id } => std::slice::from_ref(id),
            ChangeOutcome::SelfRemoved => return,
            _ => return self.schedule_retry(retry),
        };
        self.figures.changes += 1;
        self.readmit_empty_nodes(ids);
        if let Some(JoiningMachine { machine, by_name }) = joins {
            // A data directory is created only once. If it was lost, the answer to a repeated request must not
            // create another one with the same identity.
            let identity = by_name.as_ref().and_then(|by_name| by_name.identity);
            let is_created =
                identity.is_some_and(|identity| self.callers.operator.created_identities.contains(&identity));
            // A machine that answers a repeated request for itself has joined already. It only looks free, because its
            // process is taken out while it runs a round.
            let has_joined = called_machine == machine;
            if self.is_free(machine) && !is_created && !has_joined && self.now < FAULTS_END_AT {
                self.callers.operator.created_identities.extend(identity);
                self.start_joining_node(machine, ids[0], by_name, Some(called_machine));
            }
        }
    }

    /// A process has ended before it read a tool's request for a membership change.
    pub(super) fn drop_change(&mut self, token: Token) {
        let retry = self.callers.operator.pending.remove(&token).and_then(|call| call.retry);
        self.schedule_retry(retry);
    }

    /// Counts these new members as healthy again if a recovery (`aioraft recover`) had excluded them and their logs are
    /// empty.
    fn readmit_empty_nodes(&mut self, ids: &[NodeId]) {
        for machine in 0..self.machines.len() {
            let machine_state = &self.machines[machine];
            let process = machine_state.process.as_ref().filter(|process| ids.contains(&process.id));
            let has_empty_log =
                process.is_some_and(|process| process.node.main_log().engine.status().last_index == BOOTSTRAP.0);
            if machine_state.has_old_disk
                && machine_state.is_written_off
                && has_empty_log
                && self.checkers.readmit(machine)
            {
                let machine_state = &mut self.machines[machine];
                (machine_state.has_old_disk, machine_state.is_written_off) = (false, false);
            }
        }
    }

    fn schedule_retry(&mut self, retry: Option<ChangeRetry>) {
        if let Some(retry) = retry {
            let later = self.now + self.rng.u64(1..2000) * MS;
            self.schedule(later, ScheduledEvent::RetryChange(Box::new(retry)));
        }
    }

    /// A process has ended, and its pending calls with it.
    pub(crate) fn lose_changes(&mut self, machine: MachineId) {
        let lost =
            self.callers.operator.pending.iter().filter(|(_, call)| call.machine == machine).map(|(token, _)| *token);
        for token in lost.collect::<Vec<_>>() {
            self.end_change(token, &ChangeOutcome::Lost);
        }
    }

    fn pick_one<T: Copy>(&mut self, from: &[T]) -> Option<T> {
        (!from.is_empty()).then(|| from[self.rng.usize(0..from.len())])
    }

    /// Chooses the members for a planned kind of change; `None` if none fit. Without a learner to promote, a machine
    /// joins instead.
    fn choose_request(&mut self, view: &KnownMembers, planned: PlannedChange) -> Option<ChangeRequest> {
        let request = |changes| Some(ChangeRequest { changes, joins: None, is_impossible: false });
        match planned {
            PlannedChange::Join { machine, id } => self.choose_join(view, machine, id),
            PlannedChange::JoinByName { machine } => self.choose_join_by_name(machine),
            PlannedChange::Promote => match self.pick_one(&view.learners) {
                Some(learner) => request(vec![Change::Promote(learner)]),
                None => self.choose_join(view, 0, JoinId::New),
            },
            PlannedChange::Demote => request(vec![Change::Demote(self.pick_one(&view.voters)?)]),
            PlannedChange::Remove => request(vec![Change::Remove(self.choose_removed(view)?)]),
            PlannedChange::Replace => {
                let Some(learner) = self.pick_one(&view.learners) else {
                    return self.choose_join(view, 0, JoinId::New);
                };
                let leaves = self.choose_removed(view).filter(|id| *id != learner)?;
                let leaves = if self.rng.bool() { Change::Remove(leaves) } else { Change::Demote(leaves) };
                let mut changes = vec![Change::Promote(learner), leaves];
                self.rng.shuffle(&mut changes);
                request(changes)
            }
            PlannedChange::Several => {
                let mut ids = view.membership.members.keys().copied().collect::<Vec<_>>();
                self.rng.shuffle(&mut ids);
                ids.truncate(self.rng.usize(2..=4));
                let changes = ids.into_iter().map(|id| match (view.learners.contains(&id), self.rng.u32(0..4)) {
                    (_, 0) => Change::Remove(id),
                    (true, _) => Change::Promote(id),
                    (false, _) => Change::Demote(id),
                });
                request(changes.collect())
            }
            PlannedChange::Update => self.choose_update(view),
        }
    }

    /// Chooses a member to remove: usually one that has lost its disk, otherwise any.
    fn choose_removed(&mut self, view: &KnownMembers) -> Option<NodeId> {
        let members = view.membership.members.keys().copied().collect::<Vec<_>>();
        let lost = members.iter().copied().filter(|id| !self.is_healthy(*id)).collect::<Vec<_>>();
        if !lost.is_empty() && self.rng.u32(0..4) > 0 {
            return self.pick_one(&lost);
        }
        self.pick_one(&members)
    }

    /// Chooses a change that affects no vote, or one that is impossible.
    fn choose_update(&mut self, view: &KnownMembers) -> Option<ChangeRequest> {
        let bound = view.membership.members.iter().filter(|(_, member)| member.identity != 0);
        let bound = bound.map(|(id, member)| (*id, member.identity)).collect::<Vec<_>>();
        let (id, identity) = self.pick_one(&bound)?;
        let (change, is_impossible) = match self.rng.u32(0..3) {
            0 => {
                let metadata = Some(Metadata::from([("zone".to_owned(), self.rng.u32(0..3).to_string())]));
                (Change::Update { id, identity: 0, address: String::new(), metadata }, false)
            }
            1 => (Change::Update { id, identity: self.rng.u128(1..), address: String::new(), metadata: None }, true),
            _ => {
                let id = self.callers.operator.new_id();
                (Change::AddLearner { id, member: Member { identity, ..Default::default() } }, true)
            }
        };
        Some(ChangeRequest { changes: vec![change], joins: None, is_impossible })
    }

    /// Whether a machine runs no member: it never did, its node was removed, or its disk is lost.
    fn is_free(&self, machine: MachineId) -> bool {
        let machine_state = &self.machines[machine];
        let is_no_member = !self.newest_members().membership.members.contains_key(&machine_state.node)
            && machine_state.process.as_ref().is_none_or(|process| !process.is_formed());
        !machine_state.should_run || machine_state.is_written_off || is_no_member && machine >= self.plan.nodes
    }

    /// Chooses the request that adds a free machine as a learner. If the operator chooses the id, this also starts the
    /// node. With `JoinId::Open`, it starts once the answer has its id.
    fn choose_join(&mut self, view: &KnownMembers, machine: MachineId, id: JoinId) -> Option<ChangeRequest> {
        let machine = self.free_machine(machine)?;
        let used = view.membership.retired.intervals().iter().map(|(first, _)| *first).collect::<Vec<_>>();
        let used = self.pick_one(&used).filter(|_| id == JoinId::Used);
        let address = self.address(machine);
        let member = Member { address, ..Default::default() };
        if id == JoinId::Open {
            let changes = vec![Change::AddLearner { id: 0, member }];
            return Some(ChangeRequest {
                changes,
                joins: Some(JoiningMachine { machine, by_name: None }),
                is_impossible: false,
            });
        }
        let id = used.unwrap_or_else(|| self.callers.operator.new_id());
        self.start_joining_node(machine, id, None, None);
        // The cluster never accepts a node with the id of a removed member.
        self.machines[machine].is_written_off = used.is_some();
        Some(ChangeRequest {
            changes: vec![Change::AddLearner { id, member }],
            joins: None,
            is_impossible: used.is_some(),
        })
    }

    /// A machine asks for membership by name, with the identity of the data directory that it will create.
    fn choose_join_by_name(&mut self, machine: MachineId) -> Option<ChangeRequest> {
        let machine = self.free_machine(machine)?;
        let name = name(machine);
        let identity = self.rng.u128(1..);
        let metadata = Metadata::from([(NAME_KEY.to_owned(), name.clone())]);
        let member =
            Member { identity, address: self.address(machine), metadata, auto_promote: true, ..Member::default() };
        let by_name = Some(JoinOptions { name, identity: Some(identity) });
        let changes = vec![Change::AddLearner { id: 0, member }];
        Some(ChangeRequest { changes, joins: Some(JoiningMachine { machine, by_name }), is_impossible: false })
    }

    fn free_machine(&self, first: MachineId) -> Option<MachineId> {
        let machines = self.plan.machines();
        (0..machines).map(|step| (first + step) % machines).find(|machine| self.is_free(*machine))
    }

    /// Starts a node on a machine with an empty disk. Its list of members has the current members, the node that
    /// answered the operator, and the new node itself.
    fn start_joining_node(
        &mut self,
        machine: MachineId,
        id: NodeId,
        by_name: Option<JoinOptions>,
        answered: Option<MachineId>,
    ) {
        self.kill(machine, SECOND);
        let members = self.newest_members().membership.members;
        let with_address = |id: NodeId| {
            let machines = 0..self.plan.machines();
            let host = machines.filter(|host| *host != machine).find(|host| self.machines[*host].node == id)?;
            Some((id, self.address(host)))
        };
        let mut listed = members.into_keys().filter_map(with_address).collect::<BTreeMap<_, _>>();
        if let Some(answered) = answered.filter(|answered| *answered != machine) {
            listed.insert(self.machines[answered].node, self.address(answered));
        }
        if listed.is_empty() {
            // There is no member that it could join. With only itself listed, it would form a cluster of its own.
            return;
        }
        listed.insert(id, self.address(machine));
        let machine_state = &mut self.machines[machine];
        machine_state.storage.restore_image(StorageImage::default());
        machine_state.storage.copies.clear();
        (machine_state.node, machine_state.launch.listed, machine_state.launch.wrong_members) = (id, listed, None);
        (
            machine_state.should_run,
            machine_state.is_written_off,
            machine_state.has_old_disk,
            machine_state.faults.disk_fails,
        ) = (true, false, false, false);
        self.checkers.readmit(machine);
        self.figures.joined += 1;
        self.figures.joined_by_name += u64::from(by_name.is_some());
        self.machines[machine].launch.joins = by_name;
        let begins = self.now + self.rng.u64(0..2000) * MS;
        self.start_at(machine, begins);
    }

    /// Whether a quorum of the voters is healthy after these changes, according to the newest members. If not, the
    /// operator does not ask for them, because they would stop the cluster.
    fn keeps_quorum_after(&self, changes: &[Change]) -> bool {
        let mut newest = self.newest_members();
        for change in changes {
            let id = member_of(change);
            match change {
                Change::Promote(_) if !newest.conf.voters.contains(&id) => newest.conf.voters.push(id),
                Change::Demote(_) | Change::Remove(_) => newest.conf.voters.retain(|voter| *voter != id),
                _ => {}
            }
        }
        !newest.conf.voters.is_empty() && has_quorum(&newest.conf, |id| self.is_healthy(id))
    }

    /// Restarts a node at another address. This happens once in a run: two nodes that moved at the same time would not
    /// find each other until one of them is started with a new list.
    pub(crate) fn move_node(&mut self, machine: MachineId, down: Time) {
        if self.callers.operator.has_moved || self.calling_process(machine).is_none() {
            return;
        }
        self.callers.operator.has_moved = true;
        self.machines[machine].launch.port += 1;
        let node = self.machines[machine].node;
        let address = self.address(machine);
        self.machines[machine].launch.listed.insert(node, address);
        self.kill(machine, down);
    }

    /// Restarts all nodes at other addresses. The operator gives each of them a list of the new addresses, because
    /// those that a node has stored are out of date.
    pub(crate) fn move_all(&mut self, down: Time) {
        let machines = 0..self.plan.machines();
        machines.clone().for_each(|machine| self.machines[machine].launch.port += 1);
        let addresses = self.addresses_by_node();
        let members = self.newest_members().membership.members;
        let members = members.into_keys().filter_map(|id| Some((id, addresses.get(&id)?.clone())));
        let members = members.collect::<BTreeMap<_, _>>();
        for machine in machines {
            let launch = &mut self.machines[machine].launch;
            for (id, address) in &mut launch.listed {
                addresses.get(id).into_iter().for_each(|new| address.clone_from(new));
            }
            // The list of an initial member must not change until it has bootstrapped the cluster.
            launch.listed_if_formed.clone_from(&members);
            self.kill(machine, down);
        }
    }
}

/// The request with which a machine asks to become this member.
fn join_request(member: &Member) -> Join {
    let mut metadata = member.metadata.clone();
    let name = metadata.remove(NAME_KEY).expect("it joins by name");
    Join {
        name,
        identity: member.identity.to_be_bytes().to_vec(),
        address: member.address.clone(),
        metadata,
        known_version: 0,
    }
}

/// The member that a change concerns; 0 if the cluster chooses its id.
fn member_of(change: &Change) -> NodeId {
    match change {
        Change::AddLearner { id, .. } | Change::Update { id, .. } => *id,
        Change::Promote(id)
        | Change::Demote(id)
        | Change::Remove(id)
        | Change::Recover(id)
        | Change::Leave(id)
        | Change::Withdraw(id) => *id,
        Change::PlacementVersion(_) => 0,
    }
}
