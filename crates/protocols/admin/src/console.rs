//! Serves the files of the console, which are compiled into the binary, and the settings of its login. They hold no data and
//! need no login: the console gets everything else from `/api/v1`.

use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use serde::Serialize;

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

/// The OpenID Connect provider at which users of the console log in. Only the browser talks to it. Nothing here is secret.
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
