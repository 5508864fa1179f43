//! The certificate that this process shows as a client. Owns that a renewed one is used from the next connection on.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::UnixTime;
use rustls::sign::CertifiedKey;

use super::{TlsError, files};

/// Reads the files for each handshake. Connections to metadata stores and bookies are few and last long.
#[derive(Debug)]
pub(super) struct Renewed {
    certificate: PathBuf,
    key: PathBuf,
    /// What the files held when they could last be used.
    last: Mutex<Arc<CertifiedKey>>,
}

impl Renewed {
    pub(super) fn read(certificate: &Path, key: &Path) -> Result<Renewed, TlsError> {
        let last = Mutex::new(Arc::new(identity(certificate, key)?));
        Ok(Renewed { certificate: certificate.to_owned(), key: key.to_owned(), last })
    }
}

/// Warns of an expired certificate, of which a server says only that it refuses it.
fn identity(certificate: &Path, key: &Path) -> Result<CertifiedKey, TlsError> {
    let identity = files::identity(certificate, key)?;
    // The time by which rustls judges certificates.
    let now_ms = UnixTime::now().as_secs().cast_signed() * 1000;
    if let Some(why) = identity.cert.first().and_then(|own| files::lapse(own, now_ms)) {
        tracing::warn!("the client certificate {} {why}", certificate.display());
    }
    Ok(identity)
}

impl ResolvesClientCert for Renewed {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        // A pipe can be read only once.
        if self.certificate.is_file() && self.key.is_file() {
            match identity(&self.certificate, &self.key) {
                Ok(identity) => *self.last.lock() = Arc::new(identity),
                Err(error) => tracing::warn!(%error, "keeping the previous client certificate"),
            }
        }
        Some(Arc::clone(&self.last.lock()))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewed_certificate_is_shown_and_a_broken_one_is_not() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let renew = || {
            let made = rcgen::generate_simple_self_signed(["node".to_owned()]).unwrap();
            std::fs::write(&file, made.cert.pem() + &made.signing_key.serialize_pem()).unwrap();
            made.cert.der().clone()
        };
        renew();
        let renewed = Renewed::read(file.path(), file.path()).unwrap();
        let second = renew();
        assert_eq!(renewed.resolve(&[], &[]).unwrap().cert[0], second);
        std::fs::write(&file, "").unwrap();
        assert_eq!(renewed.resolve(&[], &[]).unwrap().cert[0], second);
    }
}
