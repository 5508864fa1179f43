//! Reading a stream for compaction: in small steps, between which the caller may pause or stop.

use std::collections::HashMap;

use thetis_records::pulsar::metadata_of;
use thetis_stream::{Read, Stream};
use thetis_types::{EntryFormat, Offset, OffsetRange, StoredEntry};

use crate::content::Chunk;
use crate::error::CompactionError;
use crate::protocol::Protocol;

/// Bytes of entries after which the caller may pause or stop.
const STEP_BYTES: usize = 128 << 10;

/// Bytes of one read from objects. Each is a request that takes long and costs money.
const OBJECT_READ_BYTES: usize = 4 << 20;

/// Entries that are searched for the last chunk of a message. Those of other producers may lie between the chunks.
const CHUNK_SEARCH_ENTRIES_MAX: usize = 100_000;

/// Producers whose last search is remembered.
const CHUNK_SEARCHES_MAX: usize = 10_000;

/// Is asked between small steps whether to go on, and sets the pace by taking its time.
pub type GoesOn<'a> = &'a mut dyn FnMut() -> bool;

/// The entries of a stream, with the transactions of those that end at `decided_until` or before.
#[derive(Clone, Copy)]
pub(crate) struct Walk<'a> {
    pub(crate) stream: &'a Stream,
    pub(crate) protocol: &'a dyn Protocol,
    pub(crate) decided_until: Offset,
}

impl Walk<'_> {
    /// Shows each entry that touches `range` and whether it is aborted, as long as `show` wants more. Returns how far it came.
    pub(crate) fn each(
        self,
        range: OffsetRange,
        goes_on: GoesOn<'_>,
        mut show: impl FnMut(&StoredEntry, bool) -> Result<bool, CompactionError>,
    ) -> Result<Offset, CompactionError> {
        let has_objects = self.stream.profile().needs_objects();
        let read_bytes = if has_objects { OBJECT_READ_BYTES } else { STEP_BYTES };
        let mut at = range.start;
        let mut step_bytes = 0;
        while at < range.end {
            let mut entries = match self.stream.scan(at, read_bytes)? {
                Read::Entries(entries) => entries,
                Read::End(_) => break,
                // Retention was faster.
                Read::Trimmed(start) => {
                    at = start;
                    continue;
                }
            };
            entries.retain(|entry| entry.base_offset < range.end);
            let decided = entries.partition_point(|entry| entry.range().end <= self.decided_until);
            let aborted = self.protocol.aborted(self.stream, &entries[..decided])?;
            for (index, entry) in entries.iter().enumerate() {
                at = entry.range().end;
                if !show(entry, aborted.get(index) == Some(&true))? {
                    return Ok(at.min(range.end));
                }
                step_bytes += entry.payload.len();
                if step_bytes >= STEP_BYTES {
                    step_bytes = 0;
                    if !goes_on() {
                        return Err(CompactionError::Stopped);
                    }
                }
            }
        }
        Ok(at.min(range.end))
    }
}

/// Finds where large messages end, once for all chunks of a message.
#[derive(Default)]
pub(crate) struct MessageEnds {
    /// By producer: how far the last search came, and what it found.
    searched: HashMap<String, (Offset, Option<Offset>)>,
}

impl MessageEnds {
    /// The last chunk of the message that has `chunk` at `at`; none if it may still come.
    pub(crate) fn find(
        &mut self,
        walk: Walk<'_>,
        chunk: &Chunk,
        at: Offset,
    ) -> Result<Option<Offset>, CompactionError> {
        if let Some((_, found)) = self.searched.get(&chunk.producer).filter(|(end, _)| at < *end) {
            return Ok(*found);
        }
        let mut found = None;
        let mut next_message = None;
        let mut entries = 0;
        let rest = OffsetRange::new(at.plus(1), walk.decided_until);
        let reached = walk.each(rest, &mut || true, |entry, _| {
            entries += 1;
            let metadata = (entry.format == EntryFormat::PulsarMessage)
                .then(|| metadata_of(&entry.payload).ok())
                .flatten()
                .filter(|it| it.producer_name == chunk.producer);
            match metadata.as_ref().map(Chunk::of) {
                None => {}
                Some(Some(next)) if next.sequence_id == chunk.sequence_id => {
                    found = next.is_last.then_some(entry.base_offset);
                }
                // Its producer has given the message up.
                Some(_) => {
                    found = Some(at);
                    next_message = Some(entry.base_offset);
                }
            }
            Ok(found.is_none() && entries < CHUNK_SEARCH_ENTRIES_MAX)
        })?;
        if self.searched.len() >= CHUNK_SEARCHES_MAX {
            self.searched.clear();
        }
        self.searched.insert(chunk.producer.clone(), (next_message.unwrap_or(reached), found));
        Ok(found)
    }
}
