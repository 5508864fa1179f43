//! What administration and policies need of a subscription that is loaded.

use thetis_cursor::Position;

use super::Subscription;

impl Subscription {
    /// Its cursor.
    pub(crate) fn position(&self) -> Position {
        self.position.clone()
    }

    /// Has it look for something to send, because a policy has changed.
    pub(crate) fn wake(&self) {
        self.wake.notify_one();
    }
}
