//! Simulated clients without a replica, called remotes. Each is connected to one node at a time, its host. When a
//! client changes its host, it resends all commands that have no outcome yet. The previous host may still propose its
//! copies of them. In real processes, `src/io/client` does the same.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;

use super::application::decode_answer;
use super::clock::{Time, MS, SECOND};
use super::event::{CallOutcome, MachineEvent};
use super::lockers::{lease, FIRST_SINGLE_USE_LOCK, SHARED_LOCKS};
use super::machine::Process;
use super::network::{ConnectionId, MachineId, ProcessId, FIRST_REMOTE};
use super::objects::{encode, ObjectAction, Operation};
use super::plan::{Plan, HEALED_AT, LAST_CALLS};
use super::world::{ScheduledEvent, World};
use crate::engine::command::CommandKind;
use crate::engine::coordination::{self, ClaimId};
use crate::engine::{GroupId, NodeId, Token};
use crate::messages::client::answers::decode_claims;
use crate::messages::client::{ClientRead, ClientRequest, ReadFailure, Requests};
use crate::messages::NetworkEvent;
use crate::node::output::ToClient;
use crate::port::results::CommandOutcome;

/// How many calls one client makes at the same time.
const CALLS_MAX: usize = 3;

/// How long after the last fault clients still change their hosts without a reason, and request locks.
const CHURN_DURATION: Time = 3 * SECOND;

/// All clients without a replica.
pub(super) struct Remotes {
    pub rng: Rng,
    pub all: Vec<Remote>,
    connections: ConnectionId,
    /// Connections that have broken: requests on their way to the host are lost.
    broken: BTreeSet<ConnectionId>,
}

#[derive(Default)]
pub(super) struct Remote {
    /// Whether the client uses another Raft group than the first group (the one that every node has). That other group
    /// is `group`, once the client has chosen it.
    uses_group: bool,
    pub group: Option<GroupId>,
    /// The id of its session; 0 without one.
    pub session: NodeId,
    host: Option<RemoteHost>,
    /// When the client connects to a host again.
    reconnect_at: Time,
    last_number: u64,
    pub calls: BTreeMap<u64, RemoteCall>,
    last_claim: ClaimId,
    lock: Option<RemoteClaim>,
}

/// The connection to a host.
struct RemoteHost {
    pid: ProcessId,
    connection: ConnectionId,
    /// Whether the host has opened the session.
    is_open: bool,
    since: Time,
    /// How long the client waits for an answer before it changes its host.
    answer_timeout: Time,
    /// The maximum additional delay of each request.
    lag: Time,
    /// When the last request and the last reply arrive. Later ones arrive no earlier, so each direction keeps its
    /// order.
    arrivals: (Time, Time),
}

pub(super) struct RemoteCall {
    kind: RemoteCallKind,
    /// The command that is proposed.
    payload: Vec<u8>,
    deadline: Option<Time>,
    /// How often the command was sent, each time on another connection.
    pub attempts: u32,
    sent_at: Time,
}

#[derive(Clone, Copy)]
pub(super) enum RemoteCallKind {
    Act {
        call: Token,
        operation: Operation,
    },
    /// Propose this number to a group other than the first one.
    Number {
        number: u64,
    },
    /// Request or renew a lock.
    Claim {
        at: Time,
    },
    Release,
}

struct RemoteClaim {
    name: u64,
    claim: ClaimId,
    /// When the newest command that has renewed the lease was first sent.
    renewed_at: Time,
    /// If the client holds the lock: the fencing token, and when the work under it ends.
    held: Option<(u64, Time)>,
    /// Whether the lock is to be released.
    is_over: bool,
}

impl Remotes {
    pub fn new(plan: &Plan) -> Self {
        Self {
            rng: Rng::with_seed(plan.seed ^ 0x5eed_0000_0000_000f),
            all: (0..plan.remotes)
                .map(|remote| Remote { uses_group: plan.groups > 0 && remote == 2, ..Default::default() })
                .collect(),
            connections: 0,
            broken: BTreeSet::new(),
        }
    }
}

impl Remote {
    /// The lowest number of a pending call, or the number of the next call if none is pending.
    fn floor(&self) -> u64 {
        self.calls.first_key_value().map_or(self.last_number + 1, |(number, _)| *number)
    }

    /// Since when the client has waited for an answer from its host.
    fn waits_since(&self) -> Option<Time> {
        let host = self.host.as_ref()?;
        match host.is_open {
            true => self.calls.values().map(|call| call.sent_at.max(host.since)).min(),
            false => Some(host.since),
        }
    }

    fn is_claiming(&self) -> bool {
        self.calls.values().any(|call| call.kind.is_about_lock())
    }
}

impl RemoteCallKind {
    fn is_about_lock(self) -> bool {
        matches!(self, Self::Claim { .. } | Self::Release)
    }
}

impl World {
    pub(super) fn begin_remotes(&mut self) {
        for remote in 0..self.callers.remotes.all.len() {
            let at = self.callers.remotes.rng.u64(0..5 * SECOND);
            self.schedule(at, ScheduledEvent::Remote(remote));
        }
    }

    /// A client takes its turn.
    pub(super) fn run_remote(&mut self, remote: usize) {
        let now = self.now;
        self.abandon_calls(remote, |call| call.deadline.is_some_and(|deadline| deadline <= now));
        self.maintain_host(remote);
        let Remote { calls, uses_group, .. } = &self.callers.remotes.all[remote];
        let (has_room, uses_group) = (calls.len() < CALLS_MAX, *uses_group);
        if self.now < LAST_CALLS && has_room && self.callers.remotes.rng.bool() {
            match uses_group {
                true => self.call_group_remotely(remote),
                false => self.call_remotely(remote),
            }
        }
        if self.plan.remotes_use_locks() && !uses_group {
            self.maintain_remote_lock(remote);
        }
        let client = &self.callers.remotes.all[remote];
        if self.now >= LAST_CALLS && client.calls.is_empty() && client.lock.is_none() {
            // Some clients do not close their sessions, which then expire.
            if self.callers.remotes.rng.bool() || self.now > LAST_CALLS + SECOND {
                self.send_to_host(remote, Requests::of(&[ClientRequest::Close]));
            }
            return self.leave_host(remote);
        }
        let pause = self.callers.remotes.rng.u64(MS..=2 * self.plan.think_time);
        self.schedule(self.now + pause, ScheduledEvent::Remote(remote));
    }

    fn call_remotely(&mut self, remote: usize) {
        let (call, operation) = self.callers.workload.begin(self.now);
        let rng = &mut self.callers.remotes.rng;
        let payload = encode(call, operation, rng.usize(0..=self.plan.padding));
        let deadline = (rng.u32(0..3) > 0).then(|| self.now + rng.u64(200..8000) * MS);
        (self.figures.calls, self.figures.remote_calls) = (self.figures.calls + 1, self.figures.remote_calls + 1);
        self.trace.note(self.now, &[30, remote as u64, call], || {
            format!("remote {remote}: call {call}, {operation:?}, until {deadline:?}")
        });
        self.report(FIRST_REMOTE + remote, &MachineEvent::Called { call, operation, deadline });
        self.begin_remote_call(remote, RemoteCallKind::Act { call, operation }, payload, deadline);
    }

    pub(super) fn begin_remote_call(
        &mut self,
        remote: usize,
        kind: RemoteCallKind,
        payload: Vec<u8>,
        deadline: Option<Time>,
    ) {
        let client = &mut self.callers.remotes.all[remote];
        client.last_number += 1;
        let number = client.last_number;
        client.calls.insert(number, RemoteCall { kind, payload, deadline, attempts: 0, sent_at: self.now });
        if client.host.as_ref().is_some_and(|host| host.is_open) {
            self.send_call(remote, number);
        }
    }

    fn send_call(&mut self, remote: usize, number: u64) {
        let client = &mut self.callers.remotes.all[remote];
        let floor = client.floor();
        let Some(call) = client.calls.get_mut(&number) else { return };
        (call.attempts, call.sent_at) = (call.attempts + 1, self.now);
        let payload = &call.payload;
        let propose = |kind| {
            Requests::of(&[ClientRequest::AnsweredBelow(floor), ClientRequest::Propose { number, kind, payload }])
        };
        let requests = match call.kind {
            RemoteCallKind::Act { operation: Operation { key, action: ObjectAction::Read }, .. } => {
                let ask =
                    ClientRead::Query { kind: CommandKind::Application, is_stale: false, payload: &key.to_le_bytes() };
                Requests::of(&[ClientRequest::Ask { call: number, timeout_ms: u64::MAX, ask }])
            }
            RemoteCallKind::Act { .. } | RemoteCallKind::Number { .. } => propose(CommandKind::Application),
            RemoteCallKind::Claim { .. } | RemoteCallKind::Release => propose(CommandKind::Coordination),
        };
        self.send_to_host(remote, requests);
    }

    /// Ends these calls without an answer. A previous host may still propose their commands.
    pub(super) fn abandon_calls(&mut self, remote: usize, ends: impl Fn(&RemoteCall) -> bool) {
        let calls = self.callers.remotes.all[remote].calls.iter().filter(|(_, call)| ends(call));
        for (number, attempts) in calls.map(|(number, call)| (*number, call.attempts)).collect::<Vec<_>>() {
            let how = if attempts == 0 { CallOutcome::NotCommitted } else { CallOutcome::Unknown };
            self.end_remote_call(remote, FIRST_REMOTE + remote, number, how);
        }
    }

    /// Ends a call. The checkers get this as an event of `machine`: the host's machine if the host has answered,
    /// otherwise the client's own number, `FIRST_REMOTE + remote`.
    pub(super) fn end_remote_call(&mut self, remote: usize, machine: MachineId, number: u64, how: CallOutcome) {
        let Some(RemoteCall { kind, .. }) = self.callers.remotes.all[remote].calls.remove(&number) else { return };
        if let RemoteCallKind::Number { number } = kind {
            self.trace
                .note(self.now, &[37, number], || format!("remote {remote}: the proposal of {number} ends: {how:?}"));
            self.figures.remote_calls_of_groups += u64::from(matches!(how, CallOutcome::Answered { .. }));
            self.report(machine, &MachineEvent::GroupCallEnded { number, how });
        }
        if let RemoteCallKind::Act { call, .. } = kind {
            self.trace.note(self.now, &[31, call], || format!("remote {remote}: call {call} ends: {how:?}"));
            self.figures.answered += u64::from(matches!(how, CallOutcome::Answered { .. }));
            self.report(machine, &MachineEvent::CallEnded { call, how });
        }
    }

    // Hosts

    fn maintain_host(&mut self, remote: usize) {
        let client = &self.callers.remotes.all[remote];
        let waits_since = client.waits_since();
        let Some(host) = &client.host else {
            if self.now >= client.reconnect_at {
                self.find_host(remote);
            }
            return;
        };
        let process = self.machines[host.pid.machine].process.as_ref();
        let is_running = process.is_some_and(|process| process.pid == host.pid && !process.node.is_closing());
        let is_timed_out = waits_since.is_some_and(|since| self.now > since + host.answer_timeout);
        let churns = self.now < HEALED_AT + CHURN_DURATION;
        let rng = &mut self.callers.remotes.rng;
        let is_silent = churns && rng.u32(0..80) == 0;
        let leaves_one_in = if self.plan.loses_answers { 5 } else { 40 };
        let leaves = is_silent || churns && rng.u32(0..leaves_one_in) == 0;
        if is_running && !is_timed_out && !leaves {
            return;
        }
        let ttl = self.plan.session_ttl;
        let away = if is_silent { rng.u64(ttl / 2..3 * ttl) } else { rng.u64(0..100 * MS) };
        self.callers.remotes.all[remote].reconnect_at = self.now + away;
        self.leave_host(remote);
    }

    fn find_host(&mut self, remote: usize) {
        let newest = self.newest_members();
        let may_host = |machine: &MachineId| {
            let machine_state = &self.machines[*machine];
            let runs = machine_state.process.as_ref().is_some_and(|process| !process.node.is_closing());
            runs && (self.now < HEALED_AT
                || !machine_state.is_written_off && newest.membership.members.contains_key(&machine_state.node))
        };
        let hosts = (0..self.plan.machines()).filter(may_host).collect::<Vec<_>>();
        if hosts.is_empty() {
            return;
        }
        let machine = match self.callers.remotes.all[remote].uses_group {
            true => self.choose_group_host(remote, &hosts),
            false => Some(hosts[self.callers.remotes.rng.usize(0..hosts.len())]),
        };
        let Some(machine) = machine else { return };
        let Remotes { rng, connections, .. } = &mut self.callers.remotes;
        let Some(pid) = self.machines[machine].process.as_ref().map(|process| process.pid) else { return };
        *connections += 1;
        let is_slow = rng.u32(0..4) == 0 && self.now < HEALED_AT;
        let host = RemoteHost {
            pid,
            connection: *connections,
            is_open: false,
            since: self.now,
            answer_timeout: rng.u64(500..2500) * MS,
            lag: if is_slow { rng.u64(100..4000) * MS } else { 0 },
            arrivals: (0, 0),
        };
        self.trace.note(self.now, &[32, remote as u64, machine as u64], || {
            format!("remote {remote}: its host is machine {machine}")
        });
        self.callers.remotes.all[remote].host = Some(host);
        self.open_session(remote);
    }

    /// Asks the host to continue with the client's session, or to open one.
    fn open_session(&mut self, remote: usize) {
        let Remote { session, group, .. } = self.callers.remotes.all[remote];
        let ttl_ns = self.plan.session_ttl;
        let open = match group {
            None => ClientRequest::Open { session, ttl_ns },
            Some(group) => ClientRequest::OpenGroup { session, ttl_ns, group },
        };
        self.send_to_host(remote, Requests::of(&[open]));
    }

    /// Closes the connection. The host notices later, and may or may not receive the requests that are on their way.
    fn leave_host(&mut self, remote: usize) {
        let Some(host) = self.callers.remotes.all[remote].host.take() else { return };
        let Remotes { rng, broken, .. } = &mut self.callers.remotes;
        let mut delay = rng.u64(0..20 * MS);
        if self.now < HEALED_AT && rng.bool() {
            delay = rng.u64(SECOND..5 * SECOND);
            if rng.bool() {
                broken.insert(host.connection);
            }
        }
        let at = host.arrivals.0.max(self.now + delay);
        let left = NetworkEvent::ClientDisconnected { connection: host.connection };
        self.schedule(at, ScheduledEvent::Arrival(host.pid, Box::new(left)));
    }

    /// All clients lose their connections.
    pub(super) fn disconnect_remotes(&mut self) {
        (0..self.callers.remotes.all.len()).for_each(|remote| self.leave_host(remote));
    }

    fn send_to_host(&mut self, remote: usize, requests: Requests) {
        let Remotes { rng, all, .. } = &mut self.callers.remotes;
        let Some(host) = &mut all[remote].host else { return };
        let (least, most) = self.plan.latency;
        let arrives = self.now + rng.u64(least..=most) + rng.u64(0..=host.lag);
        host.arrivals.0 = host.arrivals.0.max(arrives);
        let (at, pid) = (host.arrivals.0, host.pid);
        let arrival = NetworkEvent::ClientRequests { connection: host.connection, requests };
        self.schedule(at, ScheduledEvent::Arrival(pid, Box::new(arrival)));
    }

    /// Whether this is a request on a connection that has broken.
    pub(super) fn is_on_broken_connection(&self, arrival: &NetworkEvent) -> bool {
        matches!(arrival, NetworkEvent::ClientRequests { connection, .. } if self.callers.remotes.broken.contains(connection))
    }

    /// Sends a node's answer to its client, if the two are still connected.
    pub(super) fn answer_remote(&mut self, process: &Process, connection: ConnectionId, answer: ToClient) {
        let answer = match answer {
            // A simulated client ignores these messages. A failed read stays pending and is sent again to the next
            // host, and the client changes its host without regard to the leader.
            ToClient::Failed { .. } | ToClient::Applied(_) | ToClient::Leadership { .. } => return,
            ToClient::Result { client, number, applied_by, group } => {
                let results = process.results_of(group);
                let found = results.and_then(|results| results.get(client, number, |found| found.cloned()));
                // An empty outcome means that the host no longer has the result.
                let (index, outcome) =
                    found.map_or((applied_by, Vec::new()), |CommandOutcome { index, outcome, .. }| (index, outcome));
                ToClient::Outcome { number, index, outcome }
            }
            answer => answer,
        };
        let Remotes { rng, all, .. } = &mut self.callers.remotes;
        let mut hosts = all.iter_mut().enumerate().filter_map(|(remote, client)| Some((remote, client.host.as_mut()?)));
        let Some((remote, host)) = hosts.find(|(_, host)| host.connection == connection) else { return };
        let (least, most) = self.plan.latency;
        host.arrivals.1 = host.arrivals.1.max(self.now + rng.u64(least..=most));
        let at = host.arrivals.1;
        self.schedule(at, ScheduledEvent::Reply(remote, connection, Box::new(answer)));
    }

    pub(super) fn reply_arrives(&mut self, remote: usize, connection: ConnectionId, reply: ToClient) {
        let client = &mut self.callers.remotes.all[remote];
        let Some(host) = client.host.as_mut().filter(|host| host.connection == connection) else { return };
        let ProcessId { machine, .. } = host.pid;
        // The host's process has ended, and the client will notice that the connection is broken.
        if self.machines[machine].process.as_ref().is_none_or(|process| process.pid != host.pid) {
            return;
        }
        match reply {
            // A client that has a session accepts no other one.
            ToClient::Open { session, .. } if ![0, session].contains(&client.session) => self.leave_host(remote),
            ToClient::Open { session, .. } => {
                (client.session, host.is_open, host.since) = (session, true, self.now);
                for number in client.calls.keys().copied().collect::<Vec<_>>() {
                    self.send_call(remote, number);
                }
            }
            ToClient::Expired => {
                (client.session, host.is_open, host.since) = (0, false, self.now);
                self.handle_expired_session(remote);
            }
            ToClient::Outcome { number, index, outcome } if outcome.is_empty() => {
                self.report_if_refused(remote, number);
                self.end_remote_call(remote, machine, number, CallOutcome::AppliedWithoutResult { index });
            }
            ToClient::Outcome { number, index, outcome } => {
                let Some(call) = client.calls.get(&number) else { return };
                self.figures.resent_commands += u64::from(call.attempts > 1);
                if call.kind.is_about_lock() {
                    let answer = decode_claims(&outcome).expect("a node wrote it");
                    self.remote_lock_answered(remote, number, &answer);
                } else {
                    let how = CallOutcome::Answered { index: Some(index), answer: decode_answer(&outcome) };
                    self.end_remote_call(remote, machine, number, how);
                }
            }
            ToClient::Refused { number, is_unsent, .. } => {
                let attempts = client.calls.get(&number).map_or(0, |call| call.attempts);
                // If the command was sent more than once, a previous host may have proposed it.
                let how = if is_unsent && attempts <= 1 { CallOutcome::NotCommitted } else { CallOutcome::Unknown };
                self.end_remote_call(remote, machine, number, how);
            }
            ToClient::Answered { call: number, answer, .. } => {
                let how = CallOutcome::Answered { index: None, answer: decode_answer(&answer) };
                self.end_remote_call(remote, machine, number, how);
            }
            ToClient::NoGroup { problem, .. } => {
                if problem == ReadFailure::Refused {
                    self.forget_group(remote);
                }
                self.leave_host(remote);
            }
            // `answer_remote` sends none of these.
            ToClient::Result { .. } | ToClient::Failed { .. } | ToClient::Applied(_) | ToClient::Leadership { .. } => {}
        }
    }

    /// The session of this client has ended. Commands that it has sent may be applied or not, and its locks are free.
    fn handle_expired_session(&mut self, remote: usize) {
        self.figures.expired += 1;
        self.trace.note(self.now, &[33, remote as u64], || format!("remote {remote}: its session has expired"));
        // Claims on locks end with the session.
        self.abandon_calls(remote, |call| call.attempts > 0 || call.kind.is_about_lock());
        if let Some(RemoteClaim { name, .. }) = self.callers.remotes.all[remote].lock.take() {
            self.report(FIRST_REMOTE + remote, &MachineEvent::LeavesLock { name });
        }
        self.open_session(remote);
    }

    // Locks

    /// Each client uses one lock at a time, and sends one command about it at a time: the order in which concurrent
    /// commands get into the log is not defined.
    fn maintain_remote_lock(&mut self, remote: usize) {
        let (ttl, now) = (self.remote_lock_ttl(), self.now);
        let Remotes { rng, all, .. } = &mut self.callers.remotes;
        let client = &mut all[remote];
        let is_claiming = client.is_claiming();
        let Some(lock) = &mut client.lock else {
            if client.session == 0 || is_claiming || now >= HEALED_AT + CHURN_DURATION || rng.u32(0..6) > 0 {
                return;
            }
            let mut name = rng.u64(0..SHARED_LOCKS);
            if self.plan.loses_answers && rng.bool() {
                name = FIRST_SINGLE_USE_LOCK + self.callers.locks.next_number();
            }
            client.last_claim += 1;
            client.lock =
                Some(RemoteClaim { name, claim: client.last_claim, renewed_at: now, held: None, is_over: false });
            self.report(FIRST_REMOTE + remote, &MachineEvent::RequestsLock { name });
            return self.claim_remotely(remote);
        };
        let is_lost = now >= lock.renewed_at + lease(ttl);
        if !lock.is_over && lock.held.is_some_and(|(_, until)| until <= now || is_lost) {
            lock.is_over = true;
            let name = lock.name;
            self.trace.note(now, &[34, remote as u64, name], || format!("remote {remote} releases lock {name}"));
            self.report(FIRST_REMOTE + remote, &MachineEvent::LeavesLock { name });
        }
        if is_claiming {
            return;
        }
        match self.callers.remotes.all[remote].lock.take_if(|lock| lock.is_over) {
            Some(RemoteClaim { claim, .. }) => {
                let payload = coordination::CoordinationAction::Release { claim }.encode();
                self.begin_remote_call(remote, RemoteCallKind::Release, payload, None);
            }
            None => self.claim_remotely(remote),
        }
    }

    /// Requests the lock, or renews the claim. The answer says whether the client holds the lock.
    fn claim_remotely(&mut self, remote: usize) {
        let Some(RemoteClaim { name, claim, .. }) = self.callers.remotes.all[remote].lock else { return };
        let (name, ttl_ns) = (name.to_string(), self.plan.lock_ttl.unwrap_or(0));
        let payload =
            coordination::CoordinationAction::Acquire { claim, name, permits: 1, ttl_ns, note: String::new() }.encode();
        self.begin_remote_call(remote, RemoteCallKind::Claim { at: self.now }, payload, None);
    }

    /// Reports to the checkers that the client did not get a lock at once. This applies only to locks that are
    /// requested a single time ([`FIRST_SINGLE_USE_LOCK`]), because those must be granted without a wait.
    fn report_if_refused(&mut self, remote: usize, number: u64) {
        let client = &self.callers.remotes.all[remote];
        let is_claim = client.calls.get(&number).is_some_and(|call| matches!(call.kind, RemoteCallKind::Claim { .. }));
        if let Some(name) =
            client.lock.as_ref().map(|lock| lock.name).filter(|name| is_claim && *name >= FIRST_SINGLE_USE_LOCK)
        {
            self.report(FIRST_REMOTE + remote, &MachineEvent::RefusedLock { name });
        }
    }

    fn remote_lock_answered(&mut self, remote: usize, number: u64, answer: &coordination::ClaimAnswer) {
        if *answer == coordination::ClaimAnswer::Waits {
            self.report_if_refused(remote, number);
        }
        let (now, lease) = (self.now, lease(self.remote_lock_ttl()));
        let Remotes { rng, all, .. } = &mut self.callers.remotes;
        let Some(RemoteCall { kind: RemoteCallKind::Claim { at }, .. }) = all[remote].calls.remove(&number) else {
            return;
        };
        let Some(lock) = all[remote].lock.as_mut().filter(|lock| !lock.is_over) else { return };
        let is_lost = lock.held.is_some() && now >= lock.renewed_at + lease;
        lock.renewed_at = if is_lost { lock.renewed_at } else { at };
        let coordination::ClaimAnswer::Holds(token) = *answer else { return };
        let longest = if now < HEALED_AT { 2 * SECOND } else { 50 * MS };
        let (_, name) = (*lock.held.get_or_insert_with(|| (token, now + rng.u64(0..longest))), lock.name);
        let until = lock.renewed_at + lease;
        // If the lease has already ended, the lock will be released unused.
        if until > now {
            self.trace.note(now, &[35, remote as u64, name, token], || {
                format!("remote {remote} holds lock {name} with token {token}")
            });
            self.report(FIRST_REMOTE + remote, &MachineEvent::HoldsLock { name, token, until });
        }
    }

    /// The time to live of a client's lock. It is at most that of the session, because the lock ends with the session.
    fn remote_lock_ttl(&self) -> Time {
        self.plan.lock_ttl.unwrap_or(0).min(self.plan.session_ttl)
    }
}
