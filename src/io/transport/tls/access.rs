//! Decides what the other side of a connection may do, from its certificate and its Hello.
//!
//! A certificate with [misplaced roles](super::misplaced_roles) admits no new member, and no client beyond those roles.
//! A recorded member keeps its rights with it, so that the cluster keeps its quorum until the certificate is replaced.

use rustls::pki_types::CertificateDer;

use crate::messages::handshake::{Hello, Refusal, RefusalCode, Role};
use crate::transport::peer::peers::Peers;
use crate::transport::tls::Tls;
use crate::transport::tls::certificate::{Rights, rights_of};
use crate::transport::tls::der::Fields;
use crate::transport::tls::misplaced_roles::MisplacedRoles;
use crate::transport::tls::stream::MaybeTlsStream;

/// The subject and the alternative names of a certificate. They identify its holder, also after a renewal.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::transport) struct Holder {
    subject: Vec<u8>,
    alternative_names: Vec<u8>,
}

impl Holder {
    pub fn of(certificate: &CertificateDer<'_>) -> Self {
        let Some(fields) = Fields::read(certificate) else { return Self::default() };
        let subject = fields.subject.to_vec();
        Self { subject, alternative_names: fields.alternative_names().unwrap_or_default().0.to_vec() }
    }
}

/// The rights of the sender of `hello`. Without TLS it has all. `owner` describes its certificate in the error.
///
/// # Errors
/// The rights do not include the role in `hello`, or this node uses TLS and the connection does not.
pub(in crate::transport) fn check(
    peers: &Peers,
    stream: &MaybeTlsStream,
    hello: &Hello,
    owner: &str,
) -> Result<Rights, Refusal> {
    let me = peers.me;
    let Some(tls) = &peers.options.tls else { return Ok(Rights::ALL) };
    if let MaybeTlsStream::Plain(_) = stream {
        let reason = format!("node {me} accepts connections with TLS only: start the other side with tls=, too");
        return Err(Refusal::new(RefusalCode::Certificate, reason));
    }
    let Some(certificate) = stream.certificate() else {
        if tls.anonymous().check(hello.role, owner).is_err() {
            let reason = format!("at node {me}, only clients may connect without a certificate: give cert= and key=");
            return Err(Refusal::new(RefusalCode::Certificate, reason));
        }
        return Ok(tls.anonymous());
    };
    let Some(misplaced) = MisplacedRoles::of(certificate) else {
        let rights = rights_of(certificate);
        return rights.check(hello.role, owner).map(|()| rights);
    };
    let rights_of_member = misplaced.rights_of_member();
    if let Some(rights) = rights_of_member
        && is_member(peers, tls, certificate, hello)
    {
        return Ok(rights);
    }
    if misplaced.rights().check(hello.role, owner).is_ok() {
        return Ok(misplaced.rights());
    }
    // This may be a member's client of a group, which has arrived before that member itself. It must try again.
    let may_be_member = hello.role == Role::Client && rights_of_member.is_some() && peers.has_unseen_certificates();
    let code = if may_be_member { RefusalCode::Busy } else { RefusalCode::Role };
    Err(Refusal::new(code, format!("{owner} {}", misplaced.describe())))
}

/// Whether the sender of `hello` counts as a recorded member.
fn is_member(peers: &Peers, tls: &Tls, certificate: &CertificateDer<'_>, hello: &Hello) -> bool {
    match hello.role {
        Role::Peer | Role::Snapshot => peers.peer_admission.is_recorded_member(hello),
        // A member asks its seeds in this role where its peers are (rule M10). Its rights allow no request to join.
        Role::Join => true,
        // A client has no ID, so it must present the certificate of a member.
        Role::Client => {
            let holder = Holder::of(certificate);
            holder == Holder::of(&tls.state.borrow().health.certificate) || peers.has_seen_certificate_of(&holder)
        }
        Role::Admin => false,
    }
}
