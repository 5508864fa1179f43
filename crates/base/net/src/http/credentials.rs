//! Reads what a request offers as proof of who sent it. Checks none of it.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// What is known about the sender of a request.
#[derive(Debug)]
#[non_exhaustive]
pub struct Credentials {
    /// Its IP address, as ACLs name it.
    pub host: String,
    pub(super) address: IpAddr,
    /// The subject of the client certificate that TLS has verified, such as `CN=alice,O=Example`.
    pub subject: Option<String>,
    /// The `Authorization` header; `None` also for other schemes, and for one that cannot be read.
    pub authorization: Option<Authorization>,
}

/// The `Authorization` header.
#[derive(PartialEq, Eq)]
pub enum Authorization {
    /// RFC 7617.
    Basic {
        /// The name.
        user: String,
        /// The password; empty if the header has none.
        password: String,
    },
    /// A token (RFC 6750).
    Bearer(String),
}

impl Credentials {
    pub(super) fn read(headers: &HeaderMap, peer: SocketAddr, subject: Option<String>) -> Self {
        let header = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
        Credentials {
            host: peer.ip().to_canonical().to_string(),
            address: peer.ip(),
            subject,
            authorization: header.and_then(Authorization::parse),
        }
    }
}

impl Authorization {
    pub(super) fn parse(header: &str) -> Option<Authorization> {
        let (scheme, value) = header.split_once(' ')?;
        if scheme.eq_ignore_ascii_case("bearer") {
            return Some(Authorization::Bearer(value.trim().to_owned()));
        }
        if !scheme.eq_ignore_ascii_case("basic") {
            return None;
        }
        let text = String::from_utf8(STANDARD.decode(value.trim()).ok()?).ok()?;
        let (user, password) = text.split_once(':').unwrap_or((&text, ""));
        Some(Authorization::Basic { user: user.to_owned(), password: password.to_owned() })
    }
}

impl fmt::Debug for Authorization {
    /// Nothing of the secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Authorization::Basic { user, .. } => write!(f, "Basic({user})"),
            Authorization::Bearer(_) => f.write_str("Bearer(..)"),
        }
    }
}
