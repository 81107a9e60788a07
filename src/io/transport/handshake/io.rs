//! Runs the handshake on a socket, for both sides.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::engine::NodeId;
use crate::messages::Addresses;
use crate::messages::handshake::{
    HandshakeOffer, Hello, Refusal, RefusalCode, Role, check_non_node, check_peer, decode_answer, decode_offer,
    decode_refusal, encode_confirm, encode_offer, encode_refusal,
};
use crate::messages::wire::{FrameKind, HEADER_LEN, WireError};
use crate::system::socket_owner;
use crate::transport::common::process::{LocalProcess, OwnMark};
use crate::transport::framing::frames::{FrameError, read_handshake};
use crate::transport::peer::peers::Peers;
use crate::transport::tls::access;
use crate::transport::tls::certificate::{self, Rights, check_name};
use crate::transport::tls::issuer::Issuer;
use crate::transport::tls::secure::{self, TlsHandshakeError};
use crate::transport::tls::stream::{MaybeTlsStream, send};

/// How long a refused dialer has to read the reason before the connection is closed.
const LINGER_TIMEOUT: Duration = Duration::from_millis(500);

/// The result of a successful handshake.
#[derive(Debug)]
pub(in crate::transport) struct Handshake {
    /// The other side's Hello.
    pub hello: Hello,
    /// The protocol version of the connection.
    pub version: u8,
    /// The rights that the other side's certificate gives.
    pub rights: Rights,
    /// The CA of that certificate.
    pub issuer: Option<Issuer>,
    /// The other side's process, if it runs on this machine.
    pub process: Option<LocalProcess>,
}

impl Handshake {
    /// Looks for the other side's process on this machine. The other side keeps a file open by which its process can be
    /// found in `/proc` ([`OwnMark`]). Call this before answering `hello`: after the answer, it closes that file.
    pub fn new(hello: Hello, version: u8, rights: Rights, issuer: Option<Issuer>) -> Self {
        Self { process: hello.process.and_then(LocalProcess::find), hello, version, rights, issuer }
    }
}

/// Why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub(in crate::transport) enum HandshakeError {
    #[error("the connection broke during the handshake: {0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Wire(#[from] WireError),
    #[error("this node refused node {peer}: {refusal}")]
    ByUs { peer: NodeId, refusal: Refusal },
    #[error("node {peer} refused this node: {refusal}")]
    ByThem { peer: NodeId, refusal: Refusal },
    #[error("a tool or new node was refused: {0}")]
    Tool(Refusal),
    #[error("a client was refused: {0}")]
    Client(Refusal),
    /// TLS failed with a dialer that has not identified itself.
    #[error("{0}")]
    Tls(#[from] TlsHandshakeError),
    #[error("it uses TLS, and this node does not: start this node with tls=, too")]
    Encrypted,
}

impl From<FrameError> for HandshakeError {
    fn from(error: FrameError) -> Self {
        match error {
            FrameError::Io(error) => Self::Io(error),
            FrameError::Wire(error) => Self::Wire(error),
        }
    }
}

/// The dialer's side of the handshake, for a connection to `peer` at `address` in this role.
pub(in crate::transport) async fn dial(
    peers: &Peers,
    socket: TcpStream,
    peer: NodeId,
    role: Role,
    address: &str,
) -> Result<(Handshake, MaybeTlsStream), HandshakeError> {
    let addresses = peers.addresses(peer);
    let seed = addresses.seed_of(address);
    let mut stream = encrypt(peers, socket, peer, seed.unwrap_or(address)).await?;
    let handshake = async {
        // All nodes may have the name of a seed, so that name does not show that this is the peer (rule M10).
        if seed.is_some()
            && let Some(certificate) = stream.certificate()
        {
            let checked = check_known_hosts(certificate, &addresses, &format!("the certificate of node {peer}"));
            checked.transpose().map_err(|refusal| HandshakeError::ByUs { peer, refusal })?;
        }
        dial_on_stream(&mut stream, peers, peer, role).await
    };
    match handshake.await {
        Ok(handshake) => Ok((handshake, stream)),
        // The other side may refuse a certificate after this side has completed the TLS handshake.
        Err(HandshakeError::Io(error)) => Err(tls_failure(peer, error.into())),
        Err(error) => {
            if let HandshakeError::ByUs { refusal, .. } = &error {
                send_refusal(&mut stream, refusal).await;
            }
            Err(error)
        }
    }
}

/// Returns the Hello of whichever node answers on `socket`, to which `seed` has led. It connects as a joining node.
pub(in crate::transport) async fn identify(
    peers: &Peers,
    socket: TcpStream,
    seed: &str,
) -> Result<Hello, HandshakeError> {
    let mut stream = encrypt(peers, socket, 0, seed).await?;
    let ours = Hello::for_non_node(&peers.peer_admission.hello(0).cluster, Role::Join);
    send(&mut stream, &encode_offer(FrameKind::Hello, &HandshakeOffer::new(ours))?).await?;
    let (kind, body) = read_handshake(&mut stream).await.map_err(|error| match error {
        FrameError::Io(error) => tls_failure(0, error.into()),
        FrameError::Wire(error) => error.into(),
    })?;
    let offer = decode_answer(kind, &body)?.map_err(|refusal| HandshakeError::ByThem { peer: 0, refusal })?;
    send(&mut stream, &encode_confirm()).await?;
    linger(&mut stream).await;
    Ok(offer.hello)
}

/// Runs the TLS handshake with `peer`, whose certificate must be for the host of `address`, if this node uses TLS.
async fn encrypt(
    peers: &Peers,
    socket: TcpStream,
    peer: NodeId,
    address: &str,
) -> Result<MaybeTlsStream, HandshakeError> {
    match &peers.options.tls {
        Some(tls) => secure::dial(peers, tls, socket, address).await.map_err(|error| tls_failure(peer, error)),
        None => Ok(MaybeTlsStream::Plain(socket)),
    }
}

fn tls_failure(peer: NodeId, error: TlsHandshakeError) -> HandshakeError {
    match error {
        TlsHandshakeError::ByUs(refusal) => HandshakeError::ByUs { peer, refusal },
        TlsHandshakeError::ByThem(refusal) => HandshakeError::ByThem { peer, refusal },
        TlsHandshakeError::Io(error) => HandshakeError::Io(error),
    }
}

async fn dial_on_stream(
    stream: &mut MaybeTlsStream,
    peers: &Peers,
    peer: NodeId,
    role: Role,
) -> Result<Handshake, HandshakeError> {
    let refused = |refusal| HandshakeError::ByUs { peer, refusal };
    // A certificate that is only for clients or tools must not answer as a node, and gets no Hello.
    if let Some(certificate) = stream.certificate() {
        certificate::check_node(Some(certificate), &format!("node {peer}")).map_err(refused)?;
    }
    let own_process = create_own_mark(peers, role);
    let ours = Hello { role, process: own_process.as_ref().map(|own| own.mark), ..peers.peer_admission.hello(peer) };
    send(stream, &encode_offer(FrameKind::Hello, &HandshakeOffer::new(ours.clone()))?).await?;
    let (kind, body) = read_handshake(stream).await?;
    let offer = decode_answer(kind, &body)?.map_err(|refusal| HandshakeError::ByThem { peer, refusal })?;
    check_dialled_id(peer, &offer.hello).map_err(refused)?;
    let as_node = Hello { role, ..offer.hello.clone() };
    let rights = access::check(peers, stream, &as_node, &format!("the certificate of node {peer}")).map_err(refused)?;
    let version = check_node(&ours, &offer, peers).await.map_err(refused)?;
    let handshake = Handshake::new(offer.hello, version, rights, Issuer::of(stream, peers));
    send(stream, &encode_confirm()).await?;
    Ok(handshake)
}

/// The mark by which the other side can identify this process during one handshake (rule L3). Only peers need it.
fn create_own_mark(peers: &Peers, role: Role) -> Option<OwnMark> {
    (peers.options.sends_process_mark && role == Role::Peer).then(OwnMark::new).flatten()
}

/// The acceptor's side of the handshake.
pub(in crate::transport) async fn accept(
    peers: &Peers,
    mut socket: TcpStream,
) -> Result<(Handshake, MaybeTlsStream), HandshakeError> {
    let mut prefix = [0; HEADER_LEN];
    socket.read_exact(&mut prefix).await?;
    let mut stream = match &peers.options.tls {
        Some(tls) if secure::is_tls(&prefix) => {
            let mut stream = secure::accept(peers, tls, socket, &prefix).await?;
            stream.read_exact(&mut prefix).await.map_err(TlsHandshakeError::from)?;
            stream
        }
        None if secure::is_tls(&prefix) => {
            socket.write_all(&secure::NO_TLS_ALERT).await?;
            linger(&mut MaybeTlsStream::Plain(socket)).await;
            return Err(HandshakeError::Encrypted);
        }
        _ => MaybeTlsStream::Plain(socket),
    };
    let handshake = accept_on_stream(&mut stream, &prefix, peers).await?;
    Ok((handshake, stream))
}

async fn accept_on_stream(
    stream: &mut MaybeTlsStream,
    prefix: &[u8],
    peers: &Peers,
) -> Result<Handshake, HandshakeError> {
    let peer_admission = &*peers.peer_admission;
    let offer = match read_hello(stream, prefix).await {
        Err(HandshakeError::Wire(error)) => {
            send_refusal(stream, &Refusal::new(RefusalCode::Malformed, error.to_string())).await;
            return Err(error.into());
        }
        offer => offer?,
    };
    let from = offer.hello.from;
    let role = offer.hello.role;
    let is_local = is_same_machine(stream.socket().peer_addr()?.ip(), stream.socket().local_addr()?.ip());
    let refused = |refusal| match role {
        Role::Client => HandshakeError::Client(refusal),
        role if role.is_non_node() => HandshakeError::Tool(refusal),
        _ => HandshakeError::ByUs { peer: from, refusal },
    };
    let ours = || Hello { role, ..peer_admission.hello(from) };
    let check = async {
        if peers.options.admits_only_own_user {
            check_user(stream.socket(), peers).await?;
        }
        // Peer admission, which decides whether a peer may connect, also stores data about the peer. It must not do so
        // for a dialer that merely claims to be a node, so the certificate is checked first.
        let rights = check_certificate(stream, &offer.hello, peers)?;
        let version = match role.is_non_node() {
            true => check_non_node(&ours(), &offer, is_local, peer_admission)?,
            false => check_node(&ours(), &offer, peers).await?,
        };
        Ok((version, rights))
    };
    let (version, rights) = match check.await {
        Ok(checked) => checked,
        Err(refusal) => {
            send_refusal(stream, &refusal).await;
            return Err(refused(refusal));
        }
    };
    let handshake = Handshake::new(offer.hello, version, rights, Issuer::of(stream, peers));
    let own_process = create_own_mark(peers, role);
    let welcome = Hello { process: own_process.as_ref().map(|own| own.mark), ..ours() };
    send(stream, &encode_offer(FrameKind::Welcome, &HandshakeOffer::new(welcome))?).await?;
    match read_handshake(stream).await? {
        (FrameKind::Confirm, _) => {}
        (FrameKind::Refuse, body) if role.is_non_node() => return Err(refused(decode_refusal(&body)?)),
        (FrameKind::Refuse, body) => {
            return Err(HandshakeError::ByThem { peer: from, refusal: decode_refusal(&body)? });
        }
        (other, _) => return Err(WireError::Unexpected(other).into()),
    }
    // Checked again, because the peer may have been removed during the handshake.
    let admitted = match role.is_non_node() {
        true => peer_admission.admit_non_node(&handshake.hello, is_local),
        false => peer_admission.admit(&handshake.hello),
    };
    if let Err(refusal) = admitted {
        send_refusal(stream, &refusal).await;
        return Err(refused(refusal));
    }
    Ok(handshake)
}

/// Checks that the dialer is a process of this node's user, or of root.
async fn check_user(socket: &TcpStream, peers: &Peers) -> Result<(), Refusal> {
    if let (Ok(client), Ok(server)) = (socket.peer_addr(), socket.local_addr())
        && peers.tasks.blocking(move || socket_owner::is_own_user_or_root(client, server)).await == Some(true)
    {
        return Ok(());
    }
    let reason = "this node was given no address, so its port admits only the node's own user and root: connect as \
                  that user, or set AIORAFT_LISTEN to a loopback address to admit all users of the machine";
    Err(Refusal::new(RefusalCode::Role, reason))
}

/// Checks the dialer's certificate against its Hello. The certificate must allow the dialer's role. A node's
/// certificate must also be for one of the host names at which this node dials that node. If this node knows no address
/// of the dialer (a new node, or not a member), the certificate must be for the host name that the dialer advertises.
fn check_certificate(stream: &MaybeTlsStream, hello: &Hello, peers: &Peers) -> Result<Rights, Refusal> {
    let owner = match hello.role {
        Role::Peer | Role::Snapshot => format!("the certificate of node {}", hello.from),
        Role::Join => "the certificate of the joining node".to_owned(),
        Role::Admin => "the certificate of the operator's tool".to_owned(),
        Role::Client => "the client's certificate".to_owned(),
    };
    let rights = access::check(peers, stream, hello, &owner)?;
    if let Role::Peer | Role::Snapshot = hello.role
        && let Some(certificate) = stream.certificate()
    {
        let checked = check_known_hosts(certificate, &peers.addresses(hello.from), &owner);
        checked.unwrap_or_else(|| check_name(certificate, &hello.advertise, &owner))?;
    }
    Ok(rights)
}

/// Checks that a node's certificate is for one of the hosts at which it is known; `None` if there are none.
fn check_known_hosts(
    certificate: &CertificateDer<'_>,
    addresses: &Addresses,
    owner: &str,
) -> Option<Result<(), Refusal>> {
    // The node may have moved, so the first known address may be outdated.
    let checked = addresses.known().map(|address| check_name(certificate, address, owner));
    checked.reduce(|first, other| if other.is_ok() { other } else { first })
}

/// Whether the other side is on this machine: its address is a loopback address, or the very address that it dialled.
/// The kernel drops packets from outside that claim an address of this machine.
fn is_same_machine(theirs: IpAddr, dialled: IpAddr) -> bool {
    let theirs = theirs.to_canonical();
    theirs.is_loopback() || theirs == dialled.to_canonical()
}

fn check_dialled_id(peer: NodeId, theirs: &Hello) -> Result<(), Refusal> {
    if theirs.from == peer {
        return Ok(());
    }
    let reason = format!("node {} answered where node {peer} was dialled: correct the list of members", theirs.from);
    Err(Refusal::new(RefusalCode::WrongNode, reason))
}

async fn check_node(ours: &Hello, theirs: &HandshakeOffer, peers: &Peers) -> Result<u8, Refusal> {
    let peer_admission = &*peers.peer_admission;
    let version = check_peer(ours, theirs, peer_admission)?;
    // No record can become durable between the check and the wait, because both run on this thread.
    while !peer_admission.has_recorded(&theirs.hello) {
        peers.record_durable.notified().await;
    }
    // Checked again, because the peer may have restarted and connected again meanwhile.
    peer_admission.admit(&theirs.hello)?;
    Ok(version)
}

async fn read_hello(stream: &mut MaybeTlsStream, prefix: &[u8]) -> Result<HandshakeOffer, HandshakeError> {
    match read_handshake(&mut prefix.chain(stream)).await? {
        (FrameKind::Hello, body) => Ok(decode_offer(FrameKind::Hello, &body)?),
        // The dialer refuses this node.
        (FrameKind::Refuse, body) => Err(TlsHandshakeError::ByThem(decode_refusal(&body)?).into()),
        (other, _) => Err(WireError::Unexpected(other).into()),
    }
}

/// Sends a refusal, and waits until the other side has read it.
pub(in crate::transport) async fn send_refusal(stream: &mut MaybeTlsStream, refusal: &Refusal) {
    // If the other side does not read, the connection is closed without the reason.
    let sent = tokio::time::timeout(LINGER_TIMEOUT, send(stream, &encode_refusal(refusal))).await;
    if matches!(sent, Ok(Ok(()))) {
        linger(stream).await;
    }
}

/// Waits until the other side has closed. If there is unread input, closing first would reset the connection, and the
/// other side might lose the last frame.
pub(in crate::transport) async fn linger(stream: &mut MaybeTlsStream) {
    let until_closed = async {
        stream.shutdown().await?;
        let mut ignored = [0; 1024];
        while stream.read(&mut ignored).await? > 0 {}
        io::Result::Ok(())
    };
    // The time is limited, because the other side may never close.
    let _ = tokio::time::timeout(LINGER_TIMEOUT, until_closed).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_is_loopback_or_the_address_that_was_dialled() {
        let is_same = |theirs: &str, dialled: &str| is_same_machine(theirs.parse().unwrap(), dialled.parse().unwrap());
        assert!(is_same("127.0.0.1", "127.0.0.1") && is_same("127.3.2.1", "127.0.0.1") && is_same("::1", "::1"));
        assert!(is_same("::ffff:127.0.0.1", "::ffff:127.0.0.1"));
        assert!(
            is_same("10.0.0.7", "10.0.0.7") && is_same("::ffff:10.0.0.7", "10.0.0.7") && is_same("fd00::7", "fd00::7")
        );
        assert!(!is_same("10.0.0.8", "10.0.0.7") && !is_same("::ffff:10.0.0.8", "::ffff:10.0.0.7"));
        assert!(!is_same("10.0.0.8", "127.0.0.1") && !is_same("fd00::8", "fd00::7") && !is_same("0.0.0.0", "10.0.0.7"));
    }
}
