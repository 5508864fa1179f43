//! Deleting streams, in two steps. First the stream refuses further operations, which only changes
//! memory. Then its metadata record is marked as deleted, which costs one flush for each batch of
//! streams. A caller that has made the streams unreachable need not wait for the second step.

use std::collections::HashMap;
use std::time::Duration;

use thetis_meta::{BATCH_WRITES_MAX, Condition, MetaError, Write};
use thetis_types::sync::Mutex;
use thetis_types::{StreamId, jobs};

use super::Store;
use super::tombstones::Tombstones;
use crate::context::StoreContext;
use crate::error::StreamError;
use crate::lane::{RecordLock, Stream};
use crate::tables::stream_key;

/// How long a deletion waits for another operation on the stream before it is deferred to the next
/// round.
const ACT_WAIT_MAX: Duration = Duration::from_millis(100);

impl Store {
    /// Deletes a stream. Durable when it returns; the space is reclaimed later.
    ///
    /// # Errors
    /// No such stream, or metadata failed: call again.
    pub fn delete(&self, id: StreamId) -> Result<(), StreamError> {
        let stream = self.find(id)?.ok_or(StreamError::NotFound { stream: id })?;
        RecordLock::of(&stream).delete()?;
        self.forget(&[id]);
        // Otherwise the next open notes it.
        if let Ok((record, _)) = self.shared.record(id) {
            self.deletions.tombstones.note(&self.shared, id, &record);
        }
        Ok(())
    }

    /// Deletes streams that the caller has already made unreachable, durably. From now on they
    /// refuse appends and lookups do not find them. This writes nothing, so it is fast for many
    /// streams; the next [`Store::delete_abandoned`] records the deletion. After a crash, the
    /// caller finds the streams by their labels ([`Store::labels`]) and calls this again. Unknown
    /// ids are ignored.
    pub fn abandon(&self, ids: &[StreamId]) {
        let loaded: Vec<StreamId> =
            ids.iter().copied().filter(|id| self.get(*id).is_some()).collect();
        self.deletions.unfindable.lock().extend(loaded.into_iter().map(|id| (id, false)));
        let mut streams = self.forget(ids);
        let withheld = ids.iter().filter(|id| self.shared.waits_for_journal(**id));
        streams.extend(withheld.filter_map(|id| Some(self.withheld.lock().remove(id)?.0)));
        streams.iter().for_each(|stream| stream.lane.end());
        self.deletions.abandoned.lock().extend(streams);
    }

    /// Makes a stream count as deleted for all handles that were given out, and keeps it. Later lookups get a handle that works.
    pub fn revoke(&self, id: StreamId) {
        let Some(mut stream) = self.get(id).filter(|it| !it.has_left()) else { return };
        stream.revoke_others();
        self.streams.write().entry(id).and_modify(|it| *it = stream.clone());
        stream.lane.changes.raise();
    }

    /// Removes streams from the map of loaded streams, and returns them.
    fn forget(&self, ids: &[StreamId]) -> Vec<Stream> {
        if let Some(unloaded) = &mut *self.unloaded.lock() {
            unloaded.deleted.extend(ids);
        }
        let mut streams = self.streams.write();
        let gone: Vec<Stream> = ids.iter().filter_map(|id| streams.remove(id)).collect();
        // Do this under the lock, so that the metric of committed appends never decreases.
        for stream in &gone {
            self.shared.outcomes.delete(stream.head().version.0);
        }
        gone
    }

    /// Records the deletion of abandoned streams and discards their logs. The next call retries any
    /// failures. [`Store::reclaim`] calls this first. Returns whether there were any.
    pub fn delete_abandoned(&self) -> bool {
        self.deletions.write_abandoned(&self.shared)
    }

    /// Removes the metadata of the deleted streams whose space has been reclaimed. Call it
    /// regularly.
    ///
    /// # Errors
    /// Metadata failed; the next call continues.
    pub fn remove_tombstones(&self) -> Result<(), MetaError> {
        self.deletions.tombstones.remove_due(&self.shared)
    }
}

/// The deletions of a store that are not complete.
#[derive(Default)]
pub(super) struct Deletions {
    /// Streams that are deleted in memory but not yet in their records.
    pub(super) abandoned: Mutex<Vec<Stream>>,
    /// The ids of abandoned streams, so that [`Store::find`] does not load them again. The flag
    /// says whether the deletion has been written.
    pub(super) unfindable: Mutex<HashMap<StreamId, bool>>,
    pub(super) tombstones: Tombstones,
}

impl Deletions {
    fn write_abandoned(&self, shared: &StoreContext) -> bool {
        if shared.is_broken() {
            return false;
        }
        // Remove these one round late: a concurrent lookup may have read the record before the
        // deletion was written.
        self.unfindable.lock().retain(|_, is_written| !*is_written);
        let mut left = std::mem::take(&mut *self.abandoned.lock());
        let has_any = !left.is_empty();
        let mut kept = Vec::new();
        while !left.is_empty() {
            let rest = left.split_off(left.len().min(BATCH_WRITES_MAX));
            match self.delete_batch(shared, &left) {
                Ok(contended) => kept.extend(contended),
                Err(error) => {
                    jobs::failed(shared.limits.shard, error);
                    kept.extend(left);
                    kept.extend(rest);
                    break;
                }
            }
            left = rest;
            jobs::advance();
        }
        self.abandoned.lock().extend(kept);
        has_any
    }

    fn note_written(&self, stream: &Stream) {
        self.unfindable.lock().insert(stream.part(), true);
    }

    /// Deletes `streams` with one metadata write. Returns the streams that are busy with another
    /// operation.
    fn delete_batch(
        &self,
        shared: &StoreContext,
        streams: &[Stream],
    ) -> Result<Vec<Stream>, MetaError> {
        let mut contended = Vec::new();
        let (mut deleted, mut writes) = (Vec::new(), Vec::new());
        for stream in streams {
            // Hold the lock until the logs are discarded, so that an earlier operation cannot add a
            // log to the stream.
            let Some(lock) = RecordLock::within(stream, ACT_WAIT_MAX) else {
                jobs::delayed(stream.id(), "another operation on it has not ended");
                contended.push(stream.clone());
                continue;
            };
            match shared.record(stream.part()) {
                Ok((record, version)) => {
                    let record = lock.deleted(record);
                    let write = Write::put(stream_key(stream.part()), record.encode());
                    writes.push(write.only_if(Condition::Version(version)));
                    deleted.push((stream, record, lock));
                }
                // The stream's record was never created.
                Err(StreamError::NotFound { .. }) => self.note_written(stream),
                Err(StreamError::Meta { source, .. }) => return Err(source),
                Err(error) => {
                    jobs::failed(stream.id(), error);
                    contended.push(stream.clone());
                }
            }
        }
        if writes.is_empty() {
            return Ok(contended);
        }
        let outcomes = shared.meta.batch(writes)?;
        for ((stream, record, lock), outcome) in deleted.into_iter().zip(outcomes) {
            match outcome.done() {
                Some(_) => {
                    lock.discard();
                    self.tombstones.note(shared, stream.part(), &record);
                    self.note_written(stream);
                }
                None => contended.push(stream.clone()),
            }
        }
        Ok(contended)
    }
}
