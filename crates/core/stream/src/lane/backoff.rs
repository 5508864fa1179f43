//! Appends by tasks, which share their thread with others: instead of waiting for their place with a lock held, they
//! are tried again until they have it.

use std::time::Duration;

use thetis_types::Offset;
use thetis_types::thread;

use super::{Append, Appending, MOVE_WAIT_MAX, PAUSE_WAIT_MAX, Stream};
use crate::error::{AppendError, Refusal};

/// How one append has fared so far: the same value for each of its tries ([`Stream::try_append`]).
#[derive(Debug, Default)]
pub struct Patience {
    pub(super) medium: thetis_wal::Patience,
    /// A refusal, and where the stream's committed records must end before it may leave.
    refusal: Option<(Refusal, Offset)>,
    /// How long it had waited when it first found the stream paused.
    paused_since: Option<Duration>,
    /// It waits for a move, which takes longer than other acts.
    pub(super) has_met_move: bool,
}

impl Patience {
    /// How long to wait before the next try.
    #[must_use]
    pub fn pause(&self) -> Duration {
        self.medium.pause()
    }

    /// Something else than the stream was in the way; the next pause is longer.
    pub fn wait_longer(&mut self) {
        self.medium.wait_longer();
    }

    /// The stream refused the append, on account of what ends at `until` if that is not committed. `Ok` when another
    /// try is due first.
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
    /// [`Stream::append`] for tasks: `None` when the append would have to wait, for the device, for the next file, for
    /// another act on the stream, or because a refusal may not leave yet (invariant REFUSE-DURABLE). The caller tries again
    /// after [`Patience::pause`]. Nothing is held in between, and the append has no place: appends that must keep their
    /// order are tried one after the other. Whoever holds appendings that nobody has started starts them before.
    ///
    /// # Errors
    /// As [`Stream::append`].
    pub fn try_append(
        &self,
        append: &Append,
        patience: &mut Patience,
    ) -> Result<Option<Appending>, AppendError> {
        let refuse = |why| AppendError::Refused { stream: self.lane.id, why };
        let tried = match patience.refusal.take() {
            Some((why, until)) if self.committed_end() >= until => Err(refuse(why)),
            Some(_) if self.lane.open.lock().state.is_broken() => Err(refuse(Refusal::Broken)),
            Some(waits) => {
                patience.refusal = Some(waits);
                patience.wait_longer();
                Ok(None)
            }
            None => {
                let is_first_pause = patience.paused_since.is_none();
                let tried = self.place(append, Some(patience));
                if is_first_pause && patience.paused_since.is_some() {
                    self.find_open_segment_soon();
                }
                tried
            }
        };
        tried.inspect_err(|error| self.lane.shared.outcomes.refuse(error.kind()))
    }

    /// [`Stream::find_open_segment`], which may write metadata, on a thread of its own.
    fn find_open_segment_soon(&self) {
        if self.lane.open.lock().state.is_lost() {
            let stream = self.clone();
            let finds = thread::Builder::new().name("find-segment".into());
            // Without a thread the next append tries again.
            let _ = finds.spawn(move || stream.find_open_segment());
        }
    }
}
