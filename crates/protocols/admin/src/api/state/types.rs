//! The state of a cluster, which has the same fields in JSON and in a file, and the outcome of applying it.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use thetis_access::{Operation, Pattern, Permission, Resource};

use crate::api::Error;

/// What a cluster is to have.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct State {
    /// The cluster's defaults for the settings of topics.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub default: Vec<DefaultEntry>,
    /// Pulsar's tenants.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tenant: Vec<TenantEntry>,
    /// Pulsar's namespaces.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub namespace: Vec<NamespaceEntry>,
    /// The topics.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub topic: Vec<TopicEntry>,
    /// The users.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub user: Vec<UserEntry>,
    /// The ACLs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub acl: Vec<AclEntry>,
    /// The quotas.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub quota: Vec<QuotaEntry>,
}

/// A default of the cluster.
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DefaultEntry {
    /// The name of the topics' setting.
    pub name: String,
    /// It may have a unit, such as `7d`.
    pub value: Value,
}

/// A tenant. Its administrators are ACLs.
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TenantEntry {
    /// Its name.
    pub name: String,
}

/// A namespace. Its permissions are ACLs.
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NamespaceEntry {
    /// `TENANT/NAMESPACE`.
    pub name: String,
    /// Names and values as in Pulsar's admin API.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub policies: BTreeMap<String, Value>,
}

/// A topic.
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TopicEntry {
    /// `NAME`, or `TENANT/NAMESPACE/NAME`.
    pub name: String,
    /// If not given, a new topic gets the default, and another keeps its number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partitions: Option<u32>,
    /// The same for the replicas that Kafka's clients are told of.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replication_factor: Option<u32>,
    /// As whose topic it is created. By default Kafka's, and in a namespace Pulsar's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protocol: Option<TopicProtocol>,
    /// Whether its retention spares what Pulsar's subscriptions have not acknowledged. This is never taken back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_backlog: bool,
    /// Limits that its protection holds beyond its settings and policies; -1 is none. They are never lowered.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub protected_limits: BTreeMap<String, i64>,
    /// Values may have units, such as `7d` or `10GiB`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, Value>,
    /// Pulsar's policies of this topic, as in its admin API.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub policies: BTreeMap<String, Value>,
}

/// The protocol through which a topic was created.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "the names say it")]
pub enum TopicProtocol {
    Kafka,
    Pulsar,
    Text,
}

/// A user.
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UserEntry {
    /// Its name.
    pub name: String,
    /// If not given, a new user cannot log in, and another keeps its password.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("writeOnly" = true))]
    pub password: Option<String>,
    /// Only in a file, whose reader turns it into `password`.
    #[serde(skip_serializing)]
    #[schemars(skip)]
    pub password_file: Option<String>,
}

/// One ACL for each of some operations.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AclEntry {
    /// Such as `User:alice` or `Group:billing`.
    pub principal: String,
    /// The kind of resource.
    pub resource: Resource,
    /// Its name or prefix. The cluster needs none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// `literal` if not given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pattern: Option<Pattern>,
    /// The client's address; any if not given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// `allow` if not given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub permission: Option<Permission>,
    /// At least one.
    pub operations: Vec<Operation>,
}

/// The quota of a user, of a client id, or of both.
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct QuotaEntry {
    /// Empty: each user without a quota of its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The client id, in the same way.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_id: Option<String>,
    /// Such as `producer_byte_rate`. Bytes may have units.
    pub limits: BTreeMap<String, Value>,
}

/// What is deleted if a state does not list it. `settings` are the settings, policies and limits of listed entries.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "the names say it")]
pub enum Pruned {
    Tenants,
    Namespaces,
    Topics,
    Users,
    Acls,
    Quotas,
    Settings,
    All,
}

/// The state of a cluster, without passwords.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct StateExport {
    /// The state.
    pub state: State,
    /// What the cluster has, but a state cannot describe.
    pub omitted: Vec<String>,
}

/// The outcome of applying a state. It has succeeded only if `problems` is empty.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct StateApplied {
    /// What was changed, or in a dry run would be, in order.
    pub changes: Vec<StateChange>,
    /// What stays although it differs from the state, and why.
    pub kept: Vec<String>,
    /// Up to 100 reasons why the state was refused, or why a change failed.
    pub problems: Vec<StateProblem>,
}

/// One change.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct StateChange {
    /// `create`, `update` or `delete`.
    pub action: String,
    /// A field of the state, such as `topic`.
    pub kind: String,
    /// What is changed.
    pub name: String,
    /// Old and new values, for people.
    pub details: Vec<String>,
}

impl StateChange {
    /// Its details without the values of properties, which may be secrets.
    #[must_use]
    pub fn for_log(&self) -> String {
        let details = self.details.iter().map(|it| match it.split_once(": ") {
            Some((name, _)) if name.starts_with("properties/") => name,
            _ => it,
        });
        Vec::from_iter(details).join(", ")
    }
}

/// Why a state was not applied.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct StateProblem {
    /// A field of the state, such as `topic`.
    pub kind: String,
    /// The entry in that list, from 0; null for something that was to be pruned.
    pub index: Option<usize>,
    /// The field of the entry, such as `settings.retention.ms`; empty for the whole entry.
    pub field: String,
    /// What is wrong.
    #[serde(flatten)]
    pub error: Error,
}
