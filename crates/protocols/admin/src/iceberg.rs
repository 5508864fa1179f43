//! The built-in catalog by Iceberg's REST protocol, for reading only (docs/operations/catalogs.md). Its logins are those of
//! the API; an OAuth token is a session.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::{Bytes, HttpBody as _};
use axum::extract::Query;
use axum::http::header::{CACHE_CONTROL, WWW_AUTHENTICATE};
use axum::http::{Method, Request, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use thetis_access::Resource;
use thetis_access::rights::iceberg::{TABLE, TABLES};
use thetis_iceberg::{NAMESPACE, Pointer, Warehouse, table_name};
use thetis_net::http::{Authorization, Credentials};
use tokio::sync::Semaphore;

use crate::Backend;
use crate::api::framework::dispatch::Sender;
use crate::api::session;
use crate::authenticator::{Passwords, log_in};
use crate::phase::Current;
use crate::routes::blocking;

pub(crate) const PREFIX: &str = "/iceberg/";

/// How long a client with a wrong secret waits, as with a wrong password in a header.
const DENIAL_DELAY: Duration = Duration::from_millis(100);

/// Requests that are served at a time. Each has the metadata of a table in memory, twice as a tree.
static READS: Semaphore = Semaphore::const_new(2);

/// Bytes of a response above which the heap is trimmed: those trees are ten times as large.
const TRIMMED_BYTES_MIN: u64 = 1 << 20;

/// Clients that know this list try nothing else.
const ENDPOINTS: [&str; 6] = [
    "GET /v1/{prefix}/namespaces",
    "GET /v1/{prefix}/namespaces/{namespace}",
    "HEAD /v1/{prefix}/namespaces/{namespace}",
    "GET /v1/{prefix}/namespaces/{namespace}/tables",
    "GET /v1/{prefix}/namespaces/{namespace}/tables/{table}",
    "HEAD /v1/{prefix}/namespaces/{namespace}/tables/{table}",
];

/// Opens the built-in catalog at its first use, or says why it cannot.
pub type OpenWarehouse = Box<dyn Fn() -> Result<Warehouse, String> + Send + Sync>;

/// Who sent a request.
pub(crate) enum Client {
    Known(Box<Sender>),
    /// It asks for a token. Its password may be in the body, which is not read yet.
    New {
        backend: Arc<Backend>,
        host: String,
        basic: Option<(String, String)>,
    },
    /// The node is not ready, or cannot check the session now.
    Unchecked(String),
}

impl Client {
    pub(crate) fn user(&self) -> Option<&str> {
        let Client::Known(sender) = self else { return None };
        Some(sender.caller.user())
    }
}

/// The status, the exception that Iceberg's Java client would throw, and the message.
struct Refusal(StatusCode, &'static str, String);

impl Refusal {
    fn unavailable(why: impl ToString) -> Refusal {
        Refusal(StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailableException", why.to_string())
    }

    fn forbidden(why: impl ToString) -> Refusal {
        Refusal(StatusCode::FORBIDDEN, "ForbiddenException", why.to_string())
    }

    fn not_found(why: &str) -> Refusal {
        Refusal(StatusCode::NOT_FOUND, "NotFoundException", why.to_owned())
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let Refusal(status, exception, message) = self;
        let error = json!({ "message": message, "type": exception, "code": status.as_u16() });
        (status, Json(json!({ "error": error }))).into_response()
    }
}

pub(crate) fn admit(passwords: &Passwords, path: &str, sent: &Credentials) -> Option<Client> {
    match passwords.phase.current() {
        Current::Unready(unready) => Some(Client::Unchecked(unready.to_string())),
        Current::Running(backend) if path == "/iceberg/v1/oauth/tokens" => {
            let basic = match &sent.authorization {
                Some(Authorization::Basic { user, password }) => {
                    Some((user.clone(), password.clone()))
                }
                _ => None,
            };
            Some(Client::New { backend, host: sent.host.clone(), basic })
        }
        Current::Running(backend) => {
            // PyIceberg sends this when it has no token.
            let none = Authorization::Bearer("None".to_owned());
            let authorization = sent.authorization.as_ref().filter(|it| **it != none);
            let sender = passwords.sender(backend, &sent.host, authorization)?;
            Some(sender.map(Box::new).map_or_else(Client::Unchecked, Client::Known))
        }
    }
}

pub(crate) fn unauthorized() -> Response {
    let why = "log in with the credential USER:PASSWORD, or with a token that is still valid";
    let refusal = Refusal(StatusCode::UNAUTHORIZED, "NotAuthorizedException", why.to_owned());
    ([(WWW_AUTHENTICATE, "Bearer realm=\"thetis\"")], refusal).into_response()
}

pub(crate) async fn respond(client: Client, request: Request<Bytes>) -> Response {
    let turn = if matches!(client, Client::Known(_)) { READS.acquire().await.ok() } else { None };
    let respond = move || match client {
        Client::Unchecked(why) => Refusal::unavailable(why).into_response(),
        Client::New { backend, host, basic } => token(&backend, &host, basic, &request),
        Client::Known(sender) => match read(&sender, &request) {
            Ok(_) if request.method() == Method::HEAD => StatusCode::NO_CONTENT.into_response(),
            result => {
                let response = result.map(Json).into_response();
                if response.body().size_hint().lower() > TRIMMED_BYTES_MIN {
                    thetis_types::heap::trim();
                }
                response
            }
        },
    };
    // The turn goes with the work, which outlasts a client that leaves.
    let response = blocking(move || (respond(), turn).0).await;
    if response.status() == StatusCode::UNAUTHORIZED {
        tokio::time::sleep(DENIAL_DELAY).await;
    }
    ([(CACHE_CONTROL, "no-store")], response).into_response()
}

fn query(uri: &Uri) -> BTreeMap<String, String> {
    Query::try_from_uri(uri).map(|Query(pairs)| pairs).unwrap_or_default()
}

/// A token is given only for a password, whatever the grant type: Java renews its token by an exchange, with the password.
fn token(
    backend: &Backend,
    host: &str,
    basic: Option<(String, String)>,
    request: &Request<Bytes>,
) -> Response {
    let refusal = |status: StatusCode, code: &str, why: &str| {
        (status, Json(json!({ "error": code, "error_description": why }))).into_response()
    };
    // A form has the syntax of a query.
    let form = Uri::try_from([b"/?", &request.body()[..]].concat());
    let mut form = form.as_ref().map(query).unwrap_or_default();
    let login = form.remove("client_id").zip(form.remove("client_secret")).or(basic);
    let Some((user, password)) = login.filter(|_| request.method() == Method::POST) else {
        let why = "POST a user as client_id, and the password as client_secret";
        return refusal(StatusCode::BAD_REQUEST, "invalid_request", why);
    };
    if !log_in(&backend.access, host, &user, &password) {
        let why = "the user or the password is wrong";
        return refusal(StatusCode::UNAUTHORIZED, "invalid_client", why);
    }
    match session::open(backend, user) {
        Ok(session) => Json(json!({
            "access_token": session.token,
            "token_type": "bearer",
            "issued_token_type": "urn:ietf:params:oauth:token-type:access_token",
            "expires_in": (session.expires_ms - backend.now_ms()) / 1000,
        }))
        .into_response(),
        Err(error) => refusal(StatusCode::SERVICE_UNAVAILABLE, "invalid_request", &error.error),
    }
}

fn read(sender: &Sender, request: &Request<Bytes>) -> Result<Value, Refusal> {
    let Some(warehouse) = &sender.backend.warehouse else {
        return Err(Refusal::not_found("the tables are in the catalog that table.catalog names"));
    };
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        let why =
            "this catalog is read-only, and nothing was changed; produce to the topic instead";
        return Err(Refusal::forbidden(why));
    }
    let parts = request.uri().path().split('/').filter(|part| !part.is_empty()).skip(1);
    let parts = Vec::from_iter(parts.map(|part| percent_decode_str(part).decode_utf8_lossy()));
    let unknown = |namespace: &str| {
        let why = format!("there is no namespace {namespace:?}; all tables are in {NAMESPACE}");
        Refusal(StatusCode::NOT_FOUND, "NoSuchNamespaceException", why)
    };
    match Vec::from_iter(parts.iter().map(|part| &**part))[..] {
        ["v1", "config"] => Ok(json!({ "defaults": {}, "overrides": {}, "endpoints": ENDPOINTS })),
        ["v1", "namespaces"] => match query(request.uri()).get("parent").map(String::as_str) {
            None | Some("") => Ok(json!({ "namespaces": [[NAMESPACE]] })),
            Some(NAMESPACE) => Ok(json!({ "namespaces": [] })),
            Some(other) => Err(unknown(other)),
        },
        ["v1", "namespaces", NAMESPACE] => {
            Ok(json!({ "namespace": [NAMESPACE], "properties": {} }))
        }
        ["v1", "namespaces", NAMESPACE, "tables"] => list(sender),
        ["v1", "namespaces", NAMESPACE, "tables", name] => load(sender, warehouse, name),
        // Java asks for a metadata table such as `thetis.orders.files` so, and expects this.
        ["v1", "namespaces", _, "tables", name] => Err(no_table(name)),
        ["v1", "namespaces", other, ..] if other != NAMESPACE => Err(unknown(other)),
        _ => Err(Refusal::not_found("there is no such route; /iceberg/v1/config lists all")),
    }
}

fn no_table(name: &str) -> Refusal {
    let why = format!(
        "there is no table {name:?} here; a topic with the setting thetis.table has one in the \
         namespace {NAMESPACE}"
    );
    Refusal(StatusCode::NOT_FOUND, "NoSuchTableException", why)
}

fn list(Sender { backend, caller, .. }: &Sender) -> Result<Value, Refusal> {
    let mut all =
        Pointer::all(&*backend.catalog.environment().meta).map_err(Refusal::unavailable)?;
    all.retain(|(_, table)| caller.attempt(TABLES).may(Resource::Topic, &table.topic));
    let names = all.iter().map(|(name, _)| json!({ "namespace": [NAMESPACE], "name": name }));
    Ok(json!({ "identifiers": Vec::from_iter(names) }))
}

fn load(sender: &Sender, warehouse: &OpenWarehouse, name: &str) -> Result<Value, Refusal> {
    let meta = &*sender.backend.catalog.environment().meta;
    let pointer = Pointer::find(meta, &table_name(name)).map_err(Refusal::unavailable)?;
    // The right comes first, so that a refusal does not tell whether the table exists.
    let topic = pointer.as_ref().map_or(name, |pointer| &pointer.topic);
    sender.caller.attempt(TABLE).check(Resource::Topic, topic).map_err(Refusal::forbidden)?;
    if pointer.is_none() {
        return Err(no_table(name));
    }
    let table = warehouse().map_err(Refusal::unavailable)?.load(topic);
    let table = table.map_err(Refusal::unavailable)?.ok_or_else(|| no_table(name))?;
    Ok(json!({
        "metadata-location": table.metadata_location(),
        "metadata": table.metadata(),
        "config": {},
    }))
}
