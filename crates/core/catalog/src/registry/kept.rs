//! This node's copy of the records that keep deleted topics. Closes a topic's streams when its record goes.

use std::collections::BTreeMap;
use std::sync::Arc;

use thetis_meta::{Feed, Key, MetaStore, PAGE_ITEMS_MAX, Versioned};
use thetis_types::sync::RwLock;
use thetis_types::{ColdSort, StreamId};

use crate::undo::kept_topic::{KEPT, key};
use crate::{CatalogError, Change, KeptTopic, Partition, Registry, Topic, TopicId};

pub(crate) struct KeptTopics {
    /// Also those of topics that are restored. Changed under the lock of acts.
    all: RwLock<BTreeMap<Key, Arc<KeptTopic>>>,
    feed: Feed,
}

impl KeptTopics {
    pub(crate) fn new(meta: Arc<dyn MetaStore>) -> KeptTopics {
        KeptTopics { all: RwLock::default(), feed: Feed::new(meta, KEPT.key()) }
    }

    fn keys(&self) -> Vec<Key> {
        self.all.read().keys().cloned().collect()
    }
}

impl Registry {
    /// The deleted topics that are kept, as far as this node has heard, in the order of their deletion.
    #[must_use]
    pub fn kept_topics(&self) -> Vec<Arc<KeptTopic>> {
        let mut all = Vec::from_iter(self.kept.all.read().values().cloned());
        all.retain(|it| self.get_by_id(it.topic.id).is_none());
        all.cold_sort_by_key(|it| it.deleted_ms);
        all
    }

    /// The topics of this name that are kept, or were and are restored.
    #[must_use]
    pub fn kept_as(&self, name: &str) -> Vec<Arc<KeptTopic>> {
        let (all, prefix) = (self.kept.all.read(), KEPT.key().text(name));
        all.range(&prefix..)
            .take_while(|it| it.0.is_under(&prefix))
            .map(|it| it.1.clone())
            .collect()
    }

    /// One of those.
    #[must_use]
    pub fn kept_topic(&self, name: &str, id: TopicId) -> Option<Arc<KeptTopic>> {
        self.kept.all.read().get(&key(name, id)).cloned()
    }

    pub(crate) fn kept_streams(&self) -> Vec<StreamId> {
        self.kept_topics().iter().flat_map(|it| it.topic.stream_ids()).collect()
    }

    /// Whether a stream is that of a topic which is kept, or was and is restored.
    #[must_use]
    pub fn is_kept(&self, stream: u64) -> bool {
        self.kept.all.read().values().any(|it| it.topic.partitions.contains(&stream))
    }

    /// A partition of a kept topic, for the server's own work. Blocks.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn kept_partition(&self, stream: u64) -> Result<Option<Partition>, CatalogError> {
        Ok(self.shards.find(StreamId(stream))?)
    }

    /// Takes over which topics are kept now. Blocks.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn refresh_kept(&self) -> Result<(), CatalogError> {
        let _act = self.acts.lock();
        self.read_kept()
    }

    /// The same as far as this node has heard.
    pub(crate) fn follow_kept(&self) -> Result<(), CatalogError> {
        let Some(_act) = self.acts.try_lock() else { return Ok(()) };
        self.kept.feed.read(|| self.kept.keys(), |key, stored| self.learn_kept(key, stored))
    }

    /// The caller holds the lock of acts, as for the next two.
    pub(crate) fn read_kept(&self) -> Result<(), CatalogError> {
        self.kept.feed.catch_up(|| self.kept.keys(), |key, stored| self.learn_kept(key, stored))
    }

    pub(crate) fn read_kept_of(&self, topics: &[(&str, TopicId)]) -> Result<(), CatalogError> {
        for topics in topics.chunks(PAGE_ITEMS_MAX) {
            let keys = Vec::from_iter(topics.iter().map(|(name, id)| key(name, *id)));
            for (key, stored) in keys.iter().zip(self.environment().meta.get_all(&keys)?) {
                self.learn_kept(key, stored)?;
            }
        }
        Ok(())
    }

    fn learn_kept(&self, key: &Key, stored: Option<Versioned>) -> Result<(), CatalogError> {
        if let Some(stored) = stored {
            let kept = KeptTopic { version: stored.version, ..KEPT.decode(&stored.value)? };
            self.kept.all.write().insert(key.clone(), Arc::new(kept));
            return Ok(());
        }
        let Some(purged) = self.kept.all.write().remove(key) else { return Ok(()) };
        // If this node has not heard of the deletion yet, it closes the streams then.
        if self.get_by_id(purged.topic.id).is_none() {
            let topic =
                Topic::new(purged.topic.clone(), purged.version, &self.shards, &self.defaults());
            if let Err(error) = self.delete_views(&purged.topic.partitions) {
                tracing::debug!(%error, "views are left for compaction to delete");
            }
            self.shards.abandon(&Vec::from_iter(purged.topic.stream_ids()));
            // Compaction then looks for views that have lost their partition.
            self.topics.write().note_change(&purged.topic.name);
            topic.into_iter().for_each(|it| self.notify(&Change::Deleted(Arc::new(it))));
        }
        Ok(())
    }

    /// Deletes the compacted views of purged partitions at once, because their space may be needed.
    pub(super) fn delete_views(&self, partitions: &[u64]) -> Result<(), CatalogError> {
        let parts =
            Vec::from_iter(partitions.iter().map(|it| self.shards.places.part_of(StreamId(*it))));
        for store in
            self.stores().iter().filter(|store| parts.iter().any(|it| store.get(*it).is_some()))
        {
            for part in store.viewed()?.into_iter().filter(|it| parts.contains(it)) {
                store.delete_view(part)?;
            }
        }
        Ok(())
    }
}
