//! Deleted topics that can be restored (docs/design/undo.md). Owns the record that keeps one, and this node's copy of those records.
//!
//! The record is written before its topic is deleted, and only a purge removes it, not a restore. So a node that finds a topic
//! deleted, and then finds no such record, knows that its streams are gone for good.

mod purge;
mod records;
mod restore;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};
use thetis_meta::record::RecordKind;
use thetis_meta::{
    Condition, Feed, Guard, Key, MetaError, MetaStore, PAGE_ITEMS_MAX, Version, Versioned, Write,
    write_all,
};
use thetis_types::sync::RwLock;
use thetis_types::{ColdSort, StreamId};

pub(crate) use self::purge::SpaceWatch;
pub use self::records::HiddenRecords;
pub use self::restore::Restoring;
use crate::delete::Deleting;
use crate::deletion::{Unfinished, deletions_key};
use crate::record::{open_json, seal_json};
use crate::{Catalog, CatalogError, Change, Level, Partition, Topic, TopicId, TopicRecord};

const KEPT: RecordKind = RecordKind { kind: 0x0208, schema: 1 };
/// Bytes of the ACLs that are noted for a deleted topic.
const ACL_BYTES_MAX: usize = 256 << 10;

/// The ACLs that apply to a topic, each with whether it allows.
type Acls = BTreeMap<String, bool>;
type AclsOf = Box<dyn Fn(&str) -> Acls + Send + Sync>;

/// A deleted topic whose streams are kept.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KeptTopic {
    /// As it was.
    pub topic: TopicRecord,
    /// When it was deleted, in milliseconds since 1970.
    pub deleted_ms: i64,
    /// When it is purged; 0 if that has begun.
    pub until_ms: i64,
    /// Tells this deletion of the topic from its other ones.
    deletion: u64,
    acls: Acls,
    #[serde(skip)]
    version: Version,
}

pub(crate) struct Kept {
    /// Also those of topics that are restored. Changed under the lock of acts.
    all: RwLock<BTreeMap<Key, Arc<KeptTopic>>>,
    feed: Feed,
    acls_of: OnceLock<AclsOf>,
}

impl Kept {
    pub(crate) fn new(meta: Arc<dyn MetaStore>) -> Kept {
        Kept { all: RwLock::default(), feed: Feed::new(meta, all_key()), acls_of: OnceLock::new() }
    }

    fn keys(&self) -> Vec<Key> {
        self.all.read().keys().cloned().collect()
    }

    fn acls(&self, name: &str) -> Acls {
        self.acls_of.get().map(|of| of(name)).unwrap_or_default()
    }
}

fn all_key() -> Key {
    Key::of("kept-topic")
}

fn key(name: &str, id: TopicId) -> Key {
    all_key().text(name).bytes(id.0.as_bytes())
}

fn states_key(id: TopicId) -> Key {
    Key::of("kept-state").bytes(id.0.as_bytes())
}

impl KeptTopic {
    /// The write that keeps a topic whose deletion restored metadata has missed. Its grace period begins again.
    pub(crate) fn of_missed_deletion(topic: TopicRecord, now_ms: i64, undo_ms: i64) -> Write {
        let until_ms = now_ms.saturating_add(undo_ms);
        KeptTopic {
            topic,
            deleted_ms: now_ms,
            until_ms,
            deletion: 0,
            acls: Acls::new(),
            version: Version::default(),
        }
        .put()
    }

    fn key(&self) -> Key {
        key(&self.topic.name, self.topic.id)
    }

    fn deletion_key(&self) -> Key {
        deletions_key().text(&self.topic.name).bytes(self.topic.id.0.as_bytes())
    }

    fn put(&self) -> Write {
        Write::put(self.key(), seal_json(KEPT, self))
    }

    /// Under which a protocol saves the state that it has to remove from the topic's name.
    #[must_use]
    pub fn state_key(&self, word: &'static str) -> Key {
        states_key(self.topic.id).number(self.deletion).word(word)
    }

    /// Writes records under [`KeptTopic::state_key`]. Blocks.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn save(&self, meta: &dyn MetaStore, puts: Vec<Write>) -> Result<(), CatalogError> {
        let deletes = Vec::from_iter(puts.iter().map(|it| Write::delete(it.key.clone())));
        write_all(meta, puts)?;
        // A purge that has begun meanwhile may have missed them.
        let now = meta.get(&self.key())?.map(|it| open_json::<KeptTopic>(KEPT, &it.value));
        if now.transpose()?.is_none_or(|it| it.until_ms == 0) {
            write_all(meta, deletes)?;
        }
        Ok(())
    }

    /// Saves the records of these keys for a restore.
    pub(crate) fn save_keys(
        &self,
        meta: &dyn MetaStore,
        keys: &[Key],
        guard: &Guard,
    ) -> Result<(), MetaError> {
        for keys in keys.chunks(PAGE_ITEMS_MAX) {
            let put = |(key, stored): (&Key, Option<Versioned>)| {
                Some(
                    Write::put(self.state_key("keys").bytes(key.as_bytes()), stored?.value)
                        .guarded_by(guard.clone()),
                )
            };
            write_all(meta, keys.iter().zip(meta.get_all(keys)?).filter_map(put).collect())?;
        }
        Ok(())
    }
}

impl Catalog {
    /// Has a restore compare the ACLs of a name with those at the deletion. `of` returns each with whether it allows, and must not block.
    pub fn watch_acls(&self, of: impl Fn(&str) -> Acls + Send + Sync + 'static) {
        self.kept.acls_of.get_or_init(|| Box::new(of));
    }

    /// How long a deletion of `topic` or of its records can be undone, in milliseconds.
    #[must_use]
    pub fn undo_ms(&self, topic: &Topic) -> i64 {
        let is_possible = self.view().level >= Level::SHARED_ACKS
            && !topic.is_internal()
            && !topic.name.starts_with("non-persistent://");
        if is_possible { topic.config().undo_ms } else { 0 }
    }

    /// The write that keeps a topic which is about to be deleted. One that was kept before can only go by a purge.
    pub(crate) fn keeping(&self, topic: &Topic, how: Deleting) -> Option<Write> {
        let undo_ms = match how {
            Deleting::AsSet => self.undo_ms(topic),
            Deleting::Unchanged(_) => 0,
            Deleting::KeptFor(ms) => self.undo_ms(topic).max(ms),
        };
        if undo_ms == 0 && self.kept_topic(&topic.name, topic.id).is_none() {
            return None;
        }
        let (mut acls, mut bytes) = (self.kept.acls(&topic.name), 0);
        // An ALLOW that is left out makes a restore ask.
        acls.retain(|acl, _| {
            bytes += acl.len();
            bytes <= ACL_BYTES_MAX
        });
        let deleted_ms = self.stamp_ms();
        let until_ms = if undo_ms == 0 { 0 } else { deleted_ms.saturating_add(undo_ms) };
        let kept = KeptTopic {
            topic: topic.record(),
            deleted_ms,
            until_ms,
            deletion: self.token(),
            acls,
            version: Version::default(),
        };
        Some(kept.put().with_token(self.token()).guarded_by(topic.guard()))
    }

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
        let (all, prefix) = (self.kept.all.read(), all_key().text(name));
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
        self.kept_topics()
            .iter()
            .flat_map(|it| &it.topic.partitions)
            .copied()
            .map(StreamId)
            .collect()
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

    /// The kept topic that the state under this free name belongs to, because its deletion is not finished. Blocks.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn being_kept(&self, name: &str) -> Result<Option<Arc<KeptTopic>>, CatalogError> {
        for kept in self.kept_as(name).into_iter().filter(|_| self.get(name).is_none()) {
            if self.unfinished_deletion(&kept)?.is_some_and(|it| it.record.after.is_none()) {
                self.refresh_kept()?;
                return Ok(self.kept_topic(name, kept.topic.id));
            }
        }
        Ok(None)
    }

    fn unfinished_deletion(&self, kept: &KeptTopic) -> Result<Option<Unfinished>, CatalogError> {
        let key = kept.deletion_key();
        let stored = self.environment().meta.get(&key)?;
        stored.map(|stored| Unfinished::of(&thetis_meta::Item { key, stored })).transpose()
    }

    /// Writes the record again if it is unchanged, so that a restore or a purge that has begun earlier fails.
    fn take_over(&self, kept: &KeptTopic) -> Result<Guard, CatalogError> {
        let version =
            self.write_one(kept.put().only_if(Condition::Version(kept.version)), &kept.topic.name)?;
        Ok(Guard { key: kept.key(), version })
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
            let kept = KeptTopic { version: stored.version, ..open_json(KEPT, &stored.value)? };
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
            self.shards
                .abandon(&Vec::from_iter(purged.topic.partitions.iter().copied().map(StreamId)));
            // Compaction then looks for views that have lost their partition.
            self.topics.write().note_change(&purged.topic.name);
            topic.into_iter().for_each(|it| self.tell_of(&Change::Deleted(Arc::new(it))));
        }
        Ok(())
    }
}
