//! What compaction sees of an entry, whichever protocol wrote it, and the entry without some of its records. Keys are those
//! that a reader of the other protocol gets, so both protocols have one key space.

use bytes::Bytes;
use thetis_records::kafka::{self, Batch, BatchError, BatchHeader, RawRecord, RecordReader};
use thetis_records::limits::{Large, RECORDS_MAX};
use thetis_records::pulsar::{self, Metadata};
use thetis_types::{Entry, EntryFormat, Offset, StoredEntry};

use crate::error::CompactionError;

/// The timestamp of an entry without records. Lookups by time never find it.
const UNDATED: i64 = -1;

/// A record.
#[derive(Debug)]
pub struct Item {
    /// Where it is.
    pub offset: Offset,
    /// As a reader of either protocol gets it.
    pub key: Option<Bytes>,
    /// Whether it deletes its key.
    pub is_tombstone: bool,
}

/// The records of an entry that can replace others. A marker has none, nor has an entry that hides its keys.
#[must_use]
pub fn items(entry: &StoredEntry) -> Vec<Item> {
    let content = Content::read(entry);
    let content = content.filter(|it| it.aborts().is_none() && it.leading_chunk().is_none());
    content.map(|it| it.items).unwrap_or_default()
}

/// A part of a large Pulsar message.
#[derive(Debug)]
pub(crate) struct Chunk {
    pub(crate) producer: String,
    pub(crate) sequence_id: u64,
    pub(crate) is_last: bool,
}

impl Chunk {
    pub(crate) fn of(metadata: &Metadata) -> Option<Chunk> {
        let count = metadata.num_chunks_from_msg();
        (count > 1).then(|| Chunk {
            producer: metadata.producer_name.clone(),
            sequence_id: metadata.sequence_id,
            is_last: metadata.chunk_id() >= count - 1,
        })
    }
}

enum Form {
    Kafka { batch: Batch, records: RecordReader, _large: Option<Large> },
    Pulsar(Option<Chunk>),
    Plain,
}

/// An entry whose keys are known.
pub(crate) struct Content<'a> {
    pub(crate) entry: &'a StoredEntry,
    /// Its records, in order. Plain records have no keys and go together, so one item stands for all.
    pub(crate) items: Vec<Item>,
    form: Form,
}

impl Content<'_> {
    /// None of an entry that hides its keys: an encrypted batch, a malformed one, or one of more than [`RECORDS_MAX`].
    pub(crate) fn read(entry: &StoredEntry) -> Option<Content<'_>> {
        let (items, form) = match entry.format {
            EntryFormat::KafkaBatch => read_kafka(entry)?,
            EntryFormat::PulsarMessage => read_pulsar(entry)?,
            EntryFormat::Record | EntryFormat::Records => {
                let offset = Offset(entry.range().end.0 - 1);
                (vec![Item { offset, key: None, is_tombstone: false }], Form::Plain)
            }
        };
        Some(Content { entry, items, form })
    }

    /// Whether it is the marker of a Kafka transaction, and if so, whether of an aborted one.
    pub(crate) fn aborts(&self) -> Option<bool> {
        let Form::Kafka { batch, .. } = &self.form else { return None };
        batch.header.attributes.is_control().then(|| batch.ends_transaction() == Some(false))
    }

    /// Which part of a large message it is, if it is one and not the last.
    pub(crate) fn leading_chunk(&self) -> Option<&Chunk> {
        match &self.form {
            Form::Pulsar(chunk) => chunk.as_ref().filter(|it| !it.is_last),
            Form::Kafka { .. } | Form::Plain => None,
        }
    }

    /// The entry with the items that `stay`, of which there is one at least, and with this [`horizon`].
    pub(crate) fn with(
        &self,
        stay: &[bool],
        horizon_ms: Option<i64>,
    ) -> Result<Entry, CompactionError> {
        let mut entry = whole(self.entry);
        let is_whole = !stay.contains(&false);
        let has_same_horizon = horizon(self.entry) == horizon_ms;
        match &self.form {
            Form::Kafka { batch, records, .. } => {
                // No error: they were all read for the items.
                let all = || records.clone().raw().map_while(Result::ok);
                let left = || all().zip(stay).filter_map(|(it, stays)| stays.then_some(it));
                entry.payload = match is_whole && has_same_horizon {
                    true => kafka::compacted::committed(batch),
                    false => kafka::compacted::with_records(&batch.header, left(), horizon_ms)?,
                };
                // A lookup by time would otherwise look for a record that is gone.
                if stay.iter().filter(|stays| **stays).count() < entry.record_count as usize {
                    entry.max_timestamp = left().map(|it| it.timestamp).max().unwrap_or(UNDATED);
                }
            }
            Form::Pulsar(_) => {
                if !is_whole {
                    let index = |item: &Item| item.offset.since(self.entry.base_offset).try_into();
                    let left = self.items.iter().zip(stay).filter(|(_, stays)| **stays);
                    let indexes: Vec<u32> = left.filter_map(|(it, _)| index(it).ok()).collect();
                    entry.payload = pulsar::compacted::with_messages(&entry.payload, &indexes)?;
                }
                if !has_same_horizon {
                    entry.payload = pulsar::compacted::with_horizon(&entry.payload, horizon_ms)?;
                }
            }
            Form::Plain => {}
        }
        Ok(entry)
    }
}

fn read_kafka(entry: &StoredEntry) -> Option<(Vec<Item>, Form)> {
    let batch = batch_of(entry)?;
    if batch.header.record_count.unsigned_abs() > RECORDS_MAX {
        return None;
    }
    let (records, _large) = batch.stored_records().ok()?;
    let item = |record: RawRecord| {
        // The batch is stored as its producer sent it, counting from its own base offset.
        let index = u32::try_from(record.offset.wrapping_sub(batch.header.base_offset)).ok()?;
        (index < entry.record_count).then(|| Item {
            offset: entry.base_offset.plus(index.into()),
            key: record.key,
            is_tombstone: record.value.is_none(),
        })
    };
    let items = records.clone().raw().map(|it| item(it.ok()?)).collect::<Option<_>>()?;
    Some((items, Form::Kafka { batch, records, _large }))
}

fn read_pulsar(entry: &StoredEntry) -> Option<(Vec<Item>, Form)> {
    let parsed = pulsar::parse(&entry.payload).ok()?;
    let chunk = Chunk::of(&parsed.metadata);
    let items = pulsar::compacted::keyed(&parsed)?.into_iter().map(|message| Item {
        offset: entry.base_offset.plus(message.index.into()),
        key: message.key,
        is_tombstone: message.is_empty && chunk.is_none(),
    });
    Some((items.collect(), Form::Pulsar(chunk)))
}

pub(crate) fn batch_of(entry: &StoredEntry) -> Option<Batch> {
    Some(Batch { header: BatchHeader::of_entry(entry)?, bytes: entry.payload.clone() })
}

/// When the tombstones of an entry go, or the entry itself if it is a marker, in milliseconds since 1970. The first round
/// that meets them sets it.
pub(crate) fn horizon(entry: &StoredEntry) -> Option<i64> {
    match entry.format {
        EntryFormat::PulsarMessage => pulsar::compacted::horizon(&entry.payload),
        _ => kafka::compacted::horizon(&batch_of(entry)?.header),
    }
}

/// The entry as it is.
pub(crate) fn whole(entry: &StoredEntry) -> Entry {
    let StoredEntry { record_count, max_timestamp, format, .. } = *entry;
    Entry { record_count, max_timestamp, format, payload: entry.payload.clone() }
}

/// The entry with all its records, outside of the committed transaction that it may belong to.
pub(crate) fn committed(entry: &StoredEntry) -> Entry {
    match batch_of(entry) {
        Some(batch) => Entry { payload: kafka::compacted::committed(&batch), ..whole(entry) },
        None => whole(entry),
    }
}

/// An entry that has only the header of this batch.
pub(crate) fn header_only(entry: &StoredEntry, header: &BatchHeader) -> Result<Entry, BatchError> {
    let payload = kafka::compacted::without_records(header)?;
    Ok(Entry { max_timestamp: UNDATED, payload, ..whole(entry) })
}

/// An entry for one offset whose record is gone: the marker of a commit that is nobody's.
pub(crate) fn end_marker() -> Result<Entry, BatchError> {
    let payload = kafka::end_marker((-1, -1), 0, true, UNDATED)?;
    Ok(Entry { record_count: 1, max_timestamp: UNDATED, format: EntryFormat::KafkaBatch, payload })
}
