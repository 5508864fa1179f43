//! How a request waits for the move of its partition. The caller limits each wait with the timer of its own runtime.

use thetis_stream::error::Refusal;
use thetis_stream::{Hold, Stream};

/// Whether `stream` has moved or is about to, which may be why a request has failed.
#[must_use]
#[inline]
pub fn is_moving(stream: &Stream) -> bool {
    stream.is_leaving() || stream.has_left()
}

/// Returns when no move of `stream` is under way.
pub async fn until_move_ends(stream: &Stream) {
    loop {
        let changed = stream.listen();
        if !stream.is_leaving() {
            return;
        }
        changed.await;
    }
}

/// Keeps `stream` from moving; `None` if it has moved. Waits while that is unknown: the next leader may serve before this node
/// hears that the move is committed.
pub async fn hold_unless_moved(stream: &Stream) -> Option<Hold> {
    loop {
        let changed = stream.listen();
        match stream.try_hold() {
            Err(Refusal::Paused) => changed.await,
            held => return held.ok(),
        }
    }
}
