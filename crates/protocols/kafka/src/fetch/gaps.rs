//! Keeps empty batches from consumers. They stand for compacted and aborted records, because a stream's offsets have no gaps.
//! Apache Kafka sends nothing for a gap, and some clients fail on a response with several of them, or with nothing else.

use thetis_types::{EntryFormat, StoredEntry};

use crate::records::BATCH_HEADER_BYTES;

pub(super) fn is_empty(entry: &StoredEntry) -> bool {
    entry.payload.len() == BATCH_HEADER_BYTES && entry.format == EntryFormat::KafkaBatch
}

/// Removes the empty batches. If there are no others, the last one stays, so that the consumer can move past them.
pub(super) fn remove(entries: &mut Vec<StoredEntry>) {
    if entries.iter().all(is_empty) {
        entries.drain(..entries.len().saturating_sub(1));
    } else {
        entries.retain(|entry| !is_empty(entry));
    }
}
