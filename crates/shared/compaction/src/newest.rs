//! Spares the newest records of a partition, as Apache Kafka spares its active segment, so that a healthy reader gets every update.
//!
//! A round waits until the records that were never compacted fill a segment, in age or in bytes, and leaves half a segment. It
//! rewrites the spared records too, so it must not run each time that one of them gets old enough.

use thetis_catalog::{TopicConfig, start_of_last};
use thetis_stream::{ReadError, Stream};
use thetis_types::Offset;

/// How long a record is spared after its arrival, however old its timestamp is.
const ARRIVED_MS_MAX: u64 = 60 * 60 * 1_000;
/// A topic with a segment of less time than this asks for every round.
const TIGHT_MS: u64 = 10_000;
/// So does one with a dirty ratio of at most this.
const TIGHT_RATIO: f64 = 0.01;

/// When records have arrived, as far as this leader has seen. All others count as having arrived with the leader.
#[derive(Default)]
pub(crate) struct Arrivals {
    /// The records before this offset have been there for long enough.
    old_until: Offset,
    /// A later end, and since when the partition has had it.
    next: Option<(Offset, i64)>,
}

impl Arrivals {
    /// The offset from which a round leaves the records as they are. The last round ended at `compacted`.
    pub(crate) fn spared_from(
        &mut self,
        stream: &Stream,
        config: &TopicConfig,
        compacted: Offset,
    ) -> Result<Offset, ReadError> {
        let (end, now_ms) = (stream.committed_end(), stream.believed_ms());
        let age_ms = config.segment_ms.min(config.max_compaction_lag_ms).unsigned_abs();

        if age_ms < TIGHT_MS || config.min_cleanable_dirty_ratio <= TIGHT_RATIO || end <= compacted
        {
            return Ok(end);
        }
        let arrived_by_ms = now_ms.saturating_sub_unsigned((age_ms / 4).min(ARRIVED_MS_MAX));
        if let Some((until, _)) = self.next.take_if(|(_, since_ms)| *since_ms <= arrived_by_ms) {
            self.old_until = until;
        }
        self.next.get_or_insert((end, stream.stamp_ms()));

        let (from, bytes) =
            (compacted.max(stream.trim_offset()), config.segment_bytes.unsigned_abs());
        let first_within = |age_ms| {
            let since_ms = now_ms.saturating_sub_unsigned(age_ms);
            Ok::<_, ReadError>(
                stream
                    .times()
                    .first_maybe_since(from.max(stream.times().aged_until(age_ms)), end, since_ms)?
                    .unwrap_or(end),
            )
        };
        if stream.bytes_between(from, end)? >= bytes {
            return Ok(start_of_last(stream, bytes / 2)?.max(compacted));
        }
        if from < self.old_until && from < first_within(age_ms)? {
            return Ok(first_within(age_ms / 2)?.min(self.old_until));
        }
        Ok(compacted)
    }
}
