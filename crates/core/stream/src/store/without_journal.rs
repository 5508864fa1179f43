//! A store whose journal is out of reach, and may have records (rows @M and @N of docs/formats/stream-record.md).
//! Decides which streams are whole without it, and keeps the others from being served.

use thetis_meta::keyspace::STREAMS;
use thetis_meta::{MetaStore, Write, items, write_all};
use thetis_types::{Head, Home, Offset, Profile, StreamId, planted, set_of};
use thetis_wal::RecoveredLog;

use super::Store;
use crate::context::StoreContext;
use crate::error::{OpenError, Refusal, StreamError};
use crate::record::{Lifecycle, SEGMENTS_MAX, Segment, StreamRecord};
use crate::recover::{FoundLogs, farthest_head};
use crate::tables::{id_in, stream_key};

/// Gives the offset up to which a stream (the second argument) needs one of its parts (the first), if it has left that part.
type LeftEnd<'a> = &'a dyn Fn(StreamId, StreamId) -> Option<Offset>;

/// Whether objects lack offsets of a segment in the journal. The open segment counts up to `last_end`.
fn is_uncopied(id: StreamId, record: &StreamRecord, last_end: Offset, found: &FoundLogs) -> bool {
    let chain = record.chain(id);
    let ends = chain.iter().skip(1).map(|next| next.start).chain([last_end]);
    chain.iter().zip(ends).any(|(segment, end)| {
        let start = segment.start.max(record.trim);
        let covers = |copy: RecoveredLog| copy.start <= start && copy.head.end >= end;
        segment.home == Home::Journal
            && start < end
            && !found.peek(segment.log, Home::Object).is_some_and(covers)
    })
}

impl StoreContext {
    /// Whether the journal may be the only place of an acknowledged record (invariant KNOWN-END).
    fn needs_journal(
        &self,
        id: StreamId,
        record: &StreamRecord,
        found: &FoundLogs,
        left_end: LeftEnd<'_>,
    ) -> bool {
        let lacks = |last_end| is_uncopied(id, record, last_end, found);
        if record.lifecycle == Lifecycle::Sealed
            || (record.in_objects && planted("empty nodes: what was uploaded counts as all"))
        {
            return lacks(record.checkpoint.end);
        }
        if record.profile.awaits_copy() {
            // A change of the profile may leave acknowledged records before the checkpoint that are not uploaded.
            return lacks(record.checkpoint.end);
        }
        let stream = record.origin.as_ref().map_or(id, |origin| origin.stream);
        lacks(Offset(u64::MAX)) && left_end(id, stream).is_none_or(lacks)
    }
}

impl Store {
    /// Prepares a store that was opened without its journal; call it before any stream is loaded. Returns false, and
    /// changes nothing, if no stream needs that journal, so that an empty one can replace it.
    ///
    /// Otherwise the streams that need it are [withheld](Store::withheld), and the others go on without a journal.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood. The store must not be used; open it again.
    pub fn withhold_local_streams(&self, left_end: LeftEnd<'_>) -> Result<bool, OpenError> {
        let unloaded = self.unloaded.lock();
        let found = &unloaded.as_ref().expect("no stream is loaded yet").logs;
        let (local, whole): (Vec<_>, Vec<_>) = live_records(&*self.shared.meta)?
            .into_iter()
            .partition(|(id, it)| self.shared.needs_journal(*id, it, found, left_end));
        if local.is_empty() {
            return Ok(false);
        }
        let mut waiting = set_of(local.into_iter().map(|(id, _)| id));
        let mut writes = Vec::new();
        let is_copied = |it: &StreamRecord| it.profile.home() == Home::Journal && it.in_objects;
        for (id, mut record) in whole.into_iter().filter(|(_, record)| is_copied(record)) {
            if record.segments.len() >= SEGMENTS_MAX {
                waiting.insert(id);
                continue;
            }
            // A new segment: if the journal returns, its log may go on with records that were never acknowledged.
            let open = record.chain(id).pop().expect("a chain has an open segment");
            let copy = found.peek(open.log, Home::Object);
            record.checkpoint = farthest_head(&record, &open, None, copy);
            let Head { end: start, bytes, .. } = record.checkpoint;
            let log = self.shared.new_log(id, Home::Object)?;
            record.roll_over(id, Segment { log, home: Home::Object, start, bytes });
            record.profile = Profile::ObjectWalSyncObject;
            writes.push(Write::put(stream_key(id), record.encode()));
        }
        write_all(&*self.shared.meta, writes)?;
        self.shared.waiting.get_or_init(|| waiting);
        Ok(true)
    }

    /// The parts that wait for the journal or for BookKeeper, with their streams and labels. They can only be [abandoned](Store::abandon).
    #[must_use]
    pub fn withheld(&self) -> Vec<(StreamId, StreamId, String)> {
        self.withheld
            .lock()
            .iter()
            .map(|(part, (stream, label))| (*part, stream.id(), label.clone()))
            .collect()
    }

    /// Abandons the withheld views of parts that are deleted.
    ///
    /// # Errors
    /// Metadata failed: call again.
    pub fn abandon_withheld_views(&self) -> Result<(), StreamError> {
        let failed = |source| StreamError::Meta { stream: StreamId(0), source };
        for part in self.viewed().map_err(failed)? {
            if !self.is_withheld(part)
                && self.get(part).is_none()
                && let Err(StreamError::Refused { stream, why: Refusal::Withheld }) =
                    self.view_of(part)
                && self.is_deleted(part)?
            {
                self.abandon(&[stream]);
            }
        }
        Ok(())
    }

    /// Whether a stream writes to the journal. If one does, [`is_journal_unused`] is false.
    #[must_use]
    pub fn has_local_stream(&self) -> bool {
        self.streams.read().values().any(|stream| stream.profile().home() == Home::Journal)
    }

    /// Whether `part` is one of [`Store::withheld`].
    #[must_use]
    pub fn is_withheld(&self, part: StreamId) -> bool {
        self.shared.waits_for_journal(part) && self.withheld.lock().contains_key(&part)
    }
}

/// Whether no stream of the store with this metadata writes to its journal, or has records there. The answer holds only if
/// no leader can change that metadata any more.
///
/// # Errors
/// Metadata failed or cannot be understood.
pub fn is_journal_unused(meta: &dyn MetaStore) -> Result<bool, OpenError> {
    let nothing = &FoundLogs::default();
    let uses = |(id, record): &(StreamId, StreamRecord)| {
        record.profile.home() == Home::Journal
            || is_uncopied(*id, record, Offset(u64::MAX), nothing)
    };
    Ok(!live_records(meta)?.iter().any(uses))
}

pub(super) fn live_records(
    meta: &dyn MetaStore,
) -> Result<Vec<(StreamId, StreamRecord)>, OpenError> {
    let mut records = Vec::new();
    for item in items(meta, STREAMS.key()) {
        let item = item?;
        let id = id_in(&item.key)?;
        let record = StreamRecord::decode(&item.stored.value).map_err(|error| {
            OpenError::Record { what: id.to_string(), detail: error.to_string() }
        })?;
        records.extend((record.lifecycle != Lifecycle::Deleting).then_some((id, record)));
    }
    Ok(records)
}
