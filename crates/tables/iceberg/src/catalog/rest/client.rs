//! Blocking requests to a REST catalog: its prefix, the login or signature, TLS and timeouts. A request is sent again only if its token
//! was refused.

use std::path::Path;
use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;

use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::CONTENT_TYPE;
use reqwest::{Certificate, Method, RequestBuilder, Url, redirect};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use thetis_input::{encoding, escape, pem, secret};
use thetis_object::AwsSigner;
use thetis_object::http::{ClientRuntime, client_builder, explain, read_body};
use thetis_types::clock::Clock;

use super::{RestOptions, aws};
use crate::Error;
use crate::storage::METADATA_BYTES_MAX;

/// Bytes of a catalog's message that are shown.
const MESSAGE_BYTES_MAX: usize = 500;
/// How long an OAuth token is used at most.
const TOKEN_AGE_MAX: Duration = Duration::from_secs(3600);
/// The time between a failed renewal and the next, while the last token or credentials are accepted.
pub(super) const RENEWAL_BACKOFF: Duration = Duration::from_secs(10);

/// `text` as a part of a URL or a form.
pub(super) fn escape(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// A request without a response.
pub(super) enum Failure {
    Unsent(Error),
    /// It may have arrived.
    Lost(Error),
}

impl From<Failure> for Error {
    fn from((Failure::Unsent(error) | Failure::Lost(error)): Failure) -> Error {
        error
    }
}

const THROTTLED: &str =
    "it limits the rate of requests, so raise its quota or thetis.table.interval.ms";

pub(super) struct Reply {
    /// The method and the URL.
    request: String,
    pub(super) status: u16,
    body: Vec<u8>,
    is_signed: bool,
    is_throttled: bool,
}

impl Reply {
    pub(super) fn check(&self) -> Result<(), Error> {
        let remedy = match self.status {
            200..300 => return Ok(()),
            401 | 403 if self.is_signed => {
                "check the AWS credentials and their rights, table.catalog_signing_name, \
                 table.catalog_signing_region and the clock"
            }
            401 | 419 => "check table.catalog_token_file or table.catalog_credentials_file",
            403 => "give this client the right in the catalog",
            429 => THROTTLED,
            400 if self.is_throttled => THROTTLED,
            500.. => "check the catalog's log",
            _ => "check the settings table.catalog*",
        };
        let body: Value = serde_json::from_slice(&self.body).unwrap_or_default();
        let places = [&body["error"]["message"], &body["error_description"], &body["error"]];
        let mut places = places.into_iter().chain([&body["message"], &body["Message"]]);
        let mut message = places.find_map(Value::as_str).unwrap_or("no message");
        // After a wrong signature, AWS repeats the request with its session token.
        if let Some(at) = message.to_ascii_lowercase().find("x-amz-security-token") {
            message = &message[..at];
        }
        let message = escape::cut(message, MESSAGE_BYTES_MAX);
        Err(Error::Unavailable(format!(
            "the catalog responded to {} with {} ({}); {remedy}",
            self.request,
            self.status,
            escape::line(&message)
        )))
    }

    pub(super) fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        self.check()?;
        serde_json::from_slice(&self.body).map_err(|why| {
            Error::Invalid(format!(
                "the response to {} is not that of an Iceberg catalog ({why}); check table.catalog",
                self.request
            ))
        })
    }
}

#[derive(Deserialize)]
struct Grant {
    access_token: String,
    #[serde(default)]
    expires_in: Value,
}

pub(super) struct Client {
    pub(super) options: RestOptions,
    pub(super) clock: Arc<dyn Clock>,
    http: reqwest::Client,
    signer: Option<AwsSigner>,
    runtime: ClientRuntime,
    /// The URL with the prefix that the catalog asks for, and its response to `/v1/config`.
    base: OnceLock<(String, Value)>,
    /// The OAuth token, and when to get the next one.
    token: Mutex<Option<(String, Duration)>>,
}

impl Client {
    pub(super) fn new(options: RestOptions, clock: Arc<dyn Clock>) -> Result<Client, Error> {
        let http = http(&options).map_err(|why| {
            Error::Invalid(format!("cannot make a client for the catalog {}: {why}", options.url))
        })?;
        let signer = aws::signer(&options)?;
        let runtime = ClientRuntime::with_threads("thetis-catalog", 1)
            .map_err(|error| Error::Unavailable(format!("cannot start a thread: {error}")))?;
        let (base, token) = Default::default();
        Ok(Client { options, clock, http, signer, runtime, base, token })
    }

    /// A request for `path` beneath the catalog's prefix.
    pub(super) fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Reply, Failure> {
        let url = format!("{}/{path}", self.base().map_err(Failure::Unsent)?.0);
        self.send_with_token(|| {
            let request = self.http.request(method.clone(), &url);
            match body {
                Some(body) => {
                    request.header(CONTENT_TYPE, "application/json").body(body.to_string())
                }
                None => request,
            }
        })
    }

    /// The table at `path` with credentials for its files, and the catalog's own settings.
    pub(super) fn delegated(&self, path: &str) -> Result<(Value, &Value), Error> {
        let (base, config) = self.base()?;
        let request = || self.http.get(format!("{base}/{path}"));
        let asking = || request().header("x-iceberg-access-delegation", "vended-credentials");
        Ok((self.send_with_token(asking)?.json()?, config))
    }

    fn url(&self, path: &str) -> String {
        format!("{}/v1/{path}", self.options.url.trim_end_matches('/'))
    }

    fn base(&self) -> Result<&(String, Value), Error> {
        if let Some(base) = self.base.get() {
            return Ok(base);
        }
        let url = match &self.options.warehouse {
            Some(warehouse) => self.url(&format!("config?warehouse={}", escape(warehouse))),
            None => self.url("config"),
        };
        let config: Value = self.send_with_token(|| self.http.get(&url))?.json()?;
        let prefix = ["overrides", "defaults"].iter().find_map(|it| config[it]["prefix"].as_str());
        let of_aws = aws::prefix(&self.options).map(escape);
        let base = self.url(of_aws.as_deref().or(prefix).unwrap_or_default());
        Ok(self.base.get_or_init(|| (base.trim_end_matches('/').to_owned(), config)))
    }

    fn send_with_token(&self, request: impl Fn() -> RequestBuilder) -> Result<Reply, Failure> {
        let send = || match self.token().map_err(Failure::Unsent)? {
            Some(token) => self.send(request().bearer_auth(token)),
            None => self.send(request()),
        };
        let reply = send()?;
        let is_outdated = matches!(reply.status, 401 | 419) && self.token.lock().take().is_some();
        if is_outdated { send() } else { Ok(reply) }
    }

    fn token(&self) -> Result<Option<String>, Error> {
        if let Some(file) = &self.options.token_file {
            return secret::token(file, drop).map(Some).map_err(Error::invalid);
        }
        let Some(file) = &self.options.credentials_file else { return Ok(None) };
        let now = self.clock.monotonic();
        if let Some((token, _)) = self.token.lock().as_ref().filter(|(_, until)| now < *until) {
            return Ok(Some(token.clone()));
        }
        let granted = self.log_in(file);
        let mut token = self.token.lock();
        match (granted, &mut *token) {
            (Ok(Grant { access_token, expires_in }), token) => {
                let life = expires_in.as_u64().map_or(Duration::MAX, Duration::from_secs);
                *token = Some((access_token, now + TOKEN_AGE_MAX.min(life / 2)));
            }
            // It is forgotten when the catalog refuses it.
            (Err(error), Some((_, until))) => {
                tracing::warn!(%error, "the token for the catalog was not renewed; the last one is used");
                *until = self.clock.monotonic() + RENEWAL_BACKOFF;
            }
            (Err(error), None) => return Err(error),
        }
        Ok(token.as_ref().map(|(token, _)| token.clone()))
    }

    fn log_in(&self, file: &Path) -> Result<Grant, Error> {
        let login = secret::login(file, drop).map_err(Error::invalid)?;
        let form = format!(
            "grant_type=client_credentials&client_id={}&client_secret={}&scope={}",
            escape(&login.user),
            escape(&login.password),
            escape(&self.options.oauth_scope)
        );
        let url = self.options.oauth_url.clone().unwrap_or_else(|| self.url("oauth/tokens"));
        let request = self.http.post(url).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        self.send(request.body(form))?.json()
    }

    fn send(&self, request: RequestBuilder) -> Result<Reply, Failure> {
        let request = request.build().map_err(|it| Failure::Unsent(Error::Invalid(explain(it))))?;
        let (sender, receiver) = mpsc::sync_channel(1);
        let (http, signer, wait) = (self.http.clone(), self.signer.clone(), self.options.timeout);
        self.runtime.spawn(async move {
            let _received = sender.send(exchange(http, signer, wait, request).await);
        });
        let died =
            |_| Failure::Lost(Error::Unavailable("a request failed unexpectedly".to_owned()));
        receiver.recv().map_err(died)?
    }
}

async fn exchange(
    http: reqwest::Client,
    signer: Option<AwsSigner>,
    wait: Duration,
    mut request: reqwest::Request,
) -> Result<Reply, Failure> {
    let name = format!("{} {}", request.method(), request.url());
    if let Some(signer) = &signer {
        let unsigned =
            |why| Failure::Unsent(Error::Unavailable(format!("cannot sign {name}: {why}")));
        signer.sign(&mut request, wait).await.map_err(unsigned)?;
    }
    let failed = |error: reqwest::Error| {
        let failure = if error.is_connect() { Failure::Unsent } else { Failure::Lost };
        failure(Error::Unavailable(format!(
            "the catalog did not respond to {name}: {}; check the catalog and table.catalog",
            explain(error)
        )))
    };
    let response = http.execute(request).await.map_err(failed)?;
    let status = response.status().as_u16();
    let is_throttled = is_throttled(response.headers());
    let bytes_max = usize::try_from(METADATA_BYTES_MAX).unwrap_or(usize::MAX);
    let Some(body) = read_body(response, bytes_max).await.map_err(failed)? else {
        return Err(Failure::Lost(Error::Invalid(format!(
            "the response to {name} has over {METADATA_BYTES_MAX} bytes; expire snapshots"
        ))));
    };
    Ok(Reply { request: name, status, body, is_signed: signer.is_some(), is_throttled })
}

/// Glue throttles with the status 400.
fn is_throttled(headers: &reqwest::header::HeaderMap) -> bool {
    headers.get("x-amzn-errortype").is_some_and(|it| it.as_bytes().starts_with(b"Throttling"))
}

fn http(options: &RestOptions) -> Result<reqwest::Client, Box<dyn std::error::Error>> {
    let urls = std::iter::once(&options.url).chain(&options.oauth_url);
    let urls = urls.map(|url| Url::parse(url)).collect::<Result<Vec<Url>, _>>()?;
    let mut client = client_builder()
        .timeout(options.timeout)
        // A redirect could take the secret elsewhere.
        .redirect(redirect::Policy::none());
    if urls.iter().all(|url| matches!(url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]"))) {
        client = client.no_proxy();
    }
    if let Some(file) = &options.ca_file {
        let blocks = pem::blocks(&encoding::read_bytes(file, encoding::TEXT_BYTES_MAX)?)?;
        let blocks = blocks.iter().filter(|block| block.label == "CERTIFICATE");
        let certificates = blocks.map(|block| Certificate::from_der(&block.der));
        client = client.tls_certs_only(certificates.collect::<Result<Vec<_>, _>>()?);
    } else if urls.iter().all(|url| url.scheme() == "http") {
        // The system may have no authorities.
        client = client.tls_certs_only([]);
    }
    Ok(client.build().map_err(explain)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttling_is_not_blamed_on_the_settings() {
        for (kind, remedy) in
            [("ThrottlingException:", "quota"), ("InvalidInputException", "settings")]
        {
            let mut headers = reqwest::header::HeaderMap::new();
            headers.insert("x-amzn-errortype", kind.parse().unwrap());
            let reply = Reply {
                request: String::new(),
                status: 400,
                body: Vec::new(),
                is_signed: true,
                is_throttled: is_throttled(&headers),
            };
            assert!(reply.check().unwrap_err().to_string().contains(remedy));
        }
    }
}
