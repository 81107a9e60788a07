//! Reads the names in a certificate that were meant as roles, but are not role URIs: they are misspelled, or are stored
//! as DNS names, as cfssl 1.2 stores them.
//!
//! A certificate without roles may run a node. One that tries to name a role must never get more than that role, so
//! these names are not ignored. They never give `admin`, because a CA that restricts URIs may sign any DNS name.
//!
//! A running member may have such a certificate, and refusing it could end the quorum. So members keep their rights:
//! see [`super::access`].

use rustls::pki_types::CertificateDer;
use webpki::EndEntityCert;

use crate::messages::wire::printable;
use crate::transport::tls::certificate::{ROLE_URI_PREFIX, Rights};
use crate::transport::tls::der::{DNS_NAME, Fields, IP_ADDRESS, URI, Values};

/// The misplaced roles of one certificate.
pub(super) struct MisplacedRoles {
    /// Each of them as `openssl x509` shows it, such as `DNS:aioraft:role:client`.
    names: Vec<String>,
    has_host: bool,
}

impl MisplacedRoles {
    /// `None` if the certificate has none, or also has a role URI, which then decides.
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        if EndEntityCert::try_from(certificate).ok()?.valid_uri_names().any(|name| name.starts_with(ROLE_URI_PREFIX)) {
            return None;
        }
        let fields = Fields::read(certificate)?;
        let subject = fields.subject_values().map(|value| ("subject", value));
        let alternatives = fields.alternative_names().unwrap_or_default();
        let texts = alternatives.filter_map(|(tag, name)| match tag {
            DNS_NAME => Some(("DNS", name)),
            URI => Some(("URI", name)),
            _ => None,
        });
        let mut names = Vec::new();
        for (kind, name) in texts.chain(subject) {
            let name = String::from_utf8_lossy(name);
            // Without a colon, other names than URIs are those of hosts, such as aioraft.role.example.
            if (kind == "URI" || name.contains(':')) && looks_like_role(&name) {
                names.push(format!("{kind}:{name}"));
            }
        }
        (!names.is_empty()).then(|| Self { names, has_host: has_host(alternatives) })
    }

    /// The rights that these names give. Only a correctly spelled DNS name gives any.
    pub fn rights(&self) -> Rights {
        let roles = self.names.iter().map(|name| name.strip_prefix("DNS:")?.strip_prefix(ROLE_URI_PREFIX));
        Rights { admin: false, ..Rights::from_roles(roles.map(Option::unwrap_or_default)) }
    }

    /// The rights that a recorded member keeps with this certificate. `None` if it needs no exception, or if this cannot
    /// be a member's certificate, because peers refuse one that names no host.
    pub fn rights_of_member(&self) -> Option<Rights> {
        let named = self.rights();
        if named.peer || !self.has_host {
            return None;
        }
        // A member is a client of the groups of which it has no replica, so it needs those rights too.
        Some(Rights { peer: true, read: true, write: named != Rights::READ_ONLY, ..Rights::NONE })
    }

    /// Says what is wrong, and what to do. It continues a sentence whose subject is the certificate.
    pub fn describe(&self) -> String {
        format!(
            "has a role that is not a valid role URI ({}): issue one with a name of the form URI:{ROLE_URI_PREFIX}ROLE, \
             where ROLE is peer for a node",
            printable(&self.names.join(", "))
        )
    }
}

/// Whether `name` was probably meant as a role. A name that only identifies the holder, such as `urn:aioraft:node:1` or
/// `spiffe://aioraft/role/web`, was not.
fn looks_like_role(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    if name.split_once("://").is_some_and(|(scheme, _)| !scheme.ends_with("aioraft")) {
        return false;
    }
    let words = name.split(|letter: char| !letter.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let words = words.collect::<Vec<_>>();
    let is_prefix = |word: &&str| matches!(*word, "aioraft" | "role" | "roles");
    let ends_with_role = matches!(words[..], [.., "peer" | "client" | "admin" | "readonly"] | [.., "read", "only"]);
    let has_whole_prefix = words.array_windows().any(|pair| matches!(pair, ["aioraft", "role" | "roles"]));
    has_whole_prefix || (ends_with_role && words.iter().any(is_prefix))
}

/// Whether any of the names could match a node's host.
fn has_host(mut names: Values<'_>) -> bool {
    names.any(|(tag, name)| tag == IP_ADDRESS || (tag == DNS_NAME && !name.is_empty() && !name.contains(&b':')))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, CustomExtension, DnType, KeyPair, SanType};

    use super::*;
    use crate::transport::tls::certificate;

    /// A certificate with these IP addresses or DNS names, and these URIs.
    fn issue(hosts: &[&str], uris: &[&str]) -> CertificateDer<'static> {
        let mut params = CertificateParams::new(hosts.iter().map(ToString::to_string).collect::<Vec<_>>()).unwrap();
        params.subject_alt_names.extend(uris.iter().map(|uri| SanType::URI((*uri).try_into().unwrap())));
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
    }

    fn rights_of_member(certificate: &CertificateDer<'_>) -> Option<Rights> {
        MisplacedRoles::of(certificate)?.rights_of_member()
    }

    #[test]
    fn a_dns_role_gives_at_most_that_role_except_to_a_member() {
        let member = Rights { join: false, ..Rights::WITHOUT_ROLES };
        let reading_member = Rights { write: false, ..member };
        for (roles, of_anyone, of_member) in [
            (&[][..], Rights::WITHOUT_ROLES, None),
            (&["peer"], Rights::WITHOUT_ROLES, None),
            (&["client"], Rights::CLIENT, Some(member)),
            (&["read-only"], Rights::READ_ONLY, Some(reading_member)),
            (&["admin"], Rights::NONE, Some(member)),
            (&["admin", "peer"], Rights::WITHOUT_ROLES, None),
            (&["read-only", "client"], Rights::CLIENT, Some(member)),
            (&["read-only", "node"], Rights::READ_ONLY, Some(reading_member)),
            (&["readonly"], Rights::NONE, Some(member)),
            (&["Peer"], Rights::NONE, Some(member)),
            (&[""], Rights::NONE, Some(member)),
        ] {
            let roles = roles.iter().map(|role| format!("{ROLE_URI_PREFIX}{role}")).collect::<Vec<_>>();
            let with = |host| issue(&roles.iter().map(String::as_str).chain([host]).collect::<Vec<_>>(), &[]);
            for not_a_host in ["", "spiffe://cluster/app-1"] {
                assert_eq!(certificate::rights_of(&with(not_a_host)), of_anyone, "{roles:?}");
                assert_eq!(rights_of_member(&with(not_a_host)), None, "{roles:?}");
            }
            for host in ["app-1", "*.kv.example.net", "10.0.0.1", "fd00::1"] {
                assert_eq!(certificate::rights_of(&with(host)), of_anyone, "{roles:?} with {host}");
                assert_eq!(rights_of_member(&with(host)), of_member, "{roles:?} with {host}");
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
    fn misplaced_roles_are_ignored_beside_a_role_uri() {
        let both = issue(&["aioraft:role:read-only"], &["urn:aioraft:role:admin", "aioraft:role:client"]);
        assert_eq!(certificate::rights_of(&both), Rights::CLIENT);
        assert!(MisplacedRoles::of(&both).is_none());
    }

    #[test]
    fn a_misspelled_role_gives_no_rights() {
        for name in [
            "aioraft:roles:read-only",
            "aioraft://role/read-only",
            "urn:aioraft:role:viewer",
            "AIORAFT:role:read-only",
            "URI:aioraft:role:read-only",
            " aioraft:role:read-only",
            "aioraft:read-only",
            "aioraft:rol:read_only",
            "airaft:role:client",
            "role:readonly",
        ] {
            assert_eq!(certificate::rights_of(&issue(&["app-1"], &[name])), Rights::NONE, "the URI {name}");
            assert_eq!(certificate::rights_of(&issue(&["app-1", name], &[])), Rights::NONE, "the DNS name {name}");
        }
        assert_eq!(certificate::rights_of(&issue(&[], &["aioraft.role.read-only"])), Rights::NONE);
    }

    #[test]
    fn a_role_in_the_subject_gives_no_rights() {
        let with_common_name = |name: &str| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            certificate::rights_of(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der())
        };
        assert_eq!(with_common_name("aioraft:role:read-only"), Rights::NONE);
        assert_eq!(with_common_name("aioraft peer"), Rights::WITHOUT_ROLES);
    }

    #[test]
    fn the_names_of_hosts_and_workloads_are_no_roles() {
        let hosts = ["aioraft.role.example", "aioraft-peer.example", "role.client"];
        let uris = [
            "spiffe://aioraft/role/peer",
            "https://aioraft.role.example:8443/admin",
            "urn:aioraft:node:1",
            "aioraft://node-1",
            "arn:aws:iam::123456789012:role/shop",
        ];
        assert_eq!(certificate::rights_of(&issue(&hosts, &uris)), Rights::WITHOUT_ROLES);
    }

    #[test]
    fn the_description_is_one_line_of_limited_length() {
        let name = format!("aioraft:role:\n\x1b[2J{}", "a".repeat(5000));
        let text = MisplacedRoles::of(&issue(&[&name], &[])).unwrap().describe();
        assert!(text.len() < 1300 && !text.contains(char::is_control), "{text}");
    }
}
