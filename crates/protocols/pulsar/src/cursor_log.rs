//! Writing to the log of cursors as a task. `thetis_cursor` makes the records.

use thetis_cursor::{Cursors, Placed, Position};
use thetis_stream::{Append, AppendBackoff, AppendError, Appending, Stream};

use crate::append::{awaits_objects, place, until_safe};
use crate::error::Refused;
use crate::moves;
use crate::runtime;

/// Appends the record of a change. It counts only behind the whole cursor, which the log may have refused before.
pub(crate) async fn append(
    position: &Position,
    record: Option<Append>,
) -> Result<Option<Appending>, Refused> {
    let (Some(record), Some(log)) = (record, position.log()) else { return Ok(None) };
    drop(until_placed(|append| position.place(append)).await?);
    Ok(Some(place(log, &record).await?))
}

/// Waits until it is durable that a cursor was created or set.
pub(crate) async fn save(position: &Position) -> Result<(), Refused> {
    let Some(log) = position.log() else { return Ok(()) };
    until_durable(log, until_placed(|append| position.place(append)).await?).await
}

/// Whether a change waits for the object store. A client subscribes to many partitions at once, so its next command must not
/// wait for that.
pub(crate) fn is_slow(position: &Position) -> bool {
    position.log().is_some_and(|log| awaits_objects(log.profile()))
}

/// [`save`] that does not wait if the log [`is_slow`].
pub(crate) async fn begin_to_save(position: &Position) -> Result<(), Refused> {
    match is_slow(position) {
        true => Ok(until_placed(|append| position.place(append)).await.map(drop)?),
        false => save(position).await,
    }
}

/// Deletes a cursor durably.
pub(crate) async fn delete(cursors: &Cursors, stream: &Stream, name: &str) -> Result<(), Refused> {
    let held = moves::hold(stream).await?;
    let placed = until_placed(|append| cursors.delete(stream.part(), name, append)).await?;
    drop(held);
    until_durable(cursors.log(), placed).await
}

type TryAppend<'a> = &'a mut dyn FnMut(&Stream, &Append) -> Result<Option<Appending>, AppendError>;

async fn until_placed(
    attempt: impl Fn(TryAppend<'_>) -> Result<Option<Placed>, AppendError>,
) -> Result<Placed, AppendError> {
    let mut backoff = AppendBackoff::default();
    loop {
        if let Some(placed) = attempt(&mut |log, record| log.try_append(record, &mut backoff))? {
            return Ok(placed);
        }
        runtime::sleep(backoff.pause()).await;
    }
}

async fn until_durable(log: &Stream, placed: Placed) -> Result<(), Refused> {
    match placed {
        Placed::Now(appending) => Ok(appending.committed().await.map(drop)?),
        Placed::Before(Some(at)) => until_safe(log, at).await,
        Placed::Before(None) => Ok(()),
    }
}
