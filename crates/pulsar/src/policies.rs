//! What administrators have said about clusters, tenants, namespaces and topics: a JSON object for each, in metadata
//! (docs/formats/pulsar-policies.md). Which of it has an effect, docs/protocols/pulsar.md says.

use serde_json::{Map, Value};
use thetis_meta::record::RecordKind;
use thetis_meta::{Component, Condition, Key, KeyRange, PAGE_ITEMS_MAX, Write};

use crate::error::Refused;
use crate::front::Front;
use crate::names::{DEFAULT_NAMESPACE, TopicName};
use crate::wire::ServerError;

/// The envelope of such an object.
const POLICIES: RecordKind = RecordKind { kind: 0x0a02, schema: 1 };

/// Whose policies they are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Cluster,
    Tenant,
    Namespace,
    Topic,
}

impl Kind {
    fn key(self) -> Key {
        let policies = Key::of("pulsar").word("policies");
        match self {
            Kind::Cluster => policies.word("cluster"),
            Kind::Tenant => policies.word("tenant"),
            Kind::Namespace => policies.word("namespace"),
            Kind::Topic => policies.word("topic"),
        }
    }
}

pub(crate) type Policies = Map<String, Value>;

impl Front {
    /// The policies of this name; none if there is no such thing. Blocks.
    pub(crate) fn policies(&self, kind: Kind, name: &str) -> Result<Option<Policies>, Refused> {
        Ok(self.policies_at(&kind.key().text(name))?.0)
    }

    fn policies_at(&self, key: &Key) -> Result<(Option<Policies>, Condition), Refused> {
        let Some(stored) = self.catalog.environment().meta.get(key)? else {
            return Ok((None, Condition::Absent));
        };
        let broken = |why: String| Refused::new(ServerError::MetadataError, why);
        let (_, payload) = POLICIES.open(&stored.value).map_err(|it| broken(it.to_string()))?;
        let policies = serde_json::from_slice(&payload).map_err(|it| broken(it.to_string()))?;
        Ok((Some(policies), Condition::Version(stored.version)))
    }

    /// Changes the policies of this name, made if there are none, also beside other changes. Blocks.
    pub(crate) fn change_policies(
        &self,
        kind: Kind,
        name: &str,
        change: impl Fn(&mut Policies),
    ) -> Result<(), Refused> {
        let key = kind.key().text(name);
        loop {
            let (known, condition) = self.policies_at(&key)?;
            let mut policies = known.unwrap_or_default();
            change(&mut policies);
            let json = serde_json::to_vec(&policies).expect("JSON can always be written");
            let put = Write::put(key.clone(), POLICIES.seal(&json)).only_if(condition);
            if self.catalog.environment().meta.write(put)?.done().is_some() {
                return Ok(());
            }
        }
    }

    /// Forgets policies. Blocks.
    pub(crate) fn forget_policies(&self, kind: Kind, name: &str) -> Result<(), Refused> {
        let _ = self.catalog.environment().meta.write(Write::delete(kind.key().text(name)))?;
        Ok(())
    }

    /// The names of all of a kind. Blocks.
    pub(crate) fn policy_names(&self, kind: Kind) -> Result<Vec<String>, Refused> {
        let mut names = Vec::new();
        let mut range = Some(KeyRange::under(kind.key()));
        while let Some(part) = range {
            let page = self.catalog.environment().meta.range(&part, PAGE_ITEMS_MAX)?;
            names.extend(page.items.into_iter().filter_map(
                |item| match item.key.components().pop() {
                    Some(Component::Text(name)) => Some(name),
                    _ => None,
                },
            ));
            range = page.next;
        }
        Ok(names)
    }

    /// Refuses a topic whose namespace nobody has made.
    pub(crate) fn check_namespace(&self, name: &TopicName) -> Result<(), Refused> {
        let namespace = &name.namespace;
        if namespace == DEFAULT_NAMESPACE || self.namespaces.read().contains(namespace) {
            return Ok(());
        }
        match tokio::task::block_in_place(|| self.policies(Kind::Namespace, namespace))? {
            Some(_) => {
                self.namespaces.write().insert(namespace.clone());
                Ok(())
            }
            None => {
                let message = format!("there is no namespace {namespace}: create it first");
                Err(Refused::new(ServerError::TopicNotFound, message))
            }
        }
    }

    /// What a topic's policies or those of its namespace say; the topic's go first.
    pub(crate) fn policy(
        &self,
        name: &TopicName,
        of_topic: &str,
        of_namespace: &str,
    ) -> Result<Option<Value>, Refused> {
        let whole = name.partition().map_or_else(|| name.clone(), |(topic, _)| topic);
        let own = self.policies(Kind::Topic, &whole.to_string())?;
        if let Some(value) = own.and_then(|mut policies| policies.remove(of_topic)) {
            return Ok(Some(value));
        }
        let shared = self.policies(Kind::Namespace, &name.namespace)?;
        Ok(shared.and_then(|mut policies| policies.remove(of_namespace)))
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
