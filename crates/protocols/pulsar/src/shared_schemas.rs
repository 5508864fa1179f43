//! Where a topic shares its schemas with the registry, this asks `thetis_schema_records` before the topic's versions are used.

use std::sync::{Arc, OnceLock};

use thetis_catalog::Topic;
use thetis_records::convert::schemas::Versions;
use thetis_schema::topic::{Registered, Schema, SchemaError};
use thetis_schema_records::{Resolver, Unavailable};
use thetis_types::StoredEntry;
use thetis_types::sync::Mutex;
use tokio::task::block_in_place;

use crate::error::Refused;
use crate::names::TopicName;
use crate::topics::Topics;

impl From<Unavailable> for Refused {
    fn from(why: Unavailable) -> Refused {
        Refused::not_ready(format!("the topic's schemas cannot be read now: {why}"))
    }
}

/// Whether the entries of other protocols in a partition are cut between schemas; none until the first of them is read.
pub(crate) type HasRuns = Mutex<Option<bool>>;

/// A topic, and who finds the schemas of its records.
pub(crate) struct Sharing {
    resolver: Arc<Resolver>,
    topic: Arc<Topic>,
}

impl Sharing {
    /// Those of the records in entries of other protocols; none if the topic was never shared. Blocks.
    ///
    /// Entries stay cut into runs when the topic is no longer shared. Otherwise messages would be lost:
    /// 1. A consumer gets the first part of a batch, and reconnects.
    /// 2. The batch is now whole, under the id of that part.
    /// 3. The consumer acknowledges the part.
    pub(crate) fn versions(
        &self,
        has_runs: &HasRuns,
        entries: &[StoredEntry],
    ) -> Result<Vec<Versions>, Refused> {
        block_in_place(|| {
            if *has_runs.lock() != Some(true) {
                let is_cut = self.resolver.settle_runs(&self.topic)?;
                *has_runs.lock().get_or_insert(false) |= is_cut;
                if !is_cut {
                    return Ok(Vec::new());
                }
            }
            Ok(self.resolver.versions(&self.topic, entries)?)
        })
    }
}

/// The link between the schemas of topics and the registry.
pub(crate) struct SharedSchemas {
    pub(crate) topics: Topics,
    /// Empty until the node has set it.
    pub(crate) resolver: OnceLock<Arc<Resolver>>,
}

impl SharedSchemas {
    /// None if the partition's topic is not shared, and it is known that it never was.
    pub(crate) fn sharing(&self, topic: &str, has_runs: &HasRuns) -> Option<Sharing> {
        let (resolver, topic) = (self.resolver.get()?, self.topics.catalog.get(topic)?);
        let is_needed = topic.config().shares_schemas || *has_runs.lock() != Some(false);
        is_needed.then(|| Sharing { resolver: resolver.clone(), topic })
    }

    /// Does `work` if the topic shares its schemas.
    pub(crate) fn if_shared<T>(
        &self,
        name: &TopicName,
        work: impl FnOnce(&Resolver, &Topic) -> Result<T, SchemaError>,
    ) -> Result<Option<T>, SchemaError> {
        let named = self.topics.resolve(name)?.filter(|it| it.topic.config().shares_schemas);
        let (Some(resolver), Some(named)) = (self.resolver.get(), named) else { return Ok(None) };
        block_in_place(|| work(resolver, &named.topic)).map(Some)
    }

    /// Gives each side the schemas of the other. The first client with a schema says where keys go.
    pub(crate) fn share(
        &self,
        name: &TopicName,
        client: Option<&Schema>,
    ) -> Result<(), SchemaError> {
        self.if_shared(name, |resolver, topic| Ok(resolver.share(topic, client)?)).map(drop)
    }

    /// Refuses a schema that the topic's subjects would not take.
    pub(crate) fn check_subjects(
        &self,
        name: &TopicName,
        schema: &Schema,
    ) -> Result<(), SchemaError> {
        self.if_shared(name, |resolver, topic| resolver.check_subjects(topic, schema)).map(drop)
    }

    /// A version that only converted messages name. Consumers may still have some when the topic is no longer shared.
    pub(crate) fn unlisted(
        &self,
        name: &TopicName,
        version: Option<u64>,
    ) -> Result<Option<Registered>, Refused> {
        let (Some(resolver), Some(version), Some(named)) =
            (self.resolver.get(), version, self.topics.resolve(name)?)
        else {
            return Ok(None);
        };
        Ok(block_in_place(|| resolver.unlisted(&named.topic, version))?)
    }
}
