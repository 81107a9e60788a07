//! Reports connected peers whose CA was removed from `ca=`.
//!
//! Their connections stay open, so that a wrong file cannot end the quorum. After a correct rotation of the CA, too,
//! the open connections date from the old one. So a peer is reported only if a new connection to it fails.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::timeout;

use crate::engine::NodeId;
use crate::messages::Address;
use crate::transport::client::dialer::ClientDialer;
use crate::transport::peer::connection::Connection;
use crate::transport::peer::peers::Peers;
use crate::transport::tls::issuer::Issuer;
use crate::transport::tls::secure::log_trouble;
use crate::transport::tls::{Tls, TlsFiles};

/// How often the connections are checked between reloads. A peer may renew its certificate or disconnect at any time.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps the warning about untrusted peers up to date for as long as the task lives.
pub(in crate::transport) async fn run(peers: Rc<Peers>) {
    let Some(tls) = peers.options.tls.clone() else { return };
    let mut roots = tls.roots.subscribe();
    // The numbers of the connections whose peers have shown a renewed certificate since `ca=` last changed.
    let mut renewed = BTreeSet::new();
    loop {
        if timeout(CHECK_INTERVAL, roots.changed()).await.is_ok() {
            renewed.clear();
        }
        let mut untrusted = BTreeSet::new();
        for connection in peers.connections() {
            let is_checked = renewed.contains(&connection.number) || untrusted.contains(&connection.peer);
            if is_checked || !connection.issuer.as_ref().is_some_and(Issuer::is_removed) {
                continue;
            }
            if can_reconnect(&peers, &tls, &connection).await {
                renewed.insert(connection.number);
            } else if connection.is_open() {
                untrusted.insert(connection.peer);
            }
        }
        tls.state.borrow_mut().peers_warning = describe(&untrusted).map(|problem| tls.files.file_error("ca", problem));
        log_trouble(&peers, &tls);
    }
}

/// Whether a handshake with the process at the other end of `connection` succeeds now. This node connects as a client,
/// because another connection between the peers would replace the one in use.
async fn can_reconnect(peers: &Peers, tls: &Tls, connection: &Connection) -> bool {
    let dialer = ClientDialer {
        connect_timeout: peers.options.connect_timeout,
        handshake_timeout: peers.options.handshake_timeout,
        ..ClientDialer::new(connection.hello.cluster.clone(), Some(TlsFiles::clone(&tls.files)))
    };
    for address in peers.addresses(connection.peer).all() {
        let dialled = dialer.dial(&Address::Tcp(address), None).await;
        if dialled.is_ok_and(|(node, _)| node.host == connection.peer && node.nonce == connection.hello.nonce) {
            return true;
        }
    }
    false
}

fn describe(untrusted: &BTreeSet<NodeId>) -> Option<String> {
    if untrusted.is_empty() {
        return None;
    }
    let nodes = untrusted.iter().map(|id| format!("node {id}")).collect::<Vec<_>>().join(" and ");
    Some(format!(
        "it no longer contains the CA that authenticated {nodes}; open connections are kept, but new ones fail: renew \
         the certificates there, or put that CA back, before you restart a node"
    ))
}
