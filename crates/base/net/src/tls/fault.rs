//! Why a client and a server did not agree on TLS, in words that name the cause. Owns no socket.

use std::io;
use std::time::Duration;

use rustls::{AlertDescription, CertificateError, Error};

/// What is said of a certificate without extensions, which `openssl x509 -req` makes unless it is given some.
pub(super) const VERSION_1: &str = "is of X.509 version 1, and version 3 is needed; sign it again with an extension, \
    such as by `openssl x509 -req -extfile FILE` with the line basicConstraints=CA:FALSE in FILE";

/// Why there is no encrypted connection.
///
/// [`Socket::connect`](crate::Socket::connect) puts it into its [`io::Error`], and [`TlsFault::of`]
/// finds it there.
#[derive(Debug, thiserror::Error)]
pub enum TlsFault {
    /// What answers is no TLS.
    #[error("the other side does not speak TLS")]
    NotTls,
    /// The connection ended where TLS was to begin.
    #[error("the other side closed the connection instead of agreeing on TLS; it may not speak it")]
    Closed(#[source] io::Error),
    /// The server did not answer in time.
    #[error("the server did not agree on TLS within {0:?}")]
    Slow(Duration),
    /// The certificate is another host's.
    #[error("the server's certificate is for {}, not for {host}", names(presented))]
    WrongName {
        /// The host as the client named it.
        host: String,
        /// The names in the certificate.
        presented: Vec<String>,
    },
    /// Nobody who is trusted signed the certificate.
    #[error("the server's certificate is neither trusted nor signed by one that is")]
    Untrusted,
    /// The certificate was good once.
    #[error("the server's certificate expired {} ago", span(*ago))]
    Expired {
        /// How long ago.
        ago: Duration,
    },
    /// The certificate is of the future, or this machine's clock is wrong.
    #[error("the server's certificate is not valid before {} from now", span(*until))]
    NotYetValid {
        /// How long from now.
        until: Duration,
    },
    /// The client refused the certificate of this listener.
    #[error(
        "the client refuses this listener's certificate ({0:?}): it must trust the certificate, and \
         connect to a host that is named in it"
    )]
    Refused(AlertDescription),
    /// The client of this listener shows no certificate, or none that is accepted.
    #[error("the client needs a certificate that is signed by an authority of this listener: {}", words(.0))]
    OfClient(#[source] Error),
    /// Anything else.
    #[error("no TLS was agreed on: {}", words(.0))]
    Other(#[source] Error),
}

impl TlsFault {
    /// The reason that an error of a connection holds, if it has to do with TLS.
    #[must_use]
    pub fn of(error: &io::Error) -> Option<&TlsFault> {
        error.get_ref()?.downcast_ref()
    }

    /// The reason behind what rustls told through a socket.
    pub(crate) fn why(error: io::Error) -> TlsFault {
        let Some(cause) = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>()) else {
            return TlsFault::Closed(error);
        };
        match cause {
            Error::InvalidMessage(_) => TlsFault::NotTls,
            Error::AlertReceived(alert) => refused_by_peer(*alert, cause),
            _ => TlsFault::of_certificate(cause),
        }
    }

    /// The same for a server: certificates that it refuses are those of clients.
    pub(crate) fn of_client(error: io::Error) -> TlsFault {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>());
        match cause {
            Some(cause @ (Error::InvalidCertificate(_) | Error::NoCertificatesPresented)) => {
                TlsFault::OfClient(cause.clone())
            }
            _ => TlsFault::why(error),
        }
    }

    /// What a client has against a certificate.
    pub(super) fn of_certificate(cause: &Error) -> TlsFault {
        let Error::InvalidCertificate(fault) = cause else {
            return TlsFault::Other(cause.clone());
        };
        match fault {
            CertificateError::NotValidForNameContext { expected, presented } => {
                TlsFault::WrongName {
                    host: expected.to_str().into_owned(),
                    presented: presented.clone(),
                }
            }
            // The latter where a trusted certificate has the issuer's name and another key.
            CertificateError::UnknownIssuer | CertificateError::BadSignature => TlsFault::Untrusted,
            CertificateError::ExpiredContext { time, not_after } => {
                let ago = time.as_secs().saturating_sub(not_after.as_secs());
                TlsFault::Expired { ago: Duration::from_secs(ago) }
            }
            CertificateError::NotValidYetContext { time, not_before } => {
                let until = not_before.as_secs().saturating_sub(time.as_secs());
                TlsFault::NotYetValid { until: Duration::from_secs(until) }
            }
            _ => TlsFault::Other(cause.clone()),
        }
    }
}

/// An error of rustls, with cause and remedy where its own words name neither.
pub(super) fn words(error: &Error) -> String {
    // Rustls passes on some errors of its certificate parser without a type that can be matched.
    let name = format!("{error:?}");
    let known = [
        ("UnsupportedCertVersion", VERSION_1),
        ("CaUsedAsEndEntity", "is that of an authority; make one with basicConstraints=CA:FALSE"),
        (
            "UnsupportedSignatureAlgorithm",
            "is signed in a way that is not supported, such as with SHA-1 or P-521; sign it with SHA-256 or SHA-384, \
             and a P-256, P-384 or RSA key",
        ),
        ("BadEncoding", "is damaged; copy it again"),
    ];
    let found = known.iter().find(|(known, _)| name.contains(known));
    found.map_or_else(|| error.to_string(), |(_, words)| format!("the certificate {words}"))
}

fn refused_by_peer(alert: AlertDescription, cause: &Error) -> TlsFault {
    use AlertDescription::{
        BadCertificate, CertificateExpired, CertificateUnknown, DecryptError, UnknownCA,
        UnsupportedCertificate,
    };
    match alert {
        BadCertificate
        | CertificateExpired
        | CertificateUnknown
        // The signature of the certificate is not by the key that the client trusts.
        | DecryptError
        | UnknownCA
        | UnsupportedCertificate => TlsFault::Refused(alert),
        _ => TlsFault::Other(cause.clone()),
    }
}

/// The names of a certificate as rustls writes them, `DnsName("a")`, without the wrapping.
fn names(presented: &[String]) -> String {
    let bare = |name: &String| {
        let inner = name.split_once('(').and_then(|(_, rest)| rest.strip_suffix(')'));
        inner.unwrap_or(name).trim_matches('"').to_owned()
    };
    match presented.len() {
        0 => "no host (it has no subjectAltName)".to_owned(),
        _ => presented.iter().map(bare).collect::<Vec<_>>().join(", "),
    }
}

/// A time in the largest unit that it has.
pub(super) fn span(time: Duration) -> String {
    let seconds = time.as_secs();
    let units = [(86_400, "days"), (3_600, "hours"), (60, "minutes")];
    let (length, name) =
        units.into_iter().find(|(length, _)| seconds >= *length).unwrap_or((1, "seconds"));
    format!("{} {name}", seconds / length)
}
