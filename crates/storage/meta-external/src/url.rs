//! The address of a store: `SCHEME://HOST:PORT,HOST:PORT/PREFIX?OPTION=VALUE&...`. It names files with secrets and has
//! none itself, so it can be shown. Errors repeat no value of it, in case it has one by mistake.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use thetis_input::secret::{self, Login};

use crate::Trouble;

/// How long a request waits for its answer, unless the address says otherwise.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The most that the address may say.
const TIMEOUT_MAX: Duration = Duration::from_secs(600);
/// The prefix where the address has none.
const PREFIX: &str = "thetis";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Scheme {
    Etcd,
    Oxia,
}

/// A checked address. It is displayed as it was written.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct StoreUrl {
    text: String,
    pub(crate) scheme: Scheme,
    /// Each `host:port`.
    pub(crate) endpoints: Vec<String>,
    /// Begins and ends with a slash.
    pub(crate) prefix: String,
    /// Of Oxia.
    pub(crate) namespace: String,
    pub(crate) timeout: Duration,
    pub(crate) ca: Option<PathBuf>,
    pub(crate) certificate: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
    /// The file with what the node authenticates by.
    pub(crate) secret: Option<PathBuf>,
}

/// Why a text is no address of a store.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct UrlError(&'static str);

impl StoreUrl {
    /// The address without its options.
    #[must_use]
    pub fn place(&self) -> &str {
        self.text.split_once('?').map_or(&self.text, |(place, _)| place)
    }

    fn set(&mut self, option: &str) -> Result<(), UrlError> {
        let pair = option.split_once('=').filter(|(_, value)| !value.is_empty());
        let (name, value) = pair.ok_or(UrlError("write each option as NAME=VALUE"))?;
        let value = percent_decode_str(value).decode_utf8_lossy().into_owned();
        match (name, self.scheme) {
            ("ca", _) => self.ca = Some(value.into()),
            ("certificate", _) => self.certificate = Some(value.into()),
            ("key", _) => self.key = Some(value.into()),
            ("namespace", Scheme::Oxia) => self.namespace = value,
            ("login_file", Scheme::Etcd) | ("token_file", Scheme::Oxia) => {
                self.secret = Some(value.into())
            }
            ("timeout", _) => {
                self.timeout =
                    timeout(&value).ok_or(UrlError("write a timeout from 1ms to 600s"))?;
            }
            (_, Scheme::Oxia) => {
                return Err(UrlError(
                    "the options of Oxia are namespace, ca, certificate, key, token_file and timeout",
                ));
            }
            (_, Scheme::Etcd) => {
                return Err(UrlError(
                    "the options of etcd are ca, certificate, key, login_file and timeout",
                ));
            }
        }
        Ok(())
    }
}

impl FromStr for StoreUrl {
    type Err = UrlError;

    fn from_str(text: &str) -> Result<StoreUrl, UrlError> {
        let (scheme, rest) = match text.split_once("://") {
            Some(("etcd", rest)) => (Scheme::Etcd, rest),
            Some(("oxia", rest)) => (Scheme::Oxia, rest),
            _ => return Err(UrlError("write etcd://HOST:PORT/PREFIX or oxia://HOST:PORT/PREFIX")),
        };
        let (place, options) = rest.split_once('?').unwrap_or((rest, ""));
        if place.contains('@') {
            return Err(UrlError(
                "a password does not belong in the address; name a file with login_file or token_file",
            ));
        }
        let (endpoints, prefix) = place.split_once('/').unwrap_or((place, ""));
        let endpoints: Vec<String> = endpoints.split(',').map(str::to_owned).collect();
        if !endpoints.iter().all(|endpoint| host(endpoint).is_some()) {
            return Err(UrlError("write each endpoint as HOST:PORT, with commas between them"));
        }
        // None of these begins a key, so the keys of one prefix are never among those of another.
        if !prefix.chars().all(|it| it.is_ascii_alphanumeric() || "-_./".contains(it)) {
            return Err(UrlError("a prefix consists of letters, digits and - _ . /"));
        }
        let prefix = Some(prefix.trim_matches('/')).filter(|it| !it.is_empty()).unwrap_or(PREFIX);
        let mut url = StoreUrl {
            text: text.to_owned(),
            scheme,
            endpoints,
            prefix: format!("/{prefix}/"),
            namespace: "default".to_owned(),
            timeout: TIMEOUT,
            ca: None,
            certificate: None,
            key: None,
            secret: None,
        };
        options.split('&').filter(|it| !it.is_empty()).try_for_each(|option| url.set(option))?;
        match (&url.ca, &url.certificate, &url.key) {
            (_, None, None) | (Some(_), Some(_), Some(_)) => Ok(url),
            _ => Err(UrlError("a client certificate needs the options ca, certificate and key")),
        }
    }
}

impl fmt::Display for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The host of `host:port`, an IPv6 address without its brackets.
pub(crate) fn host(endpoint: &str) -> Option<String> {
    let authority: hyper::http::uri::Authority = endpoint.parse().ok()?;
    authority.port_u16()?;
    Some(authority.host().trim_matches(['[', ']']).to_owned()).filter(|host| !host.is_empty())
}

fn timeout(text: &str) -> Option<Duration> {
    let time = thetis_types::quantity::duration(text).ok()?;
    (!time.is_zero() && time <= TIMEOUT_MAX).then_some(time)
}

/// The user of a `login_file`.
pub(crate) fn read_login(path: &Path) -> Result<Login, Trouble> {
    secret::login(path, warn).map_err(|error| Trouble::Setup(error.to_string()))
}

/// The token of a `token_file`.
pub(crate) fn read_token(path: &Path, warns: bool) -> Result<String, Trouble> {
    let warn = if warns { warn } else { drop };
    secret::token(path, warn).map_err(|error| Trouble::Setup(error.to_string()))
}

fn warn(warning: String) {
    tracing::warn!("{warning}");
}
