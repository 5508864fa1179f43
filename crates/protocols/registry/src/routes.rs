//! Finds the function for a request, checks the rights of its row, and records denials and changes.

use std::collections::BTreeMap;

use axum::extract::Query;
use axum::http::{Method, StatusCode, Uri};
use percent_encoding::percent_decode_str;
use serde_json::json;
use thetis_access::rights::{Effect, Protocol, Right};
use thetis_access::{Caller, Operation, Resource};
use thetis_schema::registry::{Error, Subject, View};
use thetis_types::map_of;

use crate::request::{Address, Request};
use crate::response::{Refusal, Reply, reply};
use crate::{schemas, settings, subjects};

type Handler = fn(&Request<'_>) -> Reply;

/// By the names of their rows in the table of rights.
const ROUTES: &[(&str, Handler)] = &[
    ("GET /", |_| reply(json!({}))),
    ("POST /", |_| reply(json!({}))),
    ("GET /schemas/types", |_| reply(["JSON", "PROTOBUF", "AVRO"])),
    ("GET /v1/metadata/id", cluster_ids),
    ("GET /v1/metadata/version", version),
    ("GET /contexts", subjects::contexts),
    ("GET /subjects", subjects::list),
    ("GET /schemas", schemas::list),
    ("GET /schemas/ids/{id}", schemas::by_id),
    ("GET /schemas/ids/{id}/schema", schemas::text_by_id),
    ("GET /schemas/ids/{id}/subjects", schemas::subjects),
    ("GET /schemas/ids/{id}/versions", schemas::versions),
    ("GET /schemas/guids/{guid}", schemas::by_guid),
    ("GET /schemas/guids/{guid}/ids", schemas::ids_of_guid),
    ("GET /subjects/{subject}/versions", subjects::versions),
    ("GET /subjects/{subject}/metadata", subjects::by_metadata),
    ("GET /subjects/{subject}/versions/{version}", subjects::version),
    ("GET /subjects/{subject}/versions/{version}/schema", subjects::text),
    ("GET /subjects/{subject}/versions/{version}/referencedby", subjects::referrers),
    ("POST /subjects/{subject}", subjects::look_up),
    ("POST /compatibility/subjects/{subject}/versions", subjects::check),
    ("POST /compatibility/subjects/{subject}/versions/{version}", subjects::check),
    (REGISTER, subjects::register),
    ("DELETE /subjects/{subject}", subjects::delete),
    ("DELETE /subjects/{subject}/versions/{version}", subjects::delete),
    ("GET /config", settings::config),
    ("PUT /config", settings::set_config),
    ("DELETE /config", settings::delete_config),
    ("GET /config/{subject}", settings::config),
    (CONFIGURE, settings::set_config),
    ("DELETE /config/{subject}", settings::delete_config),
    ("GET /mode", settings::mode),
    ("PUT /mode", settings::set_mode),
    ("DELETE /mode", settings::delete_mode),
    ("GET /mode/{subject}", settings::mode),
    ("PUT /mode/{subject}", settings::set_mode),
    ("DELETE /mode/{subject}", settings::delete_mode),
];

const REGISTER: &str = "POST /subjects/{subject}/versions";
const CONFIGURE: &str = "PUT /config/{subject}";

/// A request's address, and the function for it.
pub(crate) struct Matched {
    pub(crate) address: Address,
    handler: Handler,
}

impl Matched {
    pub(crate) fn find(method: &Method, uri: &Uri) -> Result<Matched, Refusal> {
        let malformed =
            || Refusal::http(StatusCode::BAD_REQUEST, "the address is not percent-encoded UTF-8");
        let decode = |part| {
            percent_decode_str(part).decode_utf8().map(String::from).map_err(|_| malformed())
        };
        let path: Vec<String> = split(uri.path()).map(decode).collect::<Result<_, _>>()?;
        let has_context = path.len() > 1 && path[0] == "contexts";
        let (context, path) = match &path[..] {
            [_, name, rest @ ..] if has_context => {
                let name = name.trim_matches(':');
                (
                    Subject::parse(&format!(":.{}", name.strip_prefix('.').unwrap_or(name)))?
                        .resolve("")?,
                    rest,
                )
            }
            path => (Subject::default(), path),
        };
        let method = if method == Method::HEAD { "GET" } else { method.as_str() };
        let mut status = StatusCode::NOT_FOUND;
        for &(name, handler) in ROUTES {
            let (its_method, pattern) = name.split_once(' ').unwrap_or_default();
            let Some(parts) = fit(pattern, path) else { continue };
            status = StatusCode::METHOD_NOT_ALLOWED;
            let Some(row) = Protocol::Registry.row(name).filter(|_| its_method == method) else {
                continue;
            };
            let subject = context.resolve(parts.get("{subject}").map_or("", String::as_str))?;
            // `/config/:.name:` is guarded as `/config` is.
            let of_context = name.strip_suffix("/{subject}").filter(|_| subject.is_context());
            let row = of_context.and_then(|name| Protocol::Registry.row(name)).unwrap_or(row);
            let Query(query) = Query::try_from_uri(uri).map_err(|_| malformed())?;
            let address = Address { row, subject, has_context, parts, query };
            return Ok(Matched { address, handler });
        }
        Err(Refusal::http(status, format!("HTTP {status}")))
    }

    /// Blocks.
    pub(crate) fn serve(
        &self,
        view: View<'_>,
        cluster_id: &str,
        caller: &Caller,
        body: &[u8],
    ) -> Reply {
        let attempt = caller.attempt(self.address.row);
        let may_describe = |topic: &str| caller.may(Operation::Describe, Resource::Topic, topic);
        let request = Request {
            view: view.restricted(&may_describe),
            cluster_id,
            attempt,
            address: &self.address,
            body,
            has_descriptor: false.into(),
        };
        let outcome = match self.address.row.effect {
            Effect::Changes => self.change(&request),
            // The view withholds what the client may not read.
            Effect::Uses | Effect::Lists => (self.handler)(&request),
        };
        outcome.map_err(|refusal| match refusal {
            Refusal::Registry(Error::Denied(topic)) => {
                attempt.lacks(Right(Operation::Describe, Resource::Topic), &topic).into()
            }
            other => other,
        })
    }

    fn change(&self, request: &Request<'_>) -> Reply {
        let (resource, name) = self.address.resource();
        if !request.attempt.may(resource, name) {
            // Serializers send these by themselves, also when there is nothing to change.
            let unchanged = match self.address.row.name {
                REGISTER => subjects::registered_reference(request)?,
                CONFIGURE => settings::same_level(request),
                _ => None,
            };
            if let Some(body) = unchanged {
                return Ok(body);
            }
        }
        self.address.authorize(request.attempt)?;
        let entry = request.attempt.change_of(format!("subject {}", self.address.subject));
        let outcome = (self.handler)(request);
        let entry = entry.detail(request.summary(outcome.as_deref().unwrap_or_default()));
        // Otherwise it is recorded as unknown.
        if !matches!(outcome, Err(Refusal::Registry(Error::Unknown))) {
            entry.end(outcome.as_ref().err());
        }
        outcome
    }
}

fn cluster_ids(request: &Request<'_>) -> Reply {
    // The second is the name that Confluent's registry has by default.
    let clusters =
        json!({"kafka-cluster": request.cluster_id, "schema-registry-cluster": "schema-registry"});
    reply(json!({"scope": {"path": [], "clusters": clusters}}))
}

fn version(_: &Request<'_>) -> Reply {
    reply(json!({"version": env!("CARGO_PKG_VERSION"), "commitId": "unknown"}))
}

/// An empty part within the path stays: a script that has lost a subject's name must not reach another route.
fn split(path: &str) -> impl Iterator<Item = &str> {
    path.trim_start_matches('/').split_terminator('/')
}

/// The named parts of `path`, if it has the form of `pattern`.
fn fit(pattern: &'static str, path: &[String]) -> Option<BTreeMap<&'static str, String>> {
    let pairs = || split(pattern).zip(path);
    let fits = split(pattern).count() == path.len()
        && pairs().all(|(expected, part)| {
            expected == part || (expected.starts_with('{') && !part.is_empty())
        });
    fits.then(|| map_of(pairs().map(|(name, part)| (name, part.clone()))))
}
