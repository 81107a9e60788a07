//! Dials peers. One task for each peer keeps a connection to it.

use std::future::{Future, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::peers::Peers;
use crate::backoff::Backoff;
use crate::engine::NodeId;
use crate::messages::handshake::{RefusalCode, Role};
use crate::system::nonces::jitter_seed;
use crate::transport::common::sockets::connect;
use crate::transport::handshake;
use crate::transport::handshake::io::{Handshake, HandshakeError};
use crate::transport::tls::stream::MaybeTlsStream;

/// If an address has not answered for this long, the next one is tried as well. Outdated addresses often do not answer
/// at all.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_secs(1);

/// How often to redial directly after a connection has ended, and the delay between these attempts. A refused
/// connection shows that the peer's process has ended. One attempt may not show it: the system closes a process's
/// sockets one after another, so the listener may still accept a connection.
const RECONNECT_ATTEMPTS: u32 = 3;
const RECONNECT_DELAY: Duration = Duration::from_millis(5);

/// Keeps a connection to `peer` for as long as the task lives. A notification on `dial_now` ends the backoff before the
/// next attempt.
pub(in crate::transport) async fn run(peers: Rc<Peers>, peer: NodeId, dial_now: Rc<Notify>) {
    let mut backoff = Backoff::new(peers.options.redial_min, peers.options.redial_max, jitter_seed());
    loop {
        if let Some(connection) = peers.outbound_connection(peer) {
            let since = Instant::now();
            connection.closed().await;
            drop(connection);
            // Discards requests to dial that came while there was a connection.
            tokio::select! { biased; () = dial_now.notified() => {} () = std::future::ready(()) => {} }
            if since.elapsed() >= peers.options.stable_after {
                backoff.reset();
                if redial_last_endpoint(&peers, peer).await {
                    continue;
                }
            }
        } else {
            match dial(&peers, peer).await {
                Ok(()) => continue,
                Err(failures) => report_failures(&peers, peer, &failures),
            }
        }
        tokio::select! { () = sleep(backoff.next_delay()) => {} () = dial_now.notified() => {} }
    }
}

fn report_failures(peers: &Peers, peer: NodeId, failures: &DialErrors) {
    let mut is_refused = false;
    for (_, error) in failures.0.iter().filter(|(_, error)| failures.0.len() == 1 || !error.is_wrong_node()) {
        match error {
            DialError::Handshake(HandshakeError::ByUs { refusal, .. }) => {
                peers.report_outbound_refusal(peer, true, refusal)
            }
            DialError::Handshake(HandshakeError::ByThem { refusal, .. }) => {
                peers.report_outbound_refusal(peer, false, refusal)
            }
            _ => continue,
        }
        is_refused = true;
    }
    if !is_refused && peers.may_log((peer, "dial", failures.to_string())) {
        tracing::info!(node = peers.me, peer, "cannot reach node {peer}, still trying: {failures}");
    }
    peers.set_dial_error(peer, failures.to_string());
}

/// Why dialling a peer failed: the error at each of its addresses.
#[derive(Debug)]
pub(in crate::transport) struct DialErrors(Vec<(String, DialError)>);

impl DialErrors {
    /// Whether the right peer answered, and it or this node refused the connection.
    pub fn is_by_peer(&self) -> bool {
        self.0.iter().any(|(_, error)| error.is_refusal() && !error.is_wrong_node())
    }

    /// Whether another attempt would fail in the same way: the handshake with the right peer ended in a refusal, or
    /// the handshakes at all addresses did.
    pub fn is_refusal(&self) -> bool {
        self.is_by_peer() || self.0.iter().all(|(_, error)| error.is_refusal())
    }
}

impl std::fmt::Display for DialErrors {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.0.is_empty() {
            return f.write_str("its address is not known");
        }
        for (at, (address, error)) in self.0.iter().enumerate() {
            let separator = if at == 0 { "" } else { "; " };
            match error {
                DialError::Handshake(error) if self.0.len() > 1 => write!(f, "{separator}at {address}, {error}")?,
                error => write!(f, "{separator}{error}")?,
            }
        }
        Ok(())
    }
}

#[derive(Debug, thiserror::Error)]
pub(in crate::transport) enum DialError {
    #[error("{address} cannot be looked up: {error}")]
    Lookup { address: String, error: io::Error },
    #[error("{address} has no IP address: correct it in the list of members")]
    NoAddress { address: String },
    #[error("connecting to {address} failed: {error}")]
    Connect { address: String, error: io::Error },
    #[error(
        "{address} accepted a connection, but the handshake did not end within {limit:?}: a process or disk at either \
         end hangs, or the network drops data"
    )]
    HandshakeTimeout { address: String, limit: Duration },
    #[error("the connection to {address} has closed, or the peer has restarted since")]
    Superseded { address: String },
    #[error("{0}")]
    Handshake(#[from] HandshakeError),
}

impl DialError {
    fn is_refusal(&self) -> bool {
        matches!(self, Self::Handshake(HandshakeError::ByUs { .. } | HandshakeError::ByThem { .. }))
    }

    /// Whether something other than the peer answered. This is normal at an outdated address.
    fn is_wrong_node(&self) -> bool {
        use RefusalCode::{Cluster, Lineage, SelfConnection, WrongNode};
        let Self::Handshake(HandshakeError::ByUs { refusal, .. } | HandshakeError::ByThem { refusal, .. }) = self
        else {
            return false;
        };
        matches!(refusal.code, WrongNode | SelfConnection | Cluster | Lineage)
    }
}

async fn dial(peers: &Rc<Peers>, peer: NodeId) -> Result<(), DialErrors> {
    let (address, handshake, stream) = connect_to_peer(peers, peer, Role::Peer).await?;
    if peers.admit(handshake, stream, true) {
        peers.record_dialled_address(peer, &address);
        return Ok(());
    }
    Err(DialErrors(vec![(address.clone(), DialError::Superseded { address })]))
}

/// Dials `peer` again immediately, at the endpoint where it was connected until now. This soon shows whether the peer's
/// process has ended ([`crate::transport::peer::ended`]). Returns whether there is a new connection.
async fn redial_last_endpoint(peers: &Rc<Peers>, peer: NodeId) -> bool {
    for _ in 0..RECONNECT_ATTEMPTS {
        let Some((address, endpoint)) = peers.last_endpoint(peer) else { return false };
        match timeout(NEXT_ADDRESS_DELAY, connect_endpoint(peers, peer, Role::Peer, &address, endpoint)).await {
            Ok(Ok((handshake, stream))) => return peers.admit(handshake, stream, true),
            Ok(Err(DialError::Handshake(HandshakeError::Io(_)))) => sleep(RECONNECT_DELAY).await,
            _ => return false,
        }
    }
    false
}

/// One of several concurrent attempts.
pub(super) type Attempt<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// Dials `peer` at its addresses, until the handshake succeeds at one of them.
pub(in crate::transport) async fn connect_to_peer(
    peers: &Peers,
    peer: NodeId,
    role: Role,
) -> Result<(String, Handshake, MaybeTlsStream), DialErrors> {
    let addresses = peers.addresses(peer).all();
    let mut untried = addresses.iter();
    let mut failures = Vec::new();
    let mut pending = Vec::<Attempt<'_, (&String, Result<(Handshake, MaybeTlsStream), DialError>)>>::new();
    loop {
        if let Some(address) = untried.next() {
            pending.push(Box::pin(async move { (address, connect_at(peers, peer, role, address).await) }));
        } else if pending.is_empty() {
            return Err(DialErrors(failures));
        }
        let limit = if untried.len() > 0 { NEXT_ADDRESS_DELAY } else { Duration::MAX };
        match timeout(limit, first_completed(&mut pending)).await {
            Ok((address, Ok((handshake, stream)))) => return Ok((address.clone(), handshake, stream)),
            Ok((address, Err(error))) => failures.push((address.clone(), error)),
            Err(_) => {}
        }
    }
}

/// Waits for the first attempt that ends, and removes it.
pub(super) async fn first_completed<T>(pending: &mut Vec<Attempt<'_, T>>) -> T {
    poll_fn(|context| {
        let ended = pending.iter_mut().enumerate().find_map(|(at, work)| match work.as_mut().poll(context) {
            Poll::Ready(result) => Some((at, result)),
            Poll::Pending => None,
        });
        let Some((at, result)) = ended else { return Poll::Pending };
        drop(pending.swap_remove(at));
        Poll::Ready(result)
    })
    .await
}

/// Dials `peer` at `address` and completes the handshake.
async fn connect_at(
    peers: &Peers,
    peer: NodeId,
    role: Role,
    address: &str,
) -> Result<(Handshake, MaybeTlsStream), DialError> {
    let owned_address = || address.to_owned();
    let lookup = peers.options.resolver.resolve(address, peers.options.connect_timeout);
    let found = lookup.await.map_err(|error| DialError::Lookup { address: owned_address(), error })?;
    let mut last_error = DialError::NoAddress { address: owned_address() };
    for endpoint in found {
        match connect_endpoint(peers, peer, role, address, endpoint).await {
            Ok(reached) => return Ok(reached),
            // The peer's refusal says more than a failure at another IP address of its name.
            Err(_) if last_error.is_refusal() && !last_error.is_wrong_node() => {}
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Like [`connect_at`], for one `endpoint` to which `address` resolves.
async fn connect_endpoint(
    peers: &Peers,
    peer: NodeId,
    role: Role,
    address: &str,
    endpoint: SocketAddr,
) -> Result<(Handshake, MaybeTlsStream), DialError> {
    let owned_address = || address.to_owned();
    let socket = with_timeout(peers.options.connect_timeout, connect(endpoint)).await.map_err(|error| {
        if error.kind() == io::ErrorKind::ConnectionRefused {
            peers.handle_connection_refused(peer, endpoint);
        }
        DialError::Connect { address: owned_address(), error }
    })?;
    let limit = peers.options.handshake_timeout;
    match timeout(limit, handshake::io::dial(peers, socket, peer, role, address)).await {
        Ok(reached) => Ok(reached?),
        Err(_) => Err(DialError::HandshakeTimeout { address: owned_address(), limit }),
    }
}

pub(super) async fn with_timeout<T>(
    limit: Duration,
    work: impl std::future::Future<Output = io::Result<T>>,
) -> io::Result<T> {
    timeout(limit, work).await.unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "it took too long")))
}
