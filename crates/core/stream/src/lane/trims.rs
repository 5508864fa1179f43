//! Trims a stream, or many with one read and one write of metadata. Such a batch handles only the common case: a
//! stream that is busy with another operation, or whose write fails, falls back to [`Stream::trim`].

use std::sync::Arc;

use thetis_meta::{BATCH_WRITES_MAX, Condition, Key, MetaError, Write, batches};
use thetis_types::{Durability, Offset};

use super::{RecordLock, Stream};
use crate::context::StoreContext;
use crate::error::StreamError;
use crate::record::{Lifecycle, StreamRecord};
use crate::tables::stream_key;

/// The arguments of [`Stream::trim_until`].
type Cut<'a> = (&'a Stream, Offset, Option<i64>);

impl Stream {
    /// Permanently trims all offsets below `before` and returns the trim offset. Durable when it
    /// returns, and idempotent.
    ///
    /// # Errors
    /// `before` is past the committed end, or metadata failed. After a lost response, call again.
    pub fn trim(&self, before: Offset) -> Result<Offset, StreamError> {
        self.trim_until(before, None)
    }

    /// [`Stream::trim`]. With a time, the records are only hidden, and can be [restored](crate::HiddenTrims::restore) until then.
    ///
    /// # Errors
    /// As [`Stream::trim`].
    pub fn trim_until(&self, before: Offset, until_ms: Option<i64>) -> Result<Offset, StreamError> {
        let lane = &self.lane;
        let lock = RecordLock::of(self);
        let (trim, head) = {
            let state = &lane.open.lock().state;
            (self.trim_offset(), state.head)
        };
        if self.is_revoked() {
            return Err(StreamError::NotFound { stream: lane.id });
        }
        if before > head.end {
            return Err(StreamError::TrimPastEnd { stream: lane.id, at: before, end: head.end });
        }
        if before <= trim {
            return Ok(trim);
        }
        if until_ms.is_some() && self.durability() < Durability::Disk {
            self.flush()?;
        }
        lock.update_trims(|record| lock.note_trim(record, before, until_ms))?;
        Ok(self.trim_offset())
    }

    /// [`Stream::trim_until`] for each stream, with few writes. One outcome for each, in order.
    #[must_use]
    pub fn trim_all(cuts: &[Cut<'_>]) -> Vec<Result<Offset, StreamError>> {
        let mut left = cuts.to_vec();
        while let Some((first, ..)) = left.first() {
            let shared = Arc::clone(&first.lane.shared);
            let is_its = |cut: &mut Cut<'_>| Arc::ptr_eq(&cut.0.lane.shared, &shared);
            let its: Vec<_> = left.extract_if(.., is_its).collect();
            let trimmed = its.chunks(BATCH_WRITES_MAX).try_for_each(|it| trim_batch(&shared, it));
            if let Err(error) = trimmed {
                tracing::debug!(%error, "streams are trimmed one by one");
            }
        }
        // This does no I/O for a stream that is trimmed already.
        cuts.iter()
            .map(|(stream, before, until_ms)| stream.trim_until(*before, *until_ms))
            .collect()
    }
}

fn trim_batch(shared: &StoreContext, cuts: &[Cut<'_>]) -> Result<(), MetaError> {
    let mut due = Vec::new();
    for &(stream, before, until_ms) in cuts {
        // Never wait for one stream's lock while holding the locks of others.
        let Some(lock) = RecordLock::try_of(stream) else { continue };
        let is_here = !stream.is_leaving() && !stream.has_left() && !stream.is_revoked();
        let needs_flush = until_ms.is_some() && stream.durability() < Durability::Disk;
        if is_here && !needs_flush && stream.trim_offset() < before && before <= stream.head().end {
            due.push((lock, before, until_ms));
        }
    }
    if due.is_empty() || shared.is_broken() {
        return Ok(());
    }
    let keys: Vec<Key> = due.iter().map(|(lock, ..)| stream_key(lock.stream.part())).collect();
    let found = shared.meta.get_all(&keys)?;
    let (mut records, mut writes) = (Vec::new(), Vec::new());
    for ((lock, before, until_ms), (key, stored)) in due.iter().zip(keys.into_iter().zip(found)) {
        let Some(stored) = stored else { continue };
        let Ok(mut record) = StreamRecord::decode(&stored.value) else { continue };
        if !matches!(record.lifecycle, Lifecycle::Active | Lifecycle::Sealed) {
            continue;
        }
        lock.note_trim(&mut record, *before, *until_ms);
        writes.push(Write::put(key, record.encode()).only_if(Condition::Version(stored.version)));
        records.push((lock, record));
    }
    let mut records = records.into_iter();
    for batch in batches(writes) {
        let its: Vec<_> = records.by_ref().take(batch.len()).collect();
        let outcomes = shared.meta.batch(batch);
        let outcomes = outcomes.inspect_err(|error| its.iter().for_each(|it| it.0.doubt(error)))?;
        for (outcome, (lock, record)) in outcomes.iter().zip(its) {
            if outcome.done().is_some() {
                lock.follow_trim(&record);
            }
        }
    }
    Ok(())
}
