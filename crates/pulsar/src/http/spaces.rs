//! `/admin/v2/clusters`, `tenants`, `namespaces` and `brokers`.

use axum::http::{Method, StatusCode};
use serde_json::{Value, json};

use super::policies::policy;
use super::{Answer, Answered, Asked, Failure};
use crate::front::{Front, Settings};
use crate::names::{DEFAULT_NAMESPACE, TopicName};
use crate::policies::Kind;

/// What this server is called among the clusters.
const CLUSTER: &str = "standalone";

/// The tenant that is there without anybody having made it.
const DEFAULT_TENANT: &str = "public";

pub(super) fn act(front: &Front, asked: &Asked<'_>) -> Answered {
    match asked.path {
        ["clusters"] => names(front, Kind::Cluster, CLUSTER),
        ["clusters", name, rest @ ..] => thing(front, Kind::Cluster, name, rest, asked),
        ["tenants"] => names(front, Kind::Tenant, DEFAULT_TENANT),
        ["tenants", name, rest @ ..] => thing(front, Kind::Tenant, name, rest, asked),
        ["namespaces", tenant] => {
            let prefix = format!("{tenant}/");
            let mut names = Vec::from_iter(front.all_policies(Kind::Namespace)?.into_keys());
            names.push(DEFAULT_NAMESPACE.to_owned());
            names.retain(|name| name.starts_with(&prefix));
            names.sort_unstable();
            names.dedup();
            Ok(Answer::Is(names.into()))
        }
        ["namespaces", tenant, namespace, "topics"] => {
            let namespace = format!("{tenant}/{namespace}");
            front.check_namespace(&TopicName {
                is_persistent: true,
                namespace: namespace.clone(),
                local: String::new(),
            })?;
            let mode = asked.parameter("mode");
            let is_its = |name: &TopicName| {
                let is_wanted = match mode {
                    Some("ALL") => true,
                    Some("NON_PERSISTENT") => !name.is_persistent,
                    _ => name.is_persistent,
                };
                name.namespace == namespace && is_wanted
            };
            Ok(Answer::Is(front.names(is_its).iter().map(ToString::to_string).collect()))
        }
        ["namespaces", tenant, namespace, rest @ ..] => {
            thing(front, Kind::Namespace, &format!("{tenant}/{namespace}"), rest, asked)
        }
        ["brokers", "health"] => Ok(Answer::Text("ok")),
        ["brokers", "leaderBroker"] => {
            let (plain, encrypted) = front.service_urls();
            Ok(Answer::Is(json!({ "serviceUrl": plain.or(encrypted), "brokerId": address(front) })))
        }
        ["brokers"] | ["brokers", CLUSTER] => Ok(Answer::Is(json!([address(front)]))),
        ["brokers", "configuration", ..] if asked.method != Method::GET => {
            let reason = "settings do not change while Thetis runs; see `thetis config explain`";
            Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason))
        }
        ["brokers", "configuration"] => Ok(Answer::Is(json!([]))),
        ["brokers", "configuration", ..] => Ok(Answer::Is(json!({}))),
        _ => Err(Failure::nothing()),
    }
}

fn address(front: &Front) -> String {
    let Settings { advertised, advertised_tls, .. } = &front.settings;
    let place = advertised.as_ref().or(advertised_tls.as_ref());
    place.map_or_else(String::new, |(host, port)| format!("{host}:{port}"))
}

fn names(front: &Front, kind: Kind, own: &str) -> Answered {
    let mut names = Vec::from_iter(front.all_policies(kind)?.into_keys());
    names.push(own.to_owned());
    names.sort_unstable();
    names.dedup();
    Ok(Answer::Is(names.into()))
}

/// A cluster, a tenant or a namespace, or one of its policies.
fn thing(front: &Front, kind: Kind, name: &str, rest: &[&str], asked: &Asked<'_>) -> Answered {
    let known = front.policies(kind, name)?;
    let is_own = [CLUSTER, DEFAULT_TENANT, DEFAULT_NAMESPACE].contains(&name);
    let is_there = known.is_some() || is_own;
    // In the words that tools know.
    let missing = |kind| Failure::new(StatusCode::NOT_FOUND, format!("{kind:?} does not exist"));
    if let Some((tenant, _)) = name.split_once('/')
        && !is_there
        && tenant != DEFAULT_TENANT
        && front.policies(Kind::Tenant, tenant)?.is_none()
    {
        return Err(missing(Kind::Tenant));
    }
    match (&asked.method, rest) {
        (&Method::PUT, []) if known.is_some() => {
            Err(Failure::new(StatusCode::CONFLICT, format!("there is a {kind:?} {name} already")))
        }
        (&Method::PUT | &Method::POST, []) => {
            let said = asked.read::<Value>().ok();
            front.change_policies(kind, name, |policies| {
                if let Some(Value::Object(said)) = &said {
                    policies.extend(said.clone());
                }
            })?;
            Ok(Answer::Done)
        }
        _ if !is_there => Err(missing(kind)),
        (&Method::GET, []) => Ok(Answer::Is(Value::Object(known.unwrap_or_default()))),
        (&Method::DELETE, []) => {
            let is_its = |namespace: &String| namespace.split('/').next() == Some(name);
            let is_used = match kind {
                Kind::Tenant => front.all_policies(Kind::Namespace)?.keys().any(is_its),
                _ => !front.names(|topic| topic.namespace == name).is_empty(),
            };
            if is_used {
                let reason = format!("{name} is not empty: delete what is in it first");
                return Err(Failure::new(StatusCode::CONFLICT, reason));
            }
            front.forget_policies(kind, name)?;
            front.namespaces.write().remove(name);
            Ok(Answer::Done)
        }
        _ => policy(front, kind, name, rest, asked),
    }
}
