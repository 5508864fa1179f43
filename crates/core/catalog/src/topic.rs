//! A topic as the protocols see it: an unchanging snapshot, replaced as a whole when the topic changes.

use std::collections::BTreeMap;
use std::fmt;

use thetis_meta::{Guard, Key, Version, Versioned};
use thetis_stream::Stream;
use thetis_types::StreamId;

use crate::config::{Configs, Defaults, TopicConfig};
use crate::error::CatalogError;
use crate::partition::{Partition, Partitions, Segments};
use crate::record::{Format, TopicId, TopicRecord, record_at, topic_key};
use crate::shards::Shards;

/// Names of topics in which the Kafka server keeps its own state. If a client wrote to them, trimmed them or added
/// partitions, groups would lose the offsets that they have committed.
const INTERNAL: [&str; 2] = ["__consumer_offsets", "__transaction_state"];

/// Whether a topic of this name is one of the server's own.
#[must_use]
pub fn is_internal(name: &str) -> bool {
    INTERNAL.contains(&name)
}

/// A topic.
pub struct Topic {
    /// Its name.
    pub name: String,
    /// Its id.
    pub id: TopicId,
    /// The form of its entries.
    pub format: Format,
    /// Its partitions, by index.
    pub partitions: Partitions,
    pub(crate) version: Version,
    configs: Configs,
}

impl Topic {
    /// Holds in metadata until the topic is changed or deleted.
    #[must_use]
    pub fn guard(&self) -> Guard {
        Guard { key: topic_key(&self.name), version: self.version }
    }

    pub(crate) fn new(
        record: TopicRecord,
        version: Version,
        shards: &Shards,
        defaults: &Defaults,
    ) -> Result<Topic, CatalogError> {
        let find = |id: &u64| {
            let missing =
                || CatalogError::MissingStream { name: record.name.clone(), stream: StreamId(*id) };
            shards.find(StreamId(*id))?.ok_or_else(missing)
        };
        if record.partitions.len() > 1 {
            shards.load(&record.partitions)?;
        }
        let streams = record.partitions.iter().map(find);
        let partitions = match record.segments.is_empty() {
            true => streams.collect::<Result<_, CatalogError>>()?,
            false => {
                let streams = streams.collect::<Result<_, CatalogError>>()?;
                Partitions::Segments(Box::new(Segments::new(streams, record.segments)?))
            }
        };
        let configs = Configs::parse(&record.configs, defaults)?;
        let (name, id, format) = (record.name, record.id, record.format);
        Ok(Topic { name, id, format, partitions, version, configs })
    }

    /// Whether it is one of the server's own. One of the same name that a program has made with the library is
    /// the program's.
    #[must_use]
    pub fn is_internal(&self) -> bool {
        is_internal(&self.name) && self.format == Format::Kafka
    }

    /// Whether it refuses plain records: they have no keys, so compaction would never remove them.
    #[must_use]
    pub fn needs_keys(&self) -> bool {
        self.format != Format::Plain && self.config().cleanup.compacts
    }

    /// Refuses an entry that is larger than the topic's own `max.message.bytes`. The default of that setting is Kafka's; the
    /// other protocols have limits of their own.
    ///
    /// # Errors
    /// [`CatalogError::TooLarge`].
    pub fn check_size(&self, bytes: usize) -> Result<(), CatalogError> {
        let max = self.config().max_message_bytes;
        let fits = i64::try_from(bytes).is_ok_and(|bytes| bytes <= max);
        match fits || !self.configs.set().contains_key("max.message.bytes") {
            true => Ok(()),
            false => Err(CatalogError::TooLarge { name: self.name.clone(), bytes, max }),
        }
    }

    /// Refuses `act` on a topic of the server's own.
    pub(crate) fn check_not_internal(&self, act: &'static str) -> Result<(), CatalogError> {
        match self.is_internal() {
            true => Err(CatalogError::Internal { name: self.name.clone(), act }),
            false => Ok(()),
        }
    }

    /// Refuses `act`, which would delete records, on a protected topic.
    ///
    /// # Errors
    /// It is protected.
    pub fn check_unprotected(&self, act: &'static str) -> Result<(), CatalogError> {
        match self.config().is_protected {
            true => Err(CatalogError::Protected { name: self.name.clone(), act }),
            false => Ok(()),
        }
    }

    /// The partition of this index, wherever it is.
    #[must_use]
    pub fn place(&self, index: i32) -> Option<&Partition> {
        self.partitions.get(usize::try_from(index).ok()?)
    }

    /// The stream of a partition that this node serves.
    #[must_use]
    pub fn partition(&self, index: i32) -> Option<&Stream> {
        self.place(index)?.here()
    }

    /// The streams of those partitions that this node serves.
    pub fn here(&self) -> impl Iterator<Item = &Stream> {
        self.partitions.iter().filter_map(Partition::here)
    }

    /// Number of partitions.
    #[must_use]
    pub fn partition_count(&self) -> u32 {
        u32::try_from(self.partitions.len()).expect("at most PARTITIONS_MAX")
    }

    /// Its segments, if it was created to have several.
    #[must_use]
    pub fn segments(&self) -> Option<&Segments> {
        match &self.partitions {
            Partitions::Segments(segments) => Some(segments),
            Partitions::One(_) | Partitions::Many(_) => None,
        }
    }

    /// Its settings, typed.
    #[must_use]
    #[inline]
    pub fn config(&self) -> &TopicConfig {
        self.configs.typed()
    }

    /// Its settings as text, by key.
    #[must_use]
    pub fn configs(&self) -> &Configs {
        &self.configs
    }

    /// Its record, to be changed and written back.
    pub(crate) fn record(&self) -> TopicRecord {
        TopicRecord {
            name: self.name.clone(),
            id: self.id,
            format: self.format,
            partitions: self.partitions.iter().map(|partition| partition.id().0).collect(),
            segments: self.segments().map_or_else(Vec::new, |it| it.all().to_vec()),
            configs: self.configs.set().clone(),
        }
    }
}

impl fmt::Debug for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "topic {} ({}, {} partitions)", self.name, self.id, self.partitions.len())
    }
}

/// Partitions of one topic: its record must fit a metadata value.
pub const PARTITIONS_MAX: u32 = 10_000;

/// What a new topic is to be.
#[derive(Clone, Debug)]
pub struct TopicSpec {
    /// Its name.
    pub name: String,
    /// Its partitions, at least one.
    pub partitions: u32,
    /// Who creates it.
    pub format: Format,
    /// Configuration that differs from the defaults.
    pub configs: BTreeMap<String, String>,
}

/// The topic whose record lies at `key`.
pub(crate) fn topic_at(
    key: &Key,
    stored: &Versioned,
    shards: &Shards,
    defaults: &Defaults,
) -> Result<Topic, CatalogError> {
    Topic::new(record_at(key, stored)?, stored.version, shards, defaults)
}
