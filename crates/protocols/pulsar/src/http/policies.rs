//! Requests that set, show or remove one policy, and the document with all policies of a namespace. The requests have the same
//! form for namespaces and topics. Which values are accepted is in `crate::policies::table`.

use axum::http::{Method, StatusCode};
use serde_json::{Map, Value, json};
use thetis_catalog::Topic;

use super::message::{AdminRequest, AdminResponse, AdminResult, Failure};
use crate::front::Front;
use crate::names::{DEFAULT_NAMESPACE, TopicName};
use crate::policies::settings::{change_setting, check_available, show_settings};
use crate::policies::table::{self, MAX_MESSAGE_SIZE, POLICIES, Policy};
use crate::policies::{CLUSTER, Kind, Policies, put};
use crate::retention::{RETENTION, retention_of, set_retention};
use crate::schemas::AUTO_UPDATE;

const PROPERTIES: &str = "properties";

/// Fields of the document that are no policies of the table. The caller reads the permissions; the others tune bundles,
/// statistics and geo-replicators, which Thetis does not have.
const OTHER_FIELDS: [&str; 4] = [
    "auth_policies",
    "bundles",
    "latency_stats_sample_rate",
    "is_allow_auto_update_schema_with_replicator",
];

/// What has policies.
#[derive(Clone, Copy)]
pub(super) enum Owner<'a> {
    Namespace(&'a str),
    Topic(&'a Topic, &'a TopicName),
}

impl Owner<'_> {
    fn kind(self) -> Kind {
        match self {
            Owner::Namespace(_) => Kind::Namespace,
            Owner::Topic(..) => Kind::Topic,
        }
    }

    fn name(self) -> String {
        match self {
            Owner::Namespace(name) => name.to_owned(),
            Owner::Topic(_, name) => name.to_string(),
        }
    }
}

fn invalid(reason: String) -> Failure {
    Failure::new(StatusCode::PRECONDITION_FAILED, reason)
}

pub(super) fn is_this_cluster(front: &Front, name: &str) -> bool {
    name == CLUSTER || name == front.settings.cluster
}

/// A list of clusters in which this one is called `name`.
pub(super) fn renamed(front: &Front, mut clusters: Value, name: &str) -> Value {
    if let Value::Array(all) = &mut clusters {
        let is_this = |it: &&mut Value| it.as_str().is_some_and(|it| is_this_cluster(front, it));
        all.iter_mut().filter(is_this).for_each(|it| *it = name.into());
        all.dedup();
    }
    clusters
}

/// A stored value as clients see it.
fn shown(front: &Front, policy: &Policy, value: Value) -> Value {
    if policy.lists_clusters() { renamed(front, value, &front.settings.cluster) } else { value }
}

/// The keys that lead to a field of the document, where the cluster has this name.
fn path_of<'a>(field: &'a str, cluster: &'a str) -> impl Iterator<Item = &'a str> {
    field.split('/').map(move |key| if key == CLUSTER { cluster } else { key })
}

/// The name and the value to store for what a request says of a policy.
pub(super) fn checked(
    front: &Front,
    kind: Kind,
    policy: &Policy,
    key: Option<&str>,
    said: &Value,
) -> Result<Vec<(String, Value)>, Failure> {
    let said = if policy.lists_clusters() { &renamed(front, said.clone(), CLUSTER) } else { said };
    let all = parts(kind, policy, key, said)?;
    let is_available = |(name, value): &(String, Value)| {
        check_available(&front.catalog, &front.settings, name, value)
    };
    all.iter().try_for_each(is_available).map_err(invalid)?;
    Ok(all)
}

/// The same, whatever this server can give effect to.
pub(super) fn parts(
    kind: Kind,
    policy: &Policy,
    key: Option<&str>,
    said: &Value,
) -> Result<Vec<(String, Value)>, Failure> {
    let one = |key: Option<&str>, said: &Value| {
        Ok((policy.stored_name(kind, key), policy.check(kind, key, said)?))
    };
    let all: Result<Vec<_>, String> = match (policy.is_map && key.is_none(), said) {
        (false, _) => one(key, said).map(|it| vec![it]),
        (true, Value::Object(all)) => all.iter().map(|(key, it)| one(Some(key), it)).collect(),
        (true, _) => {
            Err(format!("{said} is not a value of {}: use a JSON object", policy.names()[0]))
        }
    };
    all.map_err(invalid)
}

fn value_of(policies: &Policies, policy: &Policy, kind: Kind, key: Option<&str>) -> Option<Value> {
    let name = policy.stored_name(kind, key);
    if !policy.is_map || key.is_some() {
        return policies.get(&name).filter(|it| !it.is_null()).cloned();
    }
    let part = |(key, value): (&String, &Value)| {
        Some((key.strip_prefix(&name)?.strip_prefix('/')?.to_owned(), value.clone()))
    };
    Some(Map::from_iter(policies.iter().filter_map(part)).into())
}

/// The policies of a namespace as one document.
pub(super) fn to_document(front: &Front, policies: &Policies) -> Value {
    let mut document = json!({});
    for policy in POLICIES {
        let value = value_of(policies, policy, Kind::Namespace, None);
        if let (Some(field), Some(value)) = (policy.field, value) {
            let path = path_of(field, &front.settings.cluster);
            *path.fold(&mut document, |it, key| &mut it[key]) = shown(front, policy, value);
        }
    }
    document
}

/// Whether a client has left a field of the document unset. Clients send all fields.
fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(all) => all.is_empty(),
        Value::Object(all) => all.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

/// The policies in such a document.
pub(super) fn of_document(front: &Front, document: &Value) -> Result<Policies, Failure> {
    for (field, value) in document.as_object().into_iter().flatten() {
        let known = POLICIES.iter().filter_map(|it| it.field?.split('/').next());
        if !is_unset(value) && *value != false && !known.chain(OTHER_FIELDS).any(|it| it == field) {
            return Err(invalid(format!("a namespace cannot have {field}: leave it out")));
        }
    }
    let mut policies = Policies::new();
    for policy in POLICIES {
        let under =
            |cluster| Some(path_of(policy.field?, cluster).fold(document, |it, key| &it[key]));
        let mut said = [front.settings.cluster.as_str(), CLUSTER].into_iter().filter_map(under);
        let Some(said) = said.find(|it| !is_unset(it)) else { continue };
        for (name, value) in checked(front, Kind::Namespace, policy, None, said)? {
            put(&mut policies, &name, Some(value));
        }
    }
    Ok(policies)
}

/// The properties that a request gives a new topic, as policies. Some tools send other bodies, which mean nothing.
pub(super) fn of_properties(front: &Front, said: &Value) -> Result<Vec<(String, Value)>, Failure> {
    match table::find(PROPERTIES) {
        Some((policy, _)) if said.is_object() => checked(front, Kind::Topic, policy, None, said),
        _ => Ok(Vec::new()),
    }
}

/// The path of the topic's policy that keeps the dispatch rate of one subscription, if `path` is about that.
pub(super) fn subscription_limit<'a>(path: &[&'a str]) -> Option<[&'a str; 2]> {
    match *path {
        // These are about a subscription or a role that is called `dispatchRate`.
        ["subscription" | "permissions", _] => None,
        [subscription, "dispatchRate"] => Some(["subscriptionDispatchRate", subscription]),
        _ => None,
    }
}

/// The name of the policy that a request is about.
fn name_of(asked: &AdminRequest<'_>) -> String {
    match (asked.path, asked.parameter("key")) {
        (["backlogQuota"], _) => {
            let kind = asked.parameter("backlogQuotaType").unwrap_or("destination_storage");
            format!("backlogQuotaMap/{}", kind.to_lowercase())
        }
        (&[PROPERTIES], Some(key)) | (&["property", key, ..], _) => format!("{PROPERTIES}/{key}"),
        (["removeOffloadPolicies"], _) => "offloadPolicies".to_owned(),
        (["permissions", of, _], _) if asked.method == Method::DELETE => {
            format!("permissions/subscription/{of}")
        }
        (path, _) => path.join("/"),
    }
}

/// Whether a request is about a policy. Other paths may be actions, which must not seem to succeed.
pub(super) fn is_policy(asked: &AdminRequest<'_>) -> bool {
    table::find(&name_of(asked)).is_some()
}

/// The value that a request gives a policy.
fn said(asked: &AdminRequest<'_>, name: &str) -> Value {
    let parse = |text: &str| text.parse().unwrap_or_else(|_| Value::from(text));
    match (asked.path, asked.parameter(name)) {
        (["property", _, value], _) => Value::from(*value),
        (_, Some(text)) => parse(text),
        // Some say nothing but their name.
        _ if asked.body.is_empty() => Value::Bool(true),
        _ => parse(&String::from_utf8_lossy(&asked.body)),
    }
}

pub(super) fn act(front: &Front, owner: Owner<'_>, asked: &AdminRequest<'_>) -> AdminResult {
    let name = name_of(asked);
    let (policy, key) = table::find(&name).ok_or_else(Failure::nothing)?;
    match (&asked.method, asked.path) {
        (&Method::GET, _) => return show(front, owner, policy, key, asked),
        (&Method::DELETE, ["permissions", _, role]) => {
            front.policies.change(owner.kind(), &owner.name(), |all| {
                if let Some(Value::Array(roles)) = all.get_mut(&name) {
                    roles.retain(|it| it != role);
                }
            })?;
        }
        (&Method::DELETE, _) => remove(front, owner, policy, key)?,
        (&Method::POST | &Method::PUT, _) => match said(asked, &name) {
            Value::Null if key.is_some() || !policy.is_map => remove(front, owner, policy, key)?,
            said => set(front, owner, &checked(front, owner.kind(), policy, key, &said)?)?,
        },
        _ => return Err(Failure::nothing()),
    }
    crate::reload::announce(front, owner.kind(), &owner.name());
    Ok(AdminResponse::Done)
}

fn show(
    front: &Front,
    owner: Owner<'_>,
    policy: &Policy,
    key: Option<&str>,
    asked: &AdminRequest<'_>,
) -> AdminResult {
    let stored = || front.policies.get(owner.kind(), &owner.name()).map(Option::unwrap_or_default);
    let value = match owner {
        Owner::Topic(topic, name) if asked.path == [RETENTION] => {
            retention_of(&front.policies, topic, name, asked.says("applied"))?
        }
        Owner::Topic(topic, name) => {
            let mut all =
                if asked.says("applied") { front.policies.applied(name)? } else { stored()? };
            show_settings(topic, &mut all);
            value_of(&all, policy, Kind::Topic, key)
        }
        Owner::Namespace(_) => value_of(&stored()?, policy, Kind::Namespace, key),
    };
    let value = match value {
        None => when_unset(front, owner.kind(), asked.path)?,
        value => value,
    };
    Ok(match (asked.path, value.map(|it| shown(front, policy, it))) {
        (["property", _], Some(Value::String(text))) => AdminResponse::Text(text),
        (_, value) => value.map_or(AdminResponse::Done, AdminResponse::Is),
    })
}

/// Java's admin client reads these policies into types that cannot be null.
fn when_unset(front: &Front, kind: Kind, path: &[&str]) -> Result<Option<Value>, Failure> {
    Ok(match (kind, path) {
        (_, [table::SCHEMA_REQUIRED]) => Some(false.into()),
        (Kind::Namespace, ["dispatcherPauseOnAckStatePersistent"]) => Some(false.into()),
        (Kind::Namespace, ["maxTopicsPerNamespace"]) => Some(0.into()),
        (Kind::Namespace, ["offloadThreshold" | "offloadThresholdInSeconds"]) => Some((-1).into()),
        (Kind::Namespace, ["isAllowAutoUpdateSchema"]) => {
            Some(front.configurations.of_cluster()?.get::<bool>(AUTO_UPDATE).into())
        }
        _ => None,
    })
}

fn set(front: &Front, owner: Owner<'_>, values: &[(String, Value)]) -> Result<(), Failure> {
    if let (Owner::Topic(topic, of), [(name, value)]) = (owner, values) {
        if name == RETENTION {
            return Ok(set_retention(&front.policies, topic, of, Some(value))?);
        }
        change_setting(&front.policies, topic, of, name, Some(value))?;
    }
    Ok(front.policies.change(owner.kind(), &owner.name(), |all| {
        for (name, value) in values {
            // The topic's setting is its only record.
            put(all, name, (name != MAX_MESSAGE_SIZE).then(|| value.clone()));
        }
    })?)
}

fn remove(
    front: &Front,
    owner: Owner<'_>,
    policy: &Policy,
    key: Option<&str>,
) -> Result<(), Failure> {
    let name = policy.stored_name(owner.kind(), key);
    if let Owner::Topic(topic, of) = owner {
        if name == RETENTION {
            return Ok(set_retention(&front.policies, topic, of, None)?);
        }
        change_setting(&front.policies, topic, of, &name, None)?;
    }
    let prefix = format!("{name}/");
    Ok(front.policies.change(owner.kind(), &owner.name(), |all| match key {
        None if policy.is_map => all.retain(|name, _| !name.starts_with(&prefix)),
        // Earlier releases stored it under the name that the request had.
        None => policy.names().iter().for_each(|name| put(all, name, None)),
        Some(_) => put(all, &name, None),
    })?)
}

/// The one that exists without anybody having made it.
pub(super) fn built_in(kind: Kind) -> &'static str {
    match kind {
        Kind::Cluster => CLUSTER,
        Kind::Tenant => "public",
        _ => DEFAULT_NAMESPACE,
    }
}

pub(super) fn existing(front: &Front, kind: Kind, name: &str) -> Result<Policies, Failure> {
    let is_built_in =
        name == built_in(kind) || (kind == Kind::Cluster && is_this_cluster(front, name));
    let found = front.policies.get(kind, name)?.or(is_built_in.then(Policies::new));
    // In the words that tools know.
    found.ok_or_else(|| Failure::new(StatusCode::NOT_FOUND, format!("{kind:?} does not exist")))
}
