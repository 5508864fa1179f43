//! Serves the files of the console, which are compiled into the binary, and the settings of its login. They hold no data and
//! need no login: the console gets everything else from `/api/v1`. Also owns which of its requests may get the client secret.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use axum::body::Bytes;
use axum::http::{Method, Request, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use serde::Serialize;
use serde_json::Value;
use tokio::sync::Semaphore;

use crate::routes::{blocking, error_response};

/// Bytes of a request for the identity provider.
const RELAYED_BYTES_MAX: usize = 32 << 10;

/// Requests that wait for the identity provider. Anybody can send one, and each holds a thread and a connection.
static RELAYING: Semaphore = Semaphore::const_new(8);

/// Allows only our own files. Trusted types without a policy make the browser refuse every string that a script passes as
/// markup, so names and records can only ever be text. The origins of the identity provider follow.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
     require-trusted-types-for 'script'; trusted-types 'none'; connect-src 'self'";

/// The [`ConsoleProvider`] as JSON, or null.
const PROVIDER_PATH: &str = "/console/provider.json";

const INDEX: &str = include_str!("../console/index.html");

macro_rules! files {
    ($($name:literal,)*) => {
        &[$((concat!("/console/", $name), include_str!(concat!("../console/", $name)))),*]
    };
}

/// Path and content of each file but the index.
const FILES: &[(&str, &str)] = files![
    "api.js",
    "error.js",
    "format.js",
    "login.js",
    "logo.svg",
    "main.js",
    "pages/access.js",
    "pages/clients.js",
    "pages/cluster-actions.js",
    "pages/cluster.js",
    "pages/deleted.js",
    "pages/events.js",
    "pages/link-actions.js",
    "pages/links.js",
    "pages/overview.js",
    "pages/quotas.js",
    "pages/reader.js",
    "pages/readers.js",
    "pages/record.js",
    "pages/records.js",
    "pages/schemas.js",
    "pages/settings.js",
    "pages/tables.js",
    "pages/topic-actions.js",
    "pages/topic.js",
    "pages/topics.js",
    "pages/transactions.js",
    "provider.js",
    "route.js",
    "style.css",
    "ui/chart.js",
    "ui/dialog.js",
    "ui/dom.js",
    "ui/form.js",
    "ui/live.js",
    "ui/parts.js",
    "ui/table.js",
];

/// The OpenID Connect provider at which users of the console log in. Everybody may read its JSON.
#[derive(Clone, Debug, Serialize)]
pub struct ConsoleProvider {
    /// The URL below which it publishes its configuration.
    pub issuer: String,
    /// The console's id there.
    pub client_id: String,
    /// The scopes to ask for, separated by spaces.
    pub scopes: String,
    /// The audience that the access token must have.
    pub audience: String,
    /// The origins that the console may send requests to, besides its own.
    pub origins: Vec<String>,
    /// Whether there is a `relay`.
    pub has_secret: bool,
    /// Without it, only the browser talks to the provider.
    #[serde(skip)]
    pub relay: Option<Arc<dyn Relay>>,
}

/// Sends the console's requests to a provider that demands a client secret, which a browser must not get.
pub trait Relay: Debug + Send + Sync {
    /// Posts `form` with the client's id and secret to the `endpoint` of the provider's OpenID configuration. Blocks.
    ///
    /// # Errors
    /// Why there is no response.
    fn post(&self, endpoint: &str, form: &[(&str, String)]) -> Result<(StatusCode, Value), String>;
}

/// A request for the provider. It needs no login: it has a code or a token that the provider checks.
pub(crate) struct Relayed {
    relay: Arc<dyn Relay>,
    endpoint: &'static str,
}

impl Relayed {
    pub(crate) fn of(path: &str, provider: Option<&ConsoleProvider>) -> Option<Relayed> {
        let endpoint = match path {
            "/console/token" => "token_endpoint",
            "/console/revoke" => "revocation_endpoint",
            _ => return None,
        };
        Some(Relayed { relay: provider?.relay.clone()?, endpoint })
    }

    /// The fields that are passed on. With another grant, such as `client_credentials`, the secret alone would buy a token.
    fn form(&self, body: &[u8]) -> Option<Vec<(&'static str, String)>> {
        let mut sent: BTreeMap<String, String> = serde_json::from_slice(body).ok()?;
        let names: &[&str] = match (self.endpoint, sent.get("grant_type").map(String::as_str)) {
            ("revocation_endpoint", _) => &["token", "token_type_hint"],
            (_, Some("authorization_code")) => {
                &["grant_type", "code", "redirect_uri", "code_verifier"]
            }
            (_, Some("refresh_token")) => &["grant_type", "refresh_token"],
            _ => return None,
        };
        names
            .iter()
            .map(|name| Some((*name, sent.remove(*name).filter(|it| !it.is_empty())?)))
            .collect()
    }

    pub(crate) async fn respond(self, request: &Request<Bytes>) -> Response {
        if request.body().len() > RELAYED_BYTES_MAX {
            let why = format!("the body has more than {RELAYED_BYTES_MAX} bytes");
            return error_response(StatusCode::PAYLOAD_TOO_LARGE, &why);
        }
        let Some(form) = self.form(request.body()).filter(|_| request.method() == Method::POST)
        else {
            let why = "post a code with its verifier, or a refresh token, as JSON";
            return error_response(StatusCode::BAD_REQUEST, why);
        };
        let Ok(permit) = RELAYING.try_acquire() else {
            let why = "too many logins wait for the identity provider; try again";
            return error_response(StatusCode::SERVICE_UNAVAILABLE, why);
        };
        blocking(move || {
            let _permit = permit;
            match self.relay.post(self.endpoint, &form) {
                Ok((status, body)) => {
                    (status, [(header::CACHE_CONTROL, "no-store")], axum::Json(body))
                        .into_response()
                }
                Err(why) => error_response(StatusCode::BAD_GATEWAY, &why),
            }
        })
        .await
    }
}

/// The response to `GET path`, if that is a file of the console.
pub(crate) fn file(path: &str, provider: Option<&ConsoleProvider>) -> Option<Response> {
    let content = match path {
        "/" => INDEX.into_response(),
        PROVIDER_PATH => axum::Json(provider).into_response(),
        _ => FILES.iter().find(|(known, _)| *known == path)?.1.into_response(),
    };
    let origins = provider.iter().flat_map(|it| &it.origins);
    let policy = origins.fold(CONTENT_SECURITY_POLICY.to_owned(), |all, it| all + " " + it);
    let headers = [
        (header::CONTENT_TYPE, content_type(path)),
        (header::CONTENT_SECURITY_POLICY, &policy),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        // A browser must not mix the modules of two versions after an upgrade.
        (header::CACHE_CONTROL, "no-cache"),
    ];
    Some((headers, content).into_response())
}

fn content_type(path: &str) -> &'static str {
    match path.rsplit_once('.') {
        Some((_, "js")) => "text/javascript; charset=utf-8",
        Some((_, "css")) => "text/css; charset=utf-8",
        Some((_, "json")) => "application/json",
        Some((_, "svg")) => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    }
}
