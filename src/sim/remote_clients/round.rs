//! Runs the real [`Client`] of a *remote client*, a process without a replica, as `driver::client` does in a real
//! process.

use std::time::Duration;

use super::connections::{RemoteConnection, given_address};
use crate::app_channel::{Completion, InboxBatch, Status};
use crate::checkers::event::MachineEvent;
use crate::client::{Client, ClientSettings, Connection as _, DialError, LinkEvent, LinkId, initial_status};
use crate::engine::{GroupId, Now};
use crate::messages::Address;
use crate::node::ClockReading;
use crate::world::clock::{MS, Time};
use crate::world::network::{ConnectionId, FIRST_REMOTE, MachineId};
use crate::world::{ScheduledEvent, World};

/// An event of a remote client.
#[derive(Debug)]
pub(crate) enum RemoteEvent {
    /// Its application takes a turn.
    Turn,
    /// Its client runs a round.
    Round,
    /// The attempt to connect with this number reaches this address.
    Dial(u64, Address),
    /// The attempt to connect with this number times out.
    DialTimeout(u64),
    /// A frame of a node arrives on this connection.
    Reply(ConnectionId, Vec<u8>),
    /// The end of this connection arrives.
    Closed(ConnectionId),
}

/// A client, from its start until it is over.
pub(crate) struct RunningClient {
    /// The client, which is under test.
    pub client: Client<RemoteConnection>,
    /// What the application has asked for since the last round.
    pub inbox: InboxBatch,
    /// The size of the results that the application has yet to process.
    pub unapplied_bytes: usize,
    status: Status,
    /// The number of the current attempt to connect, and how long an attempt may take.
    dial: u64,
    dial_timeout: Time,
    /// When the next round is due.
    round_at: Time,
}

impl World {
    /// Starts a client of this group; `None` for the main log. It dials the machine `first` before the others.
    pub(super) fn start_remote_client(&mut self, remote: usize, group: Option<GroupId>, first: Option<MachineId>) {
        let rng = &mut self.callers.remotes.rng;
        let mut addresses = (0..self.plan.machines()).map(given_address).collect::<Vec<_>>();
        rng.shuffle(&mut addresses);
        addresses.sort_by_key(|address| first.is_none_or(|first| *address != given_address(first)));
        let timeout = rng.u64(1000..2500) * MS;
        let settings = ClientSettings {
            addresses,
            silence_timeout: Duration::from_nanos(timeout),
            session_ttl: Duration::from_nanos(self.plan.session_ttl),
            keeps_host: false,
            group,
            max_unapplied_bytes: if rng.bool() { 0 } else { 1 << 20 },
        };
        self.start_client(remote, settings);
    }

    /// Starts the [`Client`] of a remote client.
    pub(crate) fn start_client(&mut self, remote: usize, settings: ClientSettings) {
        let now = self.remote_clock_reading(remote);
        let timeout = settings.silence_timeout.as_nanos() as Time;
        let running = RunningClient {
            client: Client::new(settings, self.callers.remotes.rng.u64(..), now),
            inbox: InboxBatch::default(),
            unapplied_bytes: 0,
            status: initial_status(),
            dial: 0,
            dial_timeout: timeout / 2,
            round_at: Time::MAX,
        };
        self.callers.remotes.all[remote].running = Some(Box::new(running));
        self.wake_remote(remote, self.now);
    }

    /// The time as a remote client reads it: from its own clock, unless it runs on a machine.
    fn remote_clock_reading(&self, remote: usize) -> ClockReading {
        if let Some(machine) = self.machine_of_remote(remote) {
            return self.clock_reading(machine);
        }
        let now_ns = self.callers.remotes.all[remote].clock.now_ns(self.now);
        ClockReading { uptime: Duration::from_nanos(now_ns), clock: Now { boottime_ns: now_ns, wall_ns: 0 } }
    }

    /// Schedules the next round of a client at `at`, unless there is an earlier one.
    pub(crate) fn wake_remote(&mut self, remote: usize, at: Time) {
        let running = self.callers.remotes.all[remote].running.as_mut();
        if let Some(running) = running.filter(|running| at < running.round_at) {
            running.round_at = at;
            self.schedule(at, ScheduledEvent::Remote(remote, Box::new(RemoteEvent::Round)));
        }
    }

    /// Handles an event of the client with the index `remote`. An attempt to connect that gets no answer ends by its
    /// timeout.
    pub(crate) fn handle_remote_event(&mut self, remote: usize, event: RemoteEvent) {
        let now = self.remote_clock_reading(remote);
        let running = self.callers.remotes.all[remote].running.as_ref();
        let (current_dial, timeout) = running.map_or((0, 0), |running| (running.dial, running.dial_timeout));
        let dialled = match event {
            RemoteEvent::Turn => return self.run_remote(remote),
            RemoteEvent::Round => return self.remote_round(remote),
            RemoteEvent::Reply(connection, frame) => return self.reply_arrives(connection, frame),
            RemoteEvent::Closed(connection) => return self.close_wire(connection, true),
            // The client that began this attempt is over.
            RemoteEvent::Dial(dial, _) | RemoteEvent::DialTimeout(dial) if dial != current_dial => return,
            RemoteEvent::Dial(dial, address) => match self.connect_remote(remote, &address) {
                Some(dialled) => dialled,
                None => {
                    let event = ScheduledEvent::Remote(remote, Box::new(RemoteEvent::DialTimeout(dial)));
                    let clock = self.callers.remotes.all[remote].clock;
                    return self.schedule(clock.time_of(clock.now_ns(self.now) + timeout), event);
                }
            },
            RemoteEvent::DialTimeout(_) => {
                Err(DialError { reason: "connecting took too long".to_owned(), is_misconfiguration: false })
            }
        };
        let client = &mut self.callers.remotes.all[remote].running.as_mut().expect("it has dialled").client;
        client.handle_dialled(now, dialled);
        if LinkId::ALL.into_iter().any(|id| client.connection(id, 0).is_some_and(|(kept, _)| kept.is_foreign)) {
            self.report(FIRST_REMOTE + remote, &MachineEvent::UsedForeignCluster);
        }
        self.wake_remote(remote, self.now);
    }

    /// Passes at most one event of a connection to the client, and runs a round.
    fn remote_round(&mut self, remote: usize) {
        let now = self.remote_clock_reading(remote);
        let time = self.now;
        let Some(mut running) = self.callers.remotes.all[remote].running.take_if(|it| it.round_at == time) else {
            return;
        };
        running.round_at = Time::MAX;
        let paused_until = self.machine_of_remote(remote).map_or(0, |it| self.machines[it].faults.paused_until);
        if paused_until > time {
            self.callers.remotes.all[remote].running = Some(running);
            return self.wake_remote(remote, paused_until);
        }
        // For a real application, this also takes its new calls.
        let _logging = self.callers.remotes.all[remote].hosted.as_ref().map(|it| it.begin_round(&mut running));
        let mut machine = FIRST_REMOTE + remote;
        if let Some((id, event, host)) = running.next_link_event() {
            running.client.handle_link(now, id, event);
            machine = host;
        }
        let RunningClient { client, inbox, unapplied_bytes, .. } = &mut *running;
        if let Some(address) = client.round(now, inbox.proposals.drain(..), inbox.requests.drain(..), *unapplied_bytes)
        {
            self.callers.remotes.dials += 1;
            running.dial = self.callers.remotes.dials;
            let at = self.now + 2 * self.draw_remote_latency();
            self.schedule(at, ScheduledEvent::Remote(remote, Box::new(RemoteEvent::Dial(running.dial, address))));
        }
        self.pass_remote_completions(remote, machine, &mut running);
        if running.client.is_over() {
            // `finish` returns the connection to the host, which may still have the client's last requests to send.
            let finished = running.client.finish().map(|host| host.map(|mut connection| connection.flush()));
            self.pass_remote_completions(remote, machine, &mut running);
            drop(running);
            match self.hosting {
                Some(_) => self.end_hosted_client(remote, finished.err()),
                None => self.handle_remote_stopped(remote, machine, finished.err()),
            }
        } else {
            let is_due = running.client.has_more() || running.next_link_event().is_some();
            let timer_ns = if is_due { 0 } else { running.client.next_timer().as_nanos() as u64 };
            let timer = self.callers.remotes.all[remote].clock.time_of(timer_ns);
            self.callers.remotes.all[remote].running = Some(running);
            self.wake_remote(remote, timer.max(self.now + MS / 100));
        }
        self.send_to_hosts(remote);
    }

    /// The checkers get the ends of calls as events of `machine`: the host's machine if the host has answered,
    /// otherwise the client's own number, `FIRST_REMOTE + remote`.
    fn pass_remote_completions(&mut self, remote: usize, machine: MachineId, running: &mut RunningClient) {
        if let Some(hosted) = &self.callers.remotes.all[remote].hosted {
            return hosted.deliver(running);
        }
        let session = running.status.id;
        running.client.update_status(|| &mut running.status);
        if session != running.status.id {
            let id = running.status.id;
            self.figures.expired += u64::from(session != 0 && self.callers.remotes.all[remote].group.is_none());
            self.trace.note(self.now, &[33, remote as u64, id], || format!("remote {remote}: its session is {id}"));
        }
        let is_blocked = self.callers.remotes.all[remote].blocked_until > self.now;
        for completion in std::mem::take(running.client.completions()) {
            if let Completion::Apply { bytes, .. } = &completion {
                // The results count as unprocessed while the application is blocked, so that the client applies
                // backpressure.
                running.unapplied_bytes += if is_blocked { *bytes } else { 0 };
            }
            self.handle_remote_completion(remote, machine, completion);
        }
    }
}

impl RunningClient {
    /// Whether the client has reached a formed cluster.
    pub(super) fn knows_cluster(&self) -> bool {
        self.status.lineage != 0
    }

    /// The first connection that the client may read and that has an event, with the machine at its other end.
    fn next_link_event(&mut self) -> Option<(LinkId, LinkEvent, MachineId)> {
        LinkId::ALL.into_iter().find_map(|id| {
            let (connection, _) = self.client.connection(id, self.unapplied_bytes).filter(|(_, may_read)| *may_read)?;
            Some((id, connection.event()?, connection.machine))
        })
    }
}
