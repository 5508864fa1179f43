//! The backoff of a non-blocking append. A task shares its thread, so it backs off and retries
//! instead of blocking with a lock held.

use std::time::Duration;

use thetis_types::Offset;

use super::{Appending, MOVE_WAIT_MAX, PAUSE_WAIT_MAX};
use crate::error::Refusal;

/// The backoff state of one append. Pass the same value to each try of [`crate::Stream::try_append`].
#[derive(Debug, Default)]
pub struct AppendBackoff {
    pub(super) medium: thetis_wal::Backoff,
    /// A pending refusal, and the offset that the committed end must reach before the refusal is
    /// returned.
    pub(super) refusal: Option<(Refusal, Offset)>,
    /// How long the append had waited when it first found the stream paused.
    pub(super) paused_since: Option<Duration>,
    /// The append is waiting for a move, which takes longer than other operations.
    pub(super) has_met_move: bool,
    /// The caller is a thread, which waits for a refusal itself.
    pub(super) is_blocking: bool,
}

impl AppendBackoff {
    /// For one try of a thread that has kept pace with the device.
    pub(super) fn of_thread() -> AppendBackoff {
        let medium = thetis_wal::Backoff::paced();
        AppendBackoff { medium, is_blocking: true, ..AppendBackoff::default() }
    }

    /// How long to wait before the next try.
    #[must_use]
    pub fn pause(&self) -> Duration {
        self.medium.pause()
    }

    /// Lengthens the next pause, for a try that was blocked by something other than the stream.
    pub fn wait_longer(&mut self) {
        self.medium.wait_longer();
    }

    /// Handles a refusal. `until` is the end of the uncommitted appends that the refusal depends
    /// on, if any. Returns `Ok` if the caller should retry.
    pub(super) fn refused(
        &mut self,
        why: Refusal,
        until: Option<Offset>,
    ) -> Result<Option<Appending>, Refusal> {
        let waited = self.medium.waited();
        match until {
            _ if matches!(why, Refusal::Paused) => {
                let wait_max = if self.has_met_move { MOVE_WAIT_MAX } else { PAUSE_WAIT_MAX };
                if waited - *self.paused_since.get_or_insert(waited) >= wait_max {
                    return Err(why);
                }
            }
            Some(until) => self.refusal = Some((why, until)),
            None => return Err(why),
        }
        self.wait_longer();
        Ok(None)
    }
}
