//! Accepts connections on the TCP port that `driver/start.rs` has bound, and runs a short task for each handshake.

use std::cell::RefCell;
use std::mem::discriminant;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::handshake::io::HandshakeError;
use super::handshake::{self};
use super::options::NetworkOptions;
use super::peer::peers::Peers;
use crate::app_channel::measures::Limit;
use crate::messages::Role;
use crate::system::inherited;
use crate::transport::snapshots::receiver;
use crate::transport::tls::secure::TlsHandshakeError;
use crate::transport::{admin, client};

/// Backoff after a failed accept. If no file descriptor is left, the next attempt would fail immediately too.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

struct PendingHandshake {
    source: IpAddr,
    task: AbortHandle,
}

/// Pending handshakes, oldest first.
type PendingHandshakes = Rc<RefCell<Vec<PendingHandshake>>>;

/// Drops a pending handshake if there are too many, and returns its address. If `source` exceeds the limit per address,
/// its oldest handshake is dropped. If the total exceeds its limit, the address with the most handshakes loses its
/// oldest. So one address cannot keep peers at other addresses out.
fn evict_if_full(pending: &mut Vec<PendingHandshake>, source: IpAddr, options: &NetworkOptions) -> Option<IpAddr> {
    let count_of = |source| pending.iter().filter(|other| other.source == source).count();
    let evicted_source = if count_of(source) > options.handshakes_per_address_max {
        Some(source)
    } else if pending.len() > options.handshakes_max {
        // `max_by_key` returns the last of equal items. The order is reversed so that this is the oldest.
        pending.iter().rev().map(|other| other.source).max_by_key(|source| count_of(*source))
    } else {
        None
    };
    let oldest = pending.iter().position(|other| Some(other.source) == evicted_source)?;
    pending.remove(oldest).task.abort();
    evicted_source
}

/// The address by which connections are counted. For IPv6 this is the /64 network, because one host can use all
/// addresses in it.
fn source_of(address: SocketAddr) -> IpAddr {
    match address.ip().to_canonical() {
        IpAddr::V4(address) => address.into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}

/// Accepts connections for as long as the task lives.
pub(super) async fn run(peers: Rc<Peers>, listener: TcpListener) {
    let handshakes = PendingHandshakes::default();
    loop {
        match listener.accept().await {
            Ok((stream, from)) => {
                inherited::mark(&stream);
                spawn_handshake(&peers, &handshakes, stream, from);
            }
            Err(error) => {
                if peers.may_log(("accept", error.kind())) {
                    tracing::warn!(node = peers.me, %error, "cannot accept a connection, still trying");
                }
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

fn spawn_handshake(peers: &Rc<Peers>, handshakes: &PendingHandshakes, stream: TcpStream, from: SocketAddr) {
    // The new task cannot run until the current task yields, so it is in the list before it can end.
    let task = peers.tasks.spawn(handle_connection(Rc::clone(peers), Rc::clone(handshakes), stream, from));
    let mut handshakes = handshakes.borrow_mut();
    let source = source_of(from);
    handshakes.extend(task.map(|task| PendingHandshake { source, task }));
    if let Some(evicted_source) = evict_if_full(&mut handshakes, source, &peers.options) {
        peers.limits.record_refusal(Limit::Handshakes);
        if peers.may_log_unauthenticated((evicted_source, "crowded")) {
            let per_address_max = peers.options.handshakes_per_address_max;
            let total_max = peers.options.handshakes_max;
            tracing::warn!(
                node = peers.me,
                from = %evicted_source,
                limit = "handshakes",
                "dropped the oldest of many connections that did not finish their handshake: at most {per_address_max} \
                 from one address may be pending, and {total_max} in all"
            );
        }
    }
}

async fn handle_connection(peers: Rc<Peers>, handshakes: PendingHandshakes, socket: TcpStream, from: SocketAddr) {
    let outcome = timeout(peers.options.handshake_timeout, handshake::io::accept(&peers, socket)).await;
    handshakes.borrow_mut().retain(|other| Some(other.task.id()) != tokio::task::try_id());
    let source = source_of(from);
    match outcome {
        Ok(Ok((handshake, stream))) if handshake.hello.role == Role::Snapshot => {
            receiver::admit(&peers, handshake, stream);
        }
        Ok(Ok((handshake, stream))) if handshake.hello.role == Role::Client => {
            client::service::admit(&peers, handshake, stream, from);
        }
        Ok(Ok((handshake, stream))) if handshake.hello.role.is_non_node() => {
            admin::service::admit(&peers, handshake, stream, from);
        }
        Ok(Ok((handshake, stream))) => {
            peers.admit(handshake, stream, false);
        }
        Ok(Err(HandshakeError::ByUs { peer, refusal })) => peers.report_inbound_refusal(peer, true, from, &refusal),
        Ok(Err(HandshakeError::ByThem { peer, refusal })) => peers.report_inbound_refusal(peer, false, from, &refusal),
        Ok(Err(HandshakeError::Client(refusal))) => peers.log_client_refusal(Some(from.ip().to_canonical()), &refusal),
        Ok(Err(HandshakeError::Tool(refusal))) => peers.log_tool_refusal(from, &refusal),
        Ok(Err(HandshakeError::Tls(TlsHandshakeError::ByUs(refusal)))) => {
            peers.log_tls_refusal(source, true, from, &refusal)
        }
        Ok(Err(HandshakeError::Tls(TlsHandshakeError::ByThem(refusal)))) => {
            peers.log_tls_refusal(source, false, from, &refusal)
        }
        // Log lines are rate-limited by the error's kind, because an unauthenticated sender can vary its text.
        Ok(Err(error)) => {
            if peers.may_log_unauthenticated((source, discriminant(&error))) {
                tracing::info!(node = peers.me, %from, %error, "dropped a connection during its handshake");
            }
        }
        Err(_) => {
            peers.limits.record_refusal(Limit::HandshakeTimeout);
            if peers.may_log_unauthenticated((source, "slow")) {
                let limit = peers.options.handshake_timeout;
                tracing::info!(
                    node = peers.me,
                    %from,
                    limit = "handshake_timeout",
                    "dropped a connection that did not finish its handshake within {limit:?} (Config.handshake_timeout)"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn if_each_address_has_one_handshake_the_oldest_is_dropped() {
        let options = NetworkOptions { handshakes_max: 3, ..NetworkOptions::default() };
        let source = |last| IpAddr::from([10, 0, 0, last]);
        let handshake = |last| PendingHandshake { source: source(last), task: tokio::spawn(async {}).abort_handle() };
        let mut pending = (1..=4).map(handshake).collect();
        assert_eq!(evict_if_full(&mut pending, source(4), &options), Some(source(1)));
    }

    #[test]
    fn all_addresses_of_an_ipv6_network_count_as_one_source() {
        let source = |address: &str| source_of(address.parse().unwrap());
        assert_eq!(source("[2001:db8:1:2::7]:1"), source("[2001:db8:1:2:ffff::9]:2"));
        assert_ne!(source("[2001:db8:1:2::7]:1"), source("[2001:db8:1:3::7]:1"));
        assert_eq!(source("[::ffff:10.0.0.1]:1"), source("10.0.0.1:9"));
        assert_ne!(source("10.0.0.1:1"), source("10.0.0.2:1"));
    }
}
