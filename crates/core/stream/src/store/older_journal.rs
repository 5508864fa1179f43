//! Rolls stream records back to match an older journal, after a forced election (row @K of
//! docs/formats/stream-record.md).
//!
//! Metadata is newer than that journal, so a record may reference a compacted log that the journal
//! never received. Without the rollback the stream would be unreadable, and the logs that the
//! compaction replaced would be deleted.

use thetis_meta::{KeyRange, pages};
use thetis_types::{Home, Offset, StreamId};
use thetis_wal::{LogId, RecoveredLog};

use super::log_list::REWRITTEN;
use super::{OpenError, Store, id_in, streams_key};
use crate::error::StreamError;
use crate::record::{Lifecycle, Segment, StreamRecord};
use crate::recover::FoundLogs;

impl Store {
    /// Truncates each stream to the records that the journal has; later offsets will be assigned
    /// again. Call this before any stream is loaded, and only for a journal that is known to be
    /// older than the metadata, not for a damaged one. Idempotent.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood. Some streams may be done; call it again at the next open.
    pub fn accept_older_journal(&self) -> Result<(), OpenError> {
        let unloaded = self.unloaded.lock();
        let Some(unloaded) = unloaded.as_ref() else { return Ok(()) };
        for page in pages(&*self.shared.meta, KeyRange::under(streams_key())) {
            for item in page? {
                let id = id_in(&item.key)?;
                // Loading reports a record that cannot be read.
                let Ok(record) = StreamRecord::decode(&item.stored.value) else { continue };
                let taken = self.take_back_trim(id, record, &unloaded.logs);
                let taken = taken.and_then(|record| self.take_back(id, &record, &unloaded.logs));
                taken.map_err(|error| match error {
                    StreamError::Meta { source, .. } => OpenError::Meta(source),
                    error => OpenError::Record { what: id.to_string(), detail: error.to_string() },
                })?;
            }
        }
        Ok(())
    }

    /// The cursor log is trimmed once later records repeat its cursors, and this journal may lack
    /// those. A copy in objects has them, because the trim waits for it.
    fn take_back_trim(
        &self,
        id: StreamId,
        record: StreamRecord,
        found: &FoundLogs,
    ) -> Result<StreamRecord, StreamError> {
        let open = *record.chain(id).last().expect("a chain has an open segment");
        let applies = record.label == "own/cursors" && found.peek(open.log, Home::Object).is_none();
        let start = found.peek(open.log, Home::Journal).map(|it| it.start.max(open.start));
        match start.filter(|start| applies && *start < record.trim) {
            Some(start) => self.shared.update_record(id, |record| record.trim = start),
            None => Ok(record),
        }
    }

    fn take_back(
        &self,
        id: StreamId,
        record: &StreamRecord,
        found: &FoundLogs,
    ) -> Result<(), StreamError> {
        let Some((open, sealed @ [first, ..])) = record.segments.split_last() else {
            return Ok(());
        };
        let is_elsewhere =
            record.in_objects || record.segments.iter().any(|it| it.home != Home::Journal);
        if is_elsewhere || record.lifecycle == Lifecycle::Deleting {
            return Ok(());
        }
        let held = |logs: &[LogId]| -> Vec<RecoveredLog> {
            logs.iter().filter_map(|log| found.peek(*log, Home::Journal)).collect()
        };
        let from = record.trim.max(first.start);
        let mut logs: Vec<LogId> = sealed.iter().map(|segment| segment.log).collect();
        if cover(&held(&logs), first, from).1 >= open.start {
            return Ok(());
        }
        let failed = |source| StreamError::Meta { stream: id, source };
        logs.extend(REWRITTEN.read(&*self.shared.meta, id).map_err(failed)?);
        let (mut segments, end) = cover(&held(&logs), first, from);
        if end == open.start {
            segments.push(*open);
        } else if end < open.start && held(&[open.log]).is_empty() {
            let log = self.shared.new_log().map_err(failed)?;
            segments.push(Segment { log, start: end, ..*open });
        } else {
            // The journal has later records, so it is not merely older. Reads of the gap report an
            // error.
            return Ok(());
        }
        self.shared.update_record(id, |record| {
            record.segments.clone_from(&segments);
            record.checkpoint.end = end;
        })?;
        tracing::warn!(stream = %id, %end, "a stream goes back to the segments that the journal has");
        Ok(())
    }
}

/// Builds segments from `logs` that cover as many offsets as possible from `from` on, without a
/// gap. They use the engine of `first`. Also returns the offset at which they end.
fn cover(logs: &[RecoveredLog], first: &Segment, from: Offset) -> (Vec<Segment>, Offset) {
    let mut segments: Vec<Segment> = Vec::new();
    let mut end = from;
    let mut bytes = first.bytes;
    loop {
        let continuing = logs.iter().filter(|it| (it.start..it.head.end).contains(&end));
        let Some(next) = continuing.max_by_key(|it| (it.head.end, it.log)) else {
            return (segments, end);
        };
        segments.push(Segment { log: next.log, start: end, bytes, ..*first });
        bytes = bytes.saturating_add(next.head.bytes);
        end = next.head.end;
    }
}
