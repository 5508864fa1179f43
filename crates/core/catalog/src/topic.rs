//! A topic as the protocols see it: an unchanging snapshot, replaced as a whole when the topic changes.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use thetis_meta::Version;
use thetis_stream::Stream;
use thetis_types::StreamId;
use thetis_types::clock::Entropy;
use uuid::{Builder, Uuid};

use crate::config::{Configs, Defaults, TopicConfig};
use crate::error::CatalogError;
use crate::record::{Format, TopicRecord};
use crate::segments::Segments;
use crate::shards::Shards;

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

    /// The same id for a topic that no node of commit 3401737 serves. The mark is the version of its UUID, 8 instead of 4: a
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

/// Names of topics in which the Kafka server keeps its own state. If a client wrote to them, trimmed them or added
/// partitions, groups would lose the offsets that they have committed.
const INTERNAL: [&str; 2] = ["__consumer_offsets", "__transaction_state"];

/// Whether a topic of this name is one of the server's own.
#[must_use]
pub fn is_internal(name: &str) -> bool {
    INTERNAL.contains(&name)
}

/// A partition of a topic.
#[derive(Clone)]
pub enum Partition {
    /// This node serves it.
    Here(Stream),
    /// Another node does, or none at this moment.
    Elsewhere(StreamId),
}

impl Partition {
    /// The number of its stream.
    #[must_use]
    pub fn id(&self) -> StreamId {
        match self {
            Partition::Here(stream) => stream.id(),
            Partition::Elsewhere(id) => *id,
        }
    }

    /// Its stream, if this node serves it.
    #[must_use]
    pub fn here(&self) -> Option<&Stream> {
        match self {
            Partition::Here(stream) => Some(stream),
            Partition::Elsewhere(_) => None,
        }
    }
}

/// The partitions of a topic, by index: a slice. There may be very many topics, most of them with one
/// partition, which needs no room beside the topic.
#[derive(Clone)]
pub enum Partitions {
    /// The only one.
    One(Partition),
    /// Several.
    Many(Box<[Partition]>),
    /// Segments, which follow one another.
    Segments(Box<Segments>),
}

impl FromIterator<Partition> for Partitions {
    fn from_iter<I: IntoIterator<Item = Partition>>(partitions: I) -> Partitions {
        let mut partitions = partitions.into_iter();
        match (partitions.next(), partitions.next()) {
            (Some(only), None) => Partitions::One(only),
            (first, second) => {
                Partitions::Many(first.into_iter().chain(second).chain(partitions).collect())
            }
        }
    }
}

impl Deref for Partitions {
    type Target = [Partition];

    fn deref(&self) -> &[Partition] {
        match self {
            Partitions::One(only) => std::slice::from_ref(only),
            Partitions::Many(partitions) => partitions,
            Partitions::Segments(segments) => segments.streams(),
        }
    }
}

impl<'a> IntoIterator for &'a Partitions {
    type Item = &'a Partition;
    type IntoIter = std::slice::Iter<'a, Partition>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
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
