//! Reads and changes the records of policies in metadata.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::IgnoredAny;
use serde_json::Value;
use thetis_catalog::indexes_with_keys;
use thetis_meta::{Component, Guard, Key, MetaStore, ScopedStore, Table, keyspace};
use thetis_types::account::Account;

use super::kind::Kind;
use super::memory::{Charges, bytes_of};
use super::values::{Policies, merged, unconfirmed};
use crate::blocking_table::BlockingTable;
use crate::bounds;
use crate::error::Refused;
use crate::names::{DEFAULT_NAMESPACE, TopicName};
use crate::topics::Topics;
use crate::wire::ServerError;

pub(super) const POLICIES: Table<Policies, Refused> = Table::json(&keyspace::PULSAR_POLICIES);

/// The same records for a reader of their keys: it checks the JSON without building it.
const UNPARSED_POLICIES: Table<IgnoredAny, Refused> = Table::new(
    &keyspace::PULSAR_POLICIES,
    |_| unreachable!("these are only read"),
    |json| serde_json::from_slice(&json).map_err(|error| error.to_string()),
);

/// Bytes of one record as JSON. It is parsed whenever a client connects to one of its topics.
const POLICIES_BYTES_MAX: usize = 256 << 10;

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

/// The policies of the cluster, and what they count as on this node.
pub(crate) struct PolicyStore {
    pub(crate) topics: Topics,
    charges: Charges,
}

impl PolicyStore {
    pub(crate) fn new(topics: Topics, account: Account) -> PolicyStore {
        PolicyStore { topics, charges: Charges::new(account) }
    }

    fn stored(&self) -> BlockingTable<'_, Policies> {
        BlockingTable(&*self.topics.catalog.environment().meta, POLICIES)
    }

    /// The policies of this name; none if there is no such thing. Blocks.
    pub(crate) fn get(&self, kind: Kind, name: &str) -> Result<Option<Policies>, Refused> {
        self.stored().get(&kind.key_of(name))
    }

    /// Changes the policies of this name, made if there are none, also beside other changes. Blocks.
    pub(crate) fn change(
        &self,
        kind: Kind,
        name: &str,
        change: impl Fn(&mut Policies),
    ) -> Result<(), Refused> {
        self.change_guarded(kind, name, None, change)
    }

    /// The same, but fails unless `guard` holds.
    pub(crate) fn change_guarded(
        &self,
        kind: Kind,
        name: &str,
        guard: Option<Guard>,
        change: impl Fn(&mut Policies),
    ) -> Result<(), Refused> {
        let meta =
            ScopedStore::new(self.topics.catalog.environment().meta.clone(), Key::root(), guard);
        let key = kind.key_of(name);
        let bytes = BlockingTable(&meta, POLICIES).change(&key, |policies| {
            let counted = policies.as_ref().map_or(0, bytes_of);
            let policies = policies.get_or_insert_default();
            let before = json_bytes(policies);
            change(policies);
            check_size(policies, before)?;
            self.charges.check_room(policies, counted)?;
            Ok(bytes_of(policies))
        })?;
        self.charges.count(key, Some(bytes));
        Ok(())
    }

    /// Stores the first policies of this name; false if it has some. Blocks.
    pub(crate) fn create(&self, kind: Kind, name: &str, first: &Policies) -> Result<bool, Refused> {
        check_size(first, 0)?;
        let is_new = self.stored().change(&kind.key_of(name), |policies| {
            let is_new = policies.is_none();
            if is_new {
                self.charges.check_room(first, 0)?;
                *policies = Some(first.clone());
            }
            Ok(is_new)
        })?;
        if is_new {
            self.charges.count(kind.key_of(name), Some(bytes_of(first)));
        }
        Ok(is_new)
    }

    /// Forgets policies. Blocks.
    pub(crate) fn forget(&self, kind: Kind, name: &str) -> Result<(), Refused> {
        self.stored().delete(kind.key_of(name))?;
        self.charges.count(kind.key_of(name), None);
        Ok(())
    }

    /// The names of all of a kind. Blocks.
    pub(crate) fn owners(&self, kind: Kind) -> Result<Vec<String>, Refused> {
        let mut names = Vec::new();
        let meta = &*self.topics.catalog.environment().meta;
        BlockingTable(meta, UNPARSED_POLICIES).each(kind.key(), |key, _| {
            names.extend(key.last_text());
            Ok(())
        })?;
        Ok(names)
    }

    /// All of a kind, by name. Blocks.
    pub(crate) fn all(&self, kind: Kind) -> Result<BTreeMap<String, Policies>, Refused> {
        let mut all = BTreeMap::new();
        self.stored().each(kind.key(), |key, policies| {
            if let Some(name) = key.last_text() {
                all.insert(name, policies);
            }
            Ok(())
        })?;
        Ok(all)
    }

    /// Logs the policies that have no effect until they are set again. Blocks.
    pub(crate) fn report_unconfirmed(&self) -> Result<(), Refused> {
        for kind in [Kind::Namespace, Kind::Topic] {
            for (of, policies) in self.all(kind)? {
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
        let meta = &*self.topics.catalog.environment().meta;
        let indexes = indexes_with_keys(meta, Kind::Topic.key(), &topic.to_string())?;
        Ok(indexes.into_iter().map(|index| topic.with_partition(index)).collect())
    }

    /// Refuses a topic whose namespace nobody has made.
    pub(crate) fn check_namespace(&self, name: &TopicName) -> Result<(), Refused> {
        let namespace = &name.namespace;
        if namespace == DEFAULT_NAMESPACE || self.get(Kind::Namespace, namespace)?.is_some() {
            return Ok(());
        }
        let message = format!("there is no namespace {namespace}: create it first");
        Err(Refused::new(ServerError::TopicNotFound, message))
    }

    /// The policies that hold for a topic or partition. Blocks.
    pub(crate) fn applied(&self, name: &TopicName) -> Result<Policies, Refused> {
        let own = self.get(Kind::Topic, &self.topics.topic_of(name)?.to_string())?;
        Ok(merged(own, self.get(Kind::Namespace, &name.namespace)?))
    }

    /// Counts the records that any node has changed, given by the keys of a watch; without keys, all. Blocks.
    pub(crate) fn recount(&self, keys: Option<&BTreeSet<Key>>) -> Result<(), Refused> {
        let Some(keys) = keys else {
            let mut gone = self.charges.keys();
            self.stored().each(POLICIES.key(), |key, policies: Policies| {
                gone.remove(key);
                self.charges.count(key.clone(), Some(bytes_of(&policies)));
                Ok(())
            })?;
            gone.into_iter().for_each(|key| self.charges.count(key, None));
            return Ok(());
        };
        for key in keys {
            if let [Component::Word(word), Component::Text(name)] = &key.components()[..]
                && let Some(kind) = Kind::ALL.into_iter().find(|kind| kind.word() == &word[..])
            {
                let bytes = self.get(kind, name)?.as_ref().map(bytes_of);
                self.charges.count(kind.key_of(name), bytes);
            }
        }
        Ok(())
    }
}

/// A mark among the policies of a topic or partition: a number that only rises. Blocks.
pub(crate) fn mark(
    meta: &dyn MetaStore,
    owner: &TopicName,
    name: &str,
) -> Result<Option<u64>, Refused> {
    let key = Kind::Topic.key_of(&owner.to_string());
    let policies: Option<Policies> = BlockingTable(meta, POLICIES).get(&key)?;
    Ok(policies.and_then(|policies| policies.get(name)?.as_u64()))
}

/// Raises a [`mark`]. Only the partition's leader does, through its fenced `meta`. Blocks.
pub(crate) fn raise_mark(
    meta: &dyn MetaStore,
    owner: &TopicName,
    name: &str,
    to: u64,
) -> Result<(), Refused> {
    let key = Kind::Topic.key_of(&owner.to_string());
    BlockingTable(meta, POLICIES).change(&key, |policies| {
        let mark = policies.get_or_insert_default().entry(name).or_insert(Value::Null);
        *mark = mark.as_u64().unwrap_or(0).max(to).into();
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn the_record_is_the_golden_one() {
        let golden: &[u8] = include_bytes!("../../golden/policies-v1.bin");
        let policies: Policies =
            [("deduplication".to_owned(), Value::Bool(true))].into_iter().collect();
        assert_eq!(POLICIES.encode(&policies), golden);
        let (_, payload) = POLICIES.envelope.open(&Bytes::from_static(golden)).unwrap();
        assert_eq!(serde_json::from_slice::<Policies>(&payload).unwrap(), policies);
    }
}
