//! SASL/OAUTHBEARER (RFC 7628) with client credentials (RFC 6749). Owns the token that a link's connections on this node share.
//! No error quotes the token endpoint's response, which may repeat the request.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::{ACCEPT, CONTENT_TYPE};
use reqwest::{Client, StatusCode, Url, redirect};
use serde_json::Value;
use thetis_input::secret::Login;
use thetis_net::tls;
use thetis_object::http::{ClientRuntime, client_builder, explain, read_body};
use thetis_report::links::LinkOauth;
use thetis_types::clock::Clock;

use crate::client::{SaslToken, TokenSource};
use crate::fault::Fault;

const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// The least time after a request until a failure causes the next.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// Of a token whose lifetime is not told.
const LIFETIME_DEFAULT: Duration = Duration::from_secs(60);
const LIFETIME_MAX: Duration = Duration::from_secs(24 * 60 * 60);

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
const ERROR_CODES: [&str; 6] = [
    "invalid_request",
    "invalid_client",
    "invalid_grant",
    "invalid_scope",
    "unauthorized_client",
    "unsupported_grant_type",
];

/// The result of the last request. Times are monotonic.
struct Cached {
    token: Result<String, String>,
    asked_at: Duration,
    renew_at: Duration,
    expires_at: Duration,
}

/// A client of a token endpoint.
pub(crate) struct Oauth {
    url: Url,
    client: Login,
    settings: LinkOauth,
    http: Client,
    runtime: ClientRuntime,
    clock: Arc<dyn Clock>,
    cached: Mutex<Option<Cached>>,
}

impl Oauth {
    /// Sends nothing.
    pub(crate) fn new(
        settings: &LinkOauth,
        client: Login,
        clock: Arc<dyn Clock>,
    ) -> Result<Oauth, Fault> {
        let url = Url::parse(&settings.token_url).ok();
        let url = url.filter(|it| matches!(it.scheme(), "http" | "https"));
        let url = url.ok_or("the token endpoint is no URL like https://login.example/token")?;
        let has_secret = url.query().is_some_and(|it| it.contains("secret"));
        if has_secret || !url.username().is_empty() || url.password().is_some() {
            return Err(
                "the URL of the token endpoint has a login; give it as the client's id and secret"
                    .into(),
            );
        }
        if !settings.extensions.iter().all(|it| is_extension(it)) {
            return Err("a SASL extension is not NAME=VALUE; use letters for the name, but not auth, and ASCII for the value".into());
        }
        let trust = match &settings.tls_authorities[..] {
            "" => tls::client_of_system(None),
            text => tls::client_of_texts(("oauth.tls_authorities", text), None),
        };
        let runtime = ClientRuntime::without_threads()?;
        let http = client_builder()
            .timeout(RESPONSE_WAIT_MAX)
            .redirect(redirect::Policy::none())
            .no_proxy()
            .pool_max_idle_per_host(0)
            .tls_backend_preconfigured(Arc::unwrap_or_clone(trust?));
        let http = http.build().map_err(explain)?;
        Ok(Oauth {
            url,
            client,
            settings: settings.clone(),
            http,
            runtime,
            clock,
            cached: Mutex::default(),
        })
    }

    async fn post(&self, client: &Login) -> Result<(StatusCode, Value), String> {
        let scope = match &self.settings.scope[..] {
            "" => String::new(),
            scope => format!("&scope={}", encoded(scope)),
        };
        let request = self
            .http
            .post(self.url.clone())
            .basic_auth(&client.user, Some(&client.password))
            .header(ACCEPT, "application/json")
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(format!("grant_type=client_credentials{scope}"));
        let response = request.send().await.map_err(explain)?;
        let status = response.status();
        match read_body(response, RESPONSE_BYTES_MAX).await.map_err(explain)? {
            Some(body) => Ok((status, serde_json::from_slice(&body).unwrap_or_default())),
            None => Err(format!("its response has more than {RESPONSE_BYTES_MAX} bytes")),
        }
    }

    /// A new token, and its lifetime.
    fn fetch(&self) -> Result<(String, Duration), String> {
        let (mut status, mut body) = self.runtime.block_on(self.post(&self.client))?;
        // The standard has the id and the secret URL-encoded. Kafka's clients do not by default, and providers differ.
        let standard =
            Login { user: encoded(&self.client.user), password: encoded(&self.client.password) };
        let is_refused = matches!(status, StatusCode::BAD_REQUEST | StatusCode::UNAUTHORIZED);
        if is_refused && standard != self.client && body["error"] != "invalid_scope" {
            (status, body) = self.runtime.block_on(self.post(&standard))?;
        }
        if !status.is_success() {
            let code = ERROR_CODES.iter().find(|it| body["error"] == **it);
            let code = code.map(|it| format!(" ({it})")).unwrap_or_default();
            return Err(format!("it responds {status}{code}"));
        }
        let is_word = |it: &&str| !it.is_empty() && it.bytes().all(|it| it.is_ascii_graphic());
        let token = body["access_token"].as_str().filter(is_word);
        let token = token.ok_or("its response has no access_token")?;
        let told = &body["expires_in"];
        let told = told.as_u64().or_else(|| told.as_str()?.parse().ok());
        let seconds = told.into_iter().chain(seconds_left(token, self.clock.wall_ms())).min();
        let lifetime = seconds.map_or(LIFETIME_DEFAULT, Duration::from_secs);
        Ok((token.to_owned(), lifetime.min(LIFETIME_MAX)))
    }

    fn renewed(&self, old: Option<Cached>) -> Cached {
        let fetched = self.fetch();
        let now = self.clock.monotonic();
        let (token, pause, expires_at) = match (fetched, old.filter(|it| now < it.expires_at)) {
            // Earlier than a connection renews its session, which ends with the token.
            (Ok((token, lifetime)), _) => (Ok(token), lifetime / 2, now + lifetime),
            (Err(_), Some(valid)) => (valid.token, RETRY_PAUSE, valid.expires_at),
            (Err(why), None) => (Err(why), RETRY_PAUSE, now),
        };
        Cached { token, asked_at: now, renew_at: now + pause, expires_at }
    }
}

impl TokenSource for Oauth {
    fn mechanism(&self) -> &'static str {
        "OAUTHBEARER"
    }

    fn token(&self, _host: &str) -> Result<SaslToken, String> {
        let mut cached = self.cached.lock();
        let old = cached.take_if(|it| it.renew_at <= self.clock.monotonic());
        let token = cached.get_or_insert_with(|| self.renewed(old)).token.clone();
        let origin = self.url.origin().ascii_serialization();
        let token = token.map_err(|why| format!("no token from {origin}: {why}"))?;
        let extensions =
            String::from_iter(self.settings.extensions.iter().flat_map(|it| [it, "\x01"]));
        Ok(SaslToken {
            message: format!("n,,\x01auth=Bearer {token}\x01{extensions}\x01"),
            secret: token,
        })
    }

    fn is_accepted(&self, response: &[u8]) -> bool {
        response.is_empty()
    }

    fn note_refusal(&self) {
        if let Some(cached) = &mut *self.cached.lock() {
            cached.renew_at = cached.renew_at.min(cached.asked_at + RETRY_PAUSE);
        }
    }
}

fn encoded(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

fn is_extension(text: &str) -> bool {
    text.split_once('=').is_some_and(|(name, value)| {
        !matches!(name, "" | "auth")
            && name.bytes().all(|it| it.is_ascii_alphabetic())
            && value.bytes().all(|it| it.is_ascii_graphic() || it == b' ')
    })
}

/// Until a token expires, if it is a JWT.
fn seconds_left(token: &str, now_ms: i64) -> Option<u64> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let expiry = serde_json::from_slice::<Value>(&claims).ok()?["exp"].as_u64()?;
    expiry.checked_sub(now_ms.unsigned_abs() / 1_000)
}
