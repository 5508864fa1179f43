//! The entrance to the crate, and the deletion of topics. Its other methods are by subject, in `open`, `create`, `grow` and the like.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

use thetis_object::ObjectStore;
use thetis_types::ShardId;

use crate::error::CHANGE_TRIES_MAX;
use crate::restored::findings::RestoreFindings;
use crate::undo::grace::DeleteMode;
use crate::{CatalogError, Components, Partition, Topic};

/// With a warning if its table may lack its last records.
type DeletedTopic = (Arc<Topic>, Option<String>);

/// Creates, configures, grows and deletes topics. It dereferences to its [`Components`], and they to the [`crate::Registry`].
pub struct Catalog {
    pub(crate) components: Components,
    /// Where a node that runs alone keeps copies of its topic records.
    pub(crate) objects: Option<Arc<dyn ObjectStore>>,
    pub(crate) restores: RestoreFindings,
}

impl Deref for Catalog {
    type Target = Components;

    #[inline]
    fn deref(&self) -> &Components {
        &self.components
    }
}

impl Catalog {
    /// The shards that need a leader, as far as this node has heard: those of partitions, and those that a deletion waits for.
    /// Blocks, and looks at every partition.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    pub fn named_shards(&self) -> Result<BTreeSet<ShardId>, CatalogError> {
        let places = &self.shards.places;
        let mut named = places.shards();
        for topic in self.list() {
            for stream in topic.partitions.iter().map(Partition::id) {
                if !named.contains(&stream.shard()) {
                    named.insert(places.shard_of(stream));
                }
            }
        }
        named.extend(self.closings.shards()?);
        named.extend(self.kept_streams().into_iter().map(|it| places.shard_of(it)));
        Ok(named)
    }

    /// Deletes a topic and what the protocols keep for it. Blocks, in a cluster until no node takes records for it.
    /// The name is free when this returns; the topic's bytes are reclaimed later.
    ///
    /// # Errors
    /// No such topic, or metadata failed: call again. After [`CatalogError::Unconfirmed`] it is deleted, and maintenance
    /// does the rest.
    pub fn delete(&self, name: &str) -> Result<Arc<Topic>, CatalogError> {
        self.delete_all(&[name]).pop().expect("one outcome for each name")
    }

    /// [`Catalog::delete`], unless the topic has changed since the caller has looked at it.
    ///
    /// # Errors
    /// As [`Catalog::delete`], and [`CatalogError::Contended`].
    pub fn delete_unchanged(&self, topic: &Topic) -> Result<Arc<Topic>, CatalogError> {
        self.deletions.delete_one(&topic.name, DeleteMode::Unchanged(topic.version))
    }

    /// Deletes many topics with few flushes and one wait, each with its own outcome, in order.
    pub fn delete_all(&self, names: &[&str]) -> Vec<Result<Arc<Topic>, CatalogError>> {
        self.delete_with_warnings(names).into_iter().map(|it| it.map(|(topic, _)| topic)).collect()
    }

    /// [`Catalog::delete_all`], with a warning for each topic whose table may lack its last records.
    pub fn delete_with_warnings(&self, names: &[&str]) -> Vec<Result<DeletedTopic, CatalogError>> {
        let id_of = |name: &str| self.get(name).map(|topic| topic.id);
        let ids: Vec<_> = names.iter().map(|name| id_of(name)).collect();
        let mut warnings = self.tables.flush(names);
        let mut outcomes = self.deletions.delete_at(names, DeleteMode::AsSet);
        for ((name, id), outcome) in names.iter().zip(ids).zip(&mut outcomes) {
            // Another node has changed the topic. If that has created a new one instead, the caller cannot have meant it.
            for _ in 1..CHANGE_TRIES_MAX {
                if !matches!(outcome, Err(CatalogError::Contended { .. })) || id_of(name) != id {
                    break;
                }
                *outcome = self.deletions.delete_one(name, DeleteMode::AsSet);
            }
        }
        let mut warned = |topic: Arc<Topic>| {
            let warning = warnings.remove(&topic.name);
            warning.iter().for_each(|it| tracing::warn!(topic = topic.name, "{it}"));
            (topic, warning)
        };
        outcomes.into_iter().map(|outcome| outcome.map(&mut warned)).collect()
    }
}
