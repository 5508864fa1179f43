//! The topic record: docs/formats/topics.md.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thetis_meta::{Key, MetaError, MetaStore, Table, Versioned, keyspace, write_all};
use thetis_stream::{StreamSpec, hash};
use thetis_types::clock::Entropy;
use thetis_types::{Head, StreamId};
use uuid::{Builder, Uuid};

use crate::config::{Configs, Defaults};
use crate::error::CatalogError;

pub(crate) const TOPICS: Table<TopicRecord, CatalogError> = Table::json(&keyspace::TOPICS);

/// A topic, for ever: creating a name again gives a new id. A random UUID, never zero.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
#[serde(transparent)]
pub struct TopicId(pub Uuid);

impl TopicId {
    /// A new id.
    #[must_use]
    pub fn random(entropy: &Arc<dyn Entropy>) -> TopicId {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&entropy.next_u64().to_le_bytes());
        bytes[8..].copy_from_slice(&entropy.next_u64().to_le_bytes());
        TopicId(Builder::from_random_bytes(bytes).into_uuid())
    }

    /// The same id for a topic that no node of 0.2.0 serves. The mark is the version of its UUID, 8 instead of 4: a
    /// field of the topic's record would keep a node from going back to that release.
    pub(crate) fn of_level_one(self) -> TopicId {
        TopicId(Builder::from_custom_bytes(self.0.into_bytes()).into_uuid())
    }

    /// Whether the topic was created at [`Level::ONE_PORT`](crate::Level::ONE_PORT) or later.
    #[must_use]
    pub fn is_of_level_one(self) -> bool {
        self.0.get_version() == Some(uuid::Version::Custom)
    }

    /// The id with these bytes.
    #[must_use]
    pub fn from_bytes(bytes: [u8; 16]) -> TopicId {
        TopicId(Uuid::from_bytes(bytes))
    }

    /// The topic a stream's label names.
    pub(crate) fn of_label(label: &str) -> Option<TopicId> {
        label.split_once('/')?.0.parse().ok().map(TopicId)
    }

    /// The topic and the index of the partition that a stream with this label belongs to, also after a move.
    #[must_use]
    pub fn partition_of_label(label: &str) -> Option<(TopicId, u32)> {
        TopicId::of_label(label).zip(label.split_once('/')?.1.parse().ok())
    }
}

impl fmt::Display for TopicId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for TopicId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Who created a topic. Its entries may also be those of other protocols.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Format {
    /// Kafka record batches.
    Kafka,
    /// Records of the library, as they are.
    Plain,
    /// Messages of the Pulsar protocol.
    Pulsar,
}

/// What part of its topic a stream has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicSegment {
    /// Counts the segments that the topic ever had, from 1.
    pub number: u32,
    /// Its first offset.
    pub start: u64,
    /// Where it ends; none of the open one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<u64>,
}

/// What metadata holds of a topic.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicRecord {
    /// Its name.
    pub name: String,
    /// Its id.
    pub id: TopicId,
    /// The form of its entries.
    pub format: Format,
    /// Its streams, by partition index.
    pub partitions: Vec<u64>,
    /// What part of the topic each stream has, where they follow one another instead of being partitions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub segments: Vec<TopicSegment>,
    /// Configuration that differs from the defaults.
    pub configs: BTreeMap<String, String>,
}

pub(crate) fn stream_spec(topic: TopicId, index: u32, configs: &Configs) -> StreamSpec {
    StreamSpec {
        profile: configs.profile(),
        durability: configs.durability(),
        label: format!("{topic}/{index}"),
        after: Head::default(),
    }
}

impl TopicRecord {
    /// Its streams by partition, each with what it is to be where topics take `defaults`.
    ///
    /// # Errors
    /// A configuration that this build does not know.
    pub fn streams(
        &self,
        defaults: &Defaults,
    ) -> Result<Vec<(StreamId, StreamSpec)>, CatalogError> {
        let configs = Configs::parse(&self.configs, defaults)?;
        let number =
            |index: u32| self.segments.get(index as usize).map_or(index, |segment| segment.number);
        let specs = (0..).zip(&self.partitions);
        Ok(specs
            .map(|(index, id)| (StreamId(*id), stream_spec(self.id, number(index), &configs)))
            .collect())
    }

    /// Its streams by partition.
    pub(crate) fn stream_ids(&self) -> impl Iterator<Item = StreamId> {
        self.partitions.iter().copied().map(StreamId)
    }

    /// Writes the records of `topics` into `meta`, which has none yet.
    ///
    /// # Errors
    /// Metadata did not take them: a part may be there.
    pub fn rebuild(topics: &[TopicRecord], meta: &dyn MetaStore) -> Result<(), MetaError> {
        let write = |topic: &TopicRecord| TOPICS.put(topic_key(&topic.name), topic);
        write_all(meta, topics.iter().map(write).collect())
    }
}

pub(crate) fn topic_key(name: &str) -> Key {
    TOPICS.key().text(name)
}

/// The record at `key`, which is that of its topic.
pub(crate) fn record_at(key: &Key, stored: &Versioned) -> Result<TopicRecord, CatalogError> {
    let record = TOPICS.decode(&stored.value)?;
    if *key != topic_key(&record.name) {
        let detail = format!("the record at {key} is that of {:?}", record.name);
        return Err(CatalogError::Record { detail });
    }
    Ok(record)
}

pub(crate) fn hash_of(id: Option<TopicId>) -> u64 {
    id.map_or(0, |it| hash(it.0.as_bytes()))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use thetis_meta::record::RecordKind;

    use super::*;

    #[test]
    fn golden_bytes_read_back() {
        let golden = Bytes::from_static(include_bytes!("../golden/topic-record-v1.bin"));
        let record = TopicRecord {
            name: "orders".into(),
            id: TopicId("6ba7b810-9dad-41d1-80b4-00c04fd430c8".parse().unwrap()),
            format: Format::Kafka,
            partitions: vec![1, 2],
            segments: Vec::new(),
            configs: [("retention.ms".to_string(), "1000".to_string())].into(),
        };
        assert_eq!(TOPICS.decode(&golden).unwrap(), record);
        assert_eq!(TOPICS.encode(&record), golden);
    }

    #[test]
    fn a_newer_schema_and_unknown_fields_are_refused() {
        let newer = RecordKind { schema: 2, ..TOPICS.envelope }.seal(b"{}");
        let error = TOPICS.decode(&newer).unwrap_err().to_string();
        assert!(error.contains("schema 2"), "{error}");
        let odd = TOPICS.envelope.seal(br#"{"name":"x","surprise":1}"#);
        assert!(TOPICS.decode(&odd).is_err());
    }
}
