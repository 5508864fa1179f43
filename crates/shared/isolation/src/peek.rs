//! The next record that a reader would get. Markers, aborted records and the gaps of compaction have offsets, so a reader that
//! is behind the end may still have nothing to read.

use thetis_records::kafka::BatchHeader;
use thetis_stream::{Read, Stream};
use thetis_types::{EntryFormat, Offset, StoredEntry};

use crate::Committed;

/// Bytes in which the next record is looked for.
const READ_BYTES: usize = 64 << 10;

/// What lies before a reader.
#[derive(Clone, Copy, Debug)]
pub struct Peek {
    /// It has no record to read before this offset.
    pub offset: Offset,
    /// The time of the record there, if one was found.
    pub time_ms: Option<i64>,
    /// Whether the search has ended at a record, at an open transaction, or at the end.
    pub is_complete: bool,
}

impl Committed {
    /// Looks a little way ahead of `from`. A stream that cannot be read tells nothing. Blocks.
    #[must_use]
    pub fn peek(&self, stream: &Stream, from: Offset) -> Peek {
        let from = from.max(stream.trim_offset());
        let unknown = Peek { offset: from, time_ms: None, is_complete: false };
        let Ok(Read::Entries(mut entries)) = stream.scan(from, READ_BYTES) else { return unknown };
        let is_all = entries.last().is_some_and(|it| it.range().end >= stream.committed_end());
        let Ok(undecided) = self.keep(stream, &mut entries) else { return unknown };
        let next = entries.iter().find(|it| has_records(it));
        let offset = next.map(|it| it.base_offset).or(entries.last().map(|it| it.range().end));
        Peek {
            offset: offset.map_or(from, |it| it.max(from)),
            time_ms: next.map(|it| it.max_timestamp),
            is_complete: next.is_some() || undecided.is_some() || is_all,
        }
    }
}

fn has_records(entry: &StoredEntry) -> bool {
    entry.format != EntryFormat::KafkaBatch
        || BatchHeader::read(&entry.payload)
            .is_ok_and(|it| !it.attributes.is_control() && it.record_count > 0)
}
