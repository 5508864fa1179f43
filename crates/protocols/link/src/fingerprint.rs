//! Checksums of single records. Two logs have the same records at the same offsets if these are equal, however each side has
//! batched, compressed or compacted them.

use crc32c::{crc32c, crc32c_append};
use serde::{Deserialize, Serialize};
use thetis_records::kafka::{Batch, BatchError, BatchHeader, RawRecord};
use thetis_types::{Entry, EntryFormat, Offset, StoredEntry};

/// A record, or a whole entry of another protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fingerprint {
    pub(crate) offset: i64,
    pub(crate) checksum: u32,
}

impl Fingerprint {
    /// Whether a log still has this record, or may have compacted it away. `entry` is the first that the log has from there on.
    pub(crate) fn fits(self, base_offset: i64, entry: &Entry, is_compacted: bool) -> bool {
        let theirs = of_entry(Offset(base_offset.cast_unsigned()), entry, is_compacted);
        let theirs = theirs.unwrap_or_default().into_iter().find(|it| it.offset == self.offset);
        // Compaction also removes messages from an entry of Pulsar, which has one checksum.
        let may_be_compacted = theirs.is_none() || entry.format != EntryFormat::KafkaBatch;
        theirs == Some(self) || (is_compacted && may_be_compacted)
    }
}

/// Those of an entry, by rising offset. The markers of a compacted topic have none: compaction replaces them.
pub(crate) fn of_entry(
    base_offset: Offset,
    entry: &Entry,
    is_compacted: bool,
) -> Result<Vec<Fingerprint>, BatchError> {
    let base_offset = base_offset.0.cast_signed();
    if entry.format != EntryFormat::KafkaBatch {
        return Ok(vec![Fingerprint { offset: base_offset, checksum: crc32c(&entry.payload) }]);
    }
    let header = BatchHeader { base_offset, ..BatchHeader::read(&entry.payload)? };
    if header.record_count == 0 || (is_compacted && header.attributes.is_control()) {
        return Ok(Vec::new());
    }
    let (records, _large) = Batch { header, bytes: entry.payload.clone() }.stored_records()?;
    records.raw().map(|record| record.map(of_record)).collect()
}

pub(crate) fn entry_in(stored: &StoredEntry) -> Entry {
    let StoredEntry { record_count, max_timestamp, format, .. } = *stored;
    Entry { record_count, max_timestamp, format, payload: stored.payload.clone() }
}

/// An entry of the source, for code that reads stored ones.
pub(crate) fn stored(base_offset: i64, entry: Entry) -> StoredEntry {
    entry.stored_at(Offset(base_offset.cast_unsigned()))
}

fn of_record(record: RawRecord) -> Fingerprint {
    let add = |checksum, bytes: Option<&[u8]>| {
        let length = bytes.map_or(u64::MAX, |it| it.len() as u64);
        crc32c_append(crc32c_append(checksum, &length.to_le_bytes()), bytes.unwrap_or_default())
    };
    let mut checksum = crc32c(&record.timestamp.to_le_bytes());
    checksum = add(add(checksum, record.key.as_deref()), record.value.as_deref());
    for header in record.headers {
        checksum = add(add(checksum, Some(&header.key)), header.value.as_deref());
    }
    Fingerprint { offset: record.offset, checksum }
}
