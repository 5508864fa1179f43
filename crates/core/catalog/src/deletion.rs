//! The record of a deletion that protocols have not finished (docs/formats/topic-deletion.md), and what they see of it.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thetis_meta::record::RecordKind;
use thetis_meta::{
    Component, Guard, Item, Key, KeyRange, MetaError, MetaStore, Version, Write, write_all,
};
use thetis_types::StreamId;

use crate::record::topic_key;
use crate::{Catalog, CatalogError, TopicRecord};

/// The envelope of a [`DeletionRecord`].
const DELETION: RecordKind = RecordKind { kind: 0x0202, schema: 1 };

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
}

/// All records are below this key, by name and id of their topic.
pub(crate) fn deletions_key() -> Key {
    Key::of("deleted-topic")
}

impl DeletionRecord {
    pub(crate) fn key(&self) -> Key {
        deletions_key().text(&self.topic.name).bytes(self.topic.id.0.as_bytes())
    }

    pub(crate) fn encode(&self) -> Bytes {
        DELETION.seal(&serde_json::to_vec(self).expect("strings and numbers are always JSON"))
    }

    fn decode(value: &Bytes) -> Result<DeletionRecord, CatalogError> {
        let broken = |detail: String| CatalogError::Record { detail };
        let (_, payload) = DELETION.open(value).map_err(|error| broken(error.to_string()))?;
        serde_json::from_slice(&payload).map_err(|error| broken(error.to_string()))
    }
}

/// A record as it is stored.
#[derive(Clone)]
pub(crate) struct Unfinished {
    pub(crate) record: DeletionRecord,
    pub(crate) version: Version,
}

impl Unfinished {
    pub(crate) fn of(item: &Item) -> Result<Unfinished, CatalogError> {
        let record = DeletionRecord::decode(&item.stored.value)?;
        Ok(Unfinished { record, version: item.stored.version })
    }
}

/// Topics that are deleted, as a protocol sees them. Its functions block.
pub struct Deletion {
    meta: Arc<dyn MetaStore>,
    is_clustered: bool,
    /// Sorted by name.
    topics: Vec<Unfinished>,
    streams: BTreeSet<StreamId>,
}

impl Deletion {
    pub(crate) fn new(catalog: &Catalog, mut topics: Vec<Unfinished>) -> Deletion {
        topics.sort_by(|one, other| one.record.topic.name.cmp(&other.record.topic.name));
        let streams = topics.iter().flat_map(|it| &it.record.topic.partitions);
        Deletion {
            meta: catalog.environment().meta.clone(),
            is_clustered: catalog.is_clustered(),
            streams: streams.copied().map(StreamId).collect(),
            topics,
        }
    }

    /// The topics as they were.
    pub fn topics(&self) -> impl Iterator<Item = &TopicRecord> {
        self.topics.iter().map(|it| &it.record.topic)
    }

    /// The streams of all their partitions.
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
        let names = self.topics.iter().map(|it| it.record.topic.name.as_str());
        // On a node that runs alone, only a process without this protocol can have created a successor.
        if !self.is_clustered {
            return Ok(names.collect());
        }
        let taken = self.existing(&names.clone().map(topic_key).collect())?;
        Ok(names.filter(|name| !taken.contains(&topic_key(name))).collect())
    }

    /// Those of the keys of topics that exist. Each read answers for all keys up to its last.
    fn existing(&self, keys: &BTreeSet<Key>) -> Result<BTreeSet<Key>, MetaError> {
        let from = |key: &Key| KeyRange::under(Key::of("topic")).starting_at(key.clone());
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

    /// Deletes `keys`, which belong to one of [`Deletion::names`], unless another node has finished the deletion meanwhile: the
    /// keys may then be a successor's.
    ///
    /// # Errors
    /// Metadata failed; some may be deleted.
    pub fn remove_by_name(&self, name: &str, keys: Vec<Key>) -> Result<(), MetaError> {
        let found = self.topics.binary_search_by_key(&name, |it| it.record.topic.name.as_str());
        let Ok(topic) = found.map(|index| &self.topics[index]) else { return Ok(()) };
        let guard = Guard { key: topic.record.key(), version: topic.version };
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
