//! Requests that set, show or remove one policy. They have the same form for namespaces and topics.

use axum::http::Method;
use serde_json::{Map, Value, json};
use thetis_catalog::Topic;

use super::{Answer, Answered, Asked, Failure};
use crate::front::Front;
use crate::names::TopicName;
use crate::policies::{Kind, Policies};

/// Policies with several values. Each is kept as `NAME/KEY`, and they are asked for all at once.
const MAPS: [&str; 3] = ["permissions/subscription", "backlogQuotaMap", "properties"];

/// The words with which the paths of policies begin. Other paths may be actions, which must not seem to succeed.
const POLICIES: &str = "allowedClusters antiAffinity autoSubscriptionCreation autoTopicCreation \
    backlogQuota backlogQuotaMap compactionThreshold deduplication deduplicationEnabled \
    deduplicationSnapshotInterval delayedDelivery dispatchRate dispatcherPauseOnAckStatePersistent \
    encryptionRequired entryFilters inactiveTopicPolicies isAllowAutoUpdateSchema maxConsumers \
    maxConsumersPerSubscription maxConsumersPerTopic maxMessageSize maxProducers \
    maxProducersPerTopic maxSubscriptionsPerTopic maxTopicsPerNamespace \
    maxUnackedMessagesOnConsumer maxUnackedMessagesOnSubscription maxUnackedMessagesPerConsumer \
    maxUnackedMessagesPerSubscription messageTTL offloadDeletionLagMs offloadPolicies \
    offloadThreshold offloadThresholdInSeconds permissions persistence properties property \
    publishRate removeOffloadPolicies replication replicatorDispatchRate retention \
    schemaAutoUpdateCompatibilityStrategy schemaCompatibilityStrategy schemaValidationEnforced \
    subscribeRate subscriptionAuthMode subscriptionDispatchRate subscriptionExpirationTime \
    subscriptionTypesEnabled";

/// Policies, and their fields in the document that describes a whole namespace.
const FIELDS: [(&str, &str); 14] = [
    ("autoSubscriptionCreation", "autoSubscriptionCreationOverride"),
    ("autoTopicCreation", "autoTopicCreationOverride"),
    ("backlogQuotaMap", "backlog_quota_map"),
    ("deduplication", "deduplicationEnabled"),
    ("isAllowAutoUpdateSchema", "is_allow_auto_update_schema"),
    ("maxTopicsPerNamespace", "max_topics_per_namespace"),
    ("maxUnackedMessagesPerConsumer", "max_unacked_messages_per_consumer"),
    ("messageTTL", "message_ttl_in_seconds"),
    ("permissions/subscription", "auth_policies/subscription_auth_roles"),
    ("properties", "properties"),
    ("replication", "replication_clusters"),
    ("retention", "retention_policies"),
    ("schemaCompatibilityStrategy", "schema_compatibility_strategy"),
    ("subscriptionTypesEnabled", "subscription_types_enabled"),
];

pub(super) fn is_policy(word: &str) -> bool {
    POLICIES.split(' ').any(|it| it == word)
}

fn value_of(policies: &Policies, name: &str) -> Option<Value> {
    if !MAPS.contains(&name) {
        return policies.get(name).cloned();
    }
    let part = |(key, value): (&String, &Value)| {
        Some((key.strip_prefix(name)?.strip_prefix('/')?.to_owned(), value.clone()))
    };
    Some(Map::from_iter(policies.iter().filter_map(part)).into())
}

/// The policies of a namespace as one document.
pub(super) fn to_document(policies: &Policies) -> Value {
    let mut document = json!({});
    for (name, field) in FIELDS {
        if let Some(value) = value_of(policies, name) {
            *field.split('/').fold(&mut document, |it, key| &mut it[key]) = value;
        }
    }
    document
}

/// The policies in such a document.
pub(super) fn of_document(document: &Value) -> Policies {
    let mut policies = Policies::new();
    for (name, field) in FIELDS {
        match field.split('/').fold(document, |it, key| &it[key]) {
            Value::Null => {}
            Value::Array(all) if all.is_empty() => {}
            Value::Object(parts) if MAPS.contains(&name) => {
                policies
                    .extend(parts.iter().map(|(key, it)| (format!("{name}/{key}"), it.clone())));
            }
            value => drop(policies.insert(name.to_owned(), value.clone())),
        }
    }
    policies
}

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

/// The retention of a topic, which all protocols share.
pub(super) fn retention(
    front: &Front,
    topic: &Topic,
    name: &TopicName,
    asked: &Asked<'_>,
) -> Answered {
    match asked.method {
        Method::GET => {
            let policy = front.retention_of(topic, name, asked.says("applied"))?;
            return Ok(policy.map_or(Answer::Done, Answer::Is));
        }
        Method::POST | Method::PUT => {
            let policy: Policies = asked.read()?;
            front.set_retention(topic, name, Some(&policy.into()))?;
        }
        Method::DELETE => front.set_retention(topic, name, None)?,
        _ => return Err(Failure::nothing()),
    }
    Ok(Answer::Done)
}

pub(super) fn policy(front: &Front, kind: Kind, of: &str, asked: &Asked<'_>) -> Answered {
    let path = asked.path;
    if !path.first().is_some_and(|it| is_policy(it)) {
        return Err(Failure::nothing());
    }
    let name = name_of(path, asked);
    let prefix = format!("{name}/");
    match asked.method {
        Method::GET => {
            let policies = match TopicName::parse(of) {
                Some(topic) if kind == Kind::Topic && asked.says("applied") => {
                    front.applied(&topic)?
                }
                _ => front.policies(kind, of)?.unwrap_or_default(),
            };
            return Ok(match (path, value_of(&policies, &name)) {
                (["property", _], Some(Value::String(text))) => Answer::Text(text),
                (_, value) => value.map_or(Answer::Done, Answer::Is),
            });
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
