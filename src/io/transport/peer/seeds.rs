//! Finds out which nodes answer at the addresses of the seeds (rule M10).
//!
//! It connects as a joining node does, which every release answers with its Hello, and sends no request.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;

use tokio::time::timeout;

use super::dialer::{Attempt, first_completed, with_timeout};
use super::peers::Peers;
use crate::messages::{Discovered, Hello, NetworkEvent};
use crate::transport::common::sockets::connect;
use crate::transport::handshake::io::{HandshakeError, identify};

/// How many addresses are tried at a time.
const CONCURRENT_MAX: usize = 32;

/// Resolves `seeds`, and reports each node that answers at one of their addresses.
pub(in crate::transport) async fn ask(peers: &Peers, seeds: &[String]) {
    let mut lookups = Vec::<Attempt<'_, _>>::new();
    for seed in seeds {
        let lookup = peers.options.resolver.resolve(seed, peers.options.connect_timeout);
        lookups.push(Box::pin(async move { (seed, lookup.await) }));
    }
    let mut seeds_by_endpoint = BTreeMap::<_, Vec<&str>>::new();
    while !lookups.is_empty() {
        match first_completed(&mut lookups).await {
            (seed, Ok(endpoints)) => {
                for endpoint in endpoints {
                    seeds_by_endpoint.entry(endpoint).or_default().push(seed);
                }
            }
            (seed, Err(error)) => log_failure(peers, seed, &format!("it cannot be looked up: {error}")),
        }
    }
    let mut untried = seeds_by_endpoint.into_iter();
    let mut pending = Vec::<Attempt<'_, ()>>::new();
    loop {
        for (endpoint, seeds) in untried.by_ref().take(CONCURRENT_MAX - pending.len()) {
            pending.push(Box::pin(ask_endpoint(peers, seeds, endpoint)));
        }
        if pending.is_empty() {
            return;
        }
        first_completed(&mut pending).await;
    }
}

/// Tries each seed that resolves to `endpoint`: with TLS, the node's certificate may be for only one of them.
async fn ask_endpoint(peers: &Peers, seeds: Vec<&str>, endpoint: SocketAddr) {
    let mut refusals = Vec::new();
    for seed in seeds {
        match timeout(peers.options.handshake_timeout, hello_at(peers, seed, endpoint)).await {
            Ok(Ok(hello)) => {
                let at = Discovered { seed: seed.to_owned(), endpoint: endpoint.to_string() };
                return peers.events.push(NetworkEvent::SeedAnswered { at, hello: Rc::new(hello) }, 0);
            }
            Ok(Err(HandshakeError::ByUs { refusal, .. } | HandshakeError::ByThem { refusal, .. })) => {
                refusals.push((seed, refusal));
            }
            // It is normal that no node runs at some of the addresses.
            Ok(Err(_)) | Err(_) => break,
        }
    }
    for (seed, refusal) in refusals {
        log_failure(peers, seed, &format!("at {endpoint}, {refusal}"));
    }
}

async fn hello_at(peers: &Peers, seed: &str, endpoint: SocketAddr) -> Result<Hello, HandshakeError> {
    let socket = with_timeout(peers.options.connect_timeout, connect(endpoint)).await?;
    identify(peers, socket, seed).await
}

fn log_failure(peers: &Peers, seed: &str, problem: &str) {
    if peers.may_log_unauthenticated(("seed", seed, problem)) {
        tracing::warn!(node = peers.me, "cannot look for members through the seed {seed}: {problem}");
    }
}
