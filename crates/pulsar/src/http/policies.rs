//! Requests that set, show or remove one policy. They have the same form for namespaces and topics.

use axum::http::Method;
use serde_json::{Map, Value};

use super::{Answer, Answered, Asked, Failure};
use crate::front::Front;
use crate::names::TopicName;
use crate::policies::{Kind, Policies};

/// Policies with several values. Each is kept as `NAME/KEY`, and they are asked for all at once.
const MAPS: [&str; 4] =
    ["permissions", "permissions/subscription", "backlogQuotaMap", "properties"];

/// Adds the properties of a JSON object to those that there are.
pub(super) fn add_properties(policies: &mut Policies, said: &Value) {
    let all = said.as_object().into_iter().flatten();
    policies.extend(all.map(|(key, value)| (format!("properties/{key}"), value.clone())));
}

/// The name under which the policy of a request is kept.
fn name_of(path: &[&str], asked: &Asked<'_>) -> String {
    match (path, asked.parameter("key")) {
        (["backlogQuota"], _) => {
            let kind = asked.parameter("backlogQuotaType").unwrap_or("destination_storage");
            format!("backlogQuotaMap/{kind}")
        }
        (&["properties"], Some(key)) | (&["property", key, ..], _) => format!("properties/{key}"),
        (["removeOffloadPolicies"], _) => "offloadPolicies".to_owned(),
        (["permissions", of, _], _) if asked.method == Method::DELETE => {
            format!("permissions/subscription/{of}")
        }
        _ => path.join("/"),
    }
}

pub(super) fn policy(
    front: &Front,
    kind: Kind,
    of: &str,
    path: &[&str],
    asked: &Asked<'_>,
) -> Answered {
    let name = name_of(path, asked);
    let prefix = format!("{name}/");
    match asked.method {
        Method::GET => {
            let mut policies = match TopicName::parse(of) {
                Some(topic) if kind == Kind::Topic && asked.says("applied") => {
                    front.applied(&topic)?
                }
                _ => front.policies(kind, of)?.unwrap_or_default(),
            };
            if !MAPS.contains(&&name[..]) {
                return Ok(policies.remove(&name).map_or(Answer::Done, Answer::Is));
            }
            policies.retain(|key, _| {
                name != "permissions" || !key.starts_with("permissions/subscription/")
            });
            let part = |(key, value): (String, Value)| {
                Some((key.strip_prefix(&prefix)?.to_owned(), value))
            };
            return Ok(Answer::Is(Map::from_iter(policies.into_iter().filter_map(part)).into()));
        }
        Method::POST | Method::PUT => {
            let said = match (path, asked.parameter(&name)) {
                (["property", _, value], _) => Value::from(*value),
                (_, Some(text)) => text.parse().unwrap_or_else(|_| text.into()),
                // Some say nothing but their name.
                _ if asked.body.is_empty() => Value::Bool(true),
                _ => asked.read()?,
            };
            front.change_policies(kind, of, |policies| match path {
                ["properties"] => add_properties(policies, &said),
                _ => drop(policies.insert(name.clone(), said.clone())),
            })?;
        }
        Method::DELETE => {
            front.change_policies(kind, of, |policies| match (path, policies.get_mut(&name)) {
                (["permissions", _, role], Some(Value::Array(roles))) => {
                    roles.retain(|it| it != role)
                }
                _ if name == "properties" => policies.retain(|key, _| !key.starts_with(&prefix)),
                _ => drop(policies.remove(&name)),
            })?
        }
        _ => return Err(Failure::nothing()),
    }
    Ok(Answer::Done)
}
