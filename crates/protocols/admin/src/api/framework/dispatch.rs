//! Takes one request through its route: rights, input, handler, audit trail.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::Query;
use axum::http::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{self, HeaderMap, HeaderValue, Method};
use axum::response::{IntoResponse as _, Response};
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use serde_json::Value;
use thetis_access::rights::{Effect, Right};
use thetis_access::{CLUSTER, Caller, Resource};
use thetis_net::Presence;
use thetis_net::http::Unrepeatable;
use thetis_net::memory::USUAL_REQUEST_BYTES_MAX;
use thetis_schema_formats::json::tree_bytes;

use super::error::{Code, Error};
use super::input;
use super::request::Request;
use super::routes::{Route, Routes};
use crate::{Backend, Phase};

/// A list that takes this long has used megabytes in small pieces.
const LONG_LIST_TIME: Duration = Duration::from_millis(20);

/// The sender of a request, and the node that has admitted it.
pub(crate) struct Sender {
    pub(crate) backend: Arc<Backend>,
    pub(crate) phase: Phase,
    pub(crate) caller: Caller,
    pub(crate) user: Option<String>,
}

impl Routes {
    pub(crate) async fn respond(
        &'static self,
        sender: Sender,
        request: http::Request<Bytes>,
    ) -> Response {
        let path = request.uri().path();
        let method =
            if request.method() == Method::HEAD { "GET" } else { request.method().as_str() };
        let of_path = Vec::from_iter(self.all.iter().filter(|it| it.matches(path)));
        let Some(&route) = of_path.iter().find(|it| it.row.method() == method) else {
            let allowed = Vec::from_iter(of_path.iter().map(|it| it.row.method())).join(", ");
            if allowed.is_empty() {
                return Error::not_found("there is no such route; /api/v1/openapi.json lists all")
                    .into_response();
            }
            let error = Error::new(Code::MethodNotAllowed, format!("use {allowed}"));
            return ([(ALLOW, allowed)], error).into_response();
        };
        // The body as a tree, and what the handler makes of that.
        let bytes = tree_bytes(request.body());
        let held = sender.backend.clients.memory.decoded(bytes).await;
        let client = Presence::current();
        let handled = tokio::task::spawn_blocking(move || {
            let response = client.during(|| route.handle(sender, request));
            if bytes > 4 * USUAL_REQUEST_BYTES_MAX {
                thetis_types::heap::trim();
            }
            drop(held);
            response
        });
        let mut response = handled.await.map_err(Error::ended_badly).into_response();
        if route.row.effect == Effect::Changes {
            response.extensions_mut().insert(Unrepeatable);
        }
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        response
    }
}

impl Route {
    fn matches(&self, path: &str) -> bool {
        let mut given = path.split('/');
        let fits = |own: &str| {
            given.next().is_some_and(|it| it == own || own.starts_with('{') && !it.is_empty())
        };
        self.row.path().split('/').all(fits) && given.next().is_none()
    }

    fn path_values(&self, path: &str) -> Result<Vec<(String, String)>, Error> {
        let segments = self.row.path().split('/').zip(path.split('/'));
        let named = segments.filter_map(|(own, given)| Some((input::placeholder(own)?, given)));
        let decode = |(name, given): (&str, &str)| match percent_decode_str(given).decode_utf8() {
            Ok(value) => Ok((name.to_owned(), value.into_owned())),
            Err(_) => Err(Error::malformed(format!("the {name} in the path is not UTF-8"))),
        };
        named.map(decode).collect()
    }

    fn handle(&self, sender: Sender, sent: http::Request<Bytes>) -> Result<Response, Error> {
        let (head, body) = sent.into_parts();
        let Sender { backend, phase, caller, user } = sender;
        let request = Request {
            backend,
            phase,
            caller: Arc::new(caller),
            user,
            row: self.row,
            headers: head.headers,
            uri: head.uri.clone(),
            is_list: false.into(),
            entry: Mutex::default(),
        };
        let mut pairs = self.path_values(head.uri.path())?;
        let topic = pairs.iter().find(|(name, _)| name == "topic").map(|(_, it)| it.clone());
        check_rights(&request, topic.as_deref())?;

        let query = Query::<Vec<(String, String)>>::try_from_uri(&head.uri);
        pairs.extend(query.map_err(|error| Error::malformed(error.body_text()))?.0);
        let params = input::params(&self.params, pairs).map_err(Error::malformed)?;
        let body = match &self.body {
            Some(schema) => read_body(schema, &request.headers, &body)?,
            // It may say `dry_run`.
            None if !matches!(body.trim_ascii(), b"" | b"{}") => {
                return Err(Error::malformed(
                    "this route takes no body; put parameters into the query",
                ));
            }
            None => Value::Null,
        };

        if self.row.effect == Effect::Changes
            && params["dry_run"] != true
            && body["dry_run"] != true
        {
            let entry = match &topic {
                Some(topic) => request.attempt().change(Resource::Topic, topic),
                None => request.attempt().change(Resource::Cluster, CLUSTER),
            };
            *request.entry.lock() = Some(entry.detail(&head.uri));
        }
        let clock = &request.backend.catalog.environment().clock;
        let began = clock.monotonic();
        let response = (self.handler)(&request, params, body);
        if request.is_list.into_inner() && clock.monotonic() >= began + LONG_LIST_TIME {
            thetis_types::heap::trim();
        }
        if let Some(entry) = request.entry.into_inner() {
            entry.end(response.as_ref().err());
        }
        response
    }
}

fn check_rights(request: &Request, topic: Option<&str>) -> Result<(), Error> {
    if !request.row.needs.is_empty() {
        request.attempt().check_informed()?;
    }
    if request.row.effect == Effect::Lists {
        return Ok(());
    }
    request.row.needs.iter().try_for_each(|Right(_, resource)| match (resource, topic) {
        (Resource::Cluster, _) => request.check(Resource::Cluster, CLUSTER),
        (Resource::Topic, Some(topic)) => request.check(Resource::Topic, topic),
        _ => Ok(()),
    })
}

/// Opening braces and brackets in a body beyond the usual size. A parsed object takes a hundred times the room of its shortest text.
const CONTAINERS_MAX: usize = 250_000;
/// Commas in such a body, which stand for its values.
const COMMAS_MAX: usize = 1_000_000;

/// Bounds the memory that parsing takes.
fn check_extent(body: &[u8]) -> Result<(), Error> {
    let count = |signs: &[u8]| body.iter().filter(|it| signs.contains(it)).count();
    let (containers, commas) = (count(b"{["), count(b","));
    if containers > CONTAINERS_MAX || commas > COMMAS_MAX {
        return Err(Error::malformed(format!(
            "the body has {containers} objects and lists with {commas} commas, and the limits are \
             {CONTAINERS_MAX} and {COMMAS_MAX}; send it in parts"
        )));
    }
    Ok(())
}

/// A form on a foreign web page cannot send this media type.
fn read_body(schema: &Value, headers: &HeaderMap, body: &[u8]) -> Result<Value, Error> {
    let content_type = headers.get(CONTENT_TYPE).and_then(|it| it.to_str().ok());
    let media_type = content_type.and_then(|it| it.split(';').next()).unwrap_or_default().trim();
    if !body.is_empty() && !media_type.eq_ignore_ascii_case("application/json") {
        let why =
            format!("the body is of the type {media_type:?}; send Content-Type: application/json");
        return Err(Error::new(Code::UnsupportedMediaType, why));
    }
    if body.len() > thetis_net::http::BODY_BYTES_MAX {
        check_extent(body)?;
    }
    // Some editors begin a file with a byte order mark.
    let body = serde_json::from_slice(body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body));
    let mut body =
        body.map_err(|error| Error::malformed(format!("the body is not JSON: {error}")))?;
    input::make_whole(&mut body);
    input::check(schema, &body, "the body").map_err(Error::malformed)?;
    Ok(body)
}
