//! The catalog of a node in a cluster: it follows what other nodes change, and what this one serves. Owns no
//! decision about either; who calls these when is the cluster's affair.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use thetis_meta::{Component, Key, PAGE_ITEMS_MAX, Versioned};
use thetis_stream::Store;
use thetis_types::{ShardId, StreamId, planted};

use crate::partition::Partition;
use crate::record::topic_key;
use crate::shards::{Environment, Shards};
use crate::topic::Topic;
use crate::view::View;
use crate::{Catalog, CatalogError, Defaults, restored, set_profile, unless_left};

/// How long a deletion waits for the other nodes to hear of it at level 0, where nodes of 0.2.0 may lead. Those
/// confirm nothing. From [`Level::ONE_PORT`](crate::Level::ONE_PORT) on it waits for confirmations instead.
pub const FOLLOWED_WITHIN: Duration = Duration::from_secs(1);

/// What protocol servers may have to follow in memory.
#[derive(Clone, Debug)]
pub enum Change {
    /// Other streams are served here than before.
    Moved,
    /// Other nodes serve some streams than before, or are about to.
    Planned,
    /// These partitions have another place, or their topic is deleted and can be restored.
    /// One that stays on this node may have another handle.
    PartitionsMoved(Vec<StreamId>),
    /// This topic was deleted for good, through any node or protocol.
    Deleted(Arc<Topic>),
}

/// Is told of changes. It must not wait for anything.
pub(crate) type Listener = Box<dyn Fn(&Change) + Send + Sync>;

impl Catalog {
    /// Has `listener` told of each change from now on, right after it, on the thread that makes the change: it must
    /// neither wait nor call the catalog.
    pub fn listen(&self, listener: impl Fn(&Change) + Send + Sync + 'static) {
        self.listeners.write().push(Box::new(listener));
    }

    pub(crate) fn tell_of(&self, change: &Change) {
        self.listeners.read().iter().for_each(|listener| listener(change));
    }

    /// The names of the topics that have come, changed or gone since [`Catalog::changes`] returned `changes`. `None` if
    /// they are too many to be remembered: look at all topics.
    #[must_use]
    pub fn changed_since(&self, changes: u64) -> Option<BTreeSet<String>> {
        self.topics.read().changed_since(changes)
    }

    /// The catalog of a node that serves no stream yet.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    pub fn open_clustered(
        environment: Environment,
        defaults: Defaults,
    ) -> Result<Catalog, CatalogError> {
        let catalog = Catalog::new(Shards::none(environment, View::default()), defaults)?;
        catalog.load_topics()?;
        catalog.loading.end(true);
        catalog.refresh_places()?;
        Ok(catalog)
    }

    /// The cluster is now like this.
    pub fn set_view(&self, view: View) {
        let is_same = self.shards.view().shards == view.shards;
        self.shards.set_view(view);
        if !is_same {
            self.tell_of(&Change::Planned);
        }
    }

    /// Serves the streams of `store` from now on.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood; the streams are not served.
    pub fn serve(&self, store: Arc<Store>) -> Result<(), CatalogError> {
        let shard = store.limits().shard;
        let _act = self.acts.lock();
        // An earlier leader may have moved streams away. Places come first: one goes only after its topic.
        if !planted("move: a new leader does not reread places") {
            self.read_places()?;
        }
        // What others have created since counts: its streams are in the store.
        if !planted("move: a new leader does not reread topics") {
            self.follow()?;
        }
        self.share_calls(&store);
        self.shards.add(shard, store.clone());
        let served = self
            .place_anew(shard)
            .and_then(|()| restored::examine(self, &store))
            .and_then(|()| self.join(&store));
        if served.is_err() {
            self.shards.remove(shard);
            self.place_anew(shard)?;
        } else {
            self.find_parts(&store);
        }
        self.tell_of(&Change::Moved);
        if let Err(error) = self.apply_places() {
            tracing::warn!(%shard, %error, "partitions that have moved here are not served yet");
        }
        served
    }

    /// Serves the streams of a shard no more.
    pub fn leave(&self, shard: ShardId) -> Option<Arc<Store>> {
        let _act = self.acts.lock();
        let store = self.shards.remove(shard)?;
        self.forget_parts(shard);
        if let Err(error) = self.place_anew(shard) {
            // It reads no metadata for streams that are elsewhere.
            tracing::error!(%error, %shard, "topics still refer to streams that have moved to another shard");
        }
        self.tell_of(&Change::Moved);
        Some(store)
    }

    /// Takes over what other nodes have changed about topics; returns whether that was anything.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood; call again.
    pub fn refresh(&self) -> Result<bool, CatalogError> {
        let _act = self.acts.lock();
        self.follow()
    }

    /// Takes over the changes of topics that this node has heard of, and reads only those topics.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood; call again.
    pub fn refresh_heard(&self) -> Result<(), CatalogError> {
        // Once for all: for each topic it would wait behind all creations and deletions, and fall ever further behind.
        let _act = self.acts.lock();
        self.feed.read(|| self.topic_keys(), |key, stored| self.follow_key(key, stored).map(drop))
    }

    /// Blocks until [`Catalog::refresh_heard`] may have something to do, or `at_most` has passed.
    pub fn wait_for_topics(&self, at_most: Duration) {
        self.feed.wait(at_most);
    }

    /// Takes over what other nodes have changed about the topics of these names. Blocks.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood; call again.
    pub fn refresh_topics(&self, names: &[&str]) -> Result<(), CatalogError> {
        if !self.is_clustered() {
            return Ok(());
        }
        for names in names.chunks(PAGE_ITEMS_MAX) {
            let keys: Vec<Key> = names.iter().map(|name| topic_key(name)).collect();
            let _act = self.acts.lock();
            for (name, stored) in names.iter().zip(self.environment().meta.get_all(&keys)?) {
                self.follow_topic(name, stored)?;
            }
        }
        Ok(())
    }

    /// [`Catalog::look`], which leaves the topic in memory alone if it has not changed.
    pub(crate) fn refresh_topic(&self, name: &str) -> Result<Option<Arc<Topic>>, CatalogError> {
        if !self.is_clustered() {
            return Ok(self.get(name));
        }
        let _act = self.acts.lock();
        self.follow_topic(name, self.environment().meta.get(&topic_key(name))?)?;
        Ok(self.get(name))
    }

    /// Takes over the record that was just read under `name`; returns whether it is news.
    pub(crate) fn follow_topic(
        &self,
        name: &str,
        stored: Option<Versioned>,
    ) -> Result<bool, CatalogError> {
        if self.get(name).map(|it| it.version) == stored.as_ref().map(|it| it.version) {
            return Ok(false);
        }
        self.adopt(name, stored).map(|_| true)
    }

    fn follow_key(&self, key: &Key, stored: Option<Versioned>) -> Result<bool, CatalogError> {
        match key.components().pop() {
            Some(Component::Text(name)) => self.follow_topic(&name, stored),
            _ => Ok(false),
        }
    }

    fn topic_keys(&self) -> Vec<Key> {
        self.list().iter().map(|topic| topic_key(&topic.name)).collect()
    }

    pub(crate) fn follow(&self) -> Result<bool, CatalogError> {
        let mut has_changed = false;
        let apply = |key: &Key, stored| self.follow_key(key, stored).map(|it| has_changed |= it);
        self.feed.catch_up(|| self.topic_keys(), apply)?;
        Ok(has_changed)
    }

    /// Another node has deleted the topic of this name.
    pub(crate) fn gone(&self, name: &str) -> Result<(), CatalogError> {
        if let Some(topic) = self.get(name) {
            self.read_kept_of(&[(name, topic.id)])?;
            self.topics.write().remove(name);
            self.deleted(topic);
        }
        Ok(())
    }

    /// Closes the streams of a deleted topic, and tells the listeners. The caller has read since the deletion whether it is kept.
    pub(crate) fn deleted(&self, topic: Arc<Topic>) {
        restored::names::note(self, &topic.name, None);
        let streams: Vec<StreamId> = topic.partitions.iter().map(Partition::id).collect();
        if self.kept_topic(&topic.name, topic.id).is_some() {
            self.shards.revoke(&streams);
            return self.tell_of(&Change::PartitionsMoved(streams));
        }
        self.shards.abandon(&streams);
        self.tell_of(&Change::Deleted(topic));
    }

    /// Another node has made or changed `topic`: its streams here become as it wants them.
    pub(crate) fn replaced(&self, topic: &Topic) -> Result<(), CatalogError> {
        if let Some(before) = self.get(&topic.name).filter(|before| before.id != topic.id) {
            self.read_kept_of(&[(&before.name, before.id)])?;
            self.deleted(before);
        }
        restored::names::note(self, &topic.name, Some(topic.id));
        let wanted = topic.configs().durability();
        let level = wanted.unwrap_or(self.shards.environment.durability);
        for stream in topic.here().filter(|stream| stream.durability() != level) {
            unless_left(stream, stream.set_durability(wanted))?;
        }
        Ok(set_profile(topic, topic.configs().profile())?)
    }

    /// Looks again where the partitions of `shard` are.
    fn place_anew(&self, shard: ShardId) -> Result<(), CatalogError> {
        for topic in self.list() {
            let is_its = |partition: &Partition| {
                self.shards.places.shard_of(partition.id()) == shard
                    || partition.here().is_some_and(|stream| stream.part().shard() == shard)
                    || planted("move: the first part is served")
            };
            if topic.partitions.iter().any(is_its) {
                let topic =
                    Topic::new(topic.record(), topic.version, &self.shards, &self.defaults())?;
                self.topics.write().insert(Arc::new(topic));
            }
        }
        Ok(())
    }
}
