//! Non-blocking appends for async tasks. A task shares its thread, so it backs off and retries
//! instead of blocking with a lock held.

use std::time::Duration;

use thetis_types::Offset;
use thetis_types::thread;

use super::{Append, Appending, MOVE_WAIT_MAX, PAUSE_WAIT_MAX, Stream};
use crate::error::{AppendError, Refusal};

/// The backoff state of one append. Pass the same value to each try of [`Stream::try_append`].
#[derive(Debug, Default)]
pub struct AppendBackoff {
    pub(super) medium: thetis_wal::Backoff,
    /// A pending refusal, and the offset that the committed end must reach before the refusal is
    /// returned.
    refusal: Option<(Refusal, Offset)>,
    /// How long the append had waited when it first found the stream paused.
    paused_since: Option<Duration>,
    /// The append is waiting for a move, which takes longer than other operations.
    pub(super) has_met_move: bool,
}

impl AppendBackoff {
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

impl Stream {
    /// [`Stream::append`] for async tasks. Returns `None` if the append would have to wait for the
    /// device, the next file, another operation on the stream, or a delayed refusal (invariant
    /// REFUSE-DURABLE). The caller retries after [`AppendBackoff::pause`]. No lock or offset is reserved
    /// between tries, so appends that must stay in order must be tried one after the other. Start
    /// any earlier `Appending` before retrying.
    ///
    /// # Errors
    /// As [`Stream::append`].
    pub fn try_append(
        &self,
        append: &Append,
        backoff: &mut AppendBackoff,
    ) -> Result<Option<Appending>, AppendError> {
        let refuse = |why| AppendError::Refused { stream: self.lane.id, why };
        let tried = match backoff.refusal.take() {
            Some((why, until)) if self.committed_end() >= until => Err(refuse(why)),
            Some(_) if self.lane.open.lock().state.is_broken() => Err(refuse(Refusal::Broken)),
            Some(waits) => {
                backoff.refusal = Some(waits);
                backoff.wait_longer();
                Ok(None)
            }
            None => {
                let is_first_pause = backoff.paused_since.is_none();
                let tried = self.place(append, Some(backoff));
                if is_first_pause && backoff.paused_since.is_some() {
                    self.find_open_segment_soon();
                }
                tried
            }
        };
        if let Ok(None) = tried {
            let (shared, medium) = (&self.lane.shared, self.profile().home().into());
            shared.waits.note_held_back(medium, backoff.medium.waited(), &*shared.clock);
        }
        if let Err(AppendError::Refused { why: Refusal::Paused | Refusal::Broken, .. }) = tried {
            let shared = &self.lane.shared;
            shared.waits.note_paused(self.part(), self.committed_end(), shared.clock.monotonic());
        }
        tried.inspect_err(|error| self.lane.shared.outcomes.refuse(error.kind()))
    }

    /// [`Stream::find_open_segment`], which may write metadata, on a thread of its own.
    fn find_open_segment_soon(&self) {
        if self.lane.open.lock().state.is_lost() {
            let stream = self.clone();
            let finds = thread::Builder::new().name("find-segment".into());
            // If the thread cannot be started, the next append tries again.
            let _ = finds.spawn(move || stream.find_open_segment());
        }
    }
}
