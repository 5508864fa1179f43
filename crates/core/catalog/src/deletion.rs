//! The record of a deletion that protocols have not finished (docs/formats/topics.md), and what they see of it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thetis_meta::{
    Component, Guard, Key, KeyRange, MetaError, MetaStore, Table, Version, Write, keyspace,
    write_all,
};
use thetis_types::{ColdSort, StreamId, map_of, set_of};

use crate::record::topic_key;
use crate::undo::saved::Saved;
use crate::{CatalogError, KeptTopic, Registry, TopicId, TopicRecord};

/// By name and id of their topic.
pub(crate) const DELETIONS: Table<DeletionRecord, CatalogError> =
    Table::json(&keyspace::DELETED_TOPICS);

/// Keys read at a time in the search for those of deleted topics or streams. Few, because it skips others between pages.
const SEARCH_PAGE_ITEMS: usize = 64;

/// A deleted topic, and the protocols that have yet to remove their state for it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct DeletionRecord {
    pub(crate) topic: TopicRecord,
    /// When it was deleted, in milliseconds since 1970.
    pub(crate) deleted_ms: i64,
    /// Names of protocols.
    pub(crate) pending: BTreeSet<String>,
    /// Absent for the deletion itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) after: Option<After>,
}

/// What else than its deletion has left state of a kept topic to remove.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum After {
    /// A restore puts state back under the name. That goes again if the restore fails.
    Restore,
    /// A purge leaves the state of the streams. The name is not affected.
    Purge,
}

impl DeletionRecord {
    pub(crate) fn key(&self) -> Key {
        DELETIONS.key().text(&self.topic.name).bytes(self.topic.id.0.as_bytes())
    }

    pub(crate) fn put(&self) -> Write {
        DELETIONS.put(self.key(), self)
    }
}

/// A record as it is stored.
#[derive(Clone)]
pub(crate) struct Unfinished {
    pub(crate) record: DeletionRecord,
    pub(crate) version: Version,
}

/// Topics that are deleted, as a protocol sees them. Its functions block.
pub struct Deletion {
    meta: Arc<dyn MetaStore>,
    is_clustered: bool,
    /// Sorted by name.
    topics: Vec<Unfinished>,
    streams: BTreeSet<StreamId>,
    /// Those that can be restored.
    kept: BTreeMap<TopicId, Arc<KeptTopic>>,
    /// Other kept topics of the same names.
    namesakes: Vec<Arc<KeptTopic>>,
}

impl Deletion {
    pub(crate) fn new(registry: &Registry, mut topics: Vec<Unfinished>) -> Deletion {
        topics.cold_sort_by(|one, other| one.record.topic.name.cmp(&other.record.topic.name));
        let records = topics.iter().map(|it| &it.record.topic);
        let kept = map_of(
            records.clone().filter_map(|it| Some((it.id, registry.kept_topic(&it.name, it.id)?))),
        );
        let namesakes = records.clone().flat_map(|it| registry.kept_as(&it.name));
        let namesakes = namesakes.filter(|it| !kept.contains_key(&it.topic.id)).collect();
        let streams = records.filter(|it| !kept.contains_key(&it.id)).flat_map(|it| &it.partitions);
        Deletion {
            meta: registry.environment().meta.clone(),
            is_clustered: registry.is_clustered(),
            streams: set_of(streams.copied().map(StreamId)),
            topics,
            kept,
            namesakes,
        }
    }

    /// The topics whose names are given up, as they were.
    pub fn topics(&self) -> impl Iterator<Item = &TopicRecord> + Clone {
        self.topics
            .iter()
            .filter(|it| it.record.after != Some(After::Purge))
            .map(|it| &it.record.topic)
    }

    /// The topics that cannot be restored.
    pub fn ids(&self) -> impl Iterator<Item = TopicId> {
        self.topics.iter().map(|it| it.record.topic.id).filter(|it| !self.kept.contains_key(it))
    }

    /// Whether this one of [`Deletion::topics`] can be restored.
    #[must_use]
    pub fn is_kept(&self, topic: TopicId) -> bool {
        self.kept.contains_key(&topic)
    }

    /// The streams of their partitions.
    #[must_use]
    pub fn streams(&self) -> &BTreeSet<StreamId> {
        &self.streams
    }

    /// The names under which a protocol still keeps the state of these topics, and not that of a successor. Ask right before
    /// removing anything by name.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn names(&self) -> Result<Vec<&str>, MetaError> {
        let names = self.topics().map(|it| it.name.as_str());
        // On a node that runs alone, only a process without this protocol can have created a successor.
        if !self.is_clustered
            && self.topics.iter().all(|it| it.record.after != Some(After::Restore))
        {
            return Ok(names.collect());
        }
        let taken = self.existing(&set_of(names.clone().map(topic_key)))?;
        Ok(names.filter(|name| !taken.contains(&topic_key(name))).collect())
    }

    /// Those of the keys of topics that exist. Each read answers for all keys up to its last.
    fn existing(&self, keys: &BTreeSet<Key>) -> Result<BTreeSet<Key>, MetaError> {
        let from = |key: &Key| KeyRange::under(keyspace::TOPICS.key()).starting_at(key.clone());
        let mut existing = BTreeSet::new();
        let mut range = keys.first().map(from);
        while let Some(part) = range {
            let page = self.meta.range(&part, keys.len().min(SEARCH_PAGE_ITEMS))?;
            range = match page.items.last() {
                Some(last) if page.next.is_some() => {
                    keys.range(&last.key..).find(|key| **key != last.key).map(from)
                }
                _ => page.next,
            };
            existing.extend(page.items.into_iter().map(|it| it.key).filter(|it| keys.contains(it)));
        }
        Ok(existing)
    }

    /// The keys of the ACLs of `name` that must stay: they belong to an earlier topic that is being restored in this one's place.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn acls_of_restored(&self, name: &str) -> Result<BTreeSet<Key>, CatalogError> {
        let mut acls = BTreeSet::new();
        for kept in self.namesakes.iter().filter(|it| it.topic.name == name) {
            let record = DELETIONS.get(&*self.meta, &kept.deletion_key())?;
            if record.is_some_and(|it| it.after == Some(After::Restore)) {
                acls.extend(kept.outliving_acls(&*self.meta)?);
            }
        }
        Ok(acls)
    }

    /// Deletes `keys`, which belong to one of [`Deletion::names`], unless another node has finished the deletion meanwhile: the
    /// keys may then be a successor's. A restore puts them back, and keeps the ACLs that are `left` from going with a successor.
    ///
    /// # Errors
    /// Metadata failed; some may be deleted.
    pub fn remove_by_name(
        &self,
        name: &str,
        keys: Vec<Key>,
        left: &[Key],
    ) -> Result<(), MetaError> {
        let later =
            &self.topics[self.topics.partition_point(|it| it.record.topic.name.as_str() < name)..];
        let mut its = later.iter().take_while(|it| it.record.topic.name == name);
        let Some(topic) = its.find(|it| it.record.after != Some(After::Purge)) else {
            return Ok(());
        };
        let guard = Guard { key: topic.record.key(), version: topic.version };
        if let Some(kept) =
            self.kept.get(&topic.record.topic.id).filter(|_| topic.record.after.is_none())
        {
            kept.save_keys(&*self.meta, Saved::Left, left, &guard)?;
            kept.save_keys(&*self.meta, Saved::Removed, &keys, &guard)?;
        }
        let delete = |key| Write::delete(key).guarded_by(guard.clone());
        write_all(&*self.meta, keys.into_iter().map(delete).collect())
    }

    /// Deletes all keys in which the number of one of [`Deletion::streams`] follows `prefix`.
    ///
    /// # Errors
    /// Metadata failed; some may be deleted.
    pub fn remove_by_stream(&self, prefix: &Key) -> Result<(), MetaError> {
        let depth = prefix.components().len();
        let stream_of = |key: &Key| match key.components().get(depth) {
            Some(Component::Number(number)) => Some(StreamId(*number)),
            _ => None,
        };
        let from = |stream: &StreamId| {
            KeyRange::under(prefix.clone()).starting_at(prefix.clone().number(stream.0))
        };
        let mut writes = Vec::new();
        let mut range = self.streams.first().map(from);
        while let Some(part) = range {
            let page = self.meta.range(&part, SEARCH_PAGE_ITEMS)?;
            range = match page.items.last().and_then(|item| stream_of(&item.key)) {
                Some(last) if page.next.is_some() && !self.streams.contains(&last) => {
                    self.streams.range(last..).next().map(from)
                }
                _ => page.next,
            };
            let keys = page.items.into_iter().map(|item| item.key);
            let is_gone = |key: &Key| stream_of(key).is_some_and(|it| self.streams.contains(&it));
            writes.extend(keys.filter(is_gone).map(Write::delete));
        }
        write_all(&*self.meta, writes)
    }
}

#[cfg(test)]
mod tests;
