//! The handshake of clients: the client's side over any stream, and the node's side of a Unix socket. For TCP, the
//! node's side is `transport/handshake/io.rs`, as for peers and operators' tools.

use std::io;

use crate::messages::handshake::{
    HandshakeOffer, Hello, PeerAdmission, Refusal, Role, check_non_node, decode_answer, decode_offer, decode_refusal,
    encode_confirm, encode_offer, encode_refusal,
};
use crate::messages::wire::{FrameKind, WireError};
use crate::transport::client::duplex::ClientStream;
use crate::transport::common::process::OwnMark;
use crate::transport::framing::frames::{FrameError, read_handshake};
use crate::transport::handshake::io::Handshake;
use crate::transport::tls::certificate::Rights;
use crate::transport::tls::secure::TlsHandshakeError;
use crate::transport::tls::stream::send;

/// Why the handshake of a client failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientHandshakeError {
    /// The connection broke.
    #[error("the connection broke during the handshake: {0}")]
    Io(#[source] io::Error),
    /// The other side does not follow this version's protocol.
    #[error("the answer does not follow the protocol of this version of aioraft: {0}")]
    Wire(#[from] WireError),
    /// This side refused the other.
    #[error("{0}")]
    ByUs(Refusal),
    /// The other side refused this one.
    #[error("{0}")]
    ByThem(Refusal),
}

impl From<TlsHandshakeError> for ClientHandshakeError {
    fn from(error: TlsHandshakeError) -> Self {
        match error {
            TlsHandshakeError::ByUs(refusal) => Self::ByUs(refusal),
            TlsHandshakeError::ByThem(refusal) => Self::ByThem(refusal),
            TlsHandshakeError::Io(error) => Self::Io(error),
        }
    }
}

impl From<io::Error> for ClientHandshakeError {
    /// In TLS 1.3, the client's TLS handshake ends before the node has checked its certificate. A rejection therefore
    /// arrives as an error of the first read.
    fn from(error: io::Error) -> Self {
        TlsHandshakeError::from(error).into()
    }
}

impl From<FrameError> for ClientHandshakeError {
    fn from(error: FrameError) -> Self {
        match error {
            FrameError::Io(error) => error.into(),
            FrameError::Wire(error) => Self::Wire(error),
        }
    }
}

/// The client's side. Returns the node's Hello, and the protocol version of the connection.
///
/// # Errors
/// The handshake failed.
pub async fn handshake_with_host(
    stream: &mut impl ClientStream,
    cluster: &str,
    sends_mark: bool,
) -> Result<(Hello, u8), ClientHandshakeError> {
    let own = sends_mark.then(OwnMark::new).flatten();
    let ours = Hello { process: own.as_ref().map(|own| own.mark), ..Hello::for_non_node(cluster, Role::Client) };
    send(stream, &encode_offer(FrameKind::Hello, &HandshakeOffer::new(ours))?).await?;
    let (kind, body) = read_handshake(stream).await?;
    let offer = decode_answer(kind, &body)?.map_err(ClientHandshakeError::ByThem)?;
    let version = offer.common_version().map_err(ClientHandshakeError::ByUs)?;
    offer.hello.check_release().map_err(ClientHandshakeError::ByUs)?;
    send(stream, &encode_confirm()).await?;
    Ok((offer.hello, version))
}

/// The node's side, for a client on its Unix socket.
///
/// # Errors
/// The handshake failed. If the node has refused the client's Hello, the client was sent the reason.
pub(in crate::transport) async fn handshake_with_local_client(
    stream: &mut impl ClientStream,
    peer_admission: &dyn PeerAdmission,
) -> Result<Handshake, ClientHandshakeError> {
    let (kind, body) = read_handshake(stream).await?;
    if kind != FrameKind::Hello {
        return Err(WireError::Unexpected(kind).into());
    }
    let offer = decode_offer(kind, &body)?;
    let ours = Hello { role: Role::Client, ..peer_admission.hello(0) };
    let checked = match offer.hello.role {
        Role::Client => check_non_node(&ours, &offer, true, peer_admission),
        other => {
            let reason = format!("this socket is for clients, not for {other:?}");
            Err(Refusal::new(crate::messages::RefusalCode::Role, reason))
        }
    };
    let version = match checked {
        Ok(version) => version,
        Err(refusal) => {
            // This may fail: the connection ends in any case.
            let _ = send(stream, &encode_refusal(&refusal)).await;
            return Err(ClientHandshakeError::ByUs(refusal));
        }
    };
    let handshake = Handshake::new(offer.hello, version, Rights::CLIENT, None);
    send(stream, &encode_offer(FrameKind::Welcome, &HandshakeOffer::new(ours))?).await?;
    match read_handshake(stream).await? {
        (FrameKind::Confirm, _) => Ok(handshake),
        (FrameKind::Refuse, body) => Err(ClientHandshakeError::ByThem(decode_refusal(&body)?)),
        (other, _) => Err(WireError::Unexpected(other).into()),
    }
}
