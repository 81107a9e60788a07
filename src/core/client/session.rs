//! The rounds of a client's loop. Each takes calls from the application, sends them to the host (the node that serves
//! this client), and passes the results on.
//!
//! A *worker* is a client whose own node is on a local socket, and which may fail over to other members. The client of
//! a group *hibernates* while it has closed its session and only reads.

use std::collections::BTreeSet;
use std::time::Duration;

use super::calls::{Calls, PendingCall, ReadRequest};
use super::deliveries::Deliveries;
use super::failover::{Failover, NOT_ADMITTED};
use super::hibernation::Hibernation;
use super::hosts::Hosts;
use super::in_flight::InFlight;
use super::link::{Connection, DialError, Link, LinkEvent, LinkId, Links, ReachedNode};
use super::own_cluster::OwnCluster;
use super::proposals::{PendingProposal, Proposals};
use super::settings::ClientSettings;
use super::status::ClientStatus;
use crate::app_channel::{
    CallEnd, Completion, Failure, Fatal, LeaderWatch, Leadership, Proposal, Request, Status, Token,
};
use crate::compat::release_0_6;
use crate::engine::NodeId;
use crate::log_limiter::LogLimiter;
use crate::messages::Address;
use crate::messages::admin::RunningQuery;
use crate::messages::client::{ClientRead, ClientRequest, HEARTBEAT, request_bytes_max};
use crate::mutants::{self, Mutant};
use crate::node::ClockReading;

/// Heartbeats per `silence_timeout`.
pub const HEARTBEATS_PER_TIMEOUT: u32 = 3;

/// Only urgent proposals are encoded while at least this many bytes are unsent.
const UNSENT_BYTES_MAX: usize = 1 << 20;

/// A client, whose connections have the type `C`. Its environment repeats these steps:
///
/// 1. It runs a [`round`](Self::round), and dials the address that the round returns.
/// 2. It passes the [status](Self::update_status) to the application, and then the [completions](Self::completions).
/// 3. If the client [is over](Self::is_over), it calls [`finish`](Self::finish), repeats step 2, and ends.
/// 4. It waits for a call, for the [next timer](Self::next_timer), for the [end of the dial](Self::handle_dialled), or
///    for an [event](Self::handle_link) on a [connection](Self::connection).
pub struct Client<C> {
    pub(super) settings: ClientSettings,
    pub(super) status: ClientStatus,
    pub(super) session: SessionState,
    pub(super) hibernation: Hibernation,
    pub(super) failover: Failover,
    pub(super) links: Links<C>,
    pub(super) hosts: Hosts,
    pub(super) cluster: OwnCluster,
    pub(super) proposals: Proposals,
    pub(super) calls: Calls,
    pub(super) deliveries: Deliveries,
    pub(super) leadership: Leadership,
    pub(super) leader_watch: LeaderWatch,
    pub(super) failures: DialFailures,
    /// If the client is closing: the deadline of pending calls.
    close_deadline_ns: Option<u64>,
    /// See [`Request::PrepareToClose`].
    is_close_announced: bool,
    pub(super) fatal: Option<Fatal>,
    /// When the current requests of the application, or answers of the host, have arrived.
    pub(super) now: Duration,
    /// The same time on the clock of the calls' deadlines.
    pub(super) now_ns: u64,
    /// Whether the last node that could tell has shown a state machine that is still unused (rule D8).
    pub(super) has_met_unused_machine: bool,
    /// Whether there may be more requests than one round sends.
    has_more: bool,
}

/// The session of this client.
#[derive(Default)]
pub(super) struct SessionState {
    /// Its id, or 0 if the client has no session.
    pub id: u64,
    /// Whether the host reports each advance of its applied index to this client. See [`Request::Follow`].
    pub is_following: bool,
    /// Whether a session was ever open.
    pub has_started: bool,
    /// Whether the session outlives the client. See [`Request::KeepSession`].
    pub outlives_client: bool,
    /// The highest number of the cluster's recoveries that a host has reported.
    pub recoveries: u64,
}

/// The state of a client's failed attempts to reach a node.
#[derive(Default)]
pub(super) struct DialFailures {
    /// A node has redirected this client, so the next failure needs no warning.
    pub is_redirected: bool,
    /// The addresses at which the last attempt was refused because of this client's options, before its first session.
    pub refused_at: Vec<Address>,
    /// See [`Request::KeepDialling`].
    pub keeps_dialling: bool,
    /// Why the last attempt to reach a node has failed.
    pub last_error: Option<String>,
    /// Why a worker's own node last turned it away, until it serves the worker again.
    pub own_node_refusal: Option<String>,
    pub log_limiter: LogLimiter<Duration>,
}

impl<C: Connection> Client<C> {
    /// A client without a connection. `seed` decides the jitter of its backoff between attempts to connect.
    pub fn new(settings: ClientSettings, seed: u64, now: ClockReading) -> Self {
        let fatal = settings.addresses.is_empty().then(|| {
            let message = "a client needs the address of at least one node".to_owned();
            Fatal { is_misconfigured: true, ..Fatal::new(message) }
        });
        Self {
            hosts: Hosts::new(settings.addresses.clone(), seed, now.uptime),
            cluster: OwnCluster::default(),
            settings,
            status: ClientStatus::default(),
            session: SessionState::default(),
            hibernation: Hibernation::default(),
            failover: Failover::default(),
            links: Links { host: None, next_host: None, dialling: None },
            proposals: Proposals::default(),
            calls: Calls::default(),
            deliveries: Deliveries::default(),
            has_met_unused_machine: false,
            leadership: Leadership::default(),
            leader_watch: LeaderWatch::default(),
            failures: DialFailures::default(),
            close_deadline_ns: None,
            is_close_announced: false,
            fatal,
            now: now.uptime,
            now_ns: now.clock.boottime_ns,
            has_more: false,
        }
    }

    /// Takes the application's new calls, ends those that have timed out, and sends what may be sent. The application
    /// has yet to process `unapplied_bytes` of results. Returns an address to dial, if an attempt begins now.
    #[must_use]
    pub fn round(
        &mut self,
        now: ClockReading,
        proposals: impl IntoIterator<Item = Proposal>,
        requests: impl IntoIterator<Item = Request>,
        unapplied_bytes: usize,
    ) -> Option<Address> {
        self.set_time(now);
        for Proposal { token, command, deadline_ns } in proposals {
            if self.settings.group.is_some() {
                self.hibernation.record_command(&command);
            }
            self.proposals.push(token, command, deadline_ns.unwrap_or(u64::MAX), self.now_ns);
        }
        let mut cancelled = BTreeSet::new();
        for request in requests {
            self.take_request(request, &mut cancelled);
        }
        self.cancel_queries(&cancelled);
        self.fail_timed_out_calls();
        self.fail_hopeless_calls();
        self.check_hosts(self.now, self.is_reading(unapplied_bytes));
        // These two end or complete a change of hosts: a worker's failover, and a move that waits for a query.
        self.review_failover();
        self.review_move();
        self.hibernate_or_wake();
        let is_dial_due = self.next_dial_at().is_some_and(|due| self.now >= due);
        let address = if is_dial_due { self.dial(self.now) } else { None };
        self.send();
        self.watch_leader();
        address
    }

    /// A connection, and whether the environment may read from it while the application has yet to process
    /// `unapplied_bytes` of results. Backpressure never holds up the opening of a session. The next host is not read
    /// while the move to it is postponed.
    pub fn connection(&mut self, id: LinkId, unapplied_bytes: usize) -> Option<(&mut C, bool)> {
        let is_reading = self.is_reading(unapplied_bytes) || id == LinkId::NextHost;
        let is_postponed = id == LinkId::NextHost && self.is_move_postponed();
        self.links.get_mut(id).map(|link| (&mut link.connection, (is_reading || !link.host.is_open) && !is_postponed))
    }

    /// Handles an event on a connection.
    pub fn handle_link(&mut self, now: ClockReading, id: LinkId, event: LinkEvent) {
        self.set_time(now);
        let Some(Link { host, .. }) = self.links.get_mut(id) else { return };
        let received = match event {
            LinkEvent::Written => {
                // The heartbeat waits behind a long request, which the host is reading. A new connection would only
                // send that request again.
                host.unanswered_since = host.unanswered_since.and(Some(now.uptime));
                return;
            }
            LinkEvent::Received => {
                host.unanswered_since = None;
                host.quiet_since = None;
                Ok(())
            }
            LinkEvent::Ended(reason) => Err(reason),
        };
        match id {
            LinkId::Host => self.handle_host(received),
            LinkId::NextHost => self.handle_next_host(received),
        }
    }

    fn set_time(&mut self, now: ClockReading) {
        self.now = now.uptime;
        self.now_ns = now.clock.boottime_ns;
    }

    /// Whether to read from the host: not while the application has too many results to process. The application wakes
    /// the client once it has caught up.
    fn is_reading(&self, unapplied_bytes: usize) -> bool {
        unapplied_bytes <= self.settings.max_unapplied_bytes
    }

    /// Queues a read, or carries out or refuses any other request of the application. Adds the token of a cancelled
    /// query to `cancelled`, so that one pass over the calls ends all of them.
    fn take_request(&mut self, request: Request, cancelled: &mut BTreeSet<Token>) {
        let (token, deadline_ns, read) = match request {
            // Only a node's application answers clients.
            Request::ApplicationAnswers(_) | Request::TimeOutQuery { .. } => return,
            Request::ReadBarrier { token, deadline_ns } => (token, deadline_ns, ReadRequest::Barrier),
            Request::ReadApplied { token, after, max_bytes } => (token, None, ReadRequest::Range { after, max_bytes }),
            Request::WatchClaim { token, claim, until } => (token, None, ReadRequest::WatchClaim { claim, until }),
            Request::Locks { token, most, name } => {
                (token, None, ReadRequest::Locks { most: most as u64, name: name.unwrap_or_default() })
            }
            Request::WatchHolders { token, name, seen } => (token, None, ReadRequest::WatchHolders { name, seen }),
            Request::Query { token, kind, is_stale, payload, deadline_ns } => {
                (token, deadline_ns, ReadRequest::Query { kind, is_stale, payload })
            }
            Request::LocalQuery { token, is_stale, payload, deadline_ns } => {
                (token, deadline_ns, ReadRequest::LocalQuery { is_stale, payload })
            }
            Request::EnableFailover(targets) => return self.set_failover_targets(&targets),
            // The application has read a replica directly. No later answer may come from an older state (rule W2).
            Request::Seen(index) => return self.deliveries.advance(index),
            Request::Wait { token, payload, watched } => (token, None, ReadRequest::Wait { payload, watched }),
            Request::CancelQuery { token } => {
                cancelled.insert(token);
                return;
            }
            Request::CancelWait { token } => {
                if let Some(call) = self.calls.cancel_wait(token)
                    && let Some(link) = &mut self.links.host
                {
                    link.put(&ClientRequest::Cancel { call });
                }
                return;
            }
            Request::Follow => {
                if !std::mem::replace(&mut self.session.is_following, true)
                    && let Some(link) = self.links.host.as_mut().filter(|link| link.host.is_open)
                {
                    link.put(&ClientRequest::Follow);
                }
                return;
            }
            Request::ProposeInTerm { proposal: Proposal { token, .. }, .. }
            | Request::Snapshot { token, .. }
            | Request::Repair { token, .. }
            | Request::TransferLeader { token, .. }
            | Request::HandOver { token, .. }
            | Request::WatchDrain { token, .. }
            | Request::Change { token, .. } => {
                let reason =
                    "a client cannot do this: call it on a node that has a replica, or use `aioraft` on the command \
                     line"
                        .into();
                return self.fail(token, Failure::Refused { reason });
            }
            // These requests concern a replica, which a client lacks. No caller waits for an answer to them.
            Request::Alarm { .. }
            | Request::Replay(_)
            | Request::ReportDifference { .. }
            | Request::ReportDivergence { .. }
            | Request::ReportStanding { .. }
            | Request::PauseCommands { .. }
            | Request::ReportUnswitched { .. }
            | Request::ReportAccepted
            | Request::ReportMachineUsed
            | Request::ReportRejected { .. }
            | Request::ReportRefusal { .. }
            | Request::ReportFailedJobs { .. }
            | Request::ReportMemory { .. }
            | Request::ReportStateMachine(_)
            | Request::OfferGroups { .. }
            | Request::StateBuild { .. }
            | Request::OpenGroup { .. } => return,
            Request::KeepDialling => {
                self.failures.keeps_dialling = true;
                return;
            }
            Request::KeepSession => {
                self.session.outlives_client = true;
                return;
            }
            Request::PrepareToClose => {
                self.is_close_announced = true;
                return;
            }
            // The environment starts other clients.
            Request::Client(_) => return,
            Request::Close { drain } => {
                let until = self.now_ns.saturating_add(u64::try_from(drain.as_nanos()).unwrap_or(u64::MAX));
                self.close_deadline_ns = Some(self.close_deadline_ns.map_or(until, |earlier| earlier.min(until)));
                return;
            }
            Request::Unguarded(_) => return,
        };
        self.calls.push(token, read, deadline_ns.unwrap_or(u64::MAX), self.now_ns);
    }

    /// Drops these queries without a completion, because their callers no longer wait.
    fn cancel_queries(&mut self, tokens: &BTreeSet<Token>) {
        if tokens.is_empty() {
            return;
        }
        for (number, call) in self.calls.take_where(|call| tokens.contains(&call.token)) {
            self.cancel_at_host(number, call.is_sent);
        }
    }

    fn cancel_at_host(&mut self, call: u64, is_sent: bool) {
        if let Some(link) = self.links.host.as_mut().filter(|link| link.host.is_open && is_sent) {
            link.put(&ClientRequest::Cancel { call });
        }
    }

    /// Fails calls that have timed out. A proposal that was never sent is certainly not committed, whereas the outcome
    /// of any other is unknown. The host is informed, so that it can drop the call too.
    fn fail_timed_out_calls(&mut self) {
        let now_ns = self.now_ns;
        for (number, PendingProposal { token, command, attempts, is_sent, .. }) in self.proposals.take_timed_out(now_ns)
        {
            if let Some(link) = self.links.host.as_mut().filter(|link| link.host.is_open && is_sent) {
                link.put(&ClientRequest::GiveUp { number });
            }
            let is_forgotten = self.links.host.is_none() && mutants::on(Mutant::ClientForgetsLostHost);
            let is_unsent = attempts == 0 || is_forgotten;
            let failure = match self.why_held(&command) {
                Some(reason) if is_unsent => Failure::TimedOutUnsent { reason },
                Some(reason) => Failure::Unknown { reason },
                None if is_unsent => Failure::TimedOutUnsent { reason: self.obstacle() },
                None => Failure::TimedOut,
            };
            self.fail(token, failure);
        }
        for (number, PendingCall { token, is_sent, is_deferred, read, .. }) in self.calls.take_timed_out(now_ns) {
            self.cancel_at_host(number, is_sent);
            let reason = match read {
                ReadRequest::LocalQuery { .. } if !self.calls.has_local_host => {
                    "this machine's node did not answer".to_owned()
                }
                _ if is_deferred => "the query was still running in a thread, or waiting for one".to_owned(),
                _ => self.obstacle(),
            };
            self.fail(token, Failure::TimedOutUnsent { reason });
        }
    }

    /// Fails all calls to a group if its user is about to close, and none of the group's nodes can be reached. When a
    /// whole cluster closes, they have closed before.
    fn fail_hopeless_calls(&mut self) {
        let is_unreachable = self.links.host.is_none() && self.hosts.have_all_failed();
        if self.is_close_announced && self.settings.group.is_some() && is_unreachable {
            self.fail_all_as_closed();
        }
    }

    /// Fails all pending calls. A proposal that was ever sent gets `Closed`, whose outcome is unknown. All other calls
    /// get `ClosedUnsent`, and have certainly had no effect.
    fn fail_all_as_closed(&mut self) {
        for (_, PendingProposal { token, attempts, .. }) in self.proposals.take_where(|_| true) {
            self.fail(
                token,
                if attempts == 0 || mutants::on(Mutant::ClientCloseMeansNotCommitted) {
                    Failure::ClosedUnsent
                } else {
                    Failure::Closed
                },
            );
        }
        for (_, PendingCall { token, .. }) in self.calls.take_where(|_| true) {
            self.fail(token, Failure::ClosedUnsent);
        }
    }

    /// Explains why there is no answer, for the error of a call that times out now.
    fn obstacle(&self) -> String {
        if self.links.host.is_none()
            && let Some(obstacle) = self.cluster.obstacle()
        {
            return obstacle;
        }
        let no_session =
            |link: &Link<C>| format!("node {} has opened no session yet: is there a leader?", link.host.id);
        match (&self.links.host, &self.failures.last_error) {
            (Some(link), _) if link.host.is_waking => no_session(link),
            (Some(link), _) if link.host.is_open && link.host.knows_no_leader => {
                format!("node {} knows no leader: is a majority of the voters running?", link.host.id)
            }
            (Some(link), _) if matches!(link.host.running_query, Some(RunningQuery::Call(_))) => {
                format!("node {} was busy with a slow query of this client", link.host.id)
            }
            (Some(link), _) if link.host.is_open => format!("node {} did not answer", link.host.id),
            _ if self.failover.is_confined() => NOT_ADMITTED.to_owned(),
            (_, Some(error)) => match &self.failures.own_node_refusal {
                Some(refusal) if !error.contains(refusal) => format!("{refusal}; no other node was reached: {error}"),
                _ => format!("no node was reached: {error}"),
            },
            (Some(link), None) => no_session(link),
            (None, None) => "no node has been reached yet".to_owned(),
        }
    }

    fn set_status_obstacle(&mut self) {
        self.status.edit().obstacle = Some(self.obstacle());
    }

    /// Closes silent connections, and sends heartbeats.
    fn check_hosts(&mut self, now: Duration, is_reading: bool) {
        let timeout = self.settings.silence_timeout;
        let is_silent = |link: &Link<C>| link.host.silence_deadline(timeout).is_some_and(|end| now >= end);
        let no_session = || format!("it did not open a session within {timeout:?}: is there a leader?");
        if self.links.next_host.as_ref().is_some_and(is_silent) {
            self.handle_next_host(Err(no_session()));
        }
        match &mut self.links.host {
            // While this client does not read, the silence is not the host's fault.
            Some(link) if !is_reading && link.host.is_open => link.host.unanswered_since = None,
            Some(link) if is_silent(link) && link.host.is_open => {
                self.handle_host(Err(format!("it has sent nothing for {timeout:?}")));
            }
            Some(link) if is_silent(link) => {
                let address = link.host.address.clone();
                // A worker stays connected to its own node while that runs, and only counts a failed attempt.
                if self.keep_own_node() {
                    self.handle_dial_failure(&address, &no_session(), now)
                } else {
                    self.handle_host(Err(no_session()))
                }
            }
            _ => {}
        }
        self.send_heartbeat_if_due(now, is_reading);
    }

    /// Sends a heartbeat when it is due. It is sent earlier if requests were given up: they count as in flight until
    /// the answer to a later heartbeat shows that the host has read them.
    fn send_heartbeat_if_due(&mut self, now: Duration, is_reading: bool) {
        let due_at = self.links.host.as_ref().and_then(|link| self.heartbeat_at(&link.host));
        let Some(link) = self.links.host.as_mut().filter(|link| link.host.is_open) else { return };
        let host = &mut link.host;
        let frees_budget = !host.is_heartbeat_pending
            && self.calls.in_flight().chain([&mut self.proposals.in_flight]).any(|it| it.needs_heartbeat());
        if due_at.is_none_or(|at| now < at) && !frees_budget {
            return;
        }
        if !std::mem::replace(&mut host.is_heartbeat_pending, true) {
            self.calls.in_flight().chain([&mut self.proposals.in_flight]).for_each(InFlight::record_heartbeat_sent);
        }
        host.next_heartbeat = now + self.settings.silence_timeout / HEARTBEATS_PER_TIMEOUT;
        host.quiet_since = None;
        if is_reading {
            host.unanswered_since.get_or_insert(now);
        }
        link.put(&ClientRequest::Ask { call: HEARTBEAT, timeout_ms: u64::MAX, ask: ClientRead::Status });
    }

    /// When to dial the next host, if one is needed.
    fn next_dial_at(&self) -> Option<Duration> {
        if self.links.dialling.is_some() || self.links.next_host.is_some() || self.stays_for_query() {
            return None;
        }
        match &self.links.host {
            Some(link) if !link.host.needs_replacement() && self.failover.can_fail_over() => {
                let may_fail_back = link.host.is_open && self.close_deadline_ns.is_none();
                if may_fail_back {
                    // A worker on another member keeps trying to fail back to its own node.
                    self.return_at(&link.host)
                } else {
                    None
                }
            }
            Some(link) if !link.host.needs_replacement() => {
                // Reads gain little from the leader, and thousands of watches would rush to a node that has returned.
                let seeks_leader =
                    link.host.is_open && !self.hibernation.is_hibernating && self.close_deadline_ns.is_none();
                if seeks_leader { self.hosts.next_leader_dial_at() } else { None }
            }
            _ if self.is_unused() => Some(self.hosts.next_unused_dial_at()),
            _ => Some(self.hosts.next_dial_at()),
        }
    }

    /// Whether the environment may assume that an address leads to the same node as before. A load balancer's does not,
    /// which matters once the known nodes have failed.
    pub fn trusts_addresses(&self) -> bool {
        let has_host = self.links.host.as_ref().is_some_and(|link| !link.host.needs_replacement());
        self.settings.group.is_some() && (has_host || !self.hosts.have_all_failed())
    }

    /// Call this before each round of a group's client. `home` returns the status of the node or client that has opened
    /// the group. That one knows the current nodes, which may all have been replaced while this client was hibernating.
    /// A worker's group also takes its failover targets from there. Every group is in the same cluster as its home.
    pub fn learn_addresses<S: std::ops::Deref<Target = Status>>(&mut self, home: impl FnOnce() -> S) {
        let is_lost =
            self.hosts.has_any_failed() && self.links.host.as_ref().is_none_or(|link| link.host.needs_replacement());
        if !is_lost && self.cluster.is_known() && !self.settings.addresses.iter().any(Address::is_local) {
            return;
        }
        let home = home();
        self.cluster.set_home(home.lineage);
        if let Some(targets) = &home.failover_targets {
            self.set_failover_targets(targets);
        }
        if is_lost {
            let reached = home.peers.iter().filter(|peer| peer.connected).map(|peer| &peer.address);
            let reached = reached.chain([&home.address]).filter(|address| !address.is_empty());
            match &home.host_address {
                Some(address) => self.hosts.add_addresses([address.clone()]),
                None => self.hosts.add_addresses(reached.cloned().map(Address::Tcp)),
            }
        }
    }

    /// Chooses the address to dial now. With a healthy host, that is a worker's own node, or else the leader. Without
    /// one, it is the next known address.
    fn dial(&mut self, now: Duration) -> Option<Address> {
        match &self.links.host {
            Some(link) if !link.host.needs_replacement() && self.failover.can_fail_over() => {
                self.links.dialling = self.begin_return();
                return self.links.dialling.clone();
            }
            // A worker without a host first tries the known addresses, and adds other members only after a failure.
            None if !self.hosts.has_any_failed() => {}
            _ => self.add_failover_addresses(),
        }
        let host = self.links.host.as_ref().map(|link| &link.host);
        let address = match host {
            Some(host) if !host.needs_replacement() => self.hosts.leader_to_dial(now),
            host => self.hosts.next_address(host.filter(|host| !host.has_alternatives).map(|host| &host.address)),
        };
        let Some(address) = address else {
            // The client needs another host, but knows no other address.
            self.add_member_addresses(host.map(|host| host.id));
            self.hosts.record_failure(now);
            return None;
        };
        self.links.dialling = Some(address.clone());
        Some(address)
    }

    /// Adds the addresses of the members that the last host has reported, except for `host`. Adds none if the client
    /// was given only local sockets.
    fn add_member_addresses(&mut self, host: Option<NodeId>) {
        if !self.settings.addresses.iter().any(|given| matches!(given, Address::Tcp(_))) {
            return;
        }
        let others = self.status.peers().iter().filter(|peer| Some(peer.id) != host && !peer.address.is_empty());
        self.hosts.add_addresses(others.map(|peer| Address::Tcp(peer.address.clone())));
    }

    /// Handles the end of the attempt to connect that a [`round`](Self::round) has begun.
    pub fn handle_dialled(&mut self, now: ClockReading, dialled: Result<(ReachedNode, C), DialError>) {
        self.set_time(now);
        let Some(address) = self.links.dialling.take() else { return };
        let now = self.now;
        // A worker uses no node of another cluster, and none but its own once the cluster has refused that.
        if let Ok((reached, _)) = &dialled
            && let Some(reason) =
                self.why_unfit(&address, reached).or_else(|| self.check_cluster(&address, reached).err())
        {
            return self.handle_dial_failure(&address, reason, now);
        }
        let hung_host = self.links.host.as_ref().filter(|link| link.host.health.is_hung).map(|link| link.host.id);
        let host_at_address = self.links.host.as_ref().map(|link| &link.host).filter(|host| host.address == address);
        let host_to_replace = host_at_address.filter(|host| host.has_alternatives).map(|host| host.id);
        match dialled {
            Ok((reached, _)) if Some(reached.host) == host_to_replace => {
                self.add_member_addresses(host_to_replace);
                self.handle_dial_failure(&address, "no other node of this name can be reached", now);
            }
            Ok((reached, _)) if Some(reached.host) == hung_host => {
                self.handle_dial_failure(&address, "it is the node whose application is stalled", now);
            }
            Ok((mut reached, connection)) => {
                self.enter_cluster(&address, &reached);
                if self.fatal.is_some() {
                    return;
                }
                self.hosts.add_addresses([address.clone()]);
                // This ends the session if the cluster was recovered since the session was opened.
                self.check_recoveries(reached.recoveries);
                self.note_machine(&mut reached.machine);
                let mut link = Link::new(reached, connection, address, self.settings.silence_timeout, now);
                // This requests the session, or first has a worker test the node with a query.
                self.greet(&mut link);
                self.failures.refused_at.clear();
                match &self.links.host {
                    None => {
                        self.links.host = Some(link);
                        self.set_status_obstacle();
                    }
                    Some(_) => self.links.next_host = Some(link),
                }
            }
            // Another member's refusal must not stop a worker, which can wait for its own node.
            Err(DialError { reason, .. }) if self.failover.is_away_at(&address) => {
                self.handle_dial_failure(&address, &reason, now);
            }
            Err(DialError { reason, is_misconfiguration }) => {
                self.handle_dial_failure(&address, &reason, now);
                self.failures.refused_at.retain(|other| *other != address);
                if is_misconfiguration {
                    self.handle_misconfiguration(&address, &reason);
                }
            }
        }
    }

    /// Fails the client's start once all given nodes have refused it. A running client keeps trying, because its
    /// certificate may be renewed. So does the client of a group, which is part of a running client.
    fn handle_misconfiguration(&mut self, address: &Address, reason: &str) {
        let is_running = self.session.has_started || self.failures.keeps_dialling || self.settings.group.is_some();
        if is_running || self.links.host.is_some() {
            return;
        }
        self.failures.refused_at.push(address.clone());
        if self.settings.addresses.iter().all(|given| self.failures.refused_at.contains(given)) {
            let message = format!("all nodes have refused this client; {address}: {reason}");
            self.fatal = Some(Fatal { is_misconfigured: true, ..Fatal::new(message) });
        }
    }

    /// Requests the client's session, or a new one if it has none and does not hibernate.
    pub(super) fn request_session(&mut self, link: &mut Link<C>) {
        link.host.session = self.session.id;
        link.host.since = self.now;
        let request = match self.settings.group {
            Some(group) if self.hibernation.is_hibernating => {
                // `Attach` asks for reads without a session, from a state that is at least as new as `seen`.
                ClientRequest::Attach { group, seen: self.deliveries.through() }
            }
            _ => self.open_request(),
        };
        link.put(&request);
    }

    /// The request to resume this client's session, or to open a new one if its ID is 0.
    pub(super) fn open_request(&self) -> ClientRequest<'static> {
        let ttl_ns = u64::try_from(self.settings.session_ttl.as_nanos()).unwrap_or(u64::MAX);
        let group = self.settings.group.unwrap_or(crate::ids::MAIN_LOG);
        ClientRequest::Open { session: self.session.id, ttl_ns, group }
    }

    /// Handles a failed attempt to make a node the host: it was not reached, or it opened no session.
    fn handle_dial_failure(&mut self, address: &Address, reason: &str, now: Duration) {
        let needs_host = self.links.host.as_ref().is_none_or(|link| link.host.needs_replacement());
        let is_round_over = needs_host && self.hosts.record_failure(now);
        if needs_host {
            if is_round_over && self.hosts.needs_members() {
                self.add_member_addresses(None);
            }
            self.failures.last_error = Some(format!("{address}: {reason}"));
            self.set_status_obstacle();
        }
        // A redirect needs no warning, unless all addresses have now failed in turn.
        if std::mem::take(&mut self.failures.is_redirected) && !is_round_over {
            tracing::debug!(%address, "the node at {address} redirects this client: {reason}");
        } else if self.is_idle() || self.is_close_announced || self.failover.can_fail_over() && !needs_host {
            tracing::debug!(%address, "cannot reach a node of the cluster at {address}, still trying: {reason}");
        } else if self.failures.log_limiter.may_log((address.to_string(), reason), now) {
            if needs_host {
                tracing::warn!(%address, "cannot reach a node of the cluster at {address}, still trying: {reason}")
            } else {
                tracing::info!(%address, "cannot reach the leader at {address}, so another node proposes: {reason}")
            }
        }
    }

    /// Reads the host's answers after data has arrived (`Ok`), or drops the connection for the reason in `Err`.
    pub(super) fn handle_host(&mut self, received: Result<(), String>) {
        let Some(mut link) = self.links.host.take() else { return };
        match received.and_then(|()| self.handle_answers(&mut link)) {
            Ok(()) => self.links.host = Some(link),
            Err(reason) => self.handle_host_lost(&link, &reason),
        }
    }

    /// As `handle_host`, for the node that is to replace the host. It takes over once it has opened the session, or if
    /// the client has no session left to move. Its answers stay unread while the present host still has to answer a
    /// query (rule H5).
    pub(super) fn handle_next_host(&mut self, received: Result<(), String>) {
        let Some(mut link) = self.links.next_host.take() else { return };
        let was_on_trial = link.host.is_on_trial;
        link.host.is_postponed = received.is_ok() && !was_on_trial && self.must_postpone_move();
        if link.host.is_postponed {
            self.links.next_host = Some(link);
            return;
        }
        match received.and_then(|()| self.handle_answers(&mut link)) {
            // Calls that the previous host has not answered are sent again.
            Ok(())
                if link.host.is_open || self.session.id == 0 && !self.hibernation.is_hibernating && !was_on_trial =>
            {
                self.links.host = Some(link)
            }
            Ok(()) => self.links.next_host = Some(link),
            Err(reason) => self.handle_dial_failure(&link.host.address, &reason, self.now),
        }
    }

    /// Continues with the next host, if there is one. The caller has taken `link` out of `links`. A host that had not
    /// opened the session counts as a failed dial.
    fn handle_host_lost(&mut self, link: &Link<C>, reason: &str) {
        let now = self.now;
        let id = link.host.id;
        let address = &link.host.address;
        if !link.host.is_open {
            self.handle_dial_failure(address, reason, now);
            // A worker's own node answers stale queries meanwhile.
            self.links.host = self.links.next_host.take_if(|next| next.host.address.is_local());
            return;
        }
        self.hosts.record_host_lost(link.host.since, now);
        self.failures.last_error = Some(format!("{address}: {reason}"));
        self.set_status_obstacle();
        // Thousands of idle groups may have shared the connection.
        let is_harmless = std::mem::take(&mut self.failures.is_redirected) || self.is_idle();
        let is_closing = self.is_close_announced || self.close_deadline_ns.is_some();
        if !is_closing && self.fatal.is_none() && !is_harmless {
            tracing::warn!(host = id, %address, "the connection to node {id} is lost, looking for another one: {reason}");
        }
        if self.links.next_host.is_some() {
            self.links.host = self.links.next_host.take();
        } else {
            self.set_status_disconnected();
        }
    }

    /// Encodes unsent proposals and calls, and writes them to the host.
    fn send(&mut self) {
        self.has_more = false;
        self.send_without_session();
        self.hold_first_commands();
        let must_keep_proposals = self.must_keep_proposals();
        let is_moving = self.is_move_postponed();
        let Some(link) = self.links.host.as_mut() else { return };
        let is_free = |link: &Link<C>| link.connection.unsent_bytes() < UNSENT_BYTES_MAX;
        let mut refused = Vec::new();
        let mut too_long = Vec::new();
        let id = link.host.id;
        let limit = link.host.payload_bytes_max;
        let request_bytes_max = request_bytes_max(link.host.payload_bytes_max);
        self.calls.has_local_host = link.host.address.is_local();
        if link.host.is_open {
            let floor = self.proposals.floor();
            let now_ns = self.now_ns;
            // To save a frame, the floor is sent only together with other requests.
            if link.connection.unsent_bytes() > 0 {
                link.put_floor(floor);
            }
            let may_propose = !self.hibernation.is_hibernating && !link.host.knows_no_leader;
            if !may_propose
                && !self.hibernation.is_hibernating
                && self.settings.group.is_some()
                && self.proposals.len() > 0
            {
                // A read barrier makes a hibernating group elect a leader, while the proposals wait here.
                link.nudge();
            }
            while let Some((number, proposal)) =
                (may_propose && !must_keep_proposals).then(|| self.proposals.send_next(is_free(link), now_ns)).flatten()
            {
                let bytes = proposal.command.payload().len();
                if bytes as u64 > link.host.payload_bytes_max {
                    let reason = format!(
                        "the command has {bytes} bytes, and node {id} accepts at most {limit} (max_entry_bytes)"
                    );
                    refused.push((number, Failure::TooLong { reason }));
                } else {
                    link.put_floor(floor);
                    let command = release_0_6::command_for(link.host.capabilities, &proposal.command);
                    link.put(&proposal.request(number, &command));
                }
            }
            // Reads wait while the host may be behind this client (rule W2), and while a change of hosts waits for the
            // answers to earlier queries.
            if !link.host.is_catching_up && !is_moving {
                too_long = self
                    .calls
                    .send(now_ns, request_bytes_max, |request| is_free(link).then(|| link.put(request)).is_some());
            }
            let is_awaited = self.proposals.len() > 0 || self.calls.in_flight().any(|it| it.is_awaited());
            link.host.quiet_since = is_awaited.then(|| link.host.quiet_since.unwrap_or(self.now));
        }
        let is_cut_short = !is_free(link);
        let flushed = link.connection.flush();
        // A refused proposal has used the budget until now.
        self.has_more = is_cut_short && matches!(flushed, Ok(true)) || !refused.is_empty();
        if let Some(link) = self.links.next_host.as_mut() {
            // An error is handled when the environment writes the rest.
            let _ = link.connection.flush();
        }
        for (number, failure) in refused {
            self.fail_refused_proposal(number, true, failure);
        }
        for (bytes, PendingCall { token, .. }) in too_long {
            let reason = format!(
                "the query has {bytes} bytes, and node {id} accepts at most {request_bytes_max}, because of its \
                 Config.max_entry_bytes: make the query shorter"
            );
            self.fail(token, Failure::TooLong { reason });
        }
        if let Err(reason) = flushed {
            self.handle_host(Err(reason));
        }
    }

    /// Fails a proposal that the host has refused. `is_unsent` says that this host has certainly not proposed it.
    pub(super) fn fail_refused_proposal(&mut self, number: u64, is_unsent: bool, refused: Failure) {
        let Some(PendingProposal { token, attempts, .. }) = self.proposals.take(number, self.now_ns) else { return };
        let is_first_attempt = attempts <= 1 || mutants::on(Mutant::ClientTrustsLastRefusal);
        let failure = match (is_unsent && is_first_attempt, refused) {
            // The outcome is unknown: this host or an earlier one may have proposed the command already.
            (false, Failure::Refused { reason } | Failure::TooLong { reason }) => Failure::Unknown { reason },
            (_, refused) => refused,
        };
        self.fail(token, failure);
    }

    /// Fails a proposal that the host's application has not admitted in its check. It never takes effect.
    pub(super) fn fail_declined_proposal(&mut self, number: u64) {
        if let Some(proposal) = self.proposals.take(number, self.now_ns) {
            self.fail(proposal.token, Failure::Declined);
        }
    }

    pub(super) fn fail(&mut self, token: Token, failure: Failure) {
        self.complete(Completion::Ended(token, CallEnd::Failed(failure)));
    }

    /// Queues a completion for the application, behind all results that are queued already.
    pub(super) fn complete(&mut self, completion: Completion) {
        self.deliveries.push_completion(completion);
    }

    /// Copies what has changed into the status that the application reads. `lock` returns that status, and is called
    /// only if there is a change.
    pub fn update_status<S: std::ops::DerefMut<Target = Status>>(&mut self, lock: impl FnOnce() -> S) {
        let has_completions = !self.deliveries.completions_mut().is_empty();
        let progress = has_completions.then(|| (self.proposals.len() as u64, self.deliveries.through()));
        self.status.publish(progress, lock);
    }

    /// All results and completions for the application. The caller must empty the list.
    pub fn completions(&mut self) -> &mut Vec<Completion> {
        self.deliveries.completions_mut()
    }

    /// Whether the next round is due at once, because the last one has not sent all that it may.
    pub fn has_more(&self) -> bool {
        self.has_more
    }

    /// When the next round is due without an event, as a [`ClockReading::uptime`].
    pub fn next_timer(&self) -> Duration {
        let now = self.now;
        let now_ns = self.now_ns;
        let timeout = self.settings.silence_timeout;
        let deadline_ns = self.proposals.next_deadline_ns().min(self.calls.next_deadline_ns());
        let deadline_ns = deadline_ns.min(self.close_deadline_ns.unwrap_or(u64::MAX));
        // Without a deadline, `deadline_ns` is `u64::MAX`. The limit keeps the sum with `now` from overflowing.
        const WAIT_MAX: Duration = Duration::from_secs(3600);
        let mut until = now + Duration::from_nanos(deadline_ns.saturating_sub(now_ns)).min(WAIT_MAX);
        for link in self.links.host.iter().chain(&self.links.next_host) {
            let heartbeat = self.heartbeat_at(&link.host);
            let others = [link.host.silence_deadline(timeout), link.host.sessionless.next_timer(now)];
            until = heartbeat.into_iter().chain(others.into_iter().flatten()).fold(until, Duration::min);
        }
        let overdue_at = self.overdue_at().filter(|at| *at > now);
        self.next_dial_at().into_iter().chain(self.hibernate_at()).chain(overdue_at).fold(until, Duration::min)
    }

    /// Whether the client has stopped by itself, or has closed.
    pub fn is_over(&self) -> bool {
        self.fatal.is_some() || self.is_drained()
    }

    /// Whether the client is closing, and has all expected answers or no time left.
    fn is_drained(&self) -> bool {
        // `close_deadline_ns` is checked first, so that a client that is not closing does not scan its calls.
        self.close_deadline_ns.is_some_and(|until| self.now_ns >= until || !self.awaits_answers())
    }

    /// Whether there are proposals or calls that a host should answer without waiting for other processes.
    pub(super) fn awaits_answers(&self) -> bool {
        self.proposals.len() > 0 || self.calls.expects_answers()
    }

    /// Ends a client that [is over](Self::is_over): fails its pending calls, and closes its session. Returns the
    /// connection to the host, whose unsent bytes the environment should write. If that fails, the session expires.
    ///
    /// # Errors
    /// The client cannot start, or its group was removed. The application fails its pending calls with this reason.
    pub fn finish(&mut self) -> Result<Option<C>, Fatal> {
        if let Some(fatal) = self.fatal.take() {
            return Err(fatal);
        }
        self.fail_all_as_closed();
        let Some(mut link) = self.links.host.take().filter(|link| link.host.is_open) else { return Ok(None) };
        if !self.session.outlives_client {
            link.put(&ClientRequest::Close);
        }
        Ok(Some(link.connection))
    }
}
