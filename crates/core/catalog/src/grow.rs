//! Adding partitions to a topic. Owns the checks, and that each protocol hears of it.

use std::sync::Arc;

use thetis_stream::StreamSpec;

use crate::config::REPLICAS;
use crate::error::until_uncontended;
use crate::record::stream_spec;
use crate::shards::Placement;
use crate::streams::admit;
use crate::topics::PARTITION_BYTES;
use crate::{Catalog, CatalogError, PARTITIONS_MAX, REPLICAS_MAX, Topic};

impl Catalog {
    /// Raises the number of partitions to `total`, and lets each protocol prepare the new ones. Blocks until they have.
    ///
    /// # Errors
    /// No such topic, not more than it has, another topic has the name of a new one, a protocol objects, or metadata failed.
    pub fn add_partitions(&self, name: &str, total: u32) -> Result<Arc<Topic>, CatalogError> {
        let topic = self.check_partitions(name, total)?;
        if let Some(why) = self.hooks.all().iter().find_map(|it| it.objection_to_growth(&topic)) {
            return Err(CatalogError::NotGrown { name: name.into(), why });
        }
        self.shards.await_confirmation();
        let act = self.acts.lock();
        let (grown, have) = until_uncontended(|| self.grow(name, total))?;
        drop(act);
        for hooks in self.hooks.all() {
            if let Err(error) = hooks.grown(&grown, have..total) {
                tracing::warn!(topic = name, protocol = hooks.name(), %error, "new partitions were not prepared");
            }
        }
        Ok(grown)
    }

    /// Gives a copy the partitions that its source has got. What protocols keep for them comes from there, too.
    ///
    /// # Errors
    /// As [`Catalog::add_partitions`].
    pub fn grow_copy(&self, name: &str, total: u32) -> Result<Arc<Topic>, CatalogError> {
        self.shards.await_confirmation();
        let _act = self.acts.lock();
        Ok(until_uncontended(|| self.grow(name, total))?.0)
    }

    /// Returns the grown topic, and how many partitions it had.
    fn grow(&self, name: &str, total: u32) -> Result<(Arc<Topic>, u32), CatalogError> {
        let topic = self.check_growth(name, total)?;
        crate::restored::names::check_growth(&*self.environment().meta, name)?;
        let have = topic.partition_count();
        admit(&self.shards, topic.configs())?;
        let specs: Vec<StreamSpec> =
            (have..total).map(|index| stream_spec(topic.id, index, topic.configs())).collect();
        let added = self.shards.plan(&specs, Placement::Spread)?;
        let mut record = topic.record();
        // A reassignment of all partitions has changed the replication factor.
        let mut factors =
            topic.partitions.iter().map(|it| self.shards.places.get(it.id()).replicas.len());
        if let Some(factor) =
            factors.next().filter(|first| *first > 0 && factors.all(|it| it == *first))
        {
            record.configs.remove(REPLICAS);
            record
                .configs
                .extend((factor < REPLICAS_MAX).then(|| (REPLICAS.to_owned(), factor.to_string())));
        }
        record.partitions.extend(added.iter().map(|stream| stream.id().0));
        Ok((self.replace(&topic, record, added)?, have))
    }

    /// Whether [`Catalog::add_partitions`] would be done.
    ///
    /// # Errors
    /// What it would return.
    pub fn check_partitions(&self, name: &str, total: u32) -> Result<Arc<Topic>, CatalogError> {
        let topic = self.check_growth(name, total)?;
        topic.check_not_copy("given more partitions")?;
        Ok(topic)
    }

    fn check_growth(&self, name: &str, total: u32) -> Result<Arc<Topic>, CatalogError> {
        let topic = self.get(name).ok_or_else(|| CatalogError::NotFound { name: name.into() })?;
        topic.check_not_internal("given more partitions")?;
        if topic.segments().is_some() {
            return Err(CatalogError::Segmented { name: name.into() });
        }
        let have = topic.partition_count();
        if total <= have {
            return Err(CatalogError::PartitionsNotMore { name: name.into(), have, asked: total });
        }
        if total > PARTITIONS_MAX {
            return Err(CatalogError::PartitionCount { count: total, max: PARTITIONS_MAX });
        }
        let more = (total - have) as usize;
        self.check_total(name, more, more * PARTITION_BYTES)?;
        self.check_partition_names(name, &(have..total))?;
        Ok(topic)
    }
}
