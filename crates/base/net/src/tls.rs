//! TLS for a listener and for its clients. Owns their configurations, and that a listener's can be replaced while it runs.
//! Files are read in `files`; the cryptography is rustls' with ring.

mod fault;
mod files;
mod nodes;
mod renewed;
mod subject;
mod trust;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
pub use rustls::ClientConfig;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::client::{VerifierBuilderError, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, Error, RootCertStore, ServerConfig};
use thetis_input::pem::Damage;
use tokio_rustls::TlsAcceptor;

pub use fault::TlsFault;
pub(crate) use nodes::READY;
pub use nodes::{Flaw, NodeFault, NodeTls};
use renewed::Renewed;
pub(crate) use subject::subject;
use trust::{NameCheck, Trust};

/// How every handshake of TLS begins: the type of the record and the first half of its version.
pub(crate) const HANDSHAKE_START: [u8; 2] = [22, 3];

/// What a listener shows its clients: a certificate chain and the key to it. Clones share it.
#[derive(Clone)]
pub struct Tls {
    served: Arc<RwLock<Served>>,
    /// Whether its clients are nodes, which have certificates themselves.
    pub(crate) is_for_nodes: bool,
    /// Whether they may also come without TLS.
    pub(crate) is_optional: bool,
}

/// What the next connection gets.
#[derive(Clone)]
struct Served {
    config: Arc<ServerConfig>,
    chain: Vec<CertificateDer<'static>>,
    /// The earliest expiry in the chain, in seconds since 1970.
    expiry_seconds: Option<i64>,
    /// The file of the clients' authorities, and their expiries in ascending order.
    authorities: Option<(String, Vec<i64>)>,
}

/// What clients make of a listener's certificate.
#[derive(Debug)]
pub enum Verdict {
    /// They believe it when they trust its own file.
    SelfSigned,
    /// They believe it when they trust the authority that signed it, which its file does not hold.
    SignedByOther,
    /// They refuse it, whomever they trust.
    Refused(TlsFault),
}

/// Why a file does not serve.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The file cannot be read.
    #[error("could not read {}: {error}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// What the system says.
        error: io::Error,
    },
    /// The file is a damaged PEM file.
    #[error("{} is not PEM: {damage}; copy it again, whole", path.display())]
    NotPem {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        damage: Damage,
    },
    /// The file holds something else than is needed, or a kind of it that is not supported.
    #[error("{} {why}", path.display())]
    Unusable {
        /// The file.
        path: PathBuf,
        /// The cause and the remedy.
        why: String,
    },
    /// The certificate cannot be used, or is not this key's.
    #[error("the certificate {} and the key {} cannot be used: {why}", certificate.display(), key.display())]
    Mismatch {
        /// The certificate's file.
        certificate: PathBuf,
        /// The key's.
        key: PathBuf,
        /// The cause and the remedy.
        why: String,
    },
    /// Other nodes would refuse the certificate.
    #[error("no node would accept the certificate {}: it {flaw}", path.display())]
    NotOfCluster {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        flaw: Flaw,
    },
    /// The authorities of the public web would let anybody in.
    #[error(
        "{} holds the authorities of the public web; name a file with the one that signs the certificates \
         of your nodes and nothing else", path.display()
    )]
    Public {
        /// The file.
        path: PathBuf,
    },
    /// A certificate cannot be trusted in.
    #[error("a certificate of {} cannot be used: {}", path.display(), fault::words(error))]
    Useless {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        error: rustls::Error,
    },
}

impl Tls {
    /// Reads a chain and its key. Blocks.
    ///
    /// # Errors
    /// A file cannot be read or does not serve; the message names it.
    pub fn from_files(certificate: &Path, key: &Path) -> Result<Tls, TlsError> {
        let identity = files::identity(certificate, key)?;
        let chain = identity.cert.clone();
        let config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| TlsError::Useless { path: certificate.to_owned(), error })?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
        Ok(Tls::new(config, chain))
    }

    fn new(config: ServerConfig, chain: Vec<CertificateDer<'static>>) -> Tls {
        let expiry_seconds = files::expiry_seconds(&chain, &[]);
        let served = Served { config: Arc::new(config), chain, expiry_seconds, authorities: None };
        Tls { served: Arc::new(RwLock::new(served)), is_for_nodes: false, is_optional: false }
    }

    /// From the next connection on, this and its clones are as `renewed`. Open connections stay, and no session of
    /// before is resumed.
    pub fn replace(&self, renewed: &Tls) {
        let served = renewed.served.read().clone();
        *self.served.write() = served;
    }

    /// Why the listener's own certificate is not valid at a time in milliseconds since 1970; `None` if it is.
    #[must_use]
    pub fn lapse(&self, now_ms: i64) -> Option<String> {
        files::lapse(self.served.read().chain.first()?, now_ms)
    }

    /// The earliest expiry in the listener's chain, in seconds since 1970.
    #[must_use]
    pub fn expiry_seconds(&self) -> Option<i64> {
        self.served.read().expiry_seconds
    }

    /// The file of the clients' authorities, and the next expiry in it after `now_seconds`, or else the last one. An authority that
    /// has expired beside a valid one may be unused.
    #[must_use]
    pub fn authorities_expiry(&self, now_seconds: i64) -> Option<(String, i64)> {
        let (file, expiries) = self.served.read().authorities.clone()?;
        Some((file, *expiries.iter().find(|at| **at > now_seconds).or(expiries.last())?))
    }

    /// Turns this into a listener whose clients have to show a certificate that one of `authorities` signed. Blocks.
    ///
    /// # Errors
    /// The file cannot be read or does not serve; the message names it.
    pub fn asking_clients(self, authorities: &Path) -> Result<Tls, TlsError> {
        self.verifying_clients(authorities, true)
    }

    /// As [`Tls::asking_clients`], but clients may also come without a certificate.
    ///
    /// # Errors
    /// The file cannot be read or does not serve; the message names it.
    pub fn accepting_certificates(self, authorities: &Path) -> Result<Tls, TlsError> {
        self.verifying_clients(authorities, false)
    }

    fn verifying_clients(self, authorities: &Path, insists: bool) -> Result<Tls, TlsError> {
        let useless = |error| TlsError::Useless { path: authorities.to_owned(), error };
        let found = files::authorities(authorities)?;
        let expiries = files::expiries(&found);
        let roots = root_store(&found).map_err(useless)?;
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider());
        let verifier = if insists { verifier } else { verifier.allow_unauthenticated() };
        let verifier = verifier.build().map_err(|it| useless(Error::General(it.to_string())))?;
        let Served { config, chain, .. } = self.served.read().clone();
        let config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(useless)?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::clone(&config.cert_resolver));
        let tls = Tls::new(config, chain);
        tls.served.write().authorities = Some((authorities.display().to_string(), expiries));
        Ok(tls)
    }

    /// What clients that connect to `host` will make of the certificate, at a time in milliseconds
    /// since 1970.
    #[must_use]
    pub fn verdict(&self, host: &str, now_ms: i64) -> Verdict {
        let refused = |error: Error| match error {
            Error::InvalidCertificate(_) => Verdict::Refused(TlsFault::of_certificate(&error)),
            error => Verdict::Refused(TlsFault::Other(error)),
        };
        let Ok(name) = ServerName::try_from(host.to_owned()) else {
            return refused(CertificateError::NotValidForName.into());
        };
        let chain = self.served.read().chain.clone();
        let Some((own, others)) = chain.split_first() else {
            return refused(Error::NoCertificatesPresented);
        };
        let now = UnixTime::since_unix_epoch(Duration::from_millis(now_ms.unsigned_abs()));
        let checked = trust(std::slice::from_ref(own))
            .and_then(|trust| trust.verify_server_cert(own, others, &name, &[], now));
        match checked {
            Ok(_) => Verdict::SelfSigned,
            Err(Error::InvalidCertificate(
                // The latter where the authority has the same name as its certificate.
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            )) => {
                let named = ParsedCertificate::try_from(own)
                    .and_then(|certificate| verify_server_name(&certificate, &name));
                named.map_or_else(refused, |()| Verdict::SignedByOther)
            }
            Err(error) => refused(error),
        }
    }

    /// Whether the listener's certificate names `host`.
    #[must_use]
    pub fn names(&self, host: &str) -> bool {
        let served = self.served.read();
        let own = served.chain.first().and_then(|it| ParsedCertificate::try_from(it).ok());
        let name = ServerName::try_from(host.trim_matches(['[', ']'])).ok();
        own.zip(name).is_some_and(|(own, name)| verify_server_name(&own, &name).is_ok())
    }

    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        self.served.read().config.clone().into()
    }
}

impl std::fmt::Debug for Tls {
    /// Nothing of the key.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tls(..)")
    }
}

/// What a client needs to believe the servers whose certificates `authorities` signed, or which are
/// among them. Blocks.
///
/// # Errors
/// The file cannot be read or does not serve; the message names it.
pub fn client(authorities: &Path) -> Result<Arc<ClientConfig>, TlsError> {
    trusting(authorities, &files::authorities(authorities)?, NameCheck::AlternativeNames)
}

/// [`client`] from the contents of files, each with the name that errors call it. `own` is a certificate and its key. Like
/// Kafka's clients, it accepts a server whose certificate names it only in its common name.
///
/// # Errors
/// A text does not serve.
pub fn client_of_texts(
    authorities: (&str, &str),
    own: Option<[(&str, &str); 2]>,
) -> Result<Arc<ClientConfig>, TlsError> {
    let trusted = files::authorities_in(&file_of(authorities)?)?;
    let config = trusting(Path::new(authorities.0), &trusted, NameCheck::AlsoCommonName)?;
    showing(Arc::unwrap_or_clone(config), own)
}

/// A client that trusts the authorities of the system, and so no server if the system has none. Blocks.
///
/// # Errors
/// A text of `own` does not serve.
pub fn client_of_system(own: Option<[(&str, &str); 2]>) -> Result<Arc<ClientConfig>, TlsError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| TlsError::Useless { path: "the system".into(), error })?;
    showing(builder.with_root_certificates(roots).with_no_client_auth(), own)
}

fn file_of<'a>((name, text): (&'a str, &str)) -> Result<files::File<'a>, TlsError> {
    files::File::of(Path::new(name), text.as_bytes())
}

fn showing(
    mut config: ClientConfig,
    own: Option<[(&str, &str); 2]>,
) -> Result<Arc<ClientConfig>, TlsError> {
    if let Some([certificate, key]) = own {
        let identity = files::identity_in(&file_of(certificate)?, &file_of(key)?)?;
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity));
    }
    Ok(Arc::new(config))
}

fn trusting(
    path: &Path,
    trusted: &[CertificateDer<'static>],
    name_check: NameCheck,
) -> Result<Arc<ClientConfig>, TlsError> {
    let useless = |error| TlsError::Useless { path: path.to_owned(), error };
    let trust = Trust { name_check, ..trust(trusted).map_err(useless)? };
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(useless)?;
    let verifying = builder.dangerous().with_custom_certificate_verifier(Arc::new(trust));
    Ok(Arc::new(verifying.with_no_client_auth()))
}

/// The same for a client that shows a certificate of its own, which is read again for each connection. Blocks.
///
/// # Errors
/// A file cannot be read or does not serve; the message names it.
pub fn client_with_certificate(
    authorities: &Path,
    certificate: &Path,
    key: &Path,
) -> Result<Arc<ClientConfig>, TlsError> {
    let own = Renewed::read(certificate, key)?;
    let mut config = Arc::unwrap_or_clone(client(authorities)?);
    config.client_auth_cert_resolver = Arc::new(own);
    Ok(Arc::new(config))
}

fn trust(trusted: &[CertificateDer<'static>]) -> Result<Trust, Error> {
    let roots = root_store(trusted)?;
    let usual = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider()).build();
    let usual = usual.map_err(|error| match error {
        VerifierBuilderError::NoRootAnchors => Error::NoCertificatesPresented,
        error => Error::General(error.to_string()),
    })?;
    Ok(Trust { usual, trusted: trusted.to_vec(), name_check: NameCheck::AlternativeNames })
}

#[expect(
    deprecated,
    reason = "ring has no post-quantum algorithms, but aws-lc takes minutes to build"
)]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn root_store(authorities: &[CertificateDer<'_>]) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    authorities.iter().try_for_each(|it| roots.add(it.clone()))?;
    Ok(roots)
}
