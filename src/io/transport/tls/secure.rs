//! Runs TLS handshakes, and explains their errors.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError, ClientConfig, Error};
use tokio::net::TcpStream;
use tokio::time::sleep;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::messages::handshake::{Refusal, RefusalCode};
use crate::transport::handshake::io::linger;
use crate::transport::peer::peers::Peers;
use crate::transport::tls::certificate::{self, NOT_VERSION_3, name_mismatch_reason};
use crate::transport::tls::stream::MaybeTlsStream;
use crate::transport::tls::{Configs, Tls, algorithms};

/// How often the certificate files are checked while there are no new connections.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The answer of a node without TLS to a TLS handshake: a fatal alert, `protocol_version`.
pub(in crate::transport) const NO_TLS_ALERT: [u8; 7] = [21, 3, 3, 0, 2, 2, 70];

/// Whether a connection that begins with these bytes uses TLS. A connection without TLS begins with the length of
/// aioraft's own handshake frame. Read as that length, the first bytes of TLS would exceed its limit.
pub(in crate::transport) fn is_tls(prefix: &[u8]) -> bool {
    matches!(prefix, [22, 3, 1..=4, ..])
}

/// Why a TLS handshake failed.
#[derive(Debug, thiserror::Error)]
pub(in crate::transport) enum TlsHandshakeError {
    /// This side does not trust the other one.
    #[error("{0}")]
    ByUs(Refusal),
    /// The other side does not trust this one.
    #[error("{0}")]
    ByThem(Refusal),
    #[error("the connection broke before it was encrypted: {0}")]
    Io(io::Error),
}

impl From<Refusal> for TlsHandshakeError {
    fn from(refusal: Refusal) -> Self {
        Self::ByUs(refusal)
    }
}

impl From<io::Error> for TlsHandshakeError {
    fn from(error: io::Error) -> Self {
        let refusal = |reason| Refusal::new(RefusalCode::Certificate, reason);
        match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
            None => Self::Io(error),
            Some(Error::AlertReceived(alert)) => Self::ByThem(refusal(explain_alert(*alert))),
            Some(Error::InvalidCertificate(problem)) => Self::ByUs(refusal(explain_certificate(problem))),
            Some(Error::NoCertificatesPresented) => Self::ByUs(refusal("it presents no certificate".to_owned())),
            // The other side does not use TLS.
            Some(Error::InvalidMessage(_)) => {
                Self::ByUs(refusal("it does not speak TLS: is it the port of an aioraft node with tls=?".to_owned()))
            }
            Some(other) => Self::ByUs(refusal(format!("the TLS handshake with it failed: {other}"))),
        }
    }
}

/// Explains what is wrong with the other side's certificate.
fn explain_certificate(problem: &CertificateError) -> String {
    use CertificateError as CertError;
    const CHAIN: &str = "its certificate, or an intermediate CA's,";
    const UNTRUSTED: &str = "its certificate is not from a CA that is trusted here, or an intermediate CA's is missing: all certificates \
         must be signed by the same CA, which must be in ca= everywhere; put an intermediate CA's into cert=, after \
         the node's own";
    match problem {
        CertError::UnknownIssuer => UNTRUSTED.to_owned(),
        // This occurs if the issuer is not the trusted CA, but has the same name, or if its key has the wrong size.
        CertError::BadSignature => format!("{UNTRUSTED}. If the CA has an RSA key, that must have 2048 to 8192 bits"),
        CertError::UnsupportedSignatureAlgorithmContext { signature_algorithm_id, .. } => {
            format!("{CHAIN} {}", algorithms::explain_signature(signature_algorithm_id))
        }
        CertError::UnsupportedSignatureAlgorithmForPublicKeyContext { public_key_algorithm_id, .. } => {
            match algorithms::explain_ca_algorithm(public_key_algorithm_id) {
                Some(problem) => format!("{CHAIN} {problem}"),
                None => UNTRUSTED.to_owned(),
            }
        }
        CertError::Other(other) if other.0.downcast_ref() == Some(&webpki::Error::UnsupportedCertVersion) => {
            format!("{CHAIN} {NOT_VERSION_3}")
        }
        CertError::Expired | CertError::ExpiredContext { .. } => {
            "its certificate has expired: renew it there".to_owned()
        }
        CertError::NotValidYet | CertError::NotValidYetContext { .. } => {
            "its certificate is not valid yet: compare the clocks of both machines".to_owned()
        }
        CertError::NotValidForNameContext { expected, presented } => {
            name_mismatch_reason("its certificate", expected, presented)
        }
        CertError::InvalidPurpose | CertError::InvalidPurposeContext { .. } => {
            "its certificate is not for this use: a node's extendedKeyUsage must allow server and client, or be absent"
                .to_owned()
        }
        other => format!("its certificate cannot be trusted: {other}"),
    }
}

/// Explains the other side's alert about this side.
fn explain_alert(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::UnknownCA => {
            "the certificate in cert= is not from a CA that it trusts, or an intermediate CA's is missing: all \
             certificates must be signed by the same CA, which must be in ca= everywhere; put an intermediate CA's \
             into cert=, after this side's own"
                .to_owned()
        }
        // rustls sends this alert both for a wrong signature and for an unsupported algorithm.
        AlertDescription::DecryptError => format!(
            "the certificate in cert= is signed with an unsupported algorithm, or is not from a CA that it trusts, and \
             its log says which: {}, and must be in ca= everywhere",
            algorithms::SIGNATURES
        ),
        AlertDescription::CertificateExpired => {
            "the certificate in cert= has expired, or is not valid yet: renew it, or compare the clocks".to_owned()
        }
        AlertDescription::BadCertificate => {
            "the certificate in cert= lacks the name that the other side dials: issue one with that name in its \
             subjectAltName, where an IP address must be of type IP, not DNS"
                .to_owned()
        }
        AlertDescription::UnsupportedCertificate => {
            "the certificate in cert= is not for this use: a node's extendedKeyUsage must allow server and client, \
             or be absent; that of a client or tool must allow client"
                .to_owned()
        }
        AlertDescription::CertificateUnknown => {
            "it cannot verify the certificate in cert=, and its log says why: the certificate must not be that of a \
             CA, and it and its intermediates must be X.509 version 3"
                .to_owned()
        }
        AlertDescription::CertificateRequired => "it asks for a certificate: give cert= and key=".to_owned(),
        AlertDescription::ProtocolVersion => "it does not support TLS 1.3: start it with tls=, too".to_owned(),
        other => format!("it ended the TLS handshake: {other:?}"),
    }
}

/// The configurations for a new connection. Reads the certificates again if their files have changed.
async fn refresh_configs(peers: &Peers, tls: &Tls) -> Configs {
    if let Some(check) = tls.begin_check()
        && let Some(found) = peers.tasks.blocking(check).await
    {
        match tls.finish_check(found, &peers.peer_admission.hello(0).advertise) {
            Ok(false) => {}
            Ok(true) => tracing::info!(node = peers.me, "reloaded the TLS certificates"),
            Err(error) => tracing::error!(
                node = peers.me,
                "the new certificates cannot be used, so the old ones stay in use: {error}"
            ),
        }
    }
    log_trouble(peers, tls);
    tls.configs()
}

/// Logs the warning about the certificates if it has changed. One about an expiry changes daily, with the days left.
pub(super) fn log_trouble(peers: &Peers, tls: &Tls) {
    let warning = peers.certificates_trouble();
    if tls.logged_warning.replace(warning.clone()) == warning {
        return;
    }
    if let Some(warning) = warning {
        tracing::warn!(node = peers.me, "{warning}");
    }
}

/// Reads the certificates again when their files change, even without new connections, and warns before one expires.
pub(in crate::transport) async fn watch_certificates(peers: Rc<Peers>) {
    let Some(tls) = peers.options.tls.clone() else { return };
    loop {
        refresh_configs(&peers, &tls).await;
        sleep(CHECK_INTERVAL).await;
    }
}

/// Runs the TLS handshake of an incoming connection, whose first bytes, `prefix`, were already read.
pub(in crate::transport) async fn accept(
    peers: &Peers,
    tls: &Tls,
    socket: TcpStream,
    prefix: &[u8],
) -> Result<MaybeTlsStream, TlsHandshakeError> {
    let acceptor = TlsAcceptor::from(refresh_configs(peers, tls).await.server);
    let mut prefix_read = Ok(());
    let accepting = acceptor.accept_with(socket, |session| {
        let mut prefix = prefix;
        while prefix_read.is_ok() && !prefix.is_empty() {
            prefix_read = session.read_tls(&mut prefix).map(drop);
        }
    });
    let accepted = accepting.into_fallible().await;
    prefix_read?;
    match accepted {
        Ok(stream) => Ok(MaybeTlsStream::Tls(Box::new(stream.into()))),
        Err((error, socket)) => Err(close(socket, error).await),
    }
}

/// Runs the TLS handshake with the node that was dialled at `address`.
pub(in crate::transport) async fn dial(
    peers: &Peers,
    tls: &Tls,
    socket: TcpStream,
    address: &str,
) -> Result<MaybeTlsStream, TlsHandshakeError> {
    let name = certificate::server_name_of(address)?;
    dial_with(refresh_configs(peers, tls).await.client, socket, name).await
}

/// Runs the TLS handshake with a node whose certificate must be for `name`.
pub(in crate::transport) async fn dial_with(
    config: Arc<ClientConfig>,
    socket: TcpStream,
    name: ServerName<'static>,
) -> Result<MaybeTlsStream, TlsHandshakeError> {
    match TlsConnector::from(config).connect(name, socket).into_fallible().await {
        Ok(stream) => Ok(MaybeTlsStream::Tls(Box::new(stream.into()))),
        Err((error, socket)) => Err(close(socket, error).await),
    }
}

/// Closes the connection after a failed handshake. First gives the other side time to read the TLS alert that says why.
async fn close(socket: TcpStream, error: io::Error) -> TlsHandshakeError {
    linger(&mut MaybeTlsStream::Plain(socket)).await;
    error.into()
}
