//! The HTTP interface that Pulsar's clients and tools use: looking up topics, and administration.
//!
//! | path | module |
//! |---|---|
//! | `/lookup/v2/topic/...` | here |
//! | `/ws/v2/...` | `crate::websocket` |
//! | `/admin/v2/persistent/...`, `non-persistent` | `topics`, and through `forward`, `partitions` |
//! | `/admin/v2/schemas/...` | `schemas` |
//! | `/admin/v2/clusters`, `tenants`, `namespaces` | `spaces` |
//! | `/admin/v2/brokers` | `brokers` |
//! | `unload` of namespaces and topics | `unload` |
//! | policies and permissions of namespaces and topics | `policies`, `permissions` |
//! | `/admin/v3/transactions/transactionMetadata/...` | `stats` |
//!
//! Every request passes `rights` first, and is served only if it has a row in the table of rights.

mod activity;
mod body;
mod brokers;
mod forward;
mod message;
mod partitions;
mod permissions;
mod policies;
pub(crate) mod rights;
mod schemas;
mod spaces;
pub(crate) mod state;
mod stats;
mod topics;
mod unload;

use std::sync::Arc;

use axum::body::Bytes;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderName, HeaderValue, Request, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use serde_json::json;
use thetis_access::Caller;
use thetis_access::rights::Protocol;
use thetis_net::Serving;
use thetis_net::http::{self, Authenticator, Authorization, Credentials};
use thetis_net::tls::Tls;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::front::Front;
use crate::login::Offer;
use crate::lookup;
use crate::names::path_segments;
use crate::websocket::{self, Client};
pub use forward::serve_nodes;
use message::{
    AdminRequest, AdminResponse, AdminResult, Failure, error_response, number, query_of, topic_name,
};
pub(crate) use topics::calls::{copy_subscriptions, has_consumers};

/// Serves administrators and clients of `front` on a bound socket until told to stop; with `tls`, over HTTPS.
#[inline] // Off the path of a record, so the node's crate compiles it, with less optimisation.
pub fn serve_http(
    front: Arc<Front>,
    socket: TcpListener,
    tls: Option<Tls>,
    sites: http::Sites,
    stop: watch::Receiver<bool>,
) -> Serving {
    let options = http::Options {
        protocol: "pulsar-http",
        connections_max: front.settings.connections_max,
        clients: front.settings.clients.clone(),
        is_reserved: false,
        tls,
        sites,
        requires_login: front.settings.authenticates,
        timeouts: http::Timeouts::default(),
        error: |status, why| match status {
            // As Pulsar says that it lacks memory.
            StatusCode::SERVICE_UNAVAILABLE => error_response(StatusCode::TOO_MANY_REQUESTS, why),
            _ => error_response(status, why),
        },
    };
    front.inflow.start_sampling();
    let authenticator = Logins(front);
    http::serve(socket, options, authenticator, respond, stop)
}

/// Accepts the same proofs as the binary protocol.
struct Logins(Arc<Front>);

impl Authenticator for Logins {
    type Caller = Client;

    fn authenticate(&self, _path: &str, credentials: &Credentials) -> Option<Client> {
        let (method, data) = match &credentials.authorization {
            Some(Authorization::Bearer(token)) => ("token", token.clone()),
            Some(Authorization::Basic { user, password }) => {
                ("basic", format!("{user}:{password}"))
            }
            None => ("", String::new()),
        };
        let settings = &self.0.settings;
        let (host, subject) = (&credentials.host, credentials.subject.as_deref());
        let offer =
            Offer { protocol: Protocol::PulsarHttp, host, method, data: data.as_bytes(), subject };
        let (identity, expires) = offer.check_blocking(settings)?;
        Some(Client { front: self.0.clone(), identity, expires })
    }

    fn user(client: &Client) -> Option<&str> {
        Some(&client.identity.user)
    }

    fn token_in(&self, uri: &Uri) -> Option<String> {
        websocket::token_in(uri)
    }

    fn doubt(&self) -> Option<&'static str> {
        self.0.settings.access.doubt_about_logins()
    }

    fn unauthorized(&self, _: &str) -> Response {
        let reason = "say who you are, by basic authentication or a token";
        error_response(StatusCode::UNAUTHORIZED, reason)
    }
}

/// Answers a request if its client has the right, and records a change.
pub(crate) async fn respond(client: Client, request: Request<Bytes>) -> Response {
    let (client, entry) = match rights::admit(client, &request) {
        Ok(admitted) => admitted,
        Err(Failure { status, reason }) => return error_response(status, &reason),
    };
    let response = dispatch(client, request).await;
    if let Some(entry) = entry {
        entry.end(Some(response.status()).filter(|status| !status.is_success()));
    }
    response
}

async fn dispatch(client: Client, request: Request<Bytes>) -> Response {
    if request.uri().path().starts_with(websocket::PREFIX) {
        let accepted = websocket::respond(client, &request.into_parts().0).await;
        return accepted.unwrap_or_else(|(status, reason)| error_response(status, &reason));
    }
    // Statistics and lists grow with the topics, and policies are parsed at each use.
    crate::runtime::off_thread(administer(client, request)).await
}

async fn administer(client: Client, request: Request<Bytes>) -> Response {
    match act(&client.front, client.caller(), request).await {
        Ok(AdminResponse::Done) => StatusCode::NO_CONTENT.into_response(),
        Ok(AdminResponse::Set) => StatusCode::OK.into_response(),
        Ok(AdminResponse::Is(value)) => {
            ([(CONTENT_TYPE, "application/json")], value.to_string()).into_response()
        }
        Ok(AdminResponse::Text(text)) => text.into_response(),
        Ok(AdminResponse::Message(said, payload)) => {
            let mut response = payload.into_response();
            // What no header can say is left out.
            let said = said.into_iter().filter_map(|(name, value)| {
                let latin: Vec<u8> =
                    value.chars().map(|it| it.try_into().ok()).collect::<Option<_>>()?;
                Some((HeaderName::try_from(name).ok()?, HeaderValue::try_from(latin).ok()?))
            });
            response.headers_mut().extend(said);
            // `pulsar-admin` overlooks this header in any other case.
            *response.extensions_mut() = http::header_spelling("X-Pulsar-PROPERTY").await;
            response
        }
        Err(Failure { status, reason }) => error_response(status, &reason),
    }
}

async fn act(front: &Arc<Front>, caller: Caller, request: Request<Bytes>) -> AdminResult {
    let (head, body) = request.into_parts();
    body::check(&body)?;
    let parts = path_segments(head.uri.path());
    let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
    let query = query_of(&head.uri);
    let asked = |path| AdminRequest { method: head.method.clone(), path, query, body };
    match parts.as_slice() {
        ["lookup", "v2", "topic" | "destination", topic @ ..] => {
            match (look_up(front, &caller, topic), topic) {
                // Only then, because a topic of the old form of names may be called so.
                (Err(_), [name @ .., "bundle"]) if name.len() == 4 => look_up(front, &caller, name)
                    .map(|_| AdminResponse::Text(unload::BUNDLE.to_owned())),
                (found, _) => found,
            }
        }
        ["admin", "v2", "persistent" | "non-persistent", ..] => {
            topics::act(front, &caller, asked(&parts[2..])).await
        }
        ["admin", "v3", "transactions", "transactionMetadata", "0", id] => {
            stats::of_transaction(front, &caller, number(id)?).map(AdminResponse::Is)
        }
        ["admin", "v2", "schemas", rest @ ..] => schemas::act(front, &asked(rest)).await,
        ["admin", "v2", "brokers", rest @ ..] => brokers::act(front, &asked(rest)),
        ["admin", "v2", rest @ ..] => spaces::act(front, &caller, &asked(rest)).await,
        _ => Err(Failure::nothing()),
    }
}

/// Where clients of a topic connect.
fn look_up(front: &Front, caller: &Caller, topic: &[&str]) -> AdminResult {
    let name = topic_name(topic)?;
    let place = lookup::place_for(front, caller, &name)?;
    let (plain, encrypted) = lookup::urls_or_guess(front, &name, place.as_ref())?;
    Ok(AdminResponse::Is(json!({
        "brokerUrl": plain, "brokerUrlTls": encrypted, "nativeUrl": plain, "httpUrl": null, "httpUrlTls": null,
    })))
}
