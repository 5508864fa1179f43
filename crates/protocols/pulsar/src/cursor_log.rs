//! Writing to the log of cursors as a task. `thetis_cursor` makes the records.

use thetis_cursor::{Cursors, Placed, Position};
use thetis_stream::{Append, AppendBackoff, AppendError, Appending, Stream};
use thetis_types::Offset;
use tokio::task::block_in_place;

use crate::append::{place, until_safe, until_uploaded};
use crate::error::Refused;
use crate::moves;
use crate::runtime;

/// Appends the record of a change. It counts only behind the whole cursor, which the log may have refused before.
pub(crate) async fn append(
    position: &Position,
    record: Option<Append>,
) -> Result<Option<Appending>, Refused> {
    let (Some(record), Some(log)) = (record, position.log()) else { return Ok(None) };
    place_cursor(position).await.inspect_err(|_| position.note_refusal())?;
    Ok(Some(place(log, &record).await.inspect_err(|_| position.note_refusal())?))
}

/// Appends the whole cursor, unless the log has it since it was created or set.
pub(crate) async fn place_cursor(position: &Position) -> Result<(), Refused> {
    Ok(until_placed(|append| position.place(append)).await.map(drop)?)
}

/// Waits until it is durable that a cursor was created or set.
pub(crate) async fn save(position: &Position, partition: &Stream) -> Result<(), Refused> {
    let Some(log) = position.log() else { return Ok(()) };
    until_durable(log, until_placed(|append| position.place(append)).await?).await?;
    backed_up(position.cursors(), partition, log.committed_end()).await
}

/// Waits until the change that is `appending` may be acknowledged.
pub(crate) async fn committed(
    position: &Position,
    partition: &Stream,
    appending: Option<Appending>,
) -> Result<(), Refused> {
    let Some(appending) = appending else { return Ok(()) };
    let end = appending.committed().await?.range.end;
    backed_up(position.cursors(), partition, end).await
}

/// Waits until the bucket has the changes before `end`, if the profile of `partition` promises more than that of the log.
async fn backed_up(
    cursors: Option<&Cursors>,
    partition: &Stream,
    end: Offset,
) -> Result<(), Refused> {
    let Some(cursors) = cursors.filter(|it| it.needs_backup(partition)) else { return Ok(()) };
    let whole = cursors.backed_up_by().map_or_else(|| block_in_place(|| cursors.back_up()), Ok)?;
    until_uploaded(cursors.log().uploads().backed_up(end.max(whole))).await
}

/// Deletes a cursor durably.
pub(crate) async fn delete(cursors: &Cursors, stream: &Stream, name: &str) -> Result<(), Refused> {
    let held = moves::hold(stream).await?;
    let placed = until_placed(|append| cursors.delete(stream.part(), name, append)).await?;
    drop(held);
    until_durable(cursors.log(), placed).await?;
    backed_up(Some(cursors), stream, cursors.log().committed_end()).await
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
