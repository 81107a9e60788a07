//! Finds out whether peers will accept a node's own certificate, and for how long.
//!
//! Open connections hide a wrong renewal until a node restarts, so a node checks its files when it loads them.

use std::time::Duration;

use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{KeyUsage, anchor_from_trusted_cert};

use crate::messages::handshake::Role;
use crate::transport::tls::certificate::{NOT_VERSION_3, check_name, rights_of, validity_s, verify_chain};
use crate::transport::tls::der::Fields;
use crate::transport::tls::misplaced_roles::MisplacedRoles;
use crate::transport::tls::{TlsError, TlsFiles, algorithms};

/// Warnings start this long before a certificate expires, but not before the last 30% of its lifetime.
const WARN_BEFORE_EXPIRY_S: u64 = 30 * DAY_S;
const DAY_S: u64 = 24 * 60 * 60;

/// The result of checking one version of a node's files. Times are in seconds since 1970.
pub(super) struct Health {
    pub certificate: CertificateDer<'static>,
    valid_from_s: u64,
    /// Why peers with the same `ca=` refuse the certificate, whatever its dates and names.
    defect: Option<String>,
    /// Set if the certificate lacks the node's host name, which an earlier one had.
    name_mismatch: Option<String>,
    /// Set if peers accept the certificate only from a recorded member.
    misplaced_roles: Option<String>,
    chain_expiry: Option<Expiry>,
    ca_expiry: Option<Expiry>,
}

impl Health {
    /// `chain` is the contents of `cert=`. `ca` and `roots` are those of `ca=`. Returns `None` if `chain` is empty.
    pub fn new(chain: &[CertificateDer<'static>], ca: &[CertificateDer<'_>], roots: &RootCertStore) -> Option<Self> {
        let (certificate, issuers) = chain.split_first()?;
        let valid_from_s = validity_s(certificate).map_or(0, |validity| validity.start);
        // `cert=` often ends with the trusted CA itself, whose dates no handshake checks.
        let intermediates = issuers
            .iter()
            .filter(|issuer| !anchor_from_trusted_cert(issuer).is_ok_and(|anchor| roots.roots.contains(&anchor)));
        Some(Self {
            certificate: certificate.clone(),
            valid_from_s,
            defect: role_defect(certificate).or_else(|| chain_defect(chain, roots, valid_from_s)),
            name_mismatch: None,
            misplaced_roles: describe_misplaced_roles(certificate),
            chain_expiry: intermediates.chain([certificate]).filter_map(Expiry::new).min(),
            // Of several CAs, only the last to expire counts: an old one may expire while it is being replaced.
            ca_expiry: ca.iter().filter_map(Expiry::new).max(),
        })
    }

    /// Checks that a renewed certificate is still for the host of `advertised`, the node's address.
    ///
    /// If no earlier certificate was for that host, the node is dialled by another name: a single node may advertise
    /// 0.0.0.0, for example.
    pub fn check_renewed_name(&mut self, previous: &Self, advertised: &str) {
        let check = |certificate: &CertificateDer<'_>| check_name(certificate, advertised, "the certificate");
        let is_name_needed = previous.name_mismatch.is_some() || check(&previous.certificate).is_ok();
        if is_name_needed {
            self.name_mismatch = check(&self.certificate).err().map(|refusal| refusal.reason);
        }
    }

    /// When the certificate, one of its intermediates, or the CA expires, whichever is first.
    pub fn expires_s(&self) -> Option<u64> {
        self.chain_expiry.iter().chain(&self.ca_expiry).map(|expiry| expiry.at_s).min()
    }

    /// The most urgent problem with `files`.
    pub fn warning(&self, files: &TlsFiles, now_s: u64) -> Option<TlsError> {
        if let Some(problem) = self.certificate_problem(now_s) {
            return Some(files.file_error("cert", problem));
        }
        let effect = "but this node still accepts the certificates that it has signed, unlike most other TLS software";
        let problem = self.ca_expiry?.warning(now_s, effect)?;
        Some(files.file_error("ca", problem))
    }

    fn certificate_problem(&self, now_s: u64) -> Option<String> {
        if let Some(problem) = self.defect.as_ref().or(self.name_mismatch.as_ref()) {
            return Some(format!("{problem}; until then, new connections with other nodes may fail"));
        }
        if now_s < self.valid_from_s {
            let problem = "the certificate is not valid yet, so new connections cannot use it: compare the clocks of \
                           this machine and the CA";
            return Some(problem.to_owned());
        }
        let expiry = self.chain_expiry.and_then(|expiry| expiry.warning(now_s, "so new connections cannot use it"));
        self.misplaced_roles.iter().cloned().chain(expiry).reduce(|first, second| format!("{first}; {second}"))
    }
}

fn role_defect(certificate: &CertificateDer<'_>) -> Option<String> {
    if describe_misplaced_roles(certificate).is_some() {
        return None;
    }
    let refusal = rights_of(certificate).check(Role::Peer, "the certificate").err()?;
    Some(refusal.reason)
}

fn describe_misplaced_roles(certificate: &CertificateDer<'_>) -> Option<String> {
    let misplaced = MisplacedRoles::of(certificate)?;
    misplaced.rights_of_member()?;
    Some(format!(
        "the certificate {}; until then, only a node that is a member already can use it",
        misplaced.describe()
    ))
}

/// Verifies `chain` as both sides of a handshake do, once it has become valid.
fn chain_defect(chain: &[CertificateDer<'_>], roots: &RootCertStore, valid_from_s: u64) -> Option<String> {
    use webpki::Error;
    let time = UnixTime::since_unix_epoch(Duration::from_secs(valid_from_s.max(UnixTime::now().as_secs())));
    let usages = [KeyUsage::server_auth(), KeyUsage::client_auth()];
    let error = usages.into_iter().find_map(|usage| verify_chain(chain, roots, usage, time).err())?;
    if let Some(problem) = algorithm_defect(&error, chain, roots) {
        let subject = if chain.len() == 1 { "the certificate" } else { "a certificate in it" };
        return Some(format!("{subject} {problem}"));
    }
    let defect = match error {
        Error::CertExpired { .. } | Error::CertNotValidYet { .. } => return None,
        // The node's own certificate was parsed when the files were loaded.
        Error::UnsupportedCertVersion => {
            return Some(format!("an intermediate CA's certificate in it {NOT_VERSION_3}"));
        }
        // The signature does not fit the key if the issuer is not the trusted CA, but has the same name.
        Error::UnknownIssuer
        | Error::InvalidSignatureForPublicKey
        | Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            "the CA that signed it is neither in ca= nor after it in this file: append the certificate of the \
             intermediate CA, or correct ca="
        }
        Error::RequiredEkuNotFoundContext(_) => {
            "the certificate has the wrong key usage: issue one whose extendedKeyUsage allows both serverAuth and \
             clientAuth, or is absent"
        }
        Error::CaUsedAsEndEntity => "the certificate is that of a CA: issue one with basicConstraints=CA:FALSE",
        other => return Some(format!("the certificate cannot be verified ({other}): issue a new one")),
    };
    Some(defect.to_owned())
}

/// Explains `error` if an unsupported algorithm or key size has caused it.
fn algorithm_defect(error: &webpki::Error, chain: &[CertificateDer<'_>], roots: &RootCertStore) -> Option<String> {
    match error {
        webpki::Error::UnsupportedSignatureAlgorithmContext(context) => {
            Some(algorithms::explain_signature(&context.signature_algorithm_id))
        }
        webpki::Error::UnsupportedSignatureAlgorithmForPublicKeyContext(context) => {
            algorithms::explain_ca_algorithm(&context.public_key_algorithm_id)
        }
        webpki::Error::InvalidSignatureForPublicKey => {
            let chain = chain.iter().filter_map(|certificate| Fields::read(certificate)).collect::<Vec<_>>();
            let trusted = roots.roots.iter().map(|root| (&*root.subject, &*root.subject_public_key_info));
            let intermediates = chain.iter().skip(1).map(|fields| (fields.subject, fields.public_key));
            trusted
                .chain(intermediates)
                .filter(|(subject, _)| chain.iter().any(|fields| fields.issuer == *subject))
                .find_map(|(_, public_key)| algorithms::explain_ca_key_size(public_key))
        }
        _ => None,
    }
}

/// When a certificate expires.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Expiry {
    at_s: u64,
    warn_from_s: u64,
}

impl Expiry {
    fn new(certificate: &CertificateDer<'_>) -> Option<Self> {
        let validity = validity_s(certificate)?;
        let warn_s = WARN_BEFORE_EXPIRY_S.min(validity.end.saturating_sub(validity.start) / 10 * 3);
        Some(Self { at_s: validity.end, warn_from_s: validity.end.saturating_sub(warn_s) })
    }

    /// The warning, if one is due. `effect` says what happens once the certificate has expired.
    fn warning(self, now_s: u64, effect: &str) -> Option<String> {
        if now_s < self.warn_from_s {
            return None;
        }
        let state = match self.at_s.saturating_sub(now_s) / DAY_S {
            _ if self.at_s <= now_s => format!("has expired, {effect}"),
            0 => "expires within a day".to_owned(),
            1 => "expires within two days".to_owned(),
            days => format!("expires in {days} days"),
        };
        Some(format!(
            "a certificate in it {state}: write a new one in its place, and the node loads it within a minute"
        ))
    }
}
