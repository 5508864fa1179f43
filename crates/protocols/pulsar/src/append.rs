//! Appending to a stream from a task, which must not block.

use thetis_stream::{Append, AppendBackoff, AppendError, Appending, Stream};

use crate::runtime;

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
