//! How many producers a partition remembers in order to recognise their retries, and when they are saved, in all protocols.
//! What is remembered of a producer belongs to the protocol.
//!
//! A partition keeps a few thousand idle producers. A storm of new ones may push those out, but never one that could still
//! retry: the table grows instead, and at its limit the new producers wait.

use std::time::Duration;

use thetis_stream::Stream;
use thetis_types::ColdSort;
use thetis_types::account::Charge;

/// Producers of one partition, idle or not.
pub const PRODUCERS_MAX: usize = 100_000;

/// Silence after which a producer counts as idle: far longer than clients retry.
pub const IDLE_AFTER_MS: i64 = 15 * 60 * 1000;

/// The same while new producers find no room: the longest default delivery timeout of the common clients.
const IDLE_WITHOUT_ROOM_AFTER_MS: i64 = 5 * 60 * 1000;

/// Time between two warnings about one partition.
const WARN_EVERY_MS: i64 = 10 * 60 * 1000;

/// A checkpoint is due after this time, or when the records since the last snapshots have so many bytes.
const CHECKPOINT_AFTER: Duration = Duration::from_secs(30);
const CHECKPOINT_AFTER_BYTES: u64 = 64 << 20;

/// Partitions that one checkpoint saves.
const CHECKPOINT_PARTITIONS_MAX: usize = 1_024;

/// Decides when the producers of partitions in objects are saved.
///
/// A new leader replays the records behind each snapshot. Partitions share objects, so what counts is how many objects all
/// these records span. Hence partitions are saved together, however few records each has got. The limit on partitions keeps
/// the writes of metadata independent of their number.
#[derive(Debug, Default)]
pub struct Checkpoints {
    /// Since when there is something to save, on the monotonic clock.
    since: Option<Duration>,
}

/// A partition with records behind its snapshot.
pub struct Unsaved<T> {
    /// The partition.
    pub partition: T,
    /// When it was last saved or loaded, in milliseconds since 1970.
    pub saved_ms: i64,
    /// Bytes of those records.
    pub bytes: u64,
}

impl Checkpoints {
    /// The partitions to save `now`: none, or those with the oldest snapshots.
    pub fn due<T>(&mut self, mut all: Vec<Unsaved<T>>, now: Duration) -> Vec<T> {
        self.since = self.since.or(Some(now)).filter(|_| !all.is_empty());
        let is_old = self.since.is_some_and(|it| now.saturating_sub(it) >= CHECKPOINT_AFTER);
        all.cold_sort_by_key(|it| it.saved_ms);
        all.truncate(CHECKPOINT_PARTITIONS_MAX);
        if !is_old && all.iter().map(|it| it.bytes).sum::<u64>() < CHECKPOINT_AFTER_BYTES {
            return Vec::new();
        }
        self.since = Some(now);
        all.into_iter().map(|it| it.partition).collect()
    }
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_is_due_by_time_or_bytes_and_takes_the_oldest_snapshots() {
        let all = |bytes| {
            (0..10_000).rev().map(|it| Unsaved { partition: it, saved_ms: it, bytes }).collect()
        };
        let mut checkpoints = Checkpoints::default();
        assert!(checkpoints.due(all(1), Duration::ZERO).is_empty());
        assert_eq!(checkpoints.due(all(1), CHECKPOINT_AFTER), Vec::from_iter(0..1_024));
        assert!(checkpoints.due(all(1), CHECKPOINT_AFTER).is_empty());
        assert_eq!(checkpoints.due(all(64 << 10), CHECKPOINT_AFTER).len(), 1_024);
    }
}
