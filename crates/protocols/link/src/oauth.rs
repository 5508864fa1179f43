//! SASL/OAUTHBEARER (RFC 7628) with client credentials (RFC 6749). Owns the token that a link's connections on this node share.
//! No error quotes the token endpoint's response, which may repeat the request.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::{ACCEPT, CONTENT_TYPE, RETRY_AFTER};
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
/// The least time after a request until a failure causes the next. It doubles while they fail, or their tokens are refused.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
const FAILED_PAUSE_MAX: Duration = Duration::from_secs(30);
const REFUSED_PAUSE_MAX: Duration = Duration::from_secs(5 * 60);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60 * 60);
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
    /// The earliest time for another request, if the token is refused.
    retry_at: Duration,
    /// Requests since a broker has last accepted a new token.
    requests: u32,
    renew_at: Duration,
    expires_at: Duration,
}

/// Why there is no new token.
struct NoToken {
    why: String,
    /// The pause that the endpoint asks for.
    retry_after: Duration,
}

impl<T: Into<String>> From<T> for NoToken {
    fn from(why: T) -> NoToken {
        NoToken { why: why.into(), retry_after: Duration::ZERO }
    }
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

    async fn post(&self, client: &Login) -> Result<(StatusCode, Duration, Value), String> {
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
        let asked = response.headers().get(RETRY_AFTER).and_then(|it| it.to_str().ok());
        let retry_after =
            asked.and_then(|it| pause_of(it, self.clock.wall_ms())).unwrap_or_default();
        match read_body(response, RESPONSE_BYTES_MAX).await.map_err(explain)? {
            Some(body) => {
                Ok((status, retry_after, serde_json::from_slice(&body).unwrap_or_default()))
            }
            None => Err(format!("its response has more than {RESPONSE_BYTES_MAX} bytes")),
        }
    }

    /// A new token, and its lifetime.
    fn fetch(&self) -> Result<(String, Duration), NoToken> {
        let (mut status, mut retry_after, mut body) =
            self.runtime.block_on(self.post(&self.client))?;
        // The standard has the id and the secret URL-encoded. Kafka's clients do not by default, and providers differ.
        let standard =
            Login { user: encoded(&self.client.user), password: encoded(&self.client.password) };
        let is_refused = matches!(status, StatusCode::BAD_REQUEST | StatusCode::UNAUTHORIZED);
        if is_refused && standard != self.client && body["error"] != "invalid_scope" {
            (status, retry_after, body) = self.runtime.block_on(self.post(&standard))?;
        }
        if !status.is_success() {
            let code = ERROR_CODES.iter().find(|it| body["error"] == **it);
            let code = code.map(|it| format!(" ({it})")).unwrap_or_default();
            // Entra ID's numbers say much more than its codes.
            let number = body["error_codes"][0]
                .as_u64()
                .map(|it| format!(", error {it}"))
                .unwrap_or_default();
            return Err(NoToken {
                why: format!("it responds {status}{code}{number}"),
                retry_after,
            });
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
        let requests = old.as_ref().map_or(0, |it| it.requests);
        let pause = |max: Duration| RETRY_PAUSE.saturating_mul(1 << requests.min(16)).min(max);
        let (token, renew_at, retry_at, expires_at) = match fetched {
            // Earlier than a connection renews its session, which ends with the token.
            Ok((token, lifetime)) => {
                (Ok(token), now + lifetime / 2, now + pause(REFUSED_PAUSE_MAX), now + lifetime)
            }
            Err(NoToken { why, retry_after }) => {
                let at = now + pause(FAILED_PAUSE_MAX).max(retry_after.min(RETRY_AFTER_MAX));
                match old.filter(|it| now < it.expires_at) {
                    Some(valid) => (valid.token, at, at, valid.expires_at),
                    None => (Err(why), at, at, now),
                }
            }
        };
        Cached { token, retry_at, requests: requests.saturating_add(1), renew_at, expires_at }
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
            cached.renew_at = cached.renew_at.min(cached.retry_at);
        }
    }

    fn note_success(&self) {
        // While the endpoint fails, an older token is shown.
        if let Some(cached) = self.cached.lock().as_mut().filter(|it| it.retry_at != it.renew_at) {
            cached.requests = 0;
        }
    }
}

/// The value of `Retry-After`: seconds, or a date.
fn pause_of(text: &str, now_ms: i64) -> Option<Duration> {
    text.trim().parse().ok().map(Duration::from_secs).or_else(|| {
        let at =
            httpdate::parse_http_date(text).ok()?.duration_since(std::time::UNIX_EPOCH).ok()?;
        Some(at.saturating_sub(Duration::from_millis(now_ms.unsigned_abs())))
    })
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

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpListener;
    use std::sync::atomic::{AtomicU32, Ordering};

    use thetis_types::clock::ManualClock;

    use super::*;

    /// How often an endpoint with this response is asked in ten minutes, while the broker refuses each token.
    fn requests(head: &'static str) -> u32 {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let token_url = format!("http://{}/", listener.local_addr().unwrap());
        let count = Arc::new(AtomicU32::new(0));
        let counted = count.clone();
        thetis_types::thread::spawn(move || {
            for mut socket in listener.incoming().flatten() {
                let mut request = Vec::new();
                while !request.ends_with(b"client_credentials") {
                    request.push(0);
                    socket.read_exact(request.last_chunk_mut::<1>().unwrap()).unwrap();
                }
                counted.fetch_add(1, Ordering::SeqCst);
                let body = r#"{"access_token":"t","expires_in":3600}"#;
                write!(socket, "HTTP/1.1 {head}\r\nConnection: close\r\n\r\n{body}").unwrap();
            }
        });
        let clock = Arc::new(ManualClock::default());
        let login = Login { user: "id".into(), password: "secret".into() };
        let settings = LinkOauth { token_url, ..LinkOauth::default() };
        let oauth = Oauth::new(&settings, login, clock.clone()).unwrap();
        for _ in 0..600 {
            if oauth.token("").is_ok() {
                oauth.note_refusal();
            }
            clock.advance(Duration::from_secs(1));
        }
        count.load(Ordering::SeqCst)
    }

    #[test]
    fn requests_get_rarer_and_obey_retry_after() {
        let heads = ["200 OK", "503 Busy", "429 Wait\r\nRetry-After: 200"];
        assert_eq!(heads.map(requests), [9, 23, 3]);
        assert_eq!(pause_of("Thu, 01 Jan 1970 00:01:00 GMT", 1_000), Some(Duration::from_secs(59)));
    }
}
