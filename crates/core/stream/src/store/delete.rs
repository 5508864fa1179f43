//! Deleting streams. Owns the two steps: a stream takes nothing more, which is a matter of memory, and its
//! record says so, which takes a flush for each batch of streams. Who has made sure that nobody can ask for
//! the streams any more needs not wait for the second.

use std::time::Duration;

use thetis_meta::{BATCH_WRITES_MAX, Condition, MetaError, Write};
use thetis_types::StreamId;

use super::{Store, stream_key};
use crate::error::StreamError;
use crate::lane::Stream;

/// How long the deletion of a stream waits for another act on it; then it is left for the next round.
const ACT_WAIT_MAX: Duration = Duration::from_millis(100);

impl Store {
    /// Deletes a stream. Durable when it returns; its bytes are given back later.
    ///
    /// # Errors
    /// No such stream, or metadata failed: call again.
    pub fn delete(&self, id: StreamId) -> Result<(), StreamError> {
        let stream = self.find(id)?.ok_or(StreamError::NotFound { stream: id })?;
        stream.delete()?;
        self.forget(&[id]);
        Ok(())
    }

    /// Deletes streams that nobody can ask for any more, also after a crash: from now on they take nothing and
    /// are found by nobody. Writes nothing, so that it takes no time for very many of them. The next
    /// [`Store::delete_abandoned`] writes that they are deleted. After a crash their owner finds them by their
    /// labels ([`Store::labels`]) and calls this again. Those that do not exist are passed over.
    pub fn abandon(&self, ids: &[StreamId]) {
        let loaded: Vec<StreamId> =
            ids.iter().copied().filter(|id| self.get(*id).is_some()).collect();
        self.unfindable.lock().extend(loaded.into_iter().map(|id| (id, false)));
        let streams = self.forget(ids);
        streams.iter().for_each(Stream::end);
        self.abandoned.lock().extend(streams);
    }

    /// Takes streams out of the table; returns them.
    fn forget(&self, ids: &[StreamId]) -> Vec<Stream> {
        if let Some(unloaded) = &mut *self.unloaded.lock() {
            unloaded.deleted.extend(ids);
        }
        let mut streams = self.streams.write();
        let gone: Vec<Stream> = ids.iter().filter_map(|id| streams.remove(id)).collect();
        // Under the lock: the figure of all must not go back.
        for stream in &gone {
            self.shared.outcomes.delete(stream.head().version.0);
        }
        gone
    }

    /// Writes that abandoned streams are deleted, and lets the engines know. What fails is tried again by the
    /// next call. [`Store::reclaim`] begins with it.
    pub fn delete_abandoned(&self) {
        // A round later, for a lookup that has read the record before it was written.
        self.unfindable.lock().retain(|_, is_written| !*is_written);
        let mut left = std::mem::take(&mut *self.abandoned.lock());
        let mut kept = Vec::new();
        while !left.is_empty() {
            let rest = left.split_off(left.len().min(BATCH_WRITES_MAX));
            match self.delete_batch(&left) {
                Ok(contended) => kept.extend(contended),
                Err(error) => {
                    tracing::warn!(
                        streams = left.len() + rest.len(),
                        %error,
                        "deleted streams keep their space for now; the next round tries again"
                    );
                    kept.extend(left);
                    kept.extend(rest);
                    break;
                }
            }
            left = rest;
        }
        self.abandoned.lock().extend(kept);
    }

    fn note_written(&self, stream: &Stream) {
        self.unfindable.lock().insert(stream.part(), true);
    }

    /// Deletes `streams` with one write of metadata; returns those on which another act is under way.
    fn delete_batch(&self, streams: &[Stream]) -> Result<Vec<Stream>, MetaError> {
        let mut contended = Vec::new();
        let (mut deleted, mut writes) = (Vec::new(), Vec::new());
        for stream in streams {
            // Held until the engines know: an act that began before must not give the stream a new log.
            let Some(act) = stream.begin_act(ACT_WAIT_MAX) else {
                contended.push(stream.clone());
                continue;
            };
            match self.shared.record(stream.part()) {
                Ok((record, version)) => {
                    let record = stream.deleted(record);
                    let write = Write::put(stream_key(stream.part()), record.encode());
                    writes.push(write.only_if(Condition::Version(version)));
                    deleted.push((stream, act));
                }
                // Its first write never happened.
                Err(StreamError::NotFound { .. }) => self.note_written(stream),
                Err(StreamError::Meta { source, .. }) => return Err(source),
                Err(error) => tracing::error!(%error, "a deleted stream keeps its space"),
            }
        }
        if writes.is_empty() {
            return Ok(contended);
        }
        let outcomes = self.shared.meta.batch(writes)?;
        for ((stream, _act), outcome) in deleted.into_iter().zip(outcomes) {
            match outcome.done() {
                Some(_) => {
                    stream.discard();
                    self.note_written(stream);
                }
                None => contended.push(stream.clone()),
            }
        }
        Ok(contended)
    }
}
