//! Applies what metadata says about topics to the registry and to the streams on this node. The caller decides when.

use std::sync::Arc;
use std::time::Duration;

use thetis_meta::{Component, Key, KeyRange, PAGE_ITEMS_MAX, Versioned, keyspace};
use thetis_types::clock::EverySecond;
use thetis_types::{ShardId, StreamId, jobs, planted};

use crate::record::topic_key;
use crate::streams::{set_profile, unless_left};
use crate::topic::topic_at;
use crate::{CatalogError, Change, Partition, Registry, Topic, View, defaults};

impl Registry {
    /// Takes over what metadata holds under `name`.
    ///
    /// A node that runs alone is the only writer, so if a write loses there, an earlier one of its own has won:
    ///
    /// 1. A change is written and its response lost.
    /// 2. Reading back whether it happened fails, too, so its caller is told that this is unknown.
    /// 3. What is in memory stays as it was, and every later write would lose against the change.
    pub(crate) fn reread(&self, name: &str) -> Result<Option<Arc<Topic>>, CatalogError> {
        self.adopt(name, self.shards.environment.meta.get(&topic_key(name))?)
    }

    /// Takes over the record that was just read under `name`.
    fn adopt(
        &self,
        name: &str,
        stored: Option<Versioned>,
    ) -> Result<Option<Arc<Topic>>, CatalogError> {
        let key = topic_key(name);
        let found = stored.map(|stored| topic_at(&key, &stored, &self.shards, &self.defaults()));
        let found = found.transpose()?.map(Arc::new);
        match &found {
            // The streams here become as another node wants them.
            Some(found) if self.is_clustered() => self.replaced(found)?,
            Some(found) => self.keep_profile(found),
            None if self.is_clustered() => self.gone(name)?,
            None => self.topics.write().remove(name),
        }
        if let Some(found) = &found {
            self.topics.write().insert(found.clone());
        }
        Ok(found)
    }

    /// The streams of `topic` take its profile. They have another where a crash came between the two, and where the server has
    /// another default now. One that cannot follow is served as it is.
    pub(crate) fn keep_profile(&self, topic: &Topic) {
        if let Err(error) = set_profile(topic, topic.configs().profile()) {
            jobs::failed(format_args!("the profile of topic {:?}", topic.name), error);
            self.profiles_due.lock().insert(topic.name.clone());
        }
    }

    pub(crate) fn retry_profiles(&self) {
        let due = std::mem::take(&mut *self.profiles_due.lock());
        for name in due {
            let _act = self.acts.lock();
            self.get(&name).inspect(|topic| self.keep_profile(topic));
        }
    }

    /// Takes over the cluster's defaults as they are now. Blocks.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn refresh_defaults(&self) -> Result<(), CatalogError> {
        let read = || {
            defaults::DEFAULTS
                .get(&*self.environment().meta, &defaults::key())
                .map(Option::unwrap_or_default)
        };
        if read()? == self.cluster_defaults() && self.defaults.follows(&self.shards.view()) {
            return Ok(());
        }
        let _act = self.acts.lock();
        let (values, retention) = (read()?, self.shards.view().retention.clone());
        let defaults = self.node_defaults().keeping(&retention)?.with(&values)?;
        let known = Vec::from_iter(self.topics.read().iter().cloned());
        for topic in known.iter().filter(|it| *it.configs().defaults() != defaults) {
            let topic = Topic::new(topic.record(), topic.version, &self.shards, &defaults)?;
            self.topics.write().insert(Arc::new(topic));
        }
        *self.defaults.current.write() = (values, defaults);
        *self.defaults.retention.write() = retention;
        Ok(())
    }

    /// The same if this node has heard of a change, for the case that it has missed the announcement.
    pub(crate) fn follow_defaults(&self) -> Result<(), CatalogError> {
        if !self.defaults.follows(&self.shards.view()) {
            self.refresh_defaults()?;
        }
        self.defaults.feed.read(Vec::new, |_, _| self.refresh_defaults())
    }

    /// The cluster is now like this.
    pub fn set_view(&self, view: View) {
        let is_same = self.shards.view().shards == view.shards;
        self.shards.set_view(view);
        if !is_same {
            self.notify(&Change::Planned);
        }
    }

    /// Takes over what other nodes have changed about topics; returns whether that was anything.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood; call again.
    pub fn refresh(&self) -> Result<bool, CatalogError> {
        let _act = self.acts.lock();
        self.follow()
    }

    /// [`Registry::refresh_topics`] for all topics.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood; call again.
    pub fn refresh_all(&self) -> Result<(), CatalogError> {
        if self.is_clustered() { self.refresh().map(drop) } else { Ok(()) }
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

    /// Blocks until [`Registry::refresh_heard`] may have something to do, or `at_most` has passed.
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

    /// [`Registry::look`], which leaves the topic in memory alone if it has not changed.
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
        self.note_name(&topic.name, None);
        let streams: Vec<StreamId> = topic.partitions.iter().map(Partition::id).collect();
        if self.kept_topic(&topic.name, topic.id).is_some() {
            self.shards.revoke(&streams);
            return self.notify(&Change::PartitionsMoved(streams));
        }
        self.shards.abandon(&streams);
        self.notify(&Change::Deleted(topic));
    }

    /// Another node has made or changed `topic`: its streams here become as it wants them.
    pub(crate) fn replaced(&self, topic: &Topic) -> Result<(), CatalogError> {
        if let Some(before) = self.get(&topic.name).filter(|before| before.id != topic.id) {
            self.read_kept_of(&[(&before.name, before.id)])?;
            self.deleted(before);
        }
        self.note_name(&topic.name, Some(topic.id));
        let wanted = topic.configs().durability();
        let level = wanted.unwrap_or(self.shards.environment.durability);
        for stream in topic.here().filter(|stream| stream.durability() != level) {
            unless_left(stream, stream.set_durability(wanted))?;
        }
        Ok(set_profile(topic, topic.configs().profile())?)
    }

    /// Looks again where the partitions of `shard` are.
    pub(crate) fn place_anew(&self, shard: ShardId) -> Result<(), CatalogError> {
        for topic in self.list() {
            let is_its = |partition: &Partition| {
                self.shards.places.shard_of(partition.id()) == shard
                    || partition.here().is_some_and(|stream| stream.part().shard() == shard)
                    || planted("move: the first part is served")
            };
            if topic.partitions.iter().any(is_its) {
                self.install(topic.record(), topic.version)?;
            }
        }
        Ok(())
    }

    pub(crate) fn load_topics(&self) -> Result<(), CatalogError> {
        let environment = &self.shards.environment;
        let mut telling = EverySecond::of(&*environment.clock);
        let mut count = 0;
        let mut range = Some(KeyRange::under(keyspace::TOPICS.key()));
        while let Some(part) = range {
            if telling.is_due() {
                tracing::info!(topics = count, "loading the topics");
            }
            // For one page at a time: nobody changes these topics meanwhile, and a client that wants to waits little.
            let act = self.acts.lock();
            let page = environment.meta.range(&part, PAGE_ITEMS_MAX)?;
            count += page.items.len();
            let mut loaded = Vec::with_capacity(page.items.len());
            for item in page.items {
                let topic = topic_at(&item.key, &item.stored, &self.shards, &self.defaults())?;
                loaded.push(Arc::new(topic));
            }
            let mut topics = self.topics.write();
            loaded.into_iter().for_each(|topic| topics.insert(topic));
            drop(topics);
            drop(act);
            self.loading.changed.notify_all();
            range = page.next;
        }
        Ok(())
    }
}
