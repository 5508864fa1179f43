//! The records of an entry of any protocol. A chunked message of Pulsar is one record, at the offset of its last chunk.

use std::ops::ControlFlow;

use bytes::Bytes;
use thetis_records::convert::{ConvertError, Visited, visit_readable};
use thetis_records::kafka::Header;
use thetis_records::limits::{NEW_EXPANDED_BYTES_MAX, USUAL_BYTES_MAX};
use thetis_records::pulsar::chunks::{Assembly, Chunk};
use thetis_records::pulsar::{metadata_of, parse, schema_version};
use thetis_stream::{Read, Stream};
use thetis_types::{EntryFormat, Offset, StoredEntry, share};

use crate::Unavailable;
use crate::supply::over_share;

/// Entries of other producers that may lie between two chunks of a message.
const ENTRIES_BETWEEN_CHUNKS_MAX: usize = 10_000;

/// A record. Its slices keep the whole expanded entry in memory: copy what is to be kept.
#[derive(Debug, Default)]
pub struct Record {
    /// Its offset.
    pub offset: Offset,
    /// Milliseconds since 1970; -1 if it has no time.
    pub timestamp: i64,
    /// Its key.
    pub key: Option<Bytes>,
    /// None in a tombstone.
    pub value: Option<Bytes>,
    /// Its headers or properties.
    pub headers: Vec<Header>,
    /// Why its entry does not come apart. It then stands for the rest of that entry, whose bytes are its value.
    pub fault: Option<String>,
    /// The version of the schema that its Pulsar producer has named.
    pub(crate) version: Option<u64>,
    /// Whether its key was taken out of its payload.
    pub(crate) is_split: bool,
}

impl Record {
    /// `version` is the [`schema_version`] of a Pulsar message.
    #[must_use]
    pub fn of(record: Visited, version: Option<u64>) -> Record {
        let Visited { offset, timestamp, key, value, headers } = record;
        Record { offset, timestamp, key, value, headers, fault: None, version, is_split: false }
    }
}

/// Shows `each` the records of an entry of `stream` in order, until it breaks. Blocks.
///
/// # Errors
/// The other chunks of a message cannot be read now.
pub fn visit<B>(
    stream: &Stream,
    entry: &StoredEntry,
    mut each: impl FnMut(Record) -> ControlFlow<B>,
) -> Result<Option<B>, Unavailable> {
    let mut next = entry.base_offset;
    let mut counted = |record: Record| {
        next = record.offset.plus(1);
        each(record)
    };
    let mut visit = |entry: &StoredEntry| visit_whole(entry, &mut counted).map_err(unreadable);
    let visited = match chunk_of(entry) {
        None => visit(entry),
        Some(chunk) if chunk.is_last() => joined(stream, entry, visit)?.flatten(),
        Some(_) => Ok(None),
    };
    Ok(visited.unwrap_or_else(|why| {
        let rest = entry.range().contains(next).then(|| faulty(entry, next, why))?;
        each(rest).break_value()
    }))
}

/// What `visit` makes of an entry, unless that is more than the thread's [`share`].
///
/// # Errors
/// It is more.
pub fn within_share<T>(entry: &StoredEntry, visit: impl FnOnce() -> T) -> Result<T, Unavailable> {
    // A batch of Kafka shows its size only while it is expanded.
    let metadata = message_of(entry).and_then(|it| metadata_of(it).ok());
    let is_large = metadata.is_some_and(|it| {
        it.uncompressed_size() as usize > USUAL_BYTES_MAX || it.num_chunks_from_msg() > 1
    });
    let outcome = (!is_large || share::allows_large()).then(visit);
    outcome.filter(|_| !share::is_exceeded()).ok_or_else(over_share)
}

/// [`visit`] for an entry that is no chunk.
pub(crate) fn visit_whole<B>(
    entry: &StoredEntry,
    mut each: impl FnMut(Record) -> ControlFlow<B>,
) -> Result<Option<B>, ConvertError> {
    let version = message_of(entry).and_then(schema_version);
    visit_readable(entry, |record| each(Record::of(record, version)))
}

pub(crate) fn unreadable(error: ConvertError) -> String {
    match error {
        ConvertError::Encrypted => "it is encrypted".to_owned(),
        malformed => format!("it is malformed: {malformed}"),
    }
}

fn faulty(entry: &StoredEntry, offset: Offset, why: String) -> Record {
    let message = message_of(entry).and_then(|it| parse(it).ok());
    let lone = message.as_ref().filter(|_| entry.record_count == 1);
    Record {
        offset,
        timestamp: entry.max_timestamp.max(-1),
        key: lone.and_then(|it| it.metadata.key_bytes()),
        value: Some(message.map_or_else(|| entry.payload.clone(), |it| it.payload)),
        fault: Some(why),
        ..Record::default()
    }
}

fn message_of(entry: &StoredEntry) -> Option<&Bytes> {
    (entry.format == EntryFormat::PulsarMessage).then_some(&entry.payload)
}

pub(crate) fn chunk_of(entry: &StoredEntry) -> Option<Chunk> {
    message_of(entry).and_then(Chunk::of)
}

/// Gives `take` the message that the chunk `last` completes, or tells why there never is one.
pub(crate) fn joined<T>(
    stream: &Stream,
    last: &StoredEntry,
    take: impl FnOnce(&StoredEntry) -> T,
) -> Result<Result<T, String>, Unavailable> {
    let incomplete = || Ok(Err("some of its chunks are missing".to_owned()));
    let Some(mut assembly) = Assembly::ending_with(&last.payload) else { return incomplete() };
    let (mut end, mut passed) = (last.base_offset, 0);
    while passed <= ENTRIES_BETWEEN_CHUNKS_MAX {
        if assembly.bytes() > NEW_EXPANDED_BYTES_MAX {
            return Ok(Err(format!("its chunks have more than {NEW_EXPANDED_BYTES_MAX} bytes")));
        }
        if let Some(payload) = assembly.finish() {
            return Ok(Ok(take(&StoredEntry { payload, ..*last })));
        }
        let Some(entry) = entry_before(stream, end)? else { break };
        end = entry.base_offset;
        passed = if message_of(&entry).is_some_and(|it| assembly.add(it)) { 0 } else { passed + 1 };
    }
    incomplete()
}

/// None if it is trimmed or lost.
fn entry_before(stream: &Stream, end: Offset) -> Result<Option<StoredEntry>, Unavailable> {
    let Some(at) = end.0.checked_sub(1) else { return Ok(None) };
    match stream.scan(Offset(at), 1) {
        Ok(Read::Entries(all)) => Ok(all.into_iter().next().filter(|it| it.base_offset < end)),
        Ok(Read::Trimmed(_)) => Ok(None),
        Ok(Read::End(_)) => Err(Unavailable::of("the partition has moved")),
        Err(error) if error.behind().is_some() => Ok(None),
        Err(error) => Err(Unavailable::of(error)),
    }
}
