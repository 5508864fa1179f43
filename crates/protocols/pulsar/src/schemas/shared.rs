//! Where a topic shares its schemas with the registry, this asks `thetis_schema_records` before the topic's versions are used.

use std::sync::Arc;

use thetis_catalog::Topic;
use thetis_records::convert::schemas::Versions;
use thetis_schema::topic::{Registered, Schema, SchemaError, Strategy};
use thetis_schema_records::{Resolver, Unavailable};
use thetis_types::StoredEntry;
use tokio::task::block_in_place;

use crate::error::Refused;
use crate::front::Front;
use crate::names::TopicName;
use crate::partition::Partition;
use crate::wire::ServerError;

impl From<Unavailable> for Refused {
    fn from(why: Unavailable) -> Refused {
        let message = format!("the topic's schemas cannot be read now: {why}");
        Refused::new(ServerError::ServiceNotReady, message)
    }
}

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
        partition: &Partition,
        entries: &[StoredEntry],
    ) -> Result<Vec<Versions>, Refused> {
        block_in_place(|| {
            if *partition.has_runs.lock() != Some(true) {
                let has_runs = self.resolver.settle_runs(&self.topic)?;
                *partition.has_runs.lock().get_or_insert(false) |= has_runs;
                if !has_runs {
                    return Ok(Vec::new());
                }
            }
            Ok(self.resolver.versions(&self.topic, entries)?)
        })
    }
}

impl Front {
    /// Puts the settings `thetis.schema.*` into effect for this protocol. Only the first call counts.
    pub fn set_resolver(&self, resolver: Arc<Resolver>) {
        resolver.set_policies(self.this.clone());
        self.resolver.get_or_init(|| resolver);
    }

    /// None if the partition's topic is not shared, and it is known that it never was.
    pub(crate) fn sharing(&self, partition: &Partition) -> Option<Sharing> {
        let (resolver, topic) = (self.resolver.get()?, self.catalog.get(&partition.topic)?);
        let is_needed = topic.config().shares_schemas || *partition.has_runs.lock() != Some(false);
        is_needed.then(|| Sharing { resolver: resolver.clone(), topic })
    }

    fn sharing_of(&self, topic: Arc<Topic>) -> Option<Sharing> {
        let resolver = self.resolver.get().filter(|_| topic.config().shares_schemas)?.clone();
        Some(Sharing { resolver, topic })
    }

    /// Does `work` if the topic shares its schemas.
    fn if_shared<T>(
        &self,
        name: &TopicName,
        work: impl FnOnce(&Resolver, &Topic) -> Result<T, SchemaError>,
    ) -> Result<Option<T>, SchemaError> {
        let sharing = self.resolve(name)?.and_then(|it| self.sharing_of(it.topic));
        sharing.map(|it| block_in_place(|| work(&it.resolver, &it.topic))).transpose()
    }

    /// Gives each side the schemas of the other. The first client with a schema says where keys go.
    pub(super) fn share(
        &self,
        name: &TopicName,
        client: Option<&Schema>,
    ) -> Result<(), SchemaError> {
        self.if_shared(name, |resolver, topic| Ok(resolver.share(topic, client)?)).map(drop)
    }

    /// The strategy by which `schema` is judged. Includes [`Front::share`].
    pub(super) fn strategy_for(
        &self,
        name: &TopicName,
        schema: &Schema,
    ) -> Result<Strategy, SchemaError> {
        let own = self.strategy_of(name)?;
        let left = self.if_shared(name, |it, topic| Ok(it.strategy_for(topic, schema, own)?))?;
        Ok(left.unwrap_or(own))
    }

    /// Refuses a schema that the topic's subjects would not take.
    pub(super) fn check_subjects(
        &self,
        name: &TopicName,
        schema: &Schema,
    ) -> Result<(), SchemaError> {
        self.if_shared(name, |resolver, topic| resolver.check_subjects(topic, schema)).map(drop)
    }

    /// A version that only converted messages name. Consumers may still have some when the topic is no longer shared.
    pub(super) fn unlisted(
        &self,
        name: &TopicName,
        version: Option<u64>,
    ) -> Result<Option<Registered>, Refused> {
        let (Some(resolver), Some(version), Some(named)) =
            (self.resolver.get(), version, self.resolve(name)?)
        else {
            return Ok(None);
        };
        Ok(block_in_place(|| resolver.unlisted(&named.topic, version))?)
    }
}
