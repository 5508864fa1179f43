//! Reports to operators where a record is stored. Read-only; the stored copies are listed in the
//! order in which [`plan`] tries them.

use thetis_types::{Durability, Offset, Profile, StreamId};
use thetis_wal::{CopyInfo, CopyState, EntryHeader, LogId};

use super::StreamUsage;
use crate::error::{ExplainError, ReadError};
use crate::plan::plan;
use crate::record::{Earlier, Segment};

/// Where a record lives.
#[derive(Clone, Debug)]
pub struct Explained {
    /// The stream.
    pub stream: StreamId,
    /// The stream's storage profile.
    pub profile: Profile,
    /// What an acknowledged record survives.
    pub durability: Durability,
    /// The segment that has the record.
    pub segment: Segment,
    /// The offset at which the segment was sealed; `None` while it is open.
    pub segment_end: Option<Offset>,
    /// The header of the entry that contains the record, or the error if no stored copy is
    /// readable.
    pub entry: Result<EntryHeader, ReadError>,
    /// The stored copies of the entry, in read order.
    pub copies: Vec<CopyInfo>,
}

impl StreamUsage<'_> {
    /// Where the record at `offset` is stored, as a snapshot for operators. Reads the entry and the
    /// stream's metadata record.
    ///
    /// # Errors
    /// There is no record at `offset`, or the stream's metadata record cannot be read.
    pub fn explain(self, offset: Offset) -> Result<Explained, ExplainError> {
        let view = self.stream.view();
        if offset < view.trim {
            return Err(ExplainError::Trimmed { trim: view.trim });
        }
        if offset >= view.end && !view.is_end_unknown {
            return Err(ExplainError::End { end: view.end });
        }
        let (stream, (record, _)) =
            (self.stream.id(), self.stream.lane.shared.record(self.stream.part())?);
        let (home, own) = (record.profile.home(), record.chain(self.stream.part()));
        let earlier =
            |it: Earlier| Segment { log: LogId(it.part.0), home, start: it.range.start, bytes: 0 };
        let chain: Vec<Segment> = record.earlier().map(earlier).chain(own).collect();
        let behind = chain.partition_point(|segment| segment.start <= offset).max(1);
        let after = Offset(offset.0.saturating_add(1));
        let mut tried = Vec::new();
        let mut copies: Vec<CopyInfo> = Vec::new();
        let held = || view.copies().map(|stored| stored.held);
        while let Some(piece) = plan(offset, after, held(), &tried) {
            tried.push(piece.index);
            let stored = view.copies().nth(piece.index).expect("the plan names one of them");
            for mut found in stored.log.copies(offset) {
                if !copies.is_empty() && found.state == CopyState::Read {
                    found.state = CopyState::Spare;
                }
                copies.push(found);
            }
        }
        let missing = ReadError::missing(stream, offset);
        let entry =
            self.stream.headers(offset, 1).and_then(|found| found.first().copied().ok_or(missing));
        Ok(Explained {
            stream,
            profile: self.stream.profile(),
            durability: self.stream.durability(),
            segment: chain[behind - 1],
            segment_end: chain.get(behind).map(|next| next.start),
            entry,
            copies,
        })
    }
}
