//! Parts of streams that move between shards (docs/design/moves.md). This module starts a new part,
//! and reports which earlier parts the current part's record still references.

use std::sync::Arc;

use thetis_meta::{Condition, MetaError, MetaStore, Write};
use thetis_types::clock::Entropy;
use thetis_types::{Epoch, Head, ShardId, StreamId, planted};
use thetis_wal::LogId;

use super::{Store, own, views};
use crate::context::ids::reserve;
use crate::earlier::ShardCalls;
use crate::error::StreamError;
use crate::lane::Stream;
use crate::record::{Earlier, Lifecycle, Origin, Segment, StreamRecord};
use crate::tables::{OWN, read_record, stream_key};

/// A part that is to begin, with the metadata record that
/// [`Departure::next_record`](crate::Departure::next_record) gave.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NextPart {
    /// Its number.
    pub part: StreamId,
    /// Its first metadata record.
    pub record: StreamRecord,
}

impl NextPart {
    /// The first records of this part and of the earlier ones that it reads, for metadata that has missed their moves.
    #[must_use]
    pub fn missed_records(&self) -> Vec<(StreamId, Write)> {
        let first = &self.record;
        let earlier = first.earlier().map(|Earlier { part, range }| {
            let origin = first.origin.as_ref().filter(|it| it.stream != part);
            let segment = Segment {
                log: LogId(part.0),
                home: first.profile.home(),
                start: range.start,
                bytes: 0,
            };
            let record = StreamRecord {
                trim: range.start,
                hidden: Vec::new(),
                checkpoint: Head { end: range.start, ..Head::default() },
                segments: vec![segment],
                origin: origin.map(|it| Origin { stream: it.stream, earlier: Vec::new() }),
                ..first.clone()
            };
            (part, record)
        });
        let all = earlier.chain([(self.part, first.clone())]);
        all.map(|(part, it)| (part, Write::put(stream_key(part), it.encode()))).collect()
    }
}

impl Store {
    /// Sets the transport for reading earlier parts. Only the first call has an effect.
    pub fn set_calls(&self, calls: Arc<dyn ShardCalls>) {
        self.shared.calls.get_or_init(|| calls);
    }

    /// Starts the new parts of a stream that has moved here and of its view, unless these parts
    /// already exist. Returns the stream's part.
    ///
    /// # Errors
    /// Metadata failed: call again.
    pub fn arrive(&self, next: &NextPart, view: Option<&NextPart>) -> Result<Stream, StreamError> {
        let stream = next.part;
        let record = |next: &NextPart| {
            let takeovers = self.shared.takeovers_beyond(Epoch(next.record.takeovers));
            StreamRecord { takeovers, ..next.record.clone() }
        };
        let put = |next: &NextPart| Write::put(stream_key(next.part), record(next).encode());
        let name = |view: &NextPart| OWN.put(views::key(stream), &view.part);
        // Write the stream's own record last, so that its existence implies the others.
        let writes = view.map(put).into_iter().chain(view.map(name)).chain([put(next)]);
        let condition = match planted("move: a part is created although it exists") {
            true => Condition::Any,
            false => Condition::Absent,
        };
        let outcomes = self.shared.meta.batch(writes.map(|it| it.only_if(condition)).collect());
        let outcomes = outcomes.map_err(|source| StreamError::Meta { stream, source })?;
        if let Some(view) = view {
            self.find(view.part)?;
        }
        let found = match outcomes.iter().all(|outcome| outcome.done().is_some()) {
            true => self.load_found(stream, &record(next))?,
            false => self.find(stream)?,
        };
        found.ok_or(StreamError::NotFound { stream })
    }

    /// The label that the stream's creator gave it.
    ///
    /// # Errors
    /// There is no such part, or metadata failed.
    pub fn label(&self, part: StreamId) -> Result<String, StreamError> {
        Ok(self.shared.record(part)?.0.label)
    }

    /// All loaded parts, including the parts that their stream has left.
    #[must_use]
    pub fn parts(&self) -> Vec<Stream> {
        self.streams.read().values().cloned().collect()
    }
}

/// Reserves two ids in `shard`, whose metadata is `meta`: one for a stream's next part, and one for
/// its view's.
///
/// # Errors
/// Metadata failed.
pub fn reserve_parts(
    shard: ShardId,
    meta: &dyn MetaStore,
    entropy: &dyn Entropy,
) -> Result<[StreamId; 2], MetaError> {
    let first = reserve(meta, entropy, shard.first_stream().0, 2)?.start;
    Ok([first, first + 1].map(StreamId))
}

/// The ranges that `part` still reads from earlier parts, including those of its view if
/// `with_view` is set. `meta` is the metadata of the part's shard. `None` if the part has not begun
/// or is deleted. `None` does not prove that the earlier parts are unused.
///
/// # Errors
/// Metadata failed or cannot be understood.
pub fn earlier_parts(
    meta: &dyn MetaStore,
    part: StreamId,
    with_view: bool,
) -> Result<Option<Vec<Earlier>>, StreamError> {
    let failed = |source| StreamError::Meta { stream: part, source };
    let earlier = |stream: StreamId| -> Result<Option<Vec<Earlier>>, StreamError> {
        Ok(part_record(meta, stream)?.map(|record| record.earlier().collect()))
    };
    let Some(mut all) = earlier(part)? else { return Ok(None) };
    if with_view && let Some(name) = meta.get(&views::key(part)).map_err(failed)? {
        all.extend(earlier(own::open(&name.value)?)?.unwrap_or_default());
    }
    Ok(Some(all))
}

/// The record of `part` in `meta`, the metadata of its shard. `None` if the part has not begun or is deleted.
///
/// # Errors
/// Metadata failed or cannot be understood.
pub fn part_record(
    meta: &dyn MetaStore,
    part: StreamId,
) -> Result<Option<StreamRecord>, StreamError> {
    let record = read_record(meta, part)?.map(|(record, _)| record);
    Ok(record.filter(|it| it.lifecycle != Lifecycle::Deleting))
}
