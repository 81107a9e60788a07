//! The connections to the host, the node that serves this client, and to the next host.

use std::future::{poll_fn, Future};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::Instant;

use super::options::Address;
use crate::engine::NodeId;
use crate::messages::client::ClientRequest;
use crate::messages::client::FRAME_BYTES_SOFT_MAX;
use crate::transport::client::dialer::{ConnectError, HostConnection};
use crate::transport::client::duplex::Duplex;

/// A host's application counts as hung after this many keepalive intervals, which are two election timeouts.
const HANG_KEEPALIVE_INTERVALS: u32 = 4;

type DialFuture = Pin<Box<dyn Future<Output = Result<HostConnection, ConnectError>>>>;

/// An event that ends a wait.
pub enum LinkEvent {
    /// The application has woken the client, or a timer is due.
    Woken,
    /// Data or an error on the connection to the host.
    Host(Result<(), String>),
    /// Data or an error on the connection to the next host.
    NextHost(Result<(), String>),
    /// The end of an attempt to connect.
    Dialled(Address, Box<Result<HostConnection, ConnectError>>),
}

/// All connections of a client.
#[derive(Default)]
pub struct Links {
    pub host: Option<Link>,
    /// The next host. It replaces the host once it has opened the session.
    pub next_host: Option<Link>,
    /// The attempt to connect to this address.
    pub dialling: Option<(Address, DialFuture)>,
}

impl Links {
    /// Ready when something has happened on a connection. `is_reading` says whether to read results from the host.
    pub fn poll(&mut self, is_reading: bool, context: &mut Context<'_>) -> Poll<LinkEvent> {
        let host = self.host.as_mut();
        if let Some(Poll::Ready(polled)) = host.map(|link| link.poll(is_reading || !link.host.is_open, context)) {
            return Poll::Ready(LinkEvent::Host(polled));
        }
        if let Some(Poll::Ready(polled)) = self.next_host.as_mut().map(|link| link.poll(true, context)) {
            return Poll::Ready(LinkEvent::NextHost(polled));
        }
        if let Some((address, dial)) = &mut self.dialling {
            if let Poll::Ready(dialled) = dial.as_mut().poll(context) {
                let address = address.clone();
                self.dialling = None;
                return Poll::Ready(LinkEvent::Dialled(address, Box::new(dialled)));
            }
        }
        Poll::Pending
    }
}

/// A connection, with the state of the node at its other end.
pub struct Link {
    pub duplex: Duplex,
    pub host: Host,
}

/// The node at the other end of a connection.
pub struct Host {
    pub id: NodeId,
    /// The address that was dialled.
    pub address: Address,
    /// Its resolved socket address; a placeholder for a Unix socket.
    pub endpoint: SocketAddr,
    /// When the connection was established, or a session was last requested.
    pub since: Instant,
    /// Whether the host has opened the session on this connection.
    pub is_open: bool,
    pub health: HostHealth,
    /// The requested session, or 0 for a new one.
    pub session: u64,
    /// The longest payload that the host accepts in a proposal.
    pub payload_bytes_max: u64,
    /// The last floor that was sent to the host. All proposals with numbers below the floor have an outcome.
    pub floor: u64,
    /// When the oldest unanswered heartbeat was sent. Any data from the host counts as an answer.
    pub unanswered_since: Option<Instant>,
    /// When to send the next regular heartbeat.
    pub next_heartbeat: Instant,
    /// Whether a heartbeat was sent since the host last answered one.
    pub is_heartbeat_pending: bool,
    /// Since when requests are pending, without data from the host and without a heartbeat.
    pub quiet_since: Option<Instant>,
    /// After this time without progress, the host's application counts as hung.
    pub hang_timeout: Duration,
    /// See [`HostConnection::keepalive_interval`].
    pub keepalive_interval: Duration,
    /// Whether the host can list the holders of locks; `None` until it has reported that.
    pub lists_locks: Option<bool>,
    /// The stale queries up to this call number were sent without a session.
    pub stale_sent_through: u64,
}

/// The health of a host, from which the client decides whether it needs another one.
#[derive(Default)]
pub struct HostHealth {
    /// The host is closing, or cannot serve this client: another host is needed.
    pub cannot_serve: bool,
    /// Since when the host has reported no leader.
    pub leaderless_since: Option<Instant>,
    /// The host has reported no leader for so long that it may be cut off from the other nodes.
    pub lacks_leader: bool,
    /// The applied index at which the host's application has work but makes no progress, and since when.
    pub stuck_at: Option<(u64, Instant)>,
    /// That has lasted so long that another host is needed.
    pub is_hung: bool,
}

impl HostHealth {
    /// Notes whether the host reports a leader. Returns true once, when the time without a leader reaches `timeout`.
    pub fn note_leader(&mut self, has_leader: bool, now: Instant, timeout: Duration) -> bool {
        self.leaderless_since = (!has_leader).then(|| self.leaderless_since.unwrap_or(now));
        let lacks_leader = self.leaderless_since.is_some_and(|since| now.duration_since(since) >= timeout);
        !std::mem::replace(&mut self.lacks_leader, lacks_leader) && lacks_leader
    }
}

impl Host {
    /// Whether to look for another host.
    pub fn needs_replacement(&self) -> bool {
        self.health.cannot_serve || self.health.lacks_leader || self.health.is_hung
    }

    /// When to send the next heartbeat. Its answer shows whether the host's application hangs, so it is sent sooner
    /// while requests get no answer.
    pub fn heartbeat_at(&self) -> Instant {
        self.quiet_since.map_or(self.next_heartbeat, |since| self.next_heartbeat.min(since + self.hang_timeout / 4))
    }

    /// When the connection is closed if nothing arrives; `None` if no answer is due.
    pub fn silence_deadline(&self, silence_timeout: Duration) -> Option<Instant> {
        let waiting_since = if self.is_open { self.unanswered_since } else { Some(self.since) };
        waiting_since.map(|since| since + silence_timeout)
    }
}

impl Link {
    /// A connection after its handshake.
    pub fn new(reached: HostConnection, address: Address, silence_timeout: Duration, now: Instant) -> Self {
        let HostConnection { host: id, endpoint, duplex, keepalive_interval, .. } = reached;
        let hang_timeout = match keepalive_interval.is_zero() {
            true => silence_timeout,
            false => silence_timeout.min(HANG_KEEPALIVE_INTERVALS * keepalive_interval),
        };
        let host = Host {
            id,
            address,
            endpoint,
            since: now,
            is_open: false,
            health: HostHealth::default(),
            session: 0,
            payload_bytes_max: 0,
            floor: 0,
            unanswered_since: None,
            next_heartbeat: now,
            is_heartbeat_pending: false,
            quiet_since: None,
            hang_timeout,
            keepalive_interval,
            lists_locks: None,
            stale_sent_through: 0,
        };
        Self { duplex, host }
    }

    pub fn put(&mut self, request: &ClientRequest<'_>) {
        if request.size() > FRAME_BYTES_SOFT_MAX {
            // A large request needs a separate frame.
            self.duplex.close_frame();
        }
        self.duplex.put(|buffer| request.put(buffer));
    }

    /// Informs the host that all proposals below `floor` have an outcome, unless it knows that.
    pub fn put_floor(&mut self, floor: u64) {
        if floor > self.host.floor {
            self.host.floor = floor;
            self.put(&ClientRequest::AnsweredBelow(floor));
        }
    }

    /// Ready when bytes have arrived, or when all unsent bytes are written.
    pub fn poll(&mut self, is_reading: bool, context: &mut Context<'_>) -> Poll<Result<(), String>> {
        let unsent_bytes = self.duplex.unsent_bytes();
        let (has_unsent, written) = (unsent_bytes > 0, self.duplex.poll_write(context));
        // The heartbeat waits behind a long request, which the host is reading. A new connection would only send that
        // request again.
        if self.duplex.unsent_bytes() < unsent_bytes && self.host.unanswered_since.is_some() {
            self.host.unanswered_since = Some(Instant::now());
        }
        match written {
            Poll::Ready(Err(error)) => return Poll::Ready(Err(connection_error_reason(&error))),
            Poll::Ready(Ok(())) if has_unsent => return Poll::Ready(Ok(())),
            _ => {}
        }
        if !is_reading {
            return Poll::Pending;
        }
        self.duplex.poll_read(context).map(|read| match read {
            Ok(0) => Err("it closed the connection".to_owned()),
            Ok(_) => {
                (self.host.unanswered_since, self.host.quiet_since) = (None, None);
                Ok(())
            }
            Err(error) => Err(connection_error_reason(&error)),
        })
    }

    /// Writes the unsent bytes, and waits until the host has closed the connection.
    pub async fn disconnect(mut self) -> io::Result<()> {
        poll_fn(|context| self.duplex.poll_write(context)).await?;
        poll_fn(|context| self.duplex.poll_linger(context)).await
    }
}

pub fn connection_error_reason(error: &io::Error) -> String {
    format!("the connection broke: {error}")
}
