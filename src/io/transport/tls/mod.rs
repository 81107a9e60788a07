//! TLS 1.3 for the connections that a node accepts, and for nodes, clients and tools that dial a node.
//!
//! Nodes present certificates signed by the same CA. Sessions are never resumed: each connection is checked with the
//! certificates that are valid when it begins.
//!
//! | module | what it is |
//! |---|---|
//! | `pem` | reads certificate and key files |
//! | [`certificate`] | the names, roles and dates in a certificate |
//! | `algorithms` | the names of unsupported algorithms, for error messages |
//! | `misplaced_roles` | roles that are misspelled, or stored as DNS names |
//! | `access` | what the other side of a connection may do |
//! | `der` | the fields of a certificate that webpki does not expose |
//! | `health` | checks a node's own certificate |
//! | `issuer`, `untrusted_peers` | open connections whose CA was removed |
//! | `secure` | TLS handshakes, and readable messages for their errors |
//! | `session`, `stream` | encrypted connections |

pub(super) mod access;
mod algorithms;
pub mod certificate;
mod der;
mod health;
pub(super) mod issuer;
mod misplaced_roles;
mod pem;
pub(super) mod secure;
pub(super) mod session;
pub(super) mod stream;
pub(super) mod untrusted_peers;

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
use tokio::sync::watch;
use tokio::time::Instant;
use webpki::EndEntityCert;

use crate::transport::tls::certificate::{NOT_VERSION_3, Rights};
use crate::transport::tls::der::Fields;
use crate::transport::tls::health::Health;

/// The files are read at most once in this interval.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The certificate files, all in PEM form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// This side's certificate, followed by those of any intermediate CAs.
    pub cert: Option<PathBuf>,
    /// The private key of `cert`.
    pub key: Option<PathBuf>,
    /// The certificates of the trusted CAs. One of them must have signed the other side's certificate.
    pub ca: PathBuf,
    /// The base of relative paths. The working directory may have changed when the files are read again.
    pub directory: PathBuf,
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
            fs::read(self.directory.join(path))
                .map_err(|error| self.file_error(field, format!("the file cannot be read: {error}")))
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
            Some((chain, key)) => builder
                .with_client_auth_cert(chain.clone(), key)
                .map_err(|error| self.identity_error(&chain, &error))?,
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
            .with_single_cert(chain.clone(), key)
            .map_err(|error| self.identity_error(&chain, &error))?;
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
        pem::certificates(pem).map_err(|error| self.file_error(field, error.to_string()))
    }

    fn chain_and_key(&self, contents: &PemContents) -> Result<Option<ChainAndKey>, TlsError> {
        let Some((cert, key)) = &contents.cert_and_key else { return Ok(None) };
        let chain = self.certificates("cert", cert)?;
        let key = pem::private_key(key).map_err(|error| self.file_error("key", error.to_string()))?;
        Ok(Some((chain, key)))
    }

    /// Explains why rustls has rejected `chain` with its key, and names the file at fault.
    fn identity_error(&self, chain: &[CertificateDer<'_>], error: &rustls::Error) -> TlsError {
        let certificate = chain.first();
        if let Some(unreadable) = certificate.and_then(|certificate| EndEntityCert::try_from(certificate).err()) {
            let problem = match unreadable {
                webpki::Error::UnsupportedCertVersion => NOT_VERSION_3.to_owned(),
                webpki::Error::UnsupportedCriticalExtension => {
                    "has a critical extension that is not supported: issue one in which it is not critical".to_owned()
                }
                other => format!("cannot be read ({other}): issue a new one"),
            };
            return self.file_error("cert", format!("the certificate {problem}"));
        }
        if matches!(error, rustls::Error::InconsistentKeys(_)) {
            let problem = "it is not the key of the certificate in cert=, where this node's own must be the first";
            return self.file_error("key", problem);
        }
        let fields = certificate.and_then(|certificate| Fields::read(certificate));
        let cause = match fields.and_then(|fields| algorithms::unsupported_own_key(fields.public_key)) {
            Some(key) => format!("the certificate's key is not supported ({key})"),
            None => format!("it cannot be used ({error})"),
        };
        self.file_error("key", format!("{cause}: issue a certificate for a new key that is {}", algorithms::OWN_KEYS))
    }
}

type ChainAndKey = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// The cryptography comes from the `ring` crate, because building it needs only a C compiler. rustls has deprecated
/// this provider, because it has no key exchange that resists quantum computers (docs/operations/security.md).
#[allow(deprecated)]
fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// The TLS configurations for new connections.
#[derive(Clone)]
pub struct Configs {
    /// For incoming connections.
    pub server: Arc<ServerConfig>,
    /// For connections that this node dials.
    pub client: Arc<ClientConfig>,
}

/// One usable version of a node's files.
struct Certificates {
    configs: Configs,
    roots: Arc<RootCertStore>,
    health: Health,
}

impl Certificates {
    fn new(files: &TlsFiles, contents: &PemContents) -> Result<Self, TlsError> {
        let configs = Configs { server: files.server_config(contents)?, client: files.client_config(contents)? };
        let chain = files.chain_and_key(contents)?.map(|(chain, _)| chain).unwrap_or_default();
        let ca = files.certificates("ca", &contents.ca)?;
        let roots = files.roots(contents)?;
        let health = Health::new(&chain, &ca, &roots).ok_or(TlsError::NoCertificate("a node"))?;
        Ok(Self { configs, roots, health })
    }
}

/// A node's certificates. They are read again when their files change.
pub struct Tls {
    files: Arc<TlsFiles>,
    state: RefCell<LoadedFiles>,
    /// The trusted CAs. Open connections watch them.
    roots: watch::Sender<Arc<RootCertStore>>,
    logged_warning: RefCell<Option<String>>,
}

struct LoadedFiles {
    configs: Configs,
    health: Health,
    /// See [`untrusted_peers`].
    peers_warning: Option<TlsError>,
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
        let Certificates { configs, roots, health } = Certificates::new(&files, &contents)?;
        let state = LoadedFiles {
            configs,
            health,
            peers_warning: None,
            last_contents: Ok(contents),
            checked_at: Instant::now(),
        };
        Ok(Self {
            files: Arc::new(files),
            state: RefCell::new(state),
            roots: watch::Sender::new(roots),
            logged_warning: RefCell::default(),
        })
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
        self.state.borrow().health.expires_s()
    }

    /// A warning, if a certificate expires soon or keeps this node and its peers from connecting again.
    pub fn warning(&self, now_s: u64) -> Option<String> {
        let state = self.state.borrow();
        let own = state.health.warning(&self.files, now_s);
        let warnings = own.iter().chain(&state.peers_warning).map(ToString::to_string);
        warnings.reduce(|first, second| format!("{first}; {second}"))
    }

    /// Returns blocking work that checks the files for changes, or `None` if they were checked recently. Pass its
    /// result to [`Tls::finish_check`].
    pub fn begin_check(&self) -> Option<impl FnOnce() -> FileCheck + Send + 'static> {
        let mut state = self.state.borrow_mut();
        if state.checked_at.elapsed() < CHECK_INTERVAL {
            return None;
        }
        state.checked_at = Instant::now();
        let files = Arc::clone(&self.files);
        let last_contents = state.last_contents.clone();
        Some(move || {
            let current = files.read();
            let certificates = match &current {
                current if *current == last_contents => None,
                Ok(contents) => Some(Certificates::new(&files, contents)),
                Err(error) => Some(Err(error.clone())),
            };
            FileCheck { current, certificates }
        })
    }

    /// Uses the changed files. If they cannot be used, keeps the old ones and reports the error once. Returns whether
    /// there are new certificates. `advertised` is this node's address.
    ///
    /// # Errors
    /// The files cannot be used.
    pub fn finish_check(&self, check: FileCheck, advertised: &str) -> Result<bool, TlsError> {
        let Some(certificates) = check.certificates else { return Ok(false) };
        let mut state = self.state.borrow_mut();
        state.last_contents = check.current;
        let Certificates { configs, roots, mut health } = certificates?;
        health.check_renewed_name(&state.health, advertised);
        state.configs = configs;
        state.health = health;
        if self.roots.borrow().roots != roots.roots {
            self.roots.send_replace(roots);
        }
        Ok(true)
    }
}

/// The result of a check of the files.
pub struct FileCheck {
    current: Result<PemContents, TlsError>,
    /// The new certificates, if the files have changed.
    certificates: Option<Result<Certificates, TlsError>>,
}
