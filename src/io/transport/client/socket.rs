//! The task that accepts clients of a node's own machine: on a Unix socket, or on Windows on a named pipe.

use std::rc::Rc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::app_channel::measures::Limit;
use crate::system::panics::supervised;
use crate::transport::client::handshake::handshake_with_local_client;
use crate::transport::client::service;
use crate::transport::peer::peers::Peers;

#[cfg_attr(unix, path = "socket/unix.rs")]
#[cfg_attr(windows, path = "socket/windows.rs")]
mod system;

pub(super) use system::connect;
pub use system::{ClientSocket, SocketError};

/// Backoff after a failed accept. If no file descriptor is left, the next attempt would fail immediately too.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Accepts clients for as long as the task lives.
pub(in crate::transport) async fn run(peers: Rc<Peers>, socket: ClientSocket) {
    let mut listener = match system::Listener::new(socket) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!(node = peers.me, "cannot serve clients of this machine: {error}"),
    };
    let mut handshakes = JoinSet::new();
    loop {
        while handshakes.try_join_next().is_some() {}
        match listener.accept().await {
            Ok(stream) if handshakes.len() < peers.options.handshakes_max => {
                handshakes.spawn_local(supervised(handshake(Rc::clone(&peers), stream)));
            }
            // There are too many pending handshakes, so this connection is dropped.
            Ok(_) => {
                peers.limits.record_refusal(Limit::Handshakes);
                if peers.may_log_unauthenticated("crowded here") {
                    let handshakes_limit = peers.options.handshakes_max;
                    tracing::warn!(
                        node = peers.me,
                        limit = "handshakes",
                        "refused a client of this machine: {handshakes_limit} others have not finished their handshake"
                    );
                }
            }
            Err(error) => {
                if peers.may_log(("accept clients", error.kind())) {
                    tracing::warn!(node = peers.me, %error, "cannot accept a client, still trying");
                }
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

async fn handshake(peers: Rc<Peers>, mut stream: system::Stream) {
    match timeout(peers.options.handshake_timeout, handshake_with_local_client(&mut stream, &*peers.peer_admission))
        .await
    {
        Ok(Ok(handshake)) => {
            let address = system::process_of(&stream).map_or("this machine".into(), |id| format!("process {id}"));
            service::serve(&peers, &handshake, stream, None, address);
        }
        Ok(Err(error)) => {
            if peers.may_log_unauthenticated(("local", std::mem::discriminant(&error))) {
                tracing::info!(node = peers.me, %error, "dropped a client of this machine during its handshake");
            }
        }
        Err(_) => {
            peers.limits.record_refusal(Limit::HandshakeTimeout);
            tracing::debug!(node = peers.me, "dropped a client of this machine that did not finish its handshake")
        }
    }
}
