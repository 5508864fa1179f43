//! Creating streams: giving them ids, and building a stream's first metadata
//! record. A caller that references the stream in its own record may write both records together.

use thetis_meta::{MetaError, MetaStore, Write, batches};
use thetis_types::clock::Entropy;
use thetis_types::{Durability, Head, Offset, Profile, ShardId, StreamId};
use thetis_wal::LogId;

use super::Store;
use crate::context::StoreContext;
use crate::context::ids::reserve;
use crate::lane::Stream;
use crate::record::{LABEL_BYTES_MAX, Lifecycle, Segment, StreamRecord};
use crate::recover::{FoundLogs, recover};
use crate::tables::{NEXT_ID, stream_key};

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

impl StreamSpec {
    /// The record with which the stream `id` begins.
    pub(crate) fn first_record(&self, id: StreamId) -> StreamRecord {
        assert!(self.label.len() <= LABEL_BYTES_MAX, "label too long");
        let Head { end: start, bytes, .. } = self.after;
        let segment = Segment { log: LogId(id.0), home: self.profile.home(), start, bytes };
        StreamRecord {
            lifecycle: Lifecycle::Active,
            profile: self.profile,
            durability: self.durability,
            takeovers: 0,
            trim: start,
            hidden: Vec::new(),
            checkpoint: self.after,
            in_objects: self.profile.needs_objects(),
            segments: if start > Offset(0) { vec![segment] } else { Vec::new() },
            origin: None,
            label: self.label.clone(),
        }
    }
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
        NewStream { id, record: spec.first_record(id) }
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
        let StoreContext { meta, entropy, above_logs, limits, .. } = &*self.shared;
        let first = limits.shard.first_stream().0;
        let stored = meta.get(&NEXT_ID.key())?;
        // A damaged counter gives no ids, and must not keep the existing streams from being served.
        let next = stored.map_or(Some(first), |it| NEXT_ID.decode(&it.value).ok());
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
    let ids = (first..).map(StreamId);
    ids.zip(specs).map(|(id, spec)| NewStream::of(id, spec)).collect()
}
