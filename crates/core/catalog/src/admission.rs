//! The rules for appends and trims, for all protocols, links and the library. A rule that holds only for some writers names
//! them here. Limits of a protocol's own messages stay with that protocol, and the stream refuses what its disks cannot take.

mod refusal;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use thetis_stream::{Lifecycle, Stream};
use thetis_types::sync::RwLock;
use thetis_types::{IdHashes, StreamId};

pub use self::refusal::{AppendRefusal, Closed};
use crate::{CatalogError, Topic};

/// The way by which records reach a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendSource {
    /// A Kafka producer, or the HTTP API.
    Kafka {
        /// Whether it has `acks=all`. Only then does `min.insync.replicas` apply.
        awaits_replicas: bool,
    },
    /// A Pulsar producer.
    Pulsar,
    /// A client of the text protocol.
    Text,
    /// A program that embeds the library.
    Library,
    /// The link that copies the topic. Its source has already applied the topic's settings.
    Link,
}

/// Why the oldest records of a partition are deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrimCause {
    /// A client or a program asks for it.
    Request,
    /// They exceed the topic's retention, or the source of a copy has deleted them.
    Retention,
    /// All readers have them, and the topic keeps only unread records.
    Consumed,
}

/// A protocol's restrictions on the writers of one partition.
pub trait Gate: Send + Sync {
    /// Why other protocols may not write now. Called before each append, on tokio's threads.
    fn closed(&self) -> Option<Closed>;
}

/// A rule besides those of this file. With one, a test shows that no append or trim bypasses them.
pub trait ExtraRule: Send + Sync {
    /// Why an append is refused, if it is.
    fn refuse_append(&self, topic: &Topic, source: AppendSource) -> Option<String>;

    /// Why a trim is refused, if it is.
    fn refuse_trim(&self, topic: &Topic, cause: TrimCause) -> Option<String>;
}

impl AppendSource {
    /// The rules that depend only on the topic.
    ///
    /// # Errors
    /// It takes no records from this source.
    #[inline]
    pub fn check_topic(self, topic: &Topic) -> Result<(), AppendRefusal> {
        use AppendSource::{Kafka, Library, Text};
        if self == Library {
            topic.check_not_copy("written")?;
        }
        match self {
            Kafka { .. } if topic.segments().is_some() => Err(AppendRefusal::Segmented),
            _ if topic.is_internal() => Err(AppendRefusal::Internal(topic.name.clone())),
            Text | Library if topic.needs_keys() => {
                Err(AppendRefusal::NeedsKeys(topic.name.clone()))
            }
            Library if topic.validates() => Err(AppendRefusal::NeedsValidation),
            _ => Ok(()),
        }
    }

    /// Applies `max.message.bytes`.
    ///
    /// # Errors
    /// An entry of this size is too large.
    #[inline]
    pub fn check_size(self, topic: &Topic, bytes: usize) -> Result<(), AppendRefusal> {
        let max = topic.config().max_message_bytes;
        match self {
            _ if i64::try_from(bytes).is_ok_and(|bytes| bytes <= max) => Ok(()),
            AppendSource::Kafka { .. } => Err(AppendRefusal::BatchTooLarge { bytes, max }),
            AppendSource::Pulsar | AppendSource::Text => Ok(topic.check_size(bytes)?),
            AppendSource::Library | AppendSource::Link => Ok(()),
        }
    }

    /// Whether `min.insync.replicas` applies.
    #[inline]
    pub(crate) fn awaits_replicas(self) -> bool {
        !matches!(self, AppendSource::Kafka { awaits_replicas: false } | AppendSource::Link)
    }
}

/// Decides whether a partition takes records now, and whether it may be trimmed.
#[derive(Default)]
pub struct Admission {
    /// Most nodes never have a gate, and their appends take no lock.
    has_gates: AtomicBool,
    gates: RwLock<HashMap<StreamId, Weak<dyn Gate>, IdHashes>>,
    extra_rule: OnceLock<Arc<dyn ExtraRule>>,
}

impl Admission {
    /// Has [`Admission::check_open`] ask `gate` about a stream, for as long as the gate exists.
    pub fn set_gate(&self, stream: StreamId, gate: Weak<dyn Gate>) {
        let mut gates = self.gates.write();
        if gates.len() == gates.capacity() {
            gates.retain(|_, it| it.strong_count() > 0);
        }
        gates.insert(stream, gate);
        self.has_gates.store(true, Ordering::Release);
    }

    /// Applies `rule` from now on. Only the first call counts.
    #[doc(hidden)]
    pub fn set_extra_rule(&self, rule: Arc<dyn ExtraRule>) {
        self.extra_rule.get_or_init(|| rule);
    }

    /// Whether a partition takes records. Not for segments, which are sealed one after the other.
    ///
    /// # Errors
    /// Why not.
    pub fn check_open(&self, topic: &Topic, stream: &Stream) -> Result<(), Closed> {
        if let Some(origin) = topic.origin() {
            return Err(Closed::Copy { link: origin.link.to_owned() });
        }
        if stream.lifecycle() == Lifecycle::Sealed {
            return Err(Closed::Terminated);
        }
        if !self.has_gates.load(Ordering::Acquire) {
            return Ok(());
        }
        let gate = self.gates.read().get(&stream.id()).and_then(Weak::upgrade);
        gate.and_then(|gate| gate.closed()).map_or(Ok(()), Err)
    }

    /// The rules that depend on the partition's state, which may change while an append waits.
    #[inline]
    pub(crate) fn check_append(
        &self,
        topic: &Topic,
        stream: &Stream,
        source: AppendSource,
    ) -> Result<(), AppendRefusal> {
        // Pulsar owns the gates, and closes its own producers. The library gets the stream's refusal.
        let passes_gate = matches!(source, AppendSource::Kafka { .. } | AppendSource::Text);
        if passes_gate && topic.segments().is_none() {
            self.check_open(topic, stream)?;
        }
        match self.extra_rule.get().and_then(|rule| rule.refuse_append(topic, source)) {
            Some(why) => Err(CatalogError::Forbidden { why }.into()),
            None => Ok(()),
        }
    }

    /// The rules for trims. Every trim passes them; a dry run may ask ahead.
    ///
    /// # Errors
    /// The records must stay.
    pub fn check_trim(&self, topic: &Topic, cause: TrimCause) -> Result<(), CatalogError> {
        if cause == TrimCause::Request {
            topic.check_not_internal("trimmed")?;
            topic.check_not_copy("trimmed")?;
            topic.check_unprotected("trimmed")?;
        }
        match self.extra_rule.get().and_then(|rule| rule.refuse_trim(topic, cause)) {
            Some(why) => Err(CatalogError::Forbidden { why }),
            None => Ok(()),
        }
    }
}
