//! Appending to a stream from a task, which must not block.

use std::time::Duration;

use thetis_catalog::AdmittedAppend;
use thetis_stream::{Append, AppendBackoff, AppendError, Appending, Stream};
use thetis_types::Offset;

use crate::error::Refused;
use crate::runtime;
use crate::wire::ServerError;

/// How long a response waits for the bucket to get what is committed already.
pub(crate) const UPLOAD_WAIT_MAX: Duration = Duration::from_secs(30);

/// Waits until the entry that was placed `at` may be acknowledged.
pub(crate) async fn until_safe(stream: &Stream, at: Offset) -> Result<(), Refused> {
    // The wait also ends if it is never committed, because another node has taken over.
    if stream.wait_committed(at).await <= at {
        return Err(Refused::elsewhere());
    }
    match stream.profile().awaits_copy() {
        true => until_uploaded(stream.uploads().published(at.plus(1))).await,
        false => Ok(()),
    }
}

/// Waits a limited time for an `upload`, which tells whether it has succeeded.
pub(crate) async fn until_uploaded(upload: impl Future<Output = bool>) -> Result<(), Refused> {
    if matches!(runtime::timeout(UPLOAD_WAIT_MAX, upload).await, Ok(true)) {
        return Ok(());
    }
    let message = "it is stored, but not yet in the object store; try again";
    Err(Refused::new(ServerError::PersistenceError, message))
}

/// [`place_admitted`] for a log of cursors.
pub(crate) async fn place(log: &Stream, record: &Append) -> Result<Appending, AppendError> {
    place_admitted(AdmittedAppend::exempt(log, record)).await
}

/// Hands an entry to its stream, and waits while there is no room for it. Cancel safe: it has its place or not.
pub(crate) async fn place_admitted(append: AdmittedAppend<'_>) -> Result<Appending, AppendError> {
    let stream = append.stream();
    let mut backoff = AppendBackoff::default();
    loop {
        if let Some(mut appending) = append.try_place(&mut backoff)? {
            appending.start();
            return Ok(appending);
        }
        match stream.is_leaving() {
            // Its client is sent on as soon as the stream has left.
            true => drop(runtime::timeout(backoff.pause(), stream.listen()).await),
            false => runtime::sleep(backoff.pause()).await,
        }
    }
}
