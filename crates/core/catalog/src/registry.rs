//! The registry of topics: which exist, with which settings, and which of their partitions this node serves. All other
//! components of the catalog build on it, and it calls none of them.

mod follow;
mod kept;
mod names;
mod write;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use thetis_meta::{Feed, keyspace};
use thetis_stream::{Store, Stream, StreamError};
use thetis_types::StreamId;
use thetis_types::account::{Account, Purpose};
use thetis_types::sync::{Mutex, RwLock};

use crate::bucket::Bucket;
use crate::change::ChangeListener;
use crate::defaults::{Layers, Values};
use crate::loading::LoadProgress;
use crate::record::topic_key;
use crate::shards::Shards;
use crate::streams::admit;
use crate::topics::Topics;
use crate::{
    CatalogError, Change, Configs, Defaults, Environment, Level, Topic, TopicId, View, is_internal,
};

/// All topics of a node, or of its cluster.
pub struct Registry {
    pub(crate) shards: Shards,
    pub(crate) topics: RwLock<Topics>,
    /// What other nodes change about them.
    feed: Feed,
    pub(crate) loading: LoadProgress,
    /// Serialises the acts that change topics.
    pub(crate) acts: Mutex<()>,
    defaults: Layers,
    kept: kept::KeptTopics,
    /// Copies topic records to the object store, once all are loaded.
    pub(crate) bucket: OnceLock<Bucket>,
    listeners: RwLock<Vec<ChangeListener>>,
    /// Raised after the listeners were told of a [`Change`].
    pub changed: Arc<thetis_stream::Signal>,
    /// Topics whose streams could not take their profile.
    profiles_due: Mutex<BTreeSet<String>>,
    /// Partitions of all topics beyond which no more are made, if that is limited.
    partitions_total_max: OnceLock<usize>,
    /// Set by [`Registry::allow_partition_names`].
    allows_partition_names: OnceLock<()>,
}

impl Registry {
    /// Reads the cluster's defaults and the kept topics, but no topic yet.
    pub(crate) fn new(shards: Shards, defaults: Defaults) -> Result<Registry, CatalogError> {
        match admit(&shards, &Configs::parse(&BTreeMap::new(), &defaults)?) {
            Ok(()) | Err(CatalogError::AwaitsBookKeeper) => {}
            Err(error) => return Err(error),
        }
        let meta = &shards.environment.meta;
        let registry = Registry {
            defaults: Layers::new(defaults, meta.clone()),
            kept: kept::KeptTopics::new(meta.clone()),
            feed: Feed::new(meta.clone(), keyspace::TOPICS.key()),
            shards,
            topics: RwLock::default(),
            loading: LoadProgress::default(),
            acts: Mutex::default(),
            bucket: OnceLock::new(),
            listeners: RwLock::default(),
            changed: Arc::default(),
            profiles_due: Mutex::default(),
            partitions_total_max: OnceLock::new(),
            allows_partition_names: OnceLock::new(),
        };
        registry.refresh_defaults()?;
        registry.read_kept()?;
        Ok(registry)
    }

    /// The streams of a node that runs alone.
    ///
    /// # Panics
    /// In a cluster, where a node has a store for each shard that it serves: [`Registry::stores`].
    #[must_use]
    pub fn store(&self) -> &Arc<Store> {
        self.shards.only().expect("the node runs alone")
    }

    /// Whether there are, or may be, other nodes.
    #[must_use]
    #[inline]
    pub fn is_clustered(&self) -> bool {
        self.shards.only().is_none()
    }

    /// A stream that this node serves now.
    #[must_use]
    pub fn stream(&self, id: StreamId) -> Option<Stream> {
        let part = self.shards.places.part_of(id);
        self.shards.store(part.shard())?.get(part)
    }

    /// The stores that this node serves now.
    #[must_use]
    pub fn stores(&self) -> Vec<Arc<Store>> {
        self.shards.all()
    }

    /// Metadata, clock and the like, the same for all of them.
    #[must_use]
    pub fn environment(&self) -> &Environment {
        &self.shards.environment
    }

    /// The cluster as this node last saw it.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        self.shards.view()
    }

    /// The topic of this name, if it is known here: one that is not may exist all the same, see [`Registry::find`].
    #[must_use]
    pub fn get(&self, name: &str) -> Option<Arc<Topic>> {
        self.topics.read().by_name(name).cloned()
    }

    /// The topic of this name, also if it is not loaded yet or another node has created it a moment ago. Blocks if it
    /// is not known here.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    pub fn find(&self, name: &str) -> Result<Option<Arc<Topic>>, CatalogError> {
        match self.get(name) {
            None => self
                .shards
                .check_in_touch()
                .map_err(CatalogError::from)
                .and_then(|()| self.look(name)),
            known => Ok(known),
        }
    }

    /// The topic of this name as it is now, whatever other nodes have done. Blocks if there are any.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    pub fn look(&self, name: &str) -> Result<Option<Arc<Topic>>, CatalogError> {
        if !self.is_clustered() && self.loading.is_done() {
            return Ok(self.get(name));
        }
        // Without the lock if nothing has changed. Otherwise each request would hold it for a round trip to the other
        // nodes, and changes of topics would wait behind all of them.
        if self.is_clustered() {
            let stored = self.environment().meta.get(&topic_key(name))?;
            let known = self.get(name);
            if known.as_ref().map(|it| it.version) == stored.map(|it| it.version) {
                return Ok(known);
            }
        }
        let _act = self.acts.lock();
        self.reread(name)
    }

    /// The topic with this id. A deleted topic's id is never found again.
    #[must_use]
    pub fn get_by_id(&self, id: TopicId) -> Option<Arc<Topic>> {
        self.topics.read().by_id(id).cloned()
    }

    /// [`Registry::get_by_id`], also if the topic is not loaded yet. Blocks until it is.
    #[must_use]
    pub fn find_by_id(&self, id: TopicId) -> Option<Arc<Topic>> {
        self.loading.wait_for(|| self.get_by_id(id))
    }

    /// Rises whenever a topic that is known here comes, changes or goes.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.topics.read().changes
    }

    /// All topics, by name. Blocks until they are loaded.
    #[must_use]
    pub fn list(&self) -> Vec<Arc<Topic>> {
        self.loading.wait_for(|| None::<()>);
        self.topics.read().iter().cloned().collect()
    }

    /// How many topics there are. Blocks until they are loaded.
    #[must_use]
    pub fn topic_count(&self) -> usize {
        self.loading.wait_for(|| None::<()>);
        self.topics.read().iter().len()
    }

    /// Up to `count` topics, by name, from the name `first` on. Blocks until they are loaded.
    #[must_use]
    pub fn list_from(&self, first: &str, count: usize) -> Vec<Arc<Topic>> {
        self.loading.wait_for(|| None::<()>);
        self.topics.read().iter_from(first).take(count).cloned().collect()
    }

    /// Whether nodes of 0.2.0 may lead shards. They confirm nothing.
    pub(crate) fn may_have_released_leaders(&self) -> bool {
        self.view().level < Level::ONE_PORT
    }

    /// Has no partitions made beyond so many in all. Those that exist stay. The first call counts.
    pub fn limit_partitions(&self, total_max: usize) {
        self.partitions_total_max.get_or_init(|| total_max);
    }

    /// Counts all topics in `account`, and has none made or grown for which that has no room.
    pub fn charge_to(&self, account: &Account) {
        let charge = &mut self.topics.write().charge;
        *charge = account.count(Purpose::Topics, charge.bytes());
    }

    /// The partitions of all topics that are known here.
    #[must_use]
    pub fn partition_count(&self) -> usize {
        self.topics.read().partition_count
    }

    /// Whether there may be `more` partitions, which take `bytes`. The server's own topics are always made.
    pub(crate) fn check_total(
        &self,
        name: &str,
        more: usize,
        bytes: usize,
    ) -> Result<(), CatalogError> {
        if is_internal(name) {
            return Ok(());
        }
        match self.partitions_total_max.get() {
            Some(&max) if self.partition_count() + more > max => {
                Err(CatalogError::PartitionsTotal { name: name.into(), max })
            }
            _ => Ok(self.topics.read().charge.check_more(bytes)?),
        }
    }

    /// What topics take where they set nothing.
    #[must_use]
    pub fn defaults(&self) -> Defaults {
        self.defaults.current.read().1.clone()
    }

    /// The defaults of this node's settings alone.
    #[must_use]
    pub fn node_defaults(&self) -> &Defaults {
        &self.defaults.of_node
    }

    /// The defaults that are set for the cluster, by the names of the topics' settings.
    #[must_use]
    pub fn cluster_defaults(&self) -> Values {
        self.defaults.current.read().0.clone()
    }

    /// Has `listener` told of each change from now on, right after it, on the thread that makes the change: it must
    /// neither wait nor call the catalog.
    pub fn listen(&self, listener: impl Fn(&Change) + Send + Sync + 'static) {
        self.listeners.write().push(Box::new(listener));
    }

    pub(crate) fn notify(&self, change: &Change) {
        self.listeners.read().iter().for_each(|listener| listener(change));
        self.changed.raise();
    }

    /// The names of the topics that have come, changed or gone since [`Registry::changes`] returned `changes`. `None` if
    /// they are too many to be remembered: look at all topics.
    #[must_use]
    pub fn changed_since(&self, changes: u64) -> Option<BTreeSet<String>> {
        self.topics.read().changed_since(changes)
    }

    /// [`Stream::stamp_ms`] for a record whose partition is not chosen yet, or is on another node.
    #[must_use]
    pub fn stamp_ms(&self) -> i64 {
        let latest = self.stores().iter().map(|store| store.stamp_ms()).max();
        latest.unwrap_or_else(|| self.environment().clock.wall_ms())
    }

    /// Whether `stream` is the handle by which this node serves it now, as far as it knows. Does not block.
    #[must_use]
    pub fn serves(&self, stream: &Stream) -> bool {
        self.stream(stream.id()).is_some_and(|served| served.is_same(stream))
    }

    /// The stream with the compacted view of a partition, if it has one. Blocks.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn compacted_view(&self, stream: &Stream) -> Result<Option<Stream>, StreamError> {
        self.shards
            .store(stream.part().shard())
            .map_or(Ok(None), |store| store.view_of(stream.part()))
    }
}
