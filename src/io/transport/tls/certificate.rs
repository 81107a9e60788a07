//! Reads the other side's certificate: its names, its dates, and the rights that it gives.

use std::net::IpAddr;
use std::ops::Range;
use std::time::Duration;

use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, KeyUsage};

use crate::messages::handshake::{Refusal, RefusalCode, Role};
use crate::messages::wire::printable;
use crate::transport::tls::misplaced_roles::MisplacedRoles;
use crate::transport::tls::provider;

/// A URI name with this prefix limits a certificate to the role that follows.
pub const ROLE_URI_PREFIX: &str = "aioraft:role:";

/// Explains webpki's `UnsupportedCertVersion`. It continues a sentence whose subject is a certificate.
pub(super) const NOT_VERSION_3: &str = "is X.509 version 1 or 2, and only version 3 is supported: issue it again with extensions, such as a \
     subjectAltName; `openssl x509 -req` needs -extfile or -copy_extensions for that";

/// What the other side of a connection may do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rights {
    /// Be a node of the cluster.
    pub peer: bool,
    /// Request to become one.
    pub join: bool,
    /// Read, as a client.
    pub read: bool,
    /// Write, as a client.
    pub write: bool,
    /// Send the requests of operators' tools.
    pub admin: bool,
}

impl Rights {
    /// The rights of every connection if the node has no TLS.
    pub const ALL: Self = Self { peer: true, join: true, read: true, write: true, admin: true };
    /// The default rights of a connection without a certificate.
    pub const NONE: Self = Self { peer: false, join: false, read: false, write: false, admin: false };
    /// The rights of a certificate without roles. It does not allow operators' commands, which need the role `admin`.
    pub(super) const WITHOUT_ROLES: Self = Self { admin: false, ..Self::ALL };
    /// The rights of a client.
    pub const CLIENT: Self = Self { read: true, write: true, ..Self::NONE };
    /// The rights of a client that only reads.
    pub const READ_ONLY: Self = Self { read: true, ..Self::NONE };

    /// The rights of a certificate with these roles. Unknown roles give no rights.
    pub(super) fn from_roles<'a>(roles: impl Iterator<Item = &'a str>) -> Self {
        let mut rights = None;
        for role in roles {
            let more = match role {
                "peer" => Self::WITHOUT_ROLES,
                "client" => Self::CLIENT,
                "read-only" => Self::READ_ONLY,
                "admin" => Self { admin: true, ..Self::NONE },
                _ => Self::NONE,
            };
            rights = Some(rights.unwrap_or(Self::NONE).union(more));
        }
        rights.unwrap_or(Self::WITHOUT_ROLES)
    }

    fn union(self, more: Self) -> Self {
        Self {
            peer: self.peer || more.peer,
            join: self.join || more.join,
            read: self.read || more.read,
            write: self.write || more.write,
            admin: self.admin || more.admin,
        }
    }

    /// Checks that these rights include `role`. `certificate` describes the certificate in the error. Both sides of the
    /// connection show that error, so the description must make sense on both.
    ///
    /// # Errors
    /// The rights do not include `role`.
    pub fn check(self, role: Role, certificate: &str) -> Result<(), Refusal> {
        let (is_allowed, role_name) = match role {
            Role::Peer | Role::Snapshot | Role::Join => (self.peer, "peer"),
            Role::Client => (self.read, "client"),
            Role::Admin => (self.admin, "admin"),
        };
        if is_allowed {
            return Ok(());
        }
        let reason = match role_name {
            "admin" => {
                format!(
                    "{certificate} is not an operator's: commands need one that names {ROLE_URI_PREFIX}{role_name} as \
                     a URI"
                )
            }
            _ => format!(
                "{certificate} is limited to other roles: this needs one that names {ROLE_URI_PREFIX}{role_name} as a \
                 URI, or no role"
            ),
        };
        Err(Refusal::new(RefusalCode::Role, reason))
    }
}

/// The rights that a certificate gives; none if it cannot be read.
pub fn rights_of(certificate: &CertificateDer<'_>) -> Rights {
    let Ok(parsed) = EndEntityCert::try_from(certificate) else { return Rights::NONE };
    match MisplacedRoles::of(certificate) {
        Some(misplaced) => misplaced.rights(),
        None => Rights::from_roles(parsed.valid_uri_names().filter_map(|name| name.strip_prefix(ROLE_URI_PREFIX))),
    }
}

/// Checks that the certificate `presented` by the node at `address` is not only for clients or tools. The caller has
/// chosen that address as a member's, so the exception for members with misplaced roles applies.
///
/// # Errors
/// The certificate is only for clients or tools, or the node has presented none.
pub fn check_node(presented: Option<&CertificateDer<'_>>, address: &str) -> Result<(), Refusal> {
    let kept = presented.and_then(MisplacedRoles::of).and_then(|misplaced| misplaced.rights_of_member());
    let rights = kept.or_else(|| presented.map(rights_of)).unwrap_or_default();
    rights.check(Role::Peer, &format!("the certificate of {address}"))
}

/// When a certificate is valid, in seconds since 1970; `None` if it cannot be read.
pub fn validity_s(certificate: &CertificateDer<'_>) -> Option<Range<u64>> {
    let certificate = EndEntityCert::try_from(certificate).ok()?;
    // Verifying at the earliest and the latest possible time reveals the dates: webpki checks them first, and reports
    // them in its errors. So these are exactly the dates that a handshake enforces.
    let at = |seconds| {
        let time = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        certificate.verify_for_usage(&[], &[], &[], time, KeyUsage::client_auth(), None, None).err()
    };
    let begin_s = match at(0)? {
        webpki::Error::CertNotValidYet { not_before, .. } => not_before.as_secs(),
        _ => 0,
    };
    match at(u64::MAX)? {
        webpki::Error::CertExpired { not_after, .. } => Some(begin_s..not_after.as_secs()),
        _ => None,
    }
}

/// Verifies `chain`, a certificate followed by its issuers, and returns the CA in `roots` to which it leads.
pub(super) fn verify_chain(
    chain: &[CertificateDer<'_>],
    roots: &RootCertStore,
    usage: KeyUsage,
    time: UnixTime,
) -> Result<TrustAnchor<'static>, webpki::Error> {
    let (certificate, intermediates) = chain.split_first().ok_or(webpki::Error::BadDer)?;
    let certificate = EndEntityCert::try_from(certificate)?;
    let algorithms = provider().signature_verification_algorithms.all;
    let path = certificate.verify_for_usage(algorithms, &roots.roots, intermediates, time, usage, None, None)?;
    Ok(path.anchor().to_owned())
}

/// Checks that a certificate is for the host of `address`, "host:port". `owner` describes the certificate in the error.
/// Both sides of the connection may show that error, so the description must make sense on both.
///
/// # Errors
/// It is for other hosts.
pub fn check_name(certificate: &CertificateDer<'_>, address: &str, owner: &str) -> Result<(), Refusal> {
    let refused = |reason| Refusal::new(RefusalCode::Certificate, reason);
    let name = server_name_of(address)?;
    let certificate =
        EndEntityCert::try_from(certificate).map_err(|error| refused(format!("{owner} cannot be read: {error}")))?;
    certificate.verify_is_valid_for_subject_name(&name).map_err(|error| match error {
        webpki::Error::CertNotValidForName(context) => {
            refused(name_mismatch_reason(owner, &context.expected, &context.presented))
        }
        other => refused(format!("{owner} cannot be compared with {}: {other}", name.to_str())),
    })
}

/// The name that the certificate of the node at `address`, "host:port", must have.
///
/// # Errors
/// No certificate can have that name.
pub fn server_name_of(address: &str) -> Result<ServerName<'static>, Refusal> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    ServerName::try_from(host.to_owned()).map_err(|_| {
        let reason = format!("{host:?} is not a valid name for a certificate: correct the address");
        Refusal::new(RefusalCode::Certificate, reason)
    })
}

/// The error for a certificate with other names. `presented` are its names in rustls' form, `DnsName("app-1")`.
pub fn name_mismatch_reason(owner: &str, expected: &ServerName<'_>, presented: &[String]) -> String {
    let host = expected.to_str();
    let required = if matches!(expected, ServerName::IpAddress(_)) { "IP" } else { "DNS" };
    let mut names = Vec::new();
    for name in presented {
        let (kind, text) = name.strip_suffix(')').and_then(|name| name.split_once('(')).unwrap_or(("", name));
        let text = text.trim_matches('"');
        let wrong_kind = match kind {
            "DnsName" if required == "IP" => Some("DNS name"),
            "UniformResourceIdentifier" => Some("URI"),
            _ => None,
        };
        if let Some(kind) = wrong_kind
            && is_same_host(text, &host)
        {
            return format!(
                "{owner} has {host} as a {kind}, which does not match that host: issue one whose subjectAltName has \
                 {required}:{host}"
            );
        }
        names.push(printable(text));
    }
    if names.is_empty() {
        names.push("no name at all (only the subjectAltName counts, not the common name)".to_owned());
    }
    let names = names.join(", ");
    format!(
        "{owner} is for {names}, and the node is known at {host}: make one that is for {host}, too, unless that address \
         now leads to another node"
    )
}

/// Whether `text` is a spelling of `host`.
fn is_same_host(text: &str, host: &str) -> bool {
    match (text.trim_matches(['[', ']']).parse::<IpAddr>(), host.parse::<IpAddr>()) {
        (Ok(address), Ok(host)) => address == host,
        _ => text.eq_ignore_ascii_case(host),
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, SanType, date_time_ymd};

    use super::*;

    fn certificate(hosts: &[&str], roles: &[&str]) -> CertificateDer<'static> {
        let hosts = hosts.iter().map(ToString::to_string).collect::<Vec<_>>();
        let mut params = CertificateParams::new(hosts).unwrap();
        params.subject_alt_names.extend(roles.iter().map(|role| SanType::URI((*role).try_into().unwrap())));
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
    }

    #[test]
    fn roles_limit_rights_and_combine_and_unknown_roles_give_none() {
        let rights = |roles: &[&str]| rights_of(&certificate(&["app-1"], roles));
        let both = Rights { admin: true, ..Rights::CLIENT };
        for (roles, expected) in [
            (&[][..], Rights { admin: false, ..Rights::ALL }),
            (&["spiffe://cluster/app-1"], Rights { admin: false, ..Rights::ALL }),
            (&["aioraft:role:peer"], Rights { admin: false, ..Rights::ALL }),
            (&["aioraft:role:client"], Rights::CLIENT),
            (&["aioraft:role:read-only"], Rights::READ_ONLY),
            (&["aioraft:role:admin"], Rights { admin: true, ..Rights::NONE }),
            (&["aioraft:role:client", "aioraft:role:admin"], both),
            (&["aioraft:role:superuser"], Rights::NONE),
            (&["aioraft:role:"], Rights::NONE),
        ] {
            assert_eq!(rights(roles), expected, "{roles:?}");
        }
        assert_eq!(rights_of(&CertificateDer::from_slice(b"no certificate")), Rights::NONE);
    }

    #[test]
    fn the_validity_period_is_read_from_leaf_and_ca_certificates() {
        for is_ca in [IsCa::NoCa, IsCa::Ca(BasicConstraints::Unconstrained)] {
            let mut params = CertificateParams::new(["app-1".to_owned()]).unwrap();
            (params.not_before, params.not_after) = (date_time_ymd(2020, 1, 1), date_time_ymd(2030, 1, 1));
            params.is_ca = is_ca;
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            assert_eq!(validity_s(certificate.der()), Some(1_577_836_800..1_893_456_000));
        }
        assert_eq!(validity_s(&CertificateDer::from_slice(b"no certificate")), None);
    }

    #[test]
    fn each_role_requires_its_own_right() {
        let may = |rights: Rights| {
            [Role::Peer, Role::Snapshot, Role::Join, Role::Client, Role::Admin]
                .map(|role| rights.check(role, "this certificate").is_ok())
        };
        assert_eq!(may(Rights::WITHOUT_ROLES), [true, true, true, true, false]);
        assert_eq!(may(Rights::CLIENT), [false, false, false, true, false]);
        assert_eq!(may(Rights::READ_ONLY), [false, false, false, true, false]);
        assert_eq!(may(Rights { admin: true, ..Rights::NONE }), [false, false, false, false, true]);
        assert_eq!(may(Rights::NONE), [false; 5]);
    }

    #[test]
    fn a_host_in_the_wrong_kind_of_name_is_reported_as_such() {
        let dns = |name: &str| SanType::DnsName(name.try_into().unwrap());
        for (name, address, cause) in [
            (dns("10.0.0.1"), "10.0.0.1:1", "10.0.0.1 as a DNS name"),
            (dns("FD00:0::1"), "[fd00::1]:1", "has IP:fd00::1"),
            (dns("[fd00::1]"), "[fd00::1]:1", "fd00::1 as a DNS name"),
            (SanType::URI("App-1".try_into().unwrap()), "app-1:1", "app-1 as a URI"),
            (dns("10.0.0.2"), "10.0.0.1:1", "is for 10.0.0.2, and"),
        ] {
            let mut params = CertificateParams::default();
            params.subject_alt_names.push(name);
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            let refusal = check_name(certificate.der(), address, "it").unwrap_err();
            assert!(refusal.reason.contains(cause), "{refusal}");
        }
        assert!(check_name(&certificate(&[], &[]), "app-1:1", "it").unwrap_err().reason.contains("common name"));
    }

    #[test]
    fn names_and_addresses_and_wildcards_are_compared_with_the_host() {
        let hosts = ["app-1.example.net", "*.kv.default.svc.cluster.local", "10.0.0.1", "fd00::1"];
        let certificate = certificate(&hosts, &[]);
        let check = |address| check_name(&certificate, address, "the certificate of node 1");
        for right in ["app-1.example.net:7400", "APP-1.example.net:1", "kv-7.kv.default.svc.cluster.local:7400"] {
            assert_eq!(check(right), Ok(()), "{right}");
        }
        for right in ["10.0.0.1:7400", "[fd00::1]:7400"] {
            assert_eq!(check(right), Ok(()), "{right}");
        }
        for wrong in ["app-2.example.net:7400", "a.b.kv.default.svc.cluster.local:1", "10.0.0.2:7400", "[fd00::2]:1"] {
            let refusal = check(wrong).unwrap_err();
            let names = "is for app-1.example.net, *.kv.default.svc.cluster.local, 10.0.0.1, fd00::1, and";
            assert!(refusal.reason.starts_with(&format!("the certificate of node 1 {names}")), "{refusal}");
        }
        assert!(check("a b:1").unwrap_err().reason.contains("not a valid name for a certificate"));
        assert!(check("").is_err());
    }
}
