//! Ties an open connection to the CA that has authenticated it, so that removing the CA from `ca=` takes effect.

use std::future::pending;
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::{TrustAnchor, UnixTime};
use tokio::sync::watch;
use tokio_rustls::TlsStream;
use webpki::KeyUsage;

use crate::messages::handshake::{Refusal, RefusalCode};
use crate::transport::peer::peers::Peers;
use crate::transport::tls::certificate::verify_chain;
use crate::transport::tls::stream::MaybeTlsStream;

/// The CA of the other side's certificate.
///
/// It is determined once for each connection. Verifying all connections again at a reload would block a node with
/// thousands of clients.
#[derive(Clone, Debug)]
pub(in crate::transport) struct Issuer {
    /// `None` if the CA was removed during the handshake.
    anchor: Option<TrustAnchor<'static>>,
    roots: watch::Receiver<Arc<RootCertStore>>,
}

impl Issuer {
    /// `None` if the other side has presented no certificate.
    pub fn of(stream: &MaybeTlsStream, peers: &Peers) -> Option<Self> {
        let MaybeTlsStream::Tls(stream) = stream else { return None };
        let chain = stream.get_ref().1.peer_certificates()?;
        let usage = match **stream {
            TlsStream::Client(_) => KeyUsage::server_auth(),
            TlsStream::Server(_) => KeyUsage::client_auth(),
        };
        let roots = peers.options.tls.as_ref()?.roots.subscribe();
        let anchor = verify_chain(chain, &roots.borrow(), usage, UnixTime::now()).ok();
        Some(Self { anchor, roots })
    }

    /// Whether `ca=` no longer contains this CA. A CA certificate that was reissued with the same name and key counts
    /// as the same CA.
    pub fn is_removed(&self) -> bool {
        self.anchor.as_ref().is_none_or(|anchor| !self.roots.borrow().roots.contains(anchor))
    }
}

/// Waits until `issuer` is removed from `ca=`. Never returns for a connection without a certificate.
pub(in crate::transport) async fn wait_until_removed(issuer: Option<Issuer>) -> Refusal {
    let Some(mut issuer) = issuer else { return pending().await };
    while !issuer.is_removed() {
        if issuer.roots.changed().await.is_err() {
            return pending().await;
        }
    }
    let reason = "the CA of this connection's certificate was removed from the node's ca=: a new connection needs a \
                  certificate from a trusted CA";
    Refusal::new(RefusalCode::Certificate, reason)
}
