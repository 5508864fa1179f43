//! Creating streams: allocating ids for streams and logs, and building a stream's first metadata
//! record. A caller that references the stream in its own record may write both records together.

use std::ops::Range;

use bytes::Bytes;
use thetis_meta::{
    Condition, KeyRange, MetaError, MetaStore, Refusal, UPDATE_ATTEMPTS_MAX, Write, batches,
    contended, pages,
};
use thetis_types::clock::Entropy;
use thetis_types::{Durability, ErrorKind, Head, Offset, Profile, ShardId, StreamId};
use thetis_wal::LogId;

use super::{Shared, Store, is_done, store_key, stream_key, streams_key};
use crate::lane::Stream;
use crate::record::{LABEL_BYTES_MAX, Lifecycle, NEXT_STREAM, Segment, StreamRecord};
use crate::recover::{FoundLogs, recover};

/// Ids that a store reserves by one metadata write. Any that are unused when it closes are never
/// assigned, but the object engine keeps a bit for each id. So they are few, and other nodes reserve
/// only what they use.
const IDS_AT_ONCE: u64 = 64;

/// The ids that restored metadata leaves out: at least more than a shard can have given to empty streams since the backup,
/// and a random number more, in case the same backup is restored twice.
const IDS_SKIPPED_AFTER_RESTORE: Range<u64> = 1 << 20..1 << 26;

/// The settings of a new stream.
#[derive(Clone, Debug, Default)]
pub struct StreamSpec {
    /// Where its bytes live.
    pub profile: Profile,
    /// What an acknowledged record survives; `None` takes the store's default.
    pub durability: Option<Durability>,
    /// Identifies the stream for its creator. At most [`LABEL_BYTES_MAX`] bytes; the core does not
    /// interpret it.
    pub label: String,
    /// The final head of the stream that this one continues. The new stream begins at that head's
    /// end offset, by default at 0.
    pub after: Head,
}

/// A stream that has its number and does not exist yet.
#[derive(Debug)]
pub struct NewStream {
    id: StreamId,
    record: StreamRecord,
}

impl NewStream {
    /// A stream whose number was assigned in metadata that is lost.
    #[must_use]
    pub fn of(id: StreamId, spec: &StreamSpec) -> NewStream {
        new_streams(id.0, std::slice::from_ref(spec)).remove(0)
    }

    /// Its number, which no other stream ever has.
    #[must_use]
    pub fn id(&self) -> StreamId {
        self.id
    }

    /// The metadata write that creates the stream. Call [`Store::begin`] afterwards to serve it.
    #[must_use]
    pub fn write(&self) -> Write {
        Write::put(stream_key(self.id), self.record.encode())
    }
}

impl Store {
    /// Assigns ids to new streams. The streams do not exist until their writes are performed.
    ///
    /// # Errors
    /// Metadata failed.
    ///
    /// # Panics
    /// For a label that is too long, or a profile that [`Store::admit`] refuses.
    pub fn plan(&self, specs: &[StreamSpec]) -> Result<Vec<NewStream>, MetaError> {
        let is_admitted = |spec: &StreamSpec| self.admit(spec.profile).is_ok();
        assert!(specs.iter().all(is_admitted), "a profile without its engine");
        let first = self.shared.reserve_ids(specs.len() as u64)?;
        Ok(new_streams(first, specs))
    }

    /// Raises the counter of ids above the logs that were found, in case metadata is older than they
    /// are. [`plan_elsewhere`] knows only the counter.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn raise_id_counter(&self) -> Result<(), MetaError> {
        let Shared { meta, entropy, above_logs, limits, .. } = &*self.shared;
        let first = limits.shard.first_stream().0;
        let stored = meta.get(&store_key("next-stream"))?;
        // A damaged counter gives no ids, and must not keep the existing streams from being served.
        let next = stored.map_or(Some(first), |it| next_id(&it.value));
        if next.is_some_and(|next| (1..*above_logs).contains(&next)) {
            reserve(&**meta, &**entropy, *above_logs, 0)?;
        }
        Ok(())
    }

    /// Serves streams whose metadata writes were made, or may have been.
    pub fn begin(&self, new: impl IntoIterator<Item = NewStream>) -> Vec<Stream> {
        let nothing = &mut FoundLogs::default();
        let start = |new: NewStream| recover(&self.shared, new.id, &new.record, nothing);
        let begun: Vec<Stream> = new.into_iter().map(start).collect();
        let mut streams = self.streams.write();
        // `Store::find` may have read the record and loaded the stream already.
        let begun = begun.into_iter();
        begun.map(|stream| streams.entry(stream.part()).or_insert(stream).clone()).collect()
    }

    /// Creates streams. After an error, some streams may exist although they were not returned;
    /// their labels identify them.
    ///
    /// # Errors
    /// Metadata failed.
    ///
    /// # Panics
    /// As [`Store::plan`].
    pub fn create(&self, specs: &[StreamSpec]) -> Result<Vec<Stream>, MetaError> {
        let new = self.plan(specs)?;
        for batch in batches(new.iter().map(NewStream::write).collect()) {
            let outcomes = self.shared.meta.batch(batch)?;
            let is_done = outcomes.iter().all(|outcome| outcome.done().is_some());
            assert!(is_done, "an unconditional put was not done");
        }
        Ok(self.begin(new))
    }
}

/// [`Store::plan`] for a `shard` that another node serves and whose metadata is `meta`.
///
/// # Errors
/// Metadata failed.
///
/// # Panics
/// For a label that is too long.
pub fn plan_elsewhere(
    shard: ShardId,
    meta: &dyn MetaStore,
    entropy: &dyn Entropy,
    specs: &[StreamSpec],
) -> Result<Vec<NewStream>, MetaError> {
    let above = shard.first_stream().0;
    let numbers = reserve(meta, entropy, above, specs.len() as u64)?;
    Ok(new_streams(numbers.start, specs))
}

fn new_streams(first: u64, specs: &[StreamSpec]) -> Vec<NewStream> {
    let record = |id: StreamId, spec: &StreamSpec| {
        assert!(spec.label.len() <= LABEL_BYTES_MAX, "label too long");
        let Head { end: start, bytes, .. } = spec.after;
        let segment = Segment { log: LogId(id.0), home: spec.profile.home(), start, bytes };
        StreamRecord {
            lifecycle: Lifecycle::Active,
            profile: spec.profile,
            durability: spec.durability,
            takeovers: 0,
            trim: start,
            hidden: Vec::new(),
            checkpoint: spec.after,
            in_objects: spec.profile.needs_objects(),
            segments: if start > Offset(0) { vec![segment] } else { Vec::new() },
            origin: None,
            label: spec.label.clone(),
        }
    };
    let ids = (first..).map(StreamId);
    ids.zip(specs).map(|(id, spec)| NewStream { id, record: record(id, spec) }).collect()
}

impl Shared {
    /// Allocates `count` consecutive ids for streams or logs, and returns the first.
    pub(super) fn reserve_ids(&self, count: u64) -> Result<u64, MetaError> {
        let mut free = self.free_ids.lock();
        if free.end - free.start < count {
            *free = reserve(&*self.meta, &*self.entropy, self.above_logs, count.max(IDS_AT_ONCE))?;
        }
        let first = free.start;
        free.start += count;
        Ok(first)
    }

    /// Leaves out the ids that restored metadata has forgotten. A stream without records has no log that would show its id,
    /// and if a newer backup is restored later, it would serve the records of the next stream with that id.
    pub(super) fn skip_forgotten_ids(&self) -> Result<(), MetaError> {
        let Range { start, end } = IDS_SKIPPED_AFTER_RESTORE;
        let count = start + self.entropy.next_u64() % (end - start);
        match reserve(&*self.meta, &*self.entropy, self.above_logs, count) {
            // A damaged counter gives no ids.
            Err(error) if error.kind() != ErrorKind::Corrupt => Err(error),
            _ => Ok(()),
        }
    }
}

/// The smallest id, at least `from`, that is above all streams in metadata. A lower id could
/// overwrite an existing stream.
fn above_streams(meta: &dyn MetaStore, from: u64) -> Result<u64, MetaError> {
    let mut free = from;
    for page in pages(meta, KeyRange::under(streams_key()).starting_at(stream_key(StreamId(from))))
    {
        let last = page?.last().and_then(|item| item.key.number_under(&streams_key()));
        free = last.map_or(free, |last| last.saturating_add(1));
    }
    Ok(free)
}

fn next_id(counter: &Bytes) -> Option<u64> {
    let (_, payload) = NEXT_STREAM.open(counter).ok()?;
    Some(u64::from_le_bytes(payload[..].try_into().ok()?))
}

/// Reserves `count` unused ids, none below `above`. The counter in metadata is not enough:
/// metadata may have been restored from a backup, and a new stream would then find another stream's
/// records in its log.
pub(super) fn reserve(
    meta: &dyn MetaStore,
    entropy: &dyn Entropy,
    above: u64,
    count: u64,
) -> Result<Range<u64>, MetaError> {
    let key = store_key("next-stream");
    for _ in 0..UPDATE_ATTEMPTS_MAX {
        let stored = meta.get(&key)?;
        let (next, condition) = match &stored {
            None => (1, Condition::Absent),
            Some(stored) => {
                let next = next_id(&stored.value).ok_or_else(|| Refusal::Corrupt {
                    what: "the record store/next-stream is not a number".into(),
                })?;
                (next, Condition::Version(stored.version))
            }
        };
        let next = match next {
            0 => 0,
            next => above_streams(meta, next.max(above))?,
        };
        let after = next.saturating_add(count);
        if next == 0 || after - next < count {
            let what = format!("the record store/next-stream holds {next}");
            return Err(Refusal::Corrupt { what }.into());
        }
        let value = NEXT_STREAM.seal(&after.to_le_bytes());
        let token = entropy.next_u64() | 1;
        let write = Write::put(key.clone(), value).only_if(condition).with_token(token);
        if is_done(meta, None, write)? {
            return Ok(next..after);
        }
    }
    Err(contended(&key))
}
