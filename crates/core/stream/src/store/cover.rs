//! Chooses the segments of a stream from the logs that the engines have, when its record and the engines are of
//! different times.

use std::cmp::Reverse;

use thetis_types::{Home, Offset, StreamId};
use thetis_wal::{LogId, RecoveredLog};

use crate::record::Segment;
use crate::recover::FoundLogs;

/// What the engines have of `log`. The journal gives up the start of a log once objects have it.
pub(super) fn held(log: LogId, found: &FoundLogs) -> Option<RecoveredLog> {
    let homes = [Home::Journal, Home::BookKeeper, Home::Object].into_iter();
    let copies = homes.filter_map(|home| found.peek(log, home));
    copies.reduce(|own, copy| {
        let head = if copy.head.end > own.head.end { copy.head } else { own.head };
        RecoveredLog { start: own.start.min(copy.start), head, ..own }
    })
}

pub(super) struct SegmentCover {
    pub(super) segments: Vec<Segment>,
    pub(super) end: Offset,
    /// How many offsets the segments have. There is a gap where a rewrite took records from another
    /// shard or engine, which then deleted them.
    pub(super) offsets: u64,
}

/// Builds segments from `logs` that cover as many offsets as possible from `from` on. The stream `id` has
/// `bytes` before them.
pub(super) fn cover(
    logs: &[(Home, RecoveredLog)],
    id: StreamId,
    mut bytes: u64,
    from: Offset,
) -> SegmentCover {
    let mut cover = SegmentCover { segments: Vec::new(), end: from, offsets: 0 };
    loop {
        let start = cover.end;
        let later = logs.iter().filter(|(_, it)| it.head.end > it.start.max(start));
        // The first log is the oldest, although its number may be higher if another node created the stream.
        let newness = |log: LogId| (log.0 != id.0, log);
        let next = later
            .max_by_key(|(_, it)| (Reverse(it.start.max(start)), it.head.end, newness(it.log)));
        let Some(&(home, next)) = next else { return cover };
        cover.segments.push(Segment { log: next.log, home, start, bytes });
        cover.end = next.head.end;
        cover.offsets += next.head.end.0 - next.start.max(start).0;
        bytes = bytes.saturating_add(next.head.bytes);
    }
}
