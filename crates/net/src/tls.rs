//! TLS: certificates and keys out of PEM files, for a listener and for its clients. Owns what is said
//! about a file that does not serve; the cryptography is rustls' with ring.

mod fault;
mod nodes;
mod subject;
mod trust;

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub use rustls::ClientConfig;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::client::{VerifierBuilderError, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, Error, RootCertStore, ServerConfig};
use tokio_rustls::TlsAcceptor;

pub use fault::TlsFault;
pub(crate) use nodes::READY;
pub use nodes::{Flaw, NodeFault, NodeTls};
pub(crate) use subject::subject;
use trust::Trust;

/// Certificates read from one file.
const CERTIFICATES_MAX: usize = 10_000;

/// Bytes of a PEM file; more is certainly something else.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// How every handshake of TLS begins: the type of the record and the first half of its version.
pub(crate) const HANDSHAKE_START: [u8; 2] = [22, 3];

/// What a listener shows its clients: a certificate chain and the key to it.
#[derive(Clone)]
pub struct Tls {
    config: Arc<ServerConfig>,
    chain: Vec<CertificateDer<'static>>,
    /// Whether its clients are nodes, which have certificates themselves.
    pub(crate) is_for_nodes: bool,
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
    /// The file is no PEM file, or a damaged one.
    #[error("{} is not PEM: {error}", path.display())]
    NotPem {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        error: pem::Error,
    },
    /// The file has no certificate.
    #[error("{} holds no certificate; it begins with -----BEGIN CERTIFICATE-----", path.display())]
    NoCertificate {
        /// The file.
        path: PathBuf,
    },
    /// The file has no key that can be used.
    #[error("{} holds no private key without a password", path.display())]
    NoKey {
        /// The file.
        path: PathBuf,
    },
    /// There are more than anybody needs.
    #[error("{} holds more than {CERTIFICATES_MAX} certificates", path.display())]
    TooMany {
        /// The file.
        path: PathBuf,
    },
    /// The certificate cannot be used, or is not this key's.
    #[error("the certificate {} and the key {} do not serve: {error}", certificate.display(), key.display())]
    Mismatch {
        /// The certificate's file.
        certificate: PathBuf,
        /// The key's.
        key: PathBuf,
        /// What is wrong.
        error: rustls::Error,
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
    #[error("a certificate of {} cannot be used: {error}", path.display())]
    Useless {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        error: rustls::Error,
    },
}

impl Tls {
    /// Reads a chain, the listener's own certificate first, and its key. Blocks.
    ///
    /// # Errors
    /// A file cannot be read or does not serve; the message names it.
    pub fn from_files(certificate: &Path, key: &Path) -> Result<Tls, TlsError> {
        let chain = certificates(certificate)?;
        let private = private_key(key)?;
        let config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .and_then(|builder| {
                builder.with_no_client_auth().with_single_cert(chain.clone(), private)
            })
            .map_err(|error| TlsError::Mismatch {
                certificate: certificate.to_owned(),
                key: key.to_owned(),
                error,
            })?;
        Ok(Tls { config: Arc::new(config), chain, is_for_nodes: false })
    }

    /// The same for a listener whose clients have to show a certificate that one of `authorities` signed. Blocks.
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
        let mut roots = RootCertStore::empty();
        for authority in certificates(authorities)? {
            roots.add(authority).map_err(useless)?;
        }
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider());
        let verifier = if insists { verifier } else { verifier.allow_unauthenticated() };
        let verifier = verifier.build().map_err(|it| useless(Error::General(it.to_string())))?;
        let config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(useless)?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::clone(&self.config.cert_resolver));
        Ok(Tls { config: Arc::new(config), ..self })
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
        let Some((own, others)) = self.chain.split_first() else {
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

    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        self.config.clone().into()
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
    let useless = |error| TlsError::Useless { path: authorities.to_owned(), error };
    let trust = trust(&certificates(authorities)?).map_err(useless)?;
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(useless)?;
    let verifying = builder.dangerous().with_custom_certificate_verifier(Arc::new(trust));
    Ok(Arc::new(verifying.with_no_client_auth()))
}

/// The same for a client that shows a certificate of its own. Blocks.
///
/// # Errors
/// A file cannot be read or does not serve; the message names it.
pub fn client_with_certificate(
    authorities: &Path,
    certificate: &Path,
    key: &Path,
) -> Result<Arc<ClientConfig>, TlsError> {
    let own = CertifiedKey::from_der(certificates(certificate)?, private_key(key)?, &provider());
    let own = own.map_err(|error| TlsError::Mismatch {
        certificate: certificate.to_owned(),
        key: key.to_owned(),
        error,
    })?;
    let mut config = Arc::unwrap_or_clone(client(authorities)?);
    config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(own));
    Ok(Arc::new(config))
}

fn trust(trusted: &[CertificateDer<'static>]) -> Result<Trust, Error> {
    let mut roots = RootCertStore::empty();
    for certificate in trusted {
        roots.add(certificate.clone())?;
    }
    let usual = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider()).build();
    let usual = usual.map_err(|error| match error {
        VerifierBuilderError::NoRootAnchors => Error::NoCertificatesPresented,
        error => Error::General(error.to_string()),
    })?;
    Ok(Trust { usual, trusted: trusted.to_vec() })
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// The text of a PEM file. All of it is ASCII, so that of a file in UTF-16, with or without a
/// byte-order mark, every other byte is zero and the rest is the text.
fn text(path: &Path) -> Result<Vec<u8>, TlsError> {
    let unreadable = |error| TlsError::Unreadable { path: path.to_owned(), error };
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(unreadable)?;
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).map_err(unreadable)?;
    for mark in [&b"\xEF\xBB\xBF"[..], b"\xFF\xFE", b"\xFE\xFF"] {
        if bytes.starts_with(mark) {
            bytes.drain(..mark.len());
        }
    }
    bytes.retain(|byte| *byte != 0);
    Ok(bytes)
}

fn fault(path: &Path, error: pem::Error) -> TlsError {
    match error {
        pem::Error::Io(error) => TlsError::Unreadable { path: path.to_owned(), error },
        error => TlsError::NotPem { path: path.to_owned(), error },
    }
}

/// All certificates of a file, at least one.
fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let mut found = Vec::new();
    for certificate in CertificateDer::pem_slice_iter(&text(path)?) {
        if found.len() == CERTIFICATES_MAX {
            return Err(TlsError::TooMany { path: path.to_owned() });
        }
        found.push(certificate.map_err(|error| fault(path, error))?);
    }
    match found.len() {
        0 => Err(TlsError::NoCertificate { path: path.to_owned() }),
        _ => Ok(found),
    }
}

/// The first private key of a file.
fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let text = text(path)?;
    let key = PrivateKeyDer::pem_slice_iter(&text).next();
    let key = key.ok_or_else(|| TlsError::NoKey { path: path.to_owned() })?;
    key.map_err(|error| fault(path, error))
}
