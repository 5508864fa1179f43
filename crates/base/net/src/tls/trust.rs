//! Whom a client believes: servers whose certificates the trusted ones signed, and those that show a
//! trusted one itself. Between nodes, only the signature counts.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    verify_server_cert_signed_by_trust_anchor as verify_signer, verify_server_name,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use thetis_input::x509::Certificate;

use super::files::contains;
use super::provider;

const COMMON_NAME: &str = "2.5.4.3";
/// The identifier of the extension by which an authority is limited to some names, in DER.
const NAME_CONSTRAINTS: &[u8] = b"\x06\x03\x55\x1D\x1E";

/// The usual checks, with one exception: a certificate that is itself trusted may be marked as one of
/// an authority. `openssl req -x509` marks every certificate so, and most people make theirs with it.
#[derive(Debug)]
pub(super) struct Trust {
    pub(super) usual: Arc<WebPkiServerVerifier>,
    pub(super) trusted: Vec<CertificateDer<'static>>,
    pub(super) name_check: NameCheck,
}

/// How a certificate says which server it is for.
#[derive(Debug)]
pub(super) enum NameCheck {
    AlternativeNames,
    /// A certificate without alternative names is for the host in its common name (RFC 6125, section 6.4.4).
    AlsoCommonName,
    /// Believes a server whose certificate one of these authorities has signed, whatever its name, and no other.
    AnyName(Arc<RootCertStore>),
}

fn is_subject_for(certificate: &[u8], server: &ServerName<'_>) -> bool {
    let units = Certificate::parse(certificate).and_then(|it| it.subject.units());
    let last = units.into_iter().flatten().flatten().rfind(|it| it.kind == COMMON_NAME);
    let Some(name) = last.and_then(|it| it.text) else { return false };
    let host = server.to_str();
    match (name.strip_prefix("*."), host.split_once('.'), server) {
        (Some(domain), Some((_, its)), ServerName::DnsName(_)) => {
            domain.contains('.') && domain.eq_ignore_ascii_case(its)
        }
        _ => name.eq_ignore_ascii_case(&host),
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let NameCheck::AnyName(roots) = &self.name_check {
            let algorithms = provider().signature_verification_algorithms.all;
            let certificate = ParsedCertificate::try_from(end_entity)?;
            verify_signer(&certificate, roots, intermediates, now, algorithms)?;
            return Ok(ServerCertVerified::assertion());
        }
        let checked = self.usual.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        );
        let checked = match checked {
            // The time is checked before the mark, which has no variant of its own.
            Err(Error::InvalidCertificate(CertificateError::Other(_)))
                if self.trusted.contains(end_entity) =>
            {
                verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)
                    .map(|()| ServerCertVerified::assertion())
            }
            checked => checked,
        };
        // Constraints on names are checked only against alternative names.
        let mut authorities = intermediates.iter().chain(&self.trusted);
        match checked {
            // The name is checked last, so the chain is valid.
            Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
                presented,
                ..
            })) if matches!(self.name_check, NameCheck::AlsoCommonName)
                && presented.is_empty()
                && is_subject_for(end_entity, server_name)
                && !authorities.any(|it| contains(it, NAME_CONSTRAINTS)) =>
            {
                Ok(ServerCertVerified::assertion())
            }
            checked => checked,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.usual.supported_verify_schemes()
    }
}
