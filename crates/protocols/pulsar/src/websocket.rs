//! Pulsar's WebSocket API (docs/protocols/pulsar-websocket.md): a gateway that translates JSON to the binary protocol. It is a
//! client of `session`, so rights, limits and subscriptions are decided there. This file owns the handshake and a socket's life.
//!
//! ```text
//! socket <-> producer -> publisher -> links -> link -> session, in this process or on the partition's leader
//!        <-> consumer --------------> links
//!                +-----> publisher (dead letters)
//! ```

mod client;
mod consumer;
mod endpoint;
mod json;
mod link;
mod links;
mod parameters;
mod producer;
mod publisher;
mod socket;

use std::time::Duration;

use axum::http::request::Parts;
use axum::http::{HeaderName, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use thetis_net::http::{Upgraded, upgrade};
use thetis_net::memory::SMALL_BYTES;
use thetis_net::told_to_stop;
use tokio::task::block_in_place;
use tokio::time::timeout;

use crate::error::Refused;
use crate::names::{TopicName, path_segments};
use crate::wire::ServerError;
pub(crate) use client::Client;
use consumer::Consumer;
use endpoint::Endpoint;
pub use link::serve_gateways;
use parameters::Parameters;
use producer::Producer;
use socket::{Ending, Socket};

/// What all paths of the API begin with.
pub(crate) const PREFIX: &str = "/ws/";

/// How long the handshake waits for the leaders of all partitions.
const OPEN_WAIT_MAX: Duration = Duration::from_secs(30);

/// What is hashed with the client's key to accept it (RFC 6455).
const ACCEPT_SUFFIX: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// The status and the reason with which a handshake fails.
pub(crate) type Rejection = (StatusCode, String);

fn bad_request(reason: String) -> Rejection {
    (StatusCode::BAD_REQUEST, reason)
}

/// With the status that Pulsar gives.
fn rejected(refused: Refused) -> Rejection {
    let status = match refused.error {
        ServerError::InvalidTopicName | ServerError::NotAllowedError => StatusCode::BAD_REQUEST,
        ServerError::AuthorizationError => StatusCode::FORBIDDEN,
        ServerError::TopicNotFound | ServerError::SubscriptionNotFound => StatusCode::NOT_FOUND,
        ServerError::ProducerBusy
        | ServerError::ConsumerBusy
        | ServerError::ProducerFenced
        | ServerError::IncompatibleSchema => StatusCode::CONFLICT,
        ServerError::TooManyRequests => StatusCode::TOO_MANY_REQUESTS,
        ServerError::ServiceNotReady
        | ServerError::TopicTerminatedError
        | ServerError::ProducerBlockedQuotaExceededError
        | ServerError::ProducerBlockedQuotaExceededException => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    (status, refused.message)
}

/// The parameter `token` of a request to this API. Browsers cannot set headers there.
pub(crate) fn token_in(uri: &Uri) -> Option<String> {
    uri.path().starts_with(PREFIX).then(|| Parameters::of(uri).text("token"))?
}

/// Opens the producer, consumer or reader that a request asks for, and accepts its socket.
pub(crate) async fn respond(client: Client, head: &Parts) -> Result<Response, Rejection> {
    let path = path_segments(head.uri.path());
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    let ["ws", "v2", role, domain, tenant, namespace, topic, rest @ ..] = &path[..] else {
        return Err(no_such_path());
    };
    let name = format!("{domain}://{tenant}/{namespace}/{topic}");
    let name =
        TopicName::parse(&name).ok_or_else(|| bad_request(format!("{name} is no topic's name")))?;
    let response = accept(head)?;
    let mut parameters = Parameters::of(&head.uri);
    parameters.text("token");
    let options = match (*role, rest) {
        ("producer", []) => {
            let options = publisher::Options::read(parameters).map_err(bad_request)?;
            return open(&client, Producer::new(&client, name, options), response).await;
        }
        ("consumer", [subscription]) => {
            consumer::Options::of_consumer(parameters, &name, subscription)
        }
        ("reader", []) => consumer::Options::of_reader(parameters, client.random()),
        _ => return Err(no_such_path()),
    };
    open(&client, Consumer::new(&client, name, options.map_err(bad_request)?), response).await
}

pub(crate) fn no_such_path() -> Rejection {
    let reason = "the paths are /ws/v2/producer|consumer|reader/persistent|non-persistent/TENANT/NAMESPACE/TOPIC, \
        and for a consumer /SUBSCRIPTION behind it";
    (StatusCode::NOT_FOUND, reason.to_owned())
}

/// The response that completes the handshake.
fn accept(head: &Parts) -> Result<Response, Rejection> {
    let has = |name: HeaderName, wanted: &str| {
        let values = head.headers.get_all(name).into_iter().filter_map(|it| it.to_str().ok());
        values.flat_map(|it| it.split(',')).any(|it| it.trim().eq_ignore_ascii_case(wanted))
    };
    let is_handshake = head.method == Method::GET
        && has(header::CONNECTION, "upgrade")
        && has(header::UPGRADE, "websocket")
        && has(header::SEC_WEBSOCKET_VERSION, "13");
    let Some(key) = head.headers.get(header::SEC_WEBSOCKET_KEY).filter(|_| is_handshake) else {
        return Err(bad_request("this path needs a WebSocket client of version 13".to_owned()));
    };
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, &[key.as_bytes(), ACCEPT_SUFFIX].concat());
    let headers = [
        (header::CONNECTION, "Upgrade".to_owned()),
        (header::UPGRADE, "websocket".to_owned()),
        (header::SEC_WEBSOCKET_ACCEPT, STANDARD.encode(hash)),
    ];
    Ok((StatusCode::SWITCHING_PROTOCOLS, headers).into_response())
}

/// Waits until the partitions have accepted an endpoint, so that a refusal is the response to the handshake.
async fn open(
    client: &Client,
    endpoint: Result<impl Endpoint, Refused>,
    mut response: Response,
) -> Result<Response, Rejection> {
    let mut endpoint = endpoint.map_err(rejected)?;
    let opened = async {
        while !endpoint.is_open() {
            endpoint.work().await?;
        }
        Ok(())
    };
    let late = |_| {
        let reason = format!(
            "a partition had no leader that serves WebSocket clients for {OPEN_WAIT_MAX:?}; connect again"
        );
        (StatusCode::SERVICE_UNAVAILABLE, reason)
    };
    timeout(OPEN_WAIT_MAX, opened).await.map_err(late)?.map_err(rejected)?;
    let client = client.clone();
    upgrade(&mut response, move |upgraded| serve(client, endpoint, upgraded));
    Ok(response)
}

async fn serve(client: Client, mut endpoint: impl Endpoint, upgraded: Upgraded) {
    let Upgraded { connection, received, mut stop } = upgraded;
    let mut socket = Socket::new(client, connection, received).await;
    let ending = loop {
        if let Err(ending) = endpoint.give(&mut socket) {
            break ending;
        }
        let has_room = endpoint.has_room();
        let handled = tokio::select! {
            () = told_to_stop(&mut stop) => Err(Ending::stopping()),
            worked = endpoint.work() => worked.map_err(Ending::from),
            request = socket.next(has_room) => match request {
                Ok(Some(request)) if request.len() > SMALL_BYTES => {
                    block_in_place(|| endpoint.take(&request, &mut socket))
                }
                Ok(Some(request)) => endpoint.take(&request, &mut socket),
                other => other.map(drop),
            },
        };
        if let Err(ending) = handled {
            break ending;
        }
    };
    let ending = endpoint.close(&mut socket, ending).await;
    socket.close(ending).await;
}
