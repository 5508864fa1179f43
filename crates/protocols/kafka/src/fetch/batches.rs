//! From stored entries to the batches of a response, within its bytes. Entries of other protocols are converted within the
//! node's memory for work: a few stored bytes may expand to hundreds of megabytes.

use std::sync::Arc;

use bytes::Bytes;
use thetis_catalog::{Catalog, Topic};
use thetis_net::Clients;
use thetis_net::memory::SMALL_BYTES;
use thetis_records::convert::{shared, work_bytes};
use thetis_records::limits::USUAL_BYTES_MAX;
use thetis_types::{EntryFormat, Offset, StoredEntry, StreamId};

use super::PartitionResult;
use crate::records::BatchHeader;
use crate::wire::{ErrorCode, FetchPartitionResponse, Records};

/// Work for each byte that a reader asks for, beyond which it gets fewer bytes.
const WORK_FACTOR_MAX: usize = 8;

/// What was read of a partition.
pub(super) struct Fetched {
    pub(super) result: PartitionResult,
    /// In place of its records, if some are not Kafka's.
    pub(super) unconverted: Vec<StoredEntry>,
    /// Bytes of the entries that its records only refer to.
    pub(super) referred_bytes: usize,
}

impl From<PartitionResult> for Fetched {
    fn from(result: PartitionResult) -> Fetched {
        Fetched { result, unconverted: Vec::new(), referred_bytes: 0 }
    }
}

impl Fetched {
    /// What its records count in a [`Budget`].
    pub(super) fn bytes(&self) -> usize {
        let Ok(response) = &self.result else { return 0 };
        let stored: usize = self.unconverted.iter().map(|it| it.payload.len().max(1)).sum();
        response.records.len_bytes().max(self.referred_bytes) + stored
    }

    /// A response with these entries: at least one, and no more than have `bytes_max`.
    pub(super) fn of_entries(
        mut response: FetchPartitionResponse,
        stream: StreamId,
        mut entries: Vec<StoredEntry>,
        bytes_max: usize,
    ) -> Result<Fetched, ErrorCode> {
        if entries.iter().any(|entry| entry.format != EntryFormat::KafkaBatch) {
            return Ok(Fetched { unconverted: entries, ..Ok(response).into() });
        }
        let (source, mut bytes, mut count) = (Source { stream, schemas: None }, 0, 0);
        for entry in &entries {
            bytes += entry.payload.len();
            if count > 0 && bytes > bytes_max {
                break;
            }
            BatchHeader::read(&entry.payload).map_err(|it| source.unreadable(entry, &it))?;
            count += 1;
        }
        entries.truncate(count);
        response.records.batches = entries;
        Ok(Ok(response).into())
    }
}

/// Partitions whose records may not fit before a response counts as full. Each was read in vain.
const MISFITS_MAX: usize = 4;

/// What may still be read for one response.
#[derive(Clone, Copy)]
pub(super) struct Budget {
    pub(super) left: usize,
    pub(super) read: usize,
    /// Whether the next batch is taken whatever its size.
    pub(super) takes_any: bool,
    misfits: usize,
}

impl Budget {
    pub(super) fn new(bytes: usize, takes_any: bool) -> Budget {
        Budget { left: bytes, read: 0, takes_any, misfits: 0 }
    }

    /// Counts records, whether they fit or not.
    pub(super) fn spend(&mut self, bytes: usize) {
        self.left = self.left.saturating_sub(bytes);
        self.read += bytes;
        self.takes_any &= bytes == 0;
    }

    /// Takes the records of a response out of the budget, or, if they do not fit, out of the response.
    pub(super) fn take(&mut self, fetched: &mut Fetched) {
        let bytes = fetched.bytes();
        if let Ok(response) = &mut fetched.result {
            if self.takes_any || bytes <= self.left {
                self.spend(bytes);
            } else {
                response.records = Records::default();
                fetched.unconverted = Vec::new();
                self.misfits += 1;
                if self.misfits == MISFITS_MAX {
                    self.left = 0;
                }
            }
        }
    }
}

/// Whether Pulsar's messages are converted with the topic's schemas. That also joins chunks, which validation does not check
/// one by one.
pub(super) fn uses_schemas(topic: &Topic) -> bool {
    topic.config().shares_schemas || topic.validates()
}

/// The partition that entries are from.
pub(crate) struct Source<'a> {
    stream: StreamId,
    /// Its topic, if that [`uses_schemas`].
    schemas: Option<(&'a Catalog, Arc<Topic>)>,
}

impl Source<'_> {
    pub(crate) fn of(catalog: &Catalog, topic: Arc<Topic>, stream: StreamId) -> Source<'_> {
        Source { stream, schemas: uses_schemas(&topic).then_some((catalog, topic)) }
    }

    /// Blocks if the topic [`uses_schemas`].
    fn batch(&self, entry: &StoredEntry, from: Offset) -> Result<Bytes, ErrorCode> {
        let stream = self.stream;
        let (Some((catalog, topic)), EntryFormat::PulsarMessage) = (&self.schemas, entry.format)
        else {
            return shared::for_kafka(stream, entry, from, None)
                .map_err(|it| self.unreadable(entry, &it));
        };
        let batch = catalog
            .hooks
            .record_schemas()
            .and_then(|it| it.kafka_batch(topic, stream, entry, from));
        batch.map_err(|why| {
            tracing::warn!(
                topic = topic.name,
                why,
                "a Kafka consumer has to wait for a Pulsar message"
            );
            ErrorCode::NotLeaderOrFollower
        })
    }

    fn unreadable(&self, entry: &StoredEntry, fault: &dyn std::fmt::Display) -> ErrorCode {
        tracing::error!(stream = %self.stream, offset = %entry.base_offset, error = %fault, "a stored batch cannot be read");
        ErrorCode::KafkaStorageError
    }
}

/// Batches, and the offset behind the last of them.
#[derive(Default)]
pub(crate) struct Batches {
    pub(crate) records: Records,
    pub(crate) end: Offset,
    /// Whether any of them is not empty.
    pub(crate) has_records: bool,
    bytes: usize,
    /// Whether another one did not fit, or the last is a piece of its entry.
    is_full: bool,
}

impl Batches {
    /// The batches for a reader at `from`: at least one, and no more than have `bytes_max`.
    pub(crate) async fn converted(
        clients: &Clients,
        source: &Source<'_>,
        mut entries: &[StoredEntry],
        from: Offset,
        bytes_max: usize,
    ) -> Result<Batches, ErrorCode> {
        let work_of = |it: &StoredEntry| {
            if it.format == EntryFormat::KafkaBatch { 0 } else { work_bytes(it) }
        };
        let mut batches = Batches::default();
        let mut work_left = bytes_max.saturating_mul(WORK_FACTOR_MAX).max(USUAL_BYTES_MAX);
        while let Some(first) = entries.first().filter(|_| !batches.is_full) {
            let mut work = work_of(first);
            // A large entry waits for its turn, and what is ready does not wait with it.
            if batches.bytes > 0 && work > work_left.min(USUAL_BYTES_MAX) {
                break;
            }
            let mut count = 1;
            while let Some(more) =
                entries.get(count).map(work_of).filter(|it| work + it <= USUAL_BYTES_MAX)
            {
                work += more;
                count += 1;
            }
            let (step, rest) = entries.split_at(count);
            let mut add = || batches.add(source, step, from, bytes_max);
            let is_quick = work <= SMALL_BYTES && source.schemas.is_none();
            if is_quick { add() } else { clients.work(work, add).await }?;
            work_left = work_left.saturating_sub(work);
            entries = rest;
        }
        Ok(batches)
    }

    /// Adds entries as long as they fit. Blocks if one that is not Kafka's is large.
    fn add(
        &mut self,
        source: &Source<'_>,
        entries: &[StoredEntry],
        from: Offset,
        bytes_max: usize,
    ) -> Result<(), ErrorCode> {
        self.records.batches.reserve(entries.len());
        for entry in entries {
            let payload = source.batch(entry, from)?;
            self.is_full = self.bytes > 0 && self.bytes + payload.len() > bytes_max;
            if self.is_full {
                break;
            }
            self.bytes += payload.len();
            let header = BatchHeader::read(&payload).map_err(|it| source.unreadable(entry, &it))?;
            self.has_records |= header.record_count > 0;
            self.records.batches.push(StoredEntry {
                payload,
                format: EntryFormat::KafkaBatch,
                ..*entry
            });
            self.end =
                entry.base_offset.plus(u64::from(header.last_offset_delta.unsigned_abs()) + 1);
            self.is_full = entry.format != EntryFormat::KafkaBatch && self.end < entry.range().end;
            if self.is_full {
                break;
            }
        }
        Ok(())
    }
}
