//! TLS 1.3 for the connections that a node accepts, and for nodes, clients and tools that dial a node.
//!
//! Nodes present certificates signed by the same CA. Sessions are never resumed: each connection is checked with the
//! certificates that are valid when it begins.
//!
//! | module | what it is |
//! |---|---|
//! | `pem` | reads certificate and key files |
//! | [`certificate`] | the names, roles and dates in a certificate |
//! | `secure` | TLS handshakes, and readable messages for their errors |
//! | `session`, `stream` | encrypted connections |

pub mod certificate;
pub(in crate::transport) mod pem;
pub(super) mod secure;
pub(super) mod session;
pub(super) mod stream;

use std::cell::RefCell;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::time::Instant;

use crate::transport::tls::certificate::{is_chain_complete, validity_s, Rights};

/// The files are read at most once in this interval.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Warnings start this long before a certificate expires, but not before the last 30% of its lifetime.
const WARN_BEFORE_EXPIRY_S: u64 = 30 * DAY_S;
const DAY_S: u64 = 24 * 60 * 60;

/// The certificate files, all in PEM form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// This side's certificate, followed by those of any intermediate CAs.
    pub cert: Option<PathBuf>,
    /// The private key of `cert`.
    pub key: Option<PathBuf>,
    /// The certificates of the trusted CAs. One of them must have signed the other side's certificate.
    pub ca: PathBuf,
    /// The rights of a client without a certificate.
    pub anonymous: Rights,
}

/// An error in the files. The message says which file is wrong, and what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read, or does not contain what it should.
    #[error("TLS({field}={path:?}): {problem}")]
    InvalidFile {
        /// The argument of `aioraft.TLS`.
        field: &'static str,
        /// Its path.
        path: PathBuf,
        /// What is wrong, and what to do.
        problem: String,
    },
    /// This side has no certificate, but needs one.
    #[error("TLS(cert=None): {0} needs a certificate: give cert= and key=")]
    NoCertificate(&'static str),
}

#[derive(Clone, PartialEq, Eq)]
struct PemContents {
    cert_and_key: Option<(Vec<u8>, Vec<u8>)>,
    ca: Vec<u8>,
}

impl TlsFiles {
    fn read(&self) -> Result<PemContents, TlsError> {
        let read = |field, path: &PathBuf| {
            fs::read(path).map_err(|error| self.file_error(field, format!("the file cannot be read: {error}")))
        };
        let cert_and_key = match (&self.cert, &self.key) {
            (Some(cert), Some(key)) => Some((read("cert", cert)?, read("key", key)?)),
            _ => None,
        };
        Ok(PemContents { cert_and_key, ca: read("ca", &self.ca)? })
    }

    fn file_error(&self, field: &'static str, problem: impl Into<String>) -> TlsError {
        let path = match field {
            "cert" => self.cert.clone(),
            "key" => self.key.clone(),
            _ => Some(self.ca.clone()),
        };
        TlsError::InvalidFile { field, path: path.unwrap_or_default(), problem: problem.into() }
    }

    /// The configuration to dial nodes.
    ///
    /// # Errors
    /// The files cannot be used.
    pub fn client(&self) -> Result<Arc<ClientConfig>, TlsError> {
        self.client_config(&self.read()?)
    }

    fn client_config(&self, contents: &PemContents) -> Result<Arc<ClientConfig>, TlsError> {
        let builder = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| self.file_error("ca", error.to_string()))?
            .with_root_certificates(self.roots(contents)?);
        let mut config = match self.chain_and_key(contents)? {
            Some((chain, key)) => builder.with_client_auth_cert(chain, key).map_err(|error| self.key_error(&error))?,
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        Ok(Arc::new(config))
    }

    fn server_config(&self, contents: &PemContents) -> Result<Arc<ServerConfig>, TlsError> {
        let (chain, key) = self.chain_and_key(contents)?.ok_or(TlsError::NoCertificate("a node"))?;
        let verifier = WebPkiClientVerifier::builder_with_provider(self.roots(contents)?, provider());
        let verifier = match self.anonymous {
            Rights::NONE => verifier,
            _ => verifier.allow_unauthenticated(),
        };
        let verifier = verifier.build().map_err(|error| self.file_error("ca", error.to_string()))?;
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| self.file_error("cert", error.to_string()))?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain, key)
            .map_err(|error| self.key_error(&error))?;
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }

    fn roots(&self, contents: &PemContents) -> Result<Arc<RootCertStore>, TlsError> {
        let mut roots = RootCertStore::empty();
        for certificate in self.certificates("ca", &contents.ca)? {
            roots
                .add(certificate)
                .map_err(|error| self.file_error("ca", format!("it is not a CA certificate: {error}")))?;
        }
        Ok(Arc::new(roots))
    }

    fn certificates(&self, field: &'static str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        pem::certificates(pem).map_err(|problem| self.file_error(field, problem))
    }

    fn chain_and_key(&self, contents: &PemContents) -> Result<Option<ChainAndKey>, TlsError> {
        let Some((cert, key)) = &contents.cert_and_key else { return Ok(None) };
        let chain = self.certificates("cert", cert)?;
        Ok(Some((chain, pem::private_key(key).map_err(|problem| self.file_error("key", problem))?)))
    }

    fn key_error(&self, error: &rustls::Error) -> TlsError {
        match error {
            rustls::Error::InconsistentKeys(_) => self.file_error(
                "key",
                "it is not the key of the certificate in cert=, where this node's own must be the first",
            ),
            other => self.file_error("key", format!("it cannot be used: {other}")),
        }
    }
}

type ChainAndKey = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// The cryptography comes from the `ring` crate, because building it needs only a C compiler. rustls has deprecated
/// this provider, because it has no key exchange that resists quantum computers (docs/operations/security.md).
#[allow(deprecated)]
fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// When a certificate expires, in seconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Expiry {
    at_s: u64,
    warn_from_s: u64,
    /// The argument of `aioraft.TLS` that names its file.
    field: &'static str,
}

impl Expiry {
    fn new(certificate: &CertificateDer<'_>, field: &'static str) -> Option<Self> {
        let validity = validity_s(certificate)?;
        let warn_s = WARN_BEFORE_EXPIRY_S.min(validity.end.saturating_sub(validity.start) / 10 * 3);
        Some(Self { at_s: validity.end, warn_from_s: validity.end.saturating_sub(warn_s), field })
    }
}

/// The TLS configurations for new connections.
#[derive(Clone)]
pub struct Configs {
    /// For incoming connections.
    pub server: Arc<ServerConfig>,
    /// For connections that this node dials.
    pub client: Arc<ClientConfig>,
    /// Of the certificates that every connection needs, the one that expires first.
    first_expiry: Option<Expiry>,
    /// Whether `cert=` contains the whole chain from this node's certificate to one in `ca=`.
    has_complete_chain: bool,
}

impl Configs {
    fn new(files: &TlsFiles, contents: &PemContents) -> Result<Self, TlsError> {
        let (server, client) = (files.server_config(contents)?, files.client_config(contents)?);
        let (chain, _) = files.chain_and_key(contents)?.ok_or(TlsError::NoCertificate("a node"))?;
        let ca = files.certificates("ca", &contents.ca)?;
        // Of several CAs, only the last to expire counts: an old one may expire while it is being replaced.
        let own = chain.iter().filter_map(|it| Expiry::new(it, "cert")).min();
        let last = ca.iter().filter_map(|it| Expiry::new(it, "ca")).max();
        let first_expiry = own.into_iter().chain(last).min();
        Ok(Self { server, client, first_expiry, has_complete_chain: is_chain_complete(&chain, &ca) })
    }
}

/// A node's certificates. They are read again when their files change.
pub struct Tls {
    files: Arc<TlsFiles>,
    state: RefCell<LoadedFiles>,
}

struct LoadedFiles {
    configs: Configs,
    /// The last contents of the files, whether usable or not.
    last_contents: Result<PemContents, TlsError>,
    checked_at: Instant,
}

impl Tls {
    /// Reads the files for the first time. Blocks.
    ///
    /// # Errors
    /// The files cannot be used.
    pub fn new(files: TlsFiles) -> Result<Self, TlsError> {
        let contents = files.read()?;
        let configs = Configs::new(&files, &contents)?;
        let state = RefCell::new(LoadedFiles { configs, last_contents: Ok(contents), checked_at: Instant::now() });
        Ok(Self { files: Arc::new(files), state })
    }

    /// The rights of a client without a certificate.
    pub fn anonymous(&self) -> Rights {
        self.files.anonymous
    }

    /// The configurations for new connections.
    pub fn configs(&self) -> Configs {
        self.state.borrow().configs.clone()
    }

    /// When the first of the certificates that every connection needs expires, in seconds since 1970.
    pub fn expires_s(&self) -> Option<u64> {
        self.state.borrow().configs.first_expiry.map(|expiry| expiry.at_s)
    }

    /// A warning in one sentence, if a certificate expires soon, has expired, or has an incomplete chain.
    pub fn warning(&self, now_s: u64) -> Option<String> {
        let configs = self.configs();
        let expiring = configs.first_expiry.filter(|expiry| expiry.warn_from_s <= now_s);
        if !configs.has_complete_chain && expiring.is_none() {
            let problem =
                "the CA that signed it is neither in ca= nor after it in this file: append the certificate of \
                           the intermediate CA, or others may refuse this node";
            return Some(self.files.file_error("cert", problem).to_string());
        }
        let Expiry { at_s, field, .. } = expiring?;
        let problem = match at_s.saturating_sub(now_s) / DAY_S {
            _ if at_s <= now_s => "a certificate in it has expired, so new connections cannot use it".to_owned(),
            0 => "a certificate in it expires within a day".to_owned(),
            1 => "a certificate in it expires within two days".to_owned(),
            days => format!("a certificate in it expires in {days} days"),
        };
        let problem = format!("{problem}: write a new one in its place, and the node loads it within a minute");
        Some(self.files.file_error(field, problem).to_string())
    }

    /// Returns blocking work that checks the files for changes, or `None` if they were checked recently. Pass its
    /// result to [`Tls::finish_check`].
    pub fn begin_check(&self) -> Option<impl FnOnce() -> FileCheck + Send + 'static> {
        let mut state = self.state.borrow_mut();
        if state.checked_at.elapsed() < CHECK_INTERVAL {
            return None;
        }
        state.checked_at = Instant::now();
        let (files, last_contents) = (Arc::clone(&self.files), state.last_contents.clone());
        Some(move || {
            let current = files.read();
            let configs = match &current {
                current if *current == last_contents => None,
                Ok(contents) => Some(Configs::new(&files, contents)),
                Err(error) => Some(Err(error.clone())),
            };
            FileCheck { current, configs }
        })
    }

    /// Uses the changed files. If they cannot be used, keeps the old ones and reports the error once. Returns whether
    /// there are new certificates.
    ///
    /// # Errors
    /// The files cannot be used.
    pub fn finish_check(&self, check: FileCheck) -> Result<bool, TlsError> {
        let Some(configs) = check.configs else { return Ok(false) };
        let mut state = self.state.borrow_mut();
        state.last_contents = check.current;
        state.configs = configs?;
        Ok(true)
    }
}

/// The result of a check of the files.
pub struct FileCheck {
    current: Result<PemContents, TlsError>,
    /// The new configurations, if the files have changed.
    configs: Option<Result<Configs, TlsError>>,
}
