//! Appending to a stream from a task, which must not block.

use std::time::Duration;

use thetis_stream::{Append, AppendBackoff, AppendError, Appending, Stream};
use thetis_types::{Offset, Profile};

use crate::error::Refused;
use crate::runtime;
use crate::wire::ServerError;

/// How long a response waits for the bucket to get what is committed already.
pub(crate) const UPLOAD_WAIT_MAX: Duration = Duration::from_secs(30);

/// Whether `profile` acknowledges only what the bucket has.
pub(crate) fn awaits_objects(profile: Profile) -> bool {
    profile.awaits_copy() || !profile.home().is_journal()
}

/// Waits until the entry that was placed `at` may be acknowledged.
pub(crate) async fn until_safe(stream: &Stream, at: Offset) -> Result<(), Refused> {
    // The wait also ends if it is never committed, because another node has taken over.
    if stream.wait_beyond(at).await <= at {
        return Err(Refused::elsewhere());
    }
    if stream.profile().awaits_copy()
        && !matches!(
            runtime::timeout(UPLOAD_WAIT_MAX, stream.published(at.plus(1))).await,
            Ok(true)
        )
    {
        let message = "it is stored, but not yet in the object store; try again";
        return Err(Refused::new(ServerError::PersistenceError, message));
    }
    Ok(())
}

/// Hands an entry to a stream, and waits while there is no room for it. Cancel safe: it has its place or not.
pub(crate) async fn place(stream: &Stream, append: &Append) -> Result<Appending, AppendError> {
    let mut backoff = AppendBackoff::default();
    loop {
        if let Some(mut appending) = stream.try_append(append, &mut backoff)? {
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
