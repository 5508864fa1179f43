//! Conversions that all readers of an entry share. Owns which are kept, and for how long.
//!
//! A conversion is found by the entry's bytes as well as by its place, so nothing has to be forgotten when compaction
//! rewrites an entry, or when offsets are used again after a loss of power.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use thetis_types::recent::Recent;
use thetis_types::{EntryFormat, Offset, StoredEntry, StreamId};

use super::schemas::{Prefixes, Versions};
use super::{ConvertError, Parts, to_kafka_with, work_bytes};
use crate::limits::USUAL_BYTES_MAX;

/// Bytes that the process keeps for each direction.
const KEPT_BYTES_MAX: usize = 16 << 20;

/// Less work takes no longer than keeping its result.
const WORK_BYTES_MIN: usize = 8 << 10;

static FOR_KAFKA: Mutex<Recent<(Key, Option<Prefixes>), Bytes>> =
    Mutex::new(Recent::new(KEPT_BYTES_MAX));
static FOR_PULSAR: Mutex<Recent<(Key, usize), Arc<Parts>>> =
    Mutex::new(Recent::new(KEPT_BYTES_MAX));

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    stream: StreamId,
    base_offset: Offset,
    max_timestamp: i64,
    bytes: usize,
    checksum: u32,
}

impl Key {
    /// `None` for an entry that is too small to be worth it, or so large that each reader gets its own piece.
    fn of(stream: StreamId, entry: &StoredEntry) -> Option<Key> {
        let StoredEntry { base_offset, max_timestamp, ref payload, .. } = *entry;
        (WORK_BYTES_MIN..=USUAL_BYTES_MAX).contains(&work_bytes(entry)).then(|| {
            let (bytes, checksum) = (payload.len(), thetis_types::crc::crc32c(payload));
            Key { stream, base_offset, max_timestamp, bytes, checksum }
        })
    }
}

/// [`super::to_kafka_from`] for an entry of `stream`. A topic that shares its schemas has `prefixes`.
///
/// # Errors
/// The entry cannot be read.
pub fn for_kafka(
    stream: StreamId,
    entry: &StoredEntry,
    from: Offset,
    prefixes: Option<&Prefixes>,
) -> Result<Bytes, ConvertError> {
    let key = (entry.format != EntryFormat::KafkaBatch).then(|| Key::of(stream, entry)).flatten();
    let Some(key) = key else { return to_kafka_with(entry, from, prefixes) };
    let key = (key, prefixes.cloned());
    if let Some(batch) = FOR_KAFKA.lock().get(&key) {
        return Ok(batch.clone());
    }
    let batch = to_kafka_with(entry, from, prefixes)?;
    // Its buffer may have grown to twice its length.
    FOR_KAFKA.lock().put(key, batch.clone(), 2 * batch.len());
    Ok(batch)
}

/// [`Parts::of`] for an entry of `stream`.
///
/// # Errors
/// The entry does not come apart.
pub fn for_pulsar(
    stream: StreamId,
    entry: &StoredEntry,
    bytes_max: usize,
    versions: Versions,
) -> Result<Arc<Parts>, ConvertError> {
    let Some(key) = Key::of(stream, entry) else {
        return Parts::versioned(entry, bytes_max, versions).map(Arc::new);
    };
    if let Some(parts) = FOR_PULSAR.lock().get(&(key, bytes_max))
        && parts.versions == versions
    {
        return Ok(parts.clone());
    }
    // A slice would keep the whole buffer of its read.
    let entry = StoredEntry { payload: Bytes::copy_from_slice(&entry.payload), ..*entry };
    let parts = Arc::new(Parts::versioned(&entry, bytes_max, versions)?);
    if let Some(bytes) = parts.bytes_if_whole() {
        FOR_PULSAR.lock().put((key, bytes_max), parts.clone(), bytes);
    }
    Ok(parts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert::tests::{records_of, stored};

    fn entry(byte: u8) -> StoredEntry {
        stored(EntryFormat::Record, 1, vec![byte; WORK_BYTES_MIN].into())
    }

    #[test]
    fn readers_share_the_conversion_of_the_same_bytes_in_the_same_stream() {
        let batch =
            |stream, byte| for_kafka(StreamId(stream), &entry(byte), Offset(0), None).unwrap();
        let first = batch(1, 1);
        assert_eq!(batch(1, 1).as_ptr(), first.as_ptr());
        assert_ne!(batch(2, 1).as_ptr(), first.as_ptr());
        assert_eq!(records_of(&batch(1, 2))[0].value, Some(entry(2).payload));

        let parts = |byte, bytes_max| {
            for_pulsar(StreamId(1), &entry(byte), bytes_max, Versions::default()).unwrap()
        };
        let first = parts(1, 1 << 20);
        assert!(Arc::ptr_eq(&parts(1, 1 << 20), &first));
        assert!(!Arc::ptr_eq(&parts(2, 1 << 20), &first));
        assert!(!Arc::ptr_eq(&parts(1, 1 << 10), &first));
    }
}
