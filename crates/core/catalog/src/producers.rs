//! How many producers a partition remembers in order to recognise their retries, in all protocols. What is remembered of
//! a producer belongs to the protocol.
//!
//! A partition keeps a few thousand idle producers. A storm of new ones may push those out, but never one that could still
//! retry: the table grows instead, and at its limit the new producers wait.

use thetis_stream::Stream;
use thetis_types::account::Charge;

/// Producers of one partition, idle or not.
pub const PRODUCERS_MAX: usize = 100_000;

/// Silence after which a producer counts as idle: far longer than clients retry.
pub const IDLE_AFTER_MS: i64 = 15 * 60 * 1000;

/// The same while new producers find no room: the longest default delivery timeout of the common clients.
const IDLE_WITHOUT_ROOM_AFTER_MS: i64 = 5 * 60 * 1000;

/// Time between two warnings about one partition.
const WARN_EVERY_MS: i64 = 10 * 60 * 1000;

/// A new producer has to wait. Nothing was stored.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "the partition remembers {0} producers that may still retry, and has no room for a new one; retry later, and reuse \
     producers instead of creating one for each record"
)]
pub struct TooManyProducers(usize);

/// Admits new producers to a partition that already has as many as it keeps when they are idle.
#[derive(Debug, Default)]
pub struct Admission {
    warned_ms: Option<i64>,
}

impl Admission {
    /// Makes room for one more than `count` producers, whose memory is `charge`, and of which `count_max` fit. `forget` drops
    /// excess producers that have been silent since the given time, and returns whether there were any.
    ///
    /// # Errors
    /// There is no room, and no producer is idle.
    pub fn admit(
        &mut self,
        stream: &Stream,
        count: usize,
        count_max: usize,
        charge: &Charge,
        forget: impl FnOnce(i64) -> bool,
    ) -> Result<(), TooManyProducers> {
        let now_ms = stream.believed_ms();
        // A storm leaves as much memory to others as it takes.
        let has_room = count < count_max && charge.check_more(charge.bytes()).is_ok();
        let silence_ms = if has_room { IDLE_AFTER_MS } else { IDLE_WITHOUT_ROOM_AFTER_MS };
        let has_forgotten = forget(now_ms.saturating_sub(silence_ms));
        if self.warned_ms.is_none_or(|at| now_ms.saturating_sub(at) >= WARN_EVERY_MS) {
            self.warned_ms = Some(now_ms);
            tracing::warn!(
                stream = %stream.id(), producers = count, has_room,
                "a partition has very many producers, so idle ones are forgotten early; find the application that does not reuse its producers"
            );
        }
        if has_room || has_forgotten { Ok(()) } else { Err(TooManyProducers(count)) }
    }
}
