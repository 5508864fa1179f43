//! What must hold before records are trimmed, deleted or moved. Each check compares the decision with something that it
//! was not made from. A broken invariant stops the stream's store, and the caller leaves the act undone.

use thetis_stream::error::Refusal;
use thetis_stream::{Stream, StreamError};
use thetis_types::{BrokenInvariant, Offset, StreamId, invariant};

use crate::shards::Shards;
use crate::{CatalogError, Topic};

fn stop_unless(
    shards: &Shards,
    stream: &Stream,
    holds: Result<(), BrokenInvariant>,
) -> Result<(), CatalogError> {
    let Err(broken) = holds else { return Ok(()) };
    match shards.store(stream.part().shard()) {
        Some(store) => drop(store.check(Err(broken))),
        None => tracing::error!(%broken, "a shard that is no longer served here is left unchanged"),
    }
    Err(StreamError::Refused { stream: stream.id(), why: Refusal::Broken }.into())
}

/// Retention trims nothing from `bound` on: the limits, a subscription, a table or a link keep those records.
pub(crate) fn check_trim(
    shards: &Shards,
    stream: &Stream,
    before: Offset,
    bound: Offset,
) -> Result<(), CatalogError> {
    let holds = invariant!(
        "COLLECT-SAFE",
        before <= bound,
        "retention would trim {} up to {before}, and must keep it from {bound} on",
        stream.id()
    );
    stop_unless(shards, stream, holds)
}

/// A topic that stays loses only streams without records.
pub(crate) fn check_dropped(
    shards: &Shards,
    topic: &Topic,
    stream: &Stream,
) -> Result<(), CatalogError> {
    let (start, end) = (stream.kept_from(), stream.committed_end());
    let holds = invariant!(
        "COLLECT-SAFE",
        start >= end,
        "{} of topic {:?} would be deleted with its records from {start} to {end}",
        stream.id(),
        topic.name
    );
    stop_unless(shards, stream, holds)
}

/// A part is collected only if it is not the `current` one of its partition.
pub(crate) fn check_left(
    shards: &Shards,
    left: &Stream,
    current: StreamId,
) -> Result<(), CatalogError> {
    let holds = invariant!(
        "COLLECT-SAFE",
        left.part() != current,
        "{current} would be collected, and is the current part of {}",
        left.id()
    );
    stop_unless(shards, left, holds)
}

/// The next part of a stream begins at `start`, exactly where this one ends.
pub(crate) fn check_continued(
    shards: &Shards,
    stream: &Stream,
    start: Offset,
) -> Result<(), CatalogError> {
    let end = stream.committed_end();
    let holds = invariant!(
        "DENSE",
        start == end,
        "the next part of {} would begin at {start}, and this one ends at {end}",
        stream.id()
    );
    stop_unless(shards, stream, holds)
}
