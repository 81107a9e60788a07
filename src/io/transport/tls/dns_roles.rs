//! Handles roles that are stored as DNS names instead of URIs, as cfssl 1.2 stores them.
//!
//! Releases up to 0.5.0 ignore such names, so a running member may have any of them in its certificate. Also, a CA that
//! restricts URIs may sign any DNS name. So these roles only remove rights, and none that a member needs.

use rustls::pki_types::CertificateDer;

use crate::messages::wire::printable;
use crate::transport::tls::certificate::{ROLE_URI_PREFIX, Rights};
use crate::transport::tls::der::{DNS_NAME, Fields, IP_ADDRESS, URI, Values};

/// The rights of a certificate without URI roles.
pub(super) fn rights_of(certificate: &CertificateDer<'_>) -> Rights {
    let names = alternative_names(certificate);
    let roles = roles_in(names, DNS_NAME).map(String::from_utf8_lossy).collect::<Vec<_>>();
    let named = Rights::from_roles(roles.iter().map(AsRef::as_ref));
    if !has_host(names) {
        // Peers refuse a node whose certificate names no host, so this is not a member's certificate.
        return Rights { admin: false, ..named };
    }
    // A member also needs to join again after losing its disk, and is a client of the groups that it does not host.
    // So it loses only the right to write as a client, and only if the roles ask for exactly that.
    let is_read_only = named.read && !named.write;
    Rights { write: !is_read_only, ..Rights::WITHOUT_ROLES }
}

/// The warning for a certificate without URI roles, if one of its names was probably meant as a role. It continues a
/// sentence whose subject is the certificate.
pub(super) fn warning(certificate: &CertificateDer<'_>) -> Option<String> {
    let names = alternative_names(certificate);
    if roles_in(names, URI).next().is_some() {
        return None;
    }
    let misplaced = names.filter_map(describe_if_role).collect::<Vec<_>>();
    if misplaced.is_empty() {
        return None;
    }
    let allowed = match rights_of(certificate) {
        Rights { peer: true, write: true, .. } => "running a node, reading and writing",
        Rights { peer: true, .. } => "running a node and reading",
        Rights { write: true, .. } => "reading and writing",
        Rights { read: true, .. } => "reading",
        _ => "nothing",
    };
    Some(format!(
        "has a role that is not a valid role URI ({}), and allows {allowed}: issue one with names of the form \
         URI:{ROLE_URI_PREFIX}ROLE; cfssl 1.2 cannot write URIs",
        printable(&misplaced.join(", "))
    ))
}

fn alternative_names<'a>(certificate: &'a CertificateDer<'_>) -> Values<'a> {
    Fields::read(certificate).and_then(Fields::alternative_names).unwrap_or_default()
}

/// The roles in the names with this tag.
fn roles_in(names: Values<'_>, tag: u8) -> impl Iterator<Item = &[u8]> {
    names.filter(move |(found, _)| *found == tag).filter_map(|(_, name)| name.strip_prefix(ROLE_URI_PREFIX.as_bytes()))
}

/// Whether any of the names could match a node's host.
fn has_host(mut names: Values<'_>) -> bool {
    names.any(|(tag, name)| tag == IP_ADDRESS || (tag == DNS_NAME && !name.is_empty() && !name.contains(&b':')))
}

/// Describes a name that contains the prefix of roles, in any position and letter case.
fn describe_if_role((tag, name): (u8, &[u8])) -> Option<String> {
    let kind = match tag {
        DNS_NAME => "DNS name",
        URI => "URI",
        _ => return None,
    };
    let name = String::from_utf8_lossy(name);
    name.to_ascii_lowercase().contains(ROLE_URI_PREFIX).then(|| format!("{kind} {name:?}"))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, CustomExtension, KeyPair, SanType};

    use super::*;
    use crate::transport::tls::certificate;

    /// A certificate with these IP addresses or DNS names, and these URIs.
    fn issue(hosts: &[&str], uris: &[&str]) -> CertificateDer<'static> {
        let mut params = CertificateParams::new(hosts.iter().map(ToString::to_string).collect::<Vec<_>>()).unwrap();
        params.subject_alt_names.extend(uris.iter().map(|uri| SanType::URI((*uri).try_into().unwrap())));
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
    }

    fn rights(host: Option<&str>, roles: &[&str]) -> Rights {
        let roles = roles.iter().map(|role| format!("{ROLE_URI_PREFIX}{role}")).collect::<Vec<_>>();
        let names = roles.iter().map(String::as_str).chain(host).collect::<Vec<_>>();
        certificate::rights_of(&issue(&names, &["spiffe://cluster/app-1"]))
    }

    #[test]
    fn dns_roles_only_remove_rights_and_leave_a_host_able_to_run_a_node() {
        let node = Rights::WITHOUT_ROLES;
        let reading_node = Rights { write: false, ..node };
        for (roles, without_host, with_host) in [
            (&[][..], node, node),
            (&["peer"], node, node),
            (&["client"], Rights::CLIENT, node),
            (&["read-only"], Rights::READ_ONLY, reading_node),
            (&["admin"], Rights::NONE, node),
            (&["admin", "peer"], node, node),
            (&["admin", "client"], Rights::CLIENT, node),
            (&["admin", "read-only"], Rights::READ_ONLY, reading_node),
            (&["read-only", "client"], Rights::CLIENT, node),
            (&["read-only", "peer"], node, node),
            (&["read-only", "node"], Rights::READ_ONLY, reading_node),
            (&["readonly"], Rights::NONE, node),
            (&["Peer"], Rights::NONE, node),
            (&[""], Rights::NONE, node),
        ] {
            for not_a_host in [None, Some(""), Some("spiffe://cluster/app-1")] {
                assert_eq!(rights(not_a_host, roles), without_host, "{roles:?} with {not_a_host:?}");
            }
            for host in ["app-1", "*.kv.example.net", "10.0.0.1", "fd00::1"] {
                assert_eq!(rights(Some(host), roles), with_host, "{roles:?} with {host}");
            }
        }
    }

    #[test]
    fn a_dns_role_counts_beside_names_that_x509_libraries_reject() {
        let value = |tag, contents: &[u8]| [&[tag, u8::try_from(contents.len()).unwrap()], contents].concat();
        let email = value(0x81, "jos\u{e9}@example.net".as_bytes());
        let untagged_string = value(0x16, b"app-1");
        for odd in [email, untagged_string, vec![0]] {
            let names = value(0x30, &[value(DNS_NAME, b"aioraft:role:read-only"), odd].concat());
            let mut params = CertificateParams::default();
            params.custom_extensions.push(CustomExtension::from_oid_content(&[2, 5, 29, 17], names));
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            assert_eq!(certificate::rights_of(certificate.der()), Rights::READ_ONLY);
        }
    }

    #[test]
    fn dns_roles_are_ignored_beside_a_uri_role() {
        let both = issue(&["aioraft:role:read-only"], &["aioraft:role:client"]);
        assert_eq!(certificate::rights_of(&both), Rights::CLIENT);
        assert_eq!(warning(&both), None);
    }

    #[test]
    fn an_inexact_prefix_causes_only_a_warning() {
        for inexact in [
            issue(&["AIORAFT:role:read-only"], &[]),
            issue(&["URI:aioraft:role:read-only"], &[]),
            issue(&[], &["urn:aioraft:role:read-only"]),
        ] {
            assert_eq!(certificate::rights_of(&inexact), Rights::WITHOUT_ROLES);
            assert!(warning(&inexact).unwrap().contains("allows running a node, reading and writing"));
        }
        assert_eq!(warning(&issue(&["aioraft.role.example.net"], &["spiffe://aioraft/role"])), None);
    }

    #[test]
    fn the_warning_is_one_line_of_limited_length() {
        let name = format!("aioraft:role:\n\x1b[2J{}", "a".repeat(5000));
        let warning = warning(&issue(&[&name], &[])).unwrap();
        assert!(warning.len() < 1300 && !warning.contains(char::is_control), "{warning}");
    }
}
