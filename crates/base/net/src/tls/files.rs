//! Certificates and keys out of their files. Owns which certificate of a file is the holder's own, the order of a chain,
//! and the words for a file that cannot be used: each names the cause and the remedy.

use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey};
use thetis_input::encoding;
use thetis_input::pem::{self, Block};
use thetis_input::x509::Certificate;
use thetis_types::set_of;

use super::{TlsError, fault, provider};

/// Certificates read from one file.
const CERTIFICATES_MAX: usize = 10_000;

/// Bytes of a file; more is certainly something else.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Kinds of keys that ring cannot use, each by an object identifier in its DER.
const UNSUPPORTED: [(&[u8], &str); 7] = [
    (b"\x06\x05\x2B\x81\x04\x00\x23", "a P-521 key"),
    (b"\x06\x05\x2B\x81\x04\x00\x0A", "a secp256k1 key"),
    (b"\x06\x09\x2B\x24\x03\x03\x02\x08\x01\x01", "a Brainpool key"),
    (b"\x06\x03\x2B\x65\x71", "an Ed448 key"),
    (b"\x06\x07\x2A\x86\x48\xCE\x38\x04\x01", "a DSA key"),
    (b"\x06\x09\x2A\x86\x48\x86\xF7\x0D\x01\x01\x0A", "an RSA-PSS key"),
    (b"\x06\x07\x2A\x86\x48\xCE\x3D\x01\x01", "an EC key with explicit curve parameters"),
];

/// The object identifier of RSA keys.
const RSA: &[u8] = b"\x06\x09\x2A\x86\x48\x86\xF7\x0D\x01\x01\x01";

const SUPPORTED: &str = "use P-256, P-384, Ed25519, or RSA with 2048 to 4096 bits";

/// The blocks of one file.
pub(super) struct File<'a> {
    path: &'a Path,
    blocks: Vec<Block>,
}

/// All certificates of a file with those that are trusted, at least one.
pub(super) fn authorities(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    authorities_in(&File::read(path)?)
}

pub(super) fn authorities_in(file: &File<'_>) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let all = file.certificates()?;
    let unsupported = |der: &CertificateDer<'_>| unsupported(parse(der)?.public_key);
    // The bundles of operating systems have some such among the others.
    match all.iter().map(unsupported).collect::<Option<Vec<_>>>().as_deref() {
        Some([kind, ..]) => Err(file.unusable(format!(
            "holds an authority with {kind}, which is not supported; {SUPPORTED}"
        ))),
        _ => Ok(all),
    }
}

/// A key with its certificate, and after that the certificates that signed it. Both may be in one file.
pub(super) fn identity(certificate: &Path, key: &Path) -> Result<CertifiedKey, TlsError> {
    identity_in(&File::read(certificate)?, &File::read(key)?)
}

pub(super) fn identity_in(
    certificates: &File<'_>,
    keys: &File<'_>,
) -> Result<CertifiedKey, TlsError> {
    let (certificate, key) = (certificates.path, keys.path);
    if certificates.has_only("PRIVATE KEY") && keys.has_only("CERTIFICATE") {
        let other = key.display();
        return Err(
            certificates.unusable(format!("holds the key, and {other} the certificate; swap them"))
        );
    }
    let mut chain = certificates.certificates()?;
    let signer = keys.private_key()?;
    let mismatch = |why: String| TlsError::Mismatch {
        certificate: certificate.to_owned(),
        key: key.to_owned(),
        why,
    };
    let parsed: Option<Vec<_>> = chain.iter().map(parse).collect();
    let parsed = parsed
        .ok_or_else(|| certificates.unusable("holds a damaged certificate; copy it again"))?;
    let public = signer.public_key();
    let is_own = |it: &Certificate<'_>| public.as_deref() == Some(it.public_key);
    let Some(own) = parsed.iter().position(is_own) else {
        let why = "the key belongs to another certificate; name the key with which this one was requested";
        return Err(mismatch(why.to_owned()));
    };
    if own > 0 && parsed.iter().any(|other| has_signed(&parsed[own], other)) {
        let why =
            "the key is that of the authority; name the key of the certificate that it signed";
        return Err(mismatch(why.to_owned()));
    }
    if !parsed[own].is_version_3 {
        return Err(certificates.unusable(format!("holds a certificate that {}", fault::VERSION_1)));
    }
    chain = signing_order(&parsed, own).into_iter().map(|at| chain[at].clone()).collect();
    let identity = CertifiedKey::new(chain, signer);
    identity.keys_match().map_err(|error| mismatch(fault::words(&error)))?;
    Ok(identity)
}

/// Why a certificate is not valid at a time in milliseconds since 1970; `None` if it is.
pub(super) fn lapse(certificate: &CertificateDer<'_>, now_ms: i64) -> Option<String> {
    let Certificate { not_before, not_after, .. } = parse(certificate)?;
    if now_ms / 1000 > seconds(&not_after) {
        return Some(format!("expired on {not_after}; renew it"));
    }
    (now_ms / 1000 < seconds(&not_before))
        .then(|| format!("is not valid before {not_before}; compare the clocks"))
}

/// The earliest expiry in a chain and its root among `authorities`, in seconds since 1970.
pub(super) fn expiry_seconds(
    chain: &[CertificateDer<'_>],
    authorities: &[CertificateDer<'_>],
) -> Option<i64> {
    let last = parse(chain.last()?)?;
    let expiry = |it: Certificate<'_>| seconds(&it.not_after);
    // A renewed root may stand beside its predecessor.
    let root =
        authorities.iter().filter_map(parse).filter(|it| has_signed(it, &last)).map(expiry).max();
    chain.iter().filter_map(parse).map(expiry).chain(root).min()
}

/// The expiries of those `authorities` that no other one renews, in ascending order.
pub(super) fn expiries(authorities: &[CertificateDer<'_>]) -> Vec<i64> {
    let all = Vec::from_iter(authorities.iter().filter_map(parse));
    let renewed = all.iter().filter_map(|one| {
        all.iter().filter(|it| it.subject == one.subject).map(|it| seconds(&it.not_after)).max()
    });
    set_of(renewed).into_iter().collect()
}

/// Seconds since 1970; 0 for an earlier time.
fn seconds(time: &str) -> i64 {
    let since =
        humantime::parse_rfc3339(time).ok().and_then(|it| it.duration_since(UNIX_EPOCH).ok());
    since.map_or(0, |it| it.as_secs().cast_signed())
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<Certificate<'a>> {
    Certificate::parse(der)
}

fn has_signed(authority: &Certificate<'_>, other: &Certificate<'_>) -> bool {
    other.issuer == authority.subject && other.subject != authority.subject
}

/// The places of all certificates: `own`, its authority, the authority of that, and then the rest.
fn signing_order(all: &[Certificate<'_>], own: usize) -> Vec<usize> {
    let mut rest: Vec<usize> = (0..all.len()).filter(|at| *at != own).collect();
    let mut order = vec![own];
    let mut last = own;
    while let Some(next) = rest.iter().position(|at| has_signed(&all[*at], &all[last])) {
        last = rest.remove(next);
        order.push(last);
    }
    order.extend(rest);
    order
}

fn unsupported(key: &[u8]) -> Option<&'static str> {
    UNSUPPORTED.iter().find(|(identifier, _)| contains(key, identifier)).map(|(_, kind)| *kind)
}

pub(super) fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

impl File<'_> {
    fn read(path: &Path) -> Result<File<'_>, TlsError> {
        let bytes = encoding::read_bytes(path, FILE_BYTES_MAX)
            .map_err(|error| TlsError::Unreadable { path: path.to_owned(), error })?;
        File::of(path, &bytes)
    }

    /// Errors call these bytes `path`.
    pub(super) fn of<'a>(path: &'a Path, bytes: &[u8]) -> Result<File<'a>, TlsError> {
        let blocks = pem::blocks(bytes)
            .map_err(|damage| TlsError::NotPem { path: path.to_owned(), damage })?;
        Ok(File { path, blocks })
    }

    fn unusable(&self, why: impl Into<String>) -> TlsError {
        TlsError::Unusable { path: self.path.to_owned(), why: why.into() }
    }

    fn has_only(&self, label: &str) -> bool {
        let mut labels = self.blocks.iter().map(|block| &block.label);
        !self.blocks.is_empty() && labels.all(|it| it.ends_with(label) || it == "EC PARAMETERS")
    }

    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let is_certificate =
            |block: &&Block| matches!(&block.label[..], "CERTIFICATE" | "X509 CERTIFICATE");
        let found = self.blocks.iter().filter(is_certificate);
        let found: Vec<CertificateDer<'_>> = found.map(|block| block.der.clone().into()).collect();
        if found.is_empty() {
            let instead = self.instead("certificate", "-----BEGIN CERTIFICATE-----");
            return Err(self.unusable(instead));
        }
        if found.len() > CERTIFICATES_MAX {
            return Err(self.unusable(format!("holds more than {CERTIFICATES_MAX} certificates")));
        }
        let holds_others =
            |block: &&Block| matches!(&block.label[..], "PKCS7" | "TRUSTED CERTIFICATE");
        for block in self.blocks.iter().filter(holds_others) {
            let what = self.describe(block).unwrap_or_default();
            tracing::warn!("a part of {} is left out: it is {what}", self.path.display());
        }
        Ok(found)
    }

    /// The first private key.
    fn private_key(&self) -> Result<Arc<dyn SigningKey>, TlsError> {
        let is_key = |block: &&Block| {
            matches!(&block.label[..], "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY")
        };
        let Some(Block { label, der }) = self.blocks.iter().find(is_key) else {
            return Err(self.unusable(self.instead("private key", "-----BEGIN PRIVATE KEY-----")));
        };
        // By its content: people change the label when a program asks for another form.
        let key = PrivateKeyDer::try_from(der.clone()).ok();
        key.and_then(|key| provider().key_provider.load_private_key(key).ok()).ok_or_else(|| {
            let is_rsa = label == "RSA PRIVATE KEY" || contains(der, RSA);
            self.unusable(match unsupported(der) {
                Some(kind) => format!("holds {kind}, which is not supported; {SUPPORTED}"),
                None if is_rsa => {
                    format!("holds an RSA key that is too short, too long or damaged; {SUPPORTED}")
                }
                None => format!("holds a key that is damaged or of an unknown kind; {SUPPORTED}"),
            })
        })
    }

    /// Words for a file that lacks what is `wanted`.
    fn instead(&self, wanted: &str, first_line: &str) -> String {
        // A certificate beside an encrypted key is not the cause.
        let encrypted = self.blocks.iter().filter(|block| block.label == pem::ENCRYPTED);
        match encrypted.chain(&self.blocks).find_map(|block| self.describe(block)) {
            Some(what) => format!("holds no {wanted} that can be used, but {what}"),
            None => format!("holds no {wanted}; one begins with {first_line}"),
        }
    }

    /// What a block is, and what to do if something else is needed.
    fn describe(&self, block: &Block) -> Option<String> {
        let path = self.path.display();
        Some(match &block.label[..] {
            "PKCS12" => format!(
                "a PKCS#12 keystore; convert it, and name the result for certificate and key: openssl pkcs12 -in {path} \
                 -nodes -out both.pem"
            ),
            pem::JAVA_KEYSTORE => format!(
                "a Java keystore (JKS); convert it: keytool -importkeystore -srckeystore {path} -destkeystore both.p12 \
                 -deststoretype PKCS12 && openssl pkcs12 -in both.p12 -nodes -out both.pem"
            ),
            "PKCS7" => format!(
                "a PKCS#7 bundle; convert it: openssl pkcs7 -print_certs -in {path} -out chain.pem (with -inform DER if \
                 it is binary)"
            ),
            "TRUSTED CERTIFICATE" => {
                format!(
                    "a certificate with OpenSSL's trust settings; convert it: openssl x509 -in {path} -out plain.pem"
                )
            }
            pem::ENCRYPTED => {
                format!(
                    "a key that is encrypted with a password; decrypt it: openssl pkey -in {path} -out plain.key"
                )
            }
            "OPENSSH PRIVATE KEY" => {
                "a key for SSH; name the key with which the certificate was requested".to_owned()
            }
            "CERTIFICATE REQUEST" | "NEW CERTIFICATE REQUEST" => {
                "a certificate request (CSR); have it signed, and name the result".to_owned()
            }
            "CERTIFICATE" => "a certificate; name the file with its key".to_owned(),
            label if label.ends_with("PUBLIC KEY") => "a public key; name another file".to_owned(),
            label if label.ends_with("PRIVATE KEY") => {
                "a private key; name another file".to_owned()
            }
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests;
