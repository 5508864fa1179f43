//! Draining: copying a moved stream's records from its earlier parts into its current part
//! (docs/design/moves.md). This module keeps the in-memory state in line with the stream's record,
//! because the other shards delete the ranges that this metadata record no longer lists.

use thetis_types::{Offset, OffsetRange};

use super::{Read, RecordLock, StoredCopy, Stream};
use crate::error::{Refusal, StreamError};
use crate::record::{Earlier, SEGMENTS_MAX};

/// Payload bytes of one read.
const READ_BYTES: usize = 1 << 20;

/// Bytes that are copied between two flushes.
const UNFLUSHED_BYTES_MAX: usize = 32 << 20;

/// Brings the records of a moved stream into its current part.
#[derive(Clone, Copy)]
pub struct Draining<'a> {
    stream: &'a Stream,
}

impl Stream {
    /// Its records in the shards that it has left.
    #[must_use]
    pub fn draining(&self) -> Draining<'_> {
        Draining { stream: self }
    }
}

impl Draining<'_> {
    /// The ranges that are still read from earlier parts, oldest first.
    #[must_use]
    pub fn earlier(self) -> Vec<Earlier> {
        let open = self.stream.lane.open.lock();
        let earlier = |stored: &StoredCopy| {
            let range = stored.held.range;
            let range =
                OffsetRange::new(range.start.max(open.state.trim).min(range.end), range.end);
            Some(Earlier { part: stored.part?, range })
        };
        open.copies.iter().flat_map(|copies| copies.sealed.iter()).filter_map(earlier).collect()
    }

    /// Copies about `step_bytes` from the earlier parts into the current part. Copies the newest
    /// records first, since the oldest may expire meanwhile. `goes_on` receives the size of each
    /// read and may block; if it returns false, the step is cancelled without effect. Blocks.
    ///
    /// # Errors
    /// Metadata, the WAL or the other shard failed. Reads are not affected.
    pub fn step(
        self,
        step_bytes: u64,
        goes_on: &mut dyn FnMut(usize) -> bool,
    ) -> Result<(), StreamError> {
        let (record, _) = self.stream.lane.shared.record(self.stream.part())?;
        let Some(left) = record.earlier_range() else { return Ok(()) };
        if record.segments.len() >= SEGMENTS_MAX {
            return Err(StreamError::Refused { stream: self.stream.id(), why: Refusal::Segments });
        }
        // Each step adds a segment. Leave half of the segment limit for other uses.
        let steps_max = (SEGMENTS_MAX / 2).saturating_sub(record.segments.len()).max(1);
        let whole = self.stream.with_hidden();
        let steps = whole.bytes_between(left.start, left.end)?.div_ceil(step_bytes);
        let records = left.count().div_ceil(steps.clamp(1, steps_max as u64));
        let range = OffsetRange::new(Offset(left.end.0 - records), left.end);
        let mut copy = self.stream.segments().begin_rewriting(&record, range, Vec::new())?;
        let mut unflushed = 0;
        while copy.left().count() > 0 {
            let Read::Entries(entries) =
                whole.part_reader().read_uncounted(copy.left().start, READ_BYTES)?
            else {
                return Ok(());
            };
            let mut bytes = 0;
            for entry in entries.iter().take_while(|it| it.base_offset < range.end) {
                // A compaction has replaced what was to be copied.
                if entry.range().end > range.end || !copy.is_next(entry.base_offset) {
                    return Ok(());
                }
                copy.append_stored(entry)?;
                bytes += entry.payload.len();
            }
            unflushed += bytes;
            if unflushed >= UNFLUSHED_BYTES_MAX {
                copy.flush()?;
                unflushed = 0;
            }
            if !goes_on(bytes) {
                return Ok(());
            }
        }
        copy.finish().map(drop)
    }

    /// Trims a part that the stream has left, once its offsets below `before` are no longer read.
    ///
    /// # Errors
    /// Metadata failed: call again.
    pub fn trim_left(self, before: Offset) -> Result<(), StreamError> {
        let lock = RecordLock::of(self.stream);
        let head = self.stream.head();
        let before = before.min(head.end);
        if before > self.stream.kept_from() {
            let record = self.stream.lane.shared.update_record(self.stream.part(), |record| {
                record.trim = record.trim.max(before);
                record.checkpoint = head;
            })?;
            lock.follow_trim(&record);
        }
        Ok(())
    }
}
