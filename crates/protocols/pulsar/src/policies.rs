//! What administrators have said about brokers, clusters, tenants, namespaces and topics: a JSON object for each, in metadata
//! (docs/formats/pulsar-policies.md). `table` says which policies there are.

mod follow;
pub(crate) mod form;
pub(crate) mod memory;
pub(crate) mod settings;
pub(crate) mod table;

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use serde_json::{Map, Value};
use thetis_catalog::indexes_with_keys;
use thetis_meta::record::RecordKind;
use thetis_meta::{Component, Key};

use self::table::{COMPATIBILITY, OLD_COMPATIBILITY, OLD_STRATEGIES, STRATEGIES, UNDEFINED};
use crate::bounds;
use crate::error::Refused;
use crate::front::Front;
use crate::names::{DEFAULT_NAMESPACE, TopicName};
use crate::partition::Partition;
use crate::stored::Stored;
use crate::wire::ServerError;

/// The envelope of such an object.
const POLICIES: RecordKind = RecordKind { kind: 0x0a02, schema: 1 };

/// Bytes of such an object as JSON. It is parsed whenever a client connects to one of its topics.
const POLICIES_BYTES_MAX: usize = 256 << 10;

/// What this server is called among the clusters.
pub(crate) const CLUSTER: &str = "standalone";

/// Before a name, the copy of its value that shows that this release has set it. Earlier releases ignored the value.
pub(crate) const CONFIRMED: &str = "confirmed/";

/// The key below which all policies are.
fn all_policies_key() -> Key {
    Key::of("pulsar").word("policies")
}

/// Whose policies they are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Broker,
    Cluster,
    Tenant,
    Namespace,
    Topic,
}

impl Kind {
    const ALL: [Kind; 5] =
        [Kind::Broker, Kind::Cluster, Kind::Tenant, Kind::Namespace, Kind::Topic];

    /// The key of the policies of this name.
    pub(crate) fn key_of(self, name: &str) -> Key {
        self.key().text(name)
    }

    pub(crate) fn key(self) -> Key {
        all_policies_key().word(self.word())
    }

    fn word(self) -> &'static str {
        match self {
            Kind::Broker => "broker",
            Kind::Cluster => "cluster",
            Kind::Tenant => "tenant",
            Kind::Namespace => "namespace",
            Kind::Topic => "topic",
        }
    }
}

pub(crate) type Policies = Map<String, Value>;

fn json_bytes(policies: &Policies) -> usize {
    serde_json::to_vec(policies).map_or(0, |json| json.len())
}

/// Refuses policies that have grown beyond the limit. Those of an earlier release may be larger, and can shrink.
fn check_size(policies: &Policies, bytes_before: usize) -> Result<(), Refused> {
    match json_bytes(policies) {
        bytes if bytes <= bytes_before => Ok(()),
        bytes => bounds::at_most("bytes of policies and properties", bytes, POLICIES_BYTES_MAX),
    }
}

/// A number, which some tools write as text.
pub(crate) fn number(value: &Value) -> Option<i64> {
    value.as_i64().or_else(|| value.as_str()?.parse().ok())
}

/// Sets a policy to a checked value, or removes it.
pub(crate) fn put(policies: &mut Policies, name: &str, value: Option<Value>) {
    let needs_copy = table::find(name).is_some_and(|(policy, _)| policy.needs_confirmation);
    let copy = needs_copy.then(|| format!("{CONFIRMED}{name}"));
    for name in copy.into_iter().chain([name.to_owned()]) {
        match &value {
            Some(value) => policies.insert(name, value.clone()),
            None => policies.remove(&name),
        };
    }
}

/// Whether the value of this name was set by a release that gives effect to it.
pub(crate) fn is_confirmed(policies: &Policies, name: &str) -> bool {
    policies.get(name) == policies.get(&format!("{CONFIRMED}{name}"))
}

/// The policies that have no effect until they are set again.
fn unconfirmed(policies: &Policies) -> Vec<&'static str> {
    let all = table::POLICIES.iter().filter(|policy| policy.needs_confirmation);
    let names = all.map(|policy| policy.names()[0]);
    names.filter(|name| policies.contains_key(*name) && !is_confirmed(policies, name)).collect()
}

/// The policies of one record as they count.
fn in_effect(stored: Option<Policies>) -> Policies {
    let mut all = stored.unwrap_or_default();
    for name in unconfirmed(&all) {
        // Not removed: it may be a topic's exemption from what its namespace deletes.
        all.insert(name.to_owned(), Value::Null);
    }
    all
}

/// The policies that hold for a topic: its own, and otherwise those of its namespace. All have their names for topics.
pub(crate) fn merged(of_topic: Option<Policies>, of_namespace: Option<Policies>) -> Policies {
    let mut all = in_effect(of_namespace);
    for [inherited, own] in table::POLICIES.iter().map(table::Policy::names) {
        if inherited != own
            && let Some(value) = all.remove(inherited)
        {
            all.insert(own.to_owned(), value);
        }
    }
    let old = all.get(OLD_COMPATIBILITY).and_then(|it| OLD_STRATEGIES.iter().position(|s| it == s));
    if let Some(index) = old
        && all.get(COMPATIBILITY).is_none_or(|it| it == UNDEFINED)
    {
        all.insert(COMPATIBILITY.to_owned(), STRATEGIES[index].into());
    }
    let own = in_effect(of_topic).into_iter();
    all.extend(own.filter(|(name, value)| name != COMPATIBILITY || value != UNDEFINED));
    all
}

impl Front {
    fn stored_policies(&self) -> Stored<'_> {
        Stored(&*self.catalog.environment().meta, POLICIES)
    }

    /// The policies of this name; none if there is no such thing. Blocks.
    pub(crate) fn policies(&self, kind: Kind, name: &str) -> Result<Option<Policies>, Refused> {
        self.stored_policies().get(&kind.key_of(name))
    }

    /// Changes the policies of this name, made if there are none, also beside other changes. Blocks.
    pub(crate) fn change_policies(
        &self,
        kind: Kind,
        name: &str,
        change: impl Fn(&mut Policies),
    ) -> Result<(), Refused> {
        let key = kind.key_of(name);
        let bytes = self.stored_policies().change(&key, |policies: &mut Option<Policies>| {
            let counted = policies.as_ref().map_or(0, memory::bytes_of);
            let policies = policies.get_or_insert_default();
            let before = json_bytes(policies);
            change(policies);
            check_size(policies, before)?;
            self.check_room_for_policies(policies, counted)?;
            Ok(memory::bytes_of(policies))
        })?;
        self.count_policies(key, Some(bytes));
        Ok(())
    }

    /// Stores the first policies of this name; false if it has some. Blocks.
    pub(crate) fn create_policies(
        &self,
        kind: Kind,
        name: &str,
        first: &Policies,
    ) -> Result<bool, Refused> {
        check_size(first, 0)?;
        let is_new = self.stored_policies().change(&kind.key_of(name), |policies| {
            let is_new = policies.is_none();
            if is_new {
                self.check_room_for_policies(first, 0)?;
                *policies = Some(first.clone());
            }
            Ok(is_new)
        })?;
        if is_new {
            self.count_policies(kind.key_of(name), Some(memory::bytes_of(first)));
        }
        Ok(is_new)
    }

    /// Forgets policies. Blocks.
    pub(crate) fn forget_policies(&self, kind: Kind, name: &str) -> Result<(), Refused> {
        self.stored_policies().delete(kind.key_of(name))?;
        self.count_policies(kind.key_of(name), None);
        Ok(())
    }

    /// The names of all of a kind. Blocks.
    pub(crate) fn policy_owners(&self, kind: Kind) -> Result<Vec<String>, Refused> {
        let mut names = Vec::new();
        self.stored_policies().each(kind.key(), |key, _: IgnoredAny| {
            if let Some(Component::Text(name)) = key.components().pop() {
                names.push(name);
            }
            Ok(())
        })?;
        Ok(names)
    }

    /// All of a kind, by name. Blocks.
    pub(crate) fn all_policies(&self, kind: Kind) -> Result<BTreeMap<String, Policies>, Refused> {
        let mut all = BTreeMap::new();
        self.stored_policies().each(kind.key(), |key, policies| {
            if let Some(Component::Text(name)) = key.components().pop() {
                all.insert(name, policies);
            }
            Ok(())
        })?;
        Ok(all)
    }

    /// Logs the policies that have no effect until they are set again. Blocks.
    pub(crate) fn report_unconfirmed(&self) -> Result<(), Refused> {
        for kind in [Kind::Namespace, Kind::Topic] {
            for (of, policies) in self.all_policies(kind)? {
                for policy in unconfirmed(&policies) {
                    tracing::warn!(
                        of,
                        policy,
                        "an earlier release stored this policy; set it again to apply it"
                    );
                }
            }
        }
        Ok(())
    }

    /// The names of a topic's partitions that have policies of their own. Blocks.
    pub(crate) fn partitions_with_policies(
        &self,
        topic: &TopicName,
    ) -> Result<Vec<TopicName>, Refused> {
        let meta = &*self.catalog.environment().meta;
        let indexes = indexes_with_keys(meta, Kind::Topic.key(), &topic.to_string())?;
        Ok(indexes.into_iter().map(|index| topic.with_partition(index)).collect())
    }

    /// Refuses a topic whose namespace nobody has made.
    pub(crate) fn check_namespace(&self, name: &TopicName) -> Result<(), Refused> {
        let namespace = &name.namespace;
        if namespace == DEFAULT_NAMESPACE || self.policies(Kind::Namespace, namespace)?.is_some() {
            return Ok(());
        }
        let message = format!("there is no namespace {namespace}: create it first");
        Err(Refused::new(ServerError::TopicNotFound, message))
    }

    /// The policies that hold for a topic or partition. Blocks.
    pub(crate) fn applied(&self, name: &TopicName) -> Result<Policies, Refused> {
        let own = self.policies(Kind::Topic, &self.topic_of(name)?.to_string())?;
        Ok(merged(own, self.policies(Kind::Namespace, &name.namespace)?))
    }
}

/// A partition's leader keeps marks among its policies: numbers that only rise. These functions block.
impl Partition {
    pub(crate) fn mark(&self, name: &str) -> Result<Option<u64>, Refused> {
        let under = |owner: &TopicName| {
            let key = Kind::Topic.key_of(&owner.to_string());
            let policies: Option<Policies> = Stored(&*self.meta, POLICIES).get(&key)?;
            Ok::<_, Refused>(policies.and_then(|policies| policies.get(name)?.as_u64()))
        };
        // The first partition may have been a topic without partitions, until Kafka added some.
        let former = TopicName::of_stored(&self.topic).filter(|_| self.index == Some(0));
        Ok(under(&self.name)?.max(former.as_ref().map(under).transpose()?.flatten()))
    }

    pub(crate) fn raise_mark(&self, name: &str, to: u64) -> Result<(), Refused> {
        let key = Kind::Topic.key_of(&self.name.to_string());
        Stored(&*self.meta, POLICIES).change(&key, |policies: &mut Option<Policies>| {
            let mark = policies.get_or_insert_default().entry(name).or_insert(Value::Null);
            *mark = mark.as_u64().unwrap_or(0).max(to).into();
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn the_record_is_the_golden_one() {
        let golden: &[u8] = include_bytes!("../golden/policies-v1.bin");
        let policies: Policies =
            [("deduplication".to_owned(), Value::Bool(true))].into_iter().collect();
        assert_eq!(POLICIES.seal(&serde_json::to_vec(&policies).unwrap()), golden);
        let (_, payload) = POLICIES.open(&Bytes::from_static(golden)).unwrap();
        assert_eq!(serde_json::from_slice::<Policies>(&payload).unwrap(), policies);
    }
}
