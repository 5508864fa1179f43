//! Rolls stream records back to match an older journal, after a forced election (row @K of
//! docs/formats/stream-record.md).
//!
//! Metadata is newer than that journal, so a record may reference a compacted log that the journal
//! never received. Without the rollback the stream would be unreadable, and the logs that the
//! compaction replaced would be deleted.

use thetis_types::{Head, Home, Offset, Profile, StreamId};
use thetis_wal::RecoveredLog;

use super::Store;
use super::cover::{SegmentCover, cover, held};
use crate::context::StoreContext;
use crate::context::log_list::REWRITTEN;
use crate::error::{OpenError, StreamError};
use crate::record::{Lifecycle, SEGMENTS_MAX, Segment, StreamRecord};
use crate::recover::{FoundLogs, trimmed_whole};
use crate::tables::readable_records;

impl Store {
    /// Truncates each stream to the records that the journal has; later offsets will be assigned
    /// again. Call this before any stream is loaded, and only for a journal that is known to be
    /// older than the metadata, not for a damaged one. Idempotent.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood, or a stream needs the object store, which is not configured.
    /// Some streams may be done; call it again at the next open.
    pub fn accept_older_journal(&self) -> Result<(), OpenError> {
        let unloaded = self.unloaded.lock();
        let Some(unloaded) = unloaded.as_ref() else { return Ok(()) };
        let rollback = JournalRollback { shared: &self.shared, found: &unloaded.logs };
        for found in readable_records(&*self.shared.meta) {
            let (id, record) = found?;
            let taken = rollback.take_back_trim(id, record);
            let taken = taken.and_then(|record| rollback.take_back(id, &record));
            taken.map_err(|error| match error {
                StreamError::Meta { source, .. } => OpenError::Meta(source),
                StreamError::Record { detail, .. } => {
                    OpenError::Record { what: id.to_string(), detail }
                }
                error => OpenError::Record { what: id.to_string(), detail: error.to_string() },
            })?;
        }
        Ok(())
    }

    /// For a replicated journal. While `has_stale_replica`, metadata keeps what
    /// [`Store::accept_older_journal`] would need for that replica. Only the first call counts.
    pub fn watch_replicas(&self, has_stale_replica: impl Fn() -> bool + Send + Sync + 'static) {
        self.shared.has_stale_replica.get_or_init(|| Box::new(has_stale_replica));
    }
}

/// Fits stream records to the logs of an older journal.
struct JournalRollback<'a> {
    shared: &'a StoreContext,
    found: &'a FoundLogs,
}

impl JournalRollback<'_> {
    /// The cursor log is trimmed once later records repeat its cursors, and this journal may lack
    /// those. A copy in objects has them, because the trim waits for it.
    fn take_back_trim(
        &self,
        id: StreamId,
        record: StreamRecord,
    ) -> Result<StreamRecord, StreamError> {
        let open = *record.chain(id).last().expect("a chain has an open segment");
        let applies =
            record.label == "own/cursors" && self.found.peek(open.log, Home::Object).is_none();
        let start = self.found.peek(open.log, Home::Journal).map(|it| it.start.max(open.start));
        match start.filter(|start| applies && *start < record.trim) {
            Some(start) => self.shared.update_record(id, |record| record.trim = start),
            None => Ok(record),
        }
    }

    fn take_back(&self, id: StreamId, record: &StreamRecord) -> Result<(), StreamError> {
        let Some((open, sealed @ [first, ..])) = record.segments.split_last() else {
            return Ok(());
        };
        let mut logs = sealed_logs(record, self.found);
        let from = record.trim.max(first.start);
        let readable = cover(&logs, id, first.bytes, from).offsets;
        if record.lifecycle == Lifecycle::Deleting || from.plus(readable) >= open.start {
            return Ok(());
        }
        let failed = |source| StreamError::Meta { stream: id, source };
        // Only this journal has missed that the replaced logs were discarded.
        let mut listed = REWRITTEN.read(&*self.shared.meta, id).map_err(failed)?;
        listed.retain(|log| sealed.iter().all(|it| it.log != *log));
        let alive = listed.iter().filter_map(|log| self.found.peek(*log, Home::Journal));
        for log in alive {
            // A rewrite replaces whole segments, so a replaced log lies within one of today's. But the metadata
            // of a forced new cluster may have missed the end of a rewrite, whose newer log spans several.
            let start = log.start.max(from);
            let is_replaced =
                sealed.iter().rfind(|it| it.start <= start).is_some_and(|it| it.log > log.log);
            let next = sealed.iter().find(|it| is_replaced && it.start > start);
            logs.push((Home::Journal, ending_by(next.unwrap_or(open).start, log)));
        }
        let SegmentCover { segments, end, offsets } = cover(&logs, id, first.bytes, from);
        // Loading deletes the logs of the trimmed ones.
        let mut segments = [trimmed_whole(id, record), segments].concat();
        let is_shorter = end < open.start
            && record.profile == Profile::WalOnly
            && held(open.log, self.found).is_none();
        // Without the object store, nothing shows which segments have a copy there.
        let lacks_objects = record.in_objects && !self.shared.engines.has(Home::Object);
        if offsets <= readable && (lacks_objects || !is_shorter) {
            return Ok(());
        }
        if lacks_objects {
            let detail = "it has used an object store; set objects.url again".to_owned();
            return Err(StreamError::Record { stream: id, detail });
        }
        if segments.len() >= SEGMENTS_MAX {
            tracing::error!(stream = %id, "a stream has too many segments to go back; its logs are kept");
            // Loading discards only the logs that are listed.
            listed.retain(|log| segments.iter().all(|it| it.log != *log));
            return REWRITTEN.write(&*self.shared.meta, id, &listed, None).map_err(failed);
        }
        segments.push(match is_shorter {
            true => Segment {
                log: self.shared.new_log(id, open.home).map_err(failed)?,
                start: end,
                ..*open
            },
            false => *open,
        });
        self.shared.update_record(id, |record| {
            record.segments.clone_from(&segments);
            if is_shorter {
                // Loading makes a trim final that has hidden lost records.
                record.checkpoint.end = record.hidden.last().map_or(end, |it| it.before.max(end));
            }
        })?;
        let lacking = end.0 - from.0 - offsets;
        tracing::warn!(stream = %id, %end, lacking, "a stream goes back to the segments that the journal has");
        Ok(())
    }
}

/// What remains of the sealed segments. One in another engine than the journal counts as whole, since
/// that engine may get its logs back.
fn sealed_logs(record: &StreamRecord, found: &FoundLogs) -> Vec<(Home, RecoveredLog)> {
    let remains = |(segment, next): (&Segment, &Segment)| {
        let bytes = next.bytes.saturating_sub(segment.bytes);
        let head = Head { end: next.start, bytes, ..Head::default() };
        let held = held(segment.log, found);
        let start = held.map_or(segment.start, |it| it.start);
        let log = match segment.home {
            Home::Journal => ending_by(next.start, held?),
            _ => RecoveredLog { log: segment.log, start, head },
        };
        Some((segment.home, log))
    };
    record.segments.iter().zip(record.segments.iter().skip(1)).filter_map(remains).collect()
}

/// What a log has beyond its segment was never acknowledged.
fn ending_by(end: Offset, log: RecoveredLog) -> RecoveredLog {
    RecoveredLog { head: Head { end: log.head.end.min(end), ..log.head }, ..log }
}
