//! When background retention takes its next step. A start that moved in every round would be out of range before a reader that was
//! set to it begins, so records stay somewhat longer than their limits say, as in Apache Kafka's segments.

use thetis_stream::{ReadError, Stream};
use thetis_types::Offset;

use super::limits::Limits;
use crate::{Format, Retention, Topic};

/// The longest slack of an age limit.
const SLACK_MS_MAX: u64 = 24 * 60 * 60 * 1_000;
/// A topic with a `segment.ms` below this asks for every round.
const TIGHT_MS: u64 = 60_000;

/// Whether all that `retention` would delete of `stream` is within the slack.
pub(super) fn can_wait(
    topic: &Topic,
    stream: &Stream,
    retention: Retention,
) -> Result<bool, ReadError> {
    let [segment_ms, segment_bytes] =
        [topic.config().segment_ms, topic.config().segment_bytes].map(i64::unsigned_abs);
    if topic.format == Format::Plain || segment_ms < TIGHT_MS {
        return Ok(false);
    }
    let with_slack = Retention {
        age_ms: retention.age_ms.map(|it| it + (it / 2).min(segment_ms).min(SLACK_MS_MAX)),
        bytes: retention.bytes.map(|it| it + (it / 2).min(segment_bytes)),
    };
    let (start, end) = (stream.trim_offset(), stream.committed_end());
    // Compaction leaves entries without a timestamp.
    let first = match stream.oldest()? {
        Some(oldest) if oldest.max_timestamp < 0 => {
            stream.times().first_at_time(0)?.unwrap_or(start)
        }
        _ => start,
    };
    if Limits::now(with_slack, stream).reach(stream, first)? {
        return Ok(false);
    }
    let by_age = Limits::now(Retention { bytes: None, ..retention }, stream);
    if !by_age.reach(stream, first)? {
        return Ok(true);
    }
    // A step is also due when a whole segment has expired, or the whole partition. Its end is estimated, because a search would
    // download objects.
    let records = end.since(start);
    let in_segment = u128::from(records) * u128::from(segment_bytes)
        / u128::from(stream.readable_bytes()?.max(1));
    let last = Offset(
        start.0 + u64::try_from(in_segment).unwrap_or(u64::MAX).min(records.saturating_sub(1)),
    );
    let is_last_kept = match stream.times().slice_at(last) {
        Some((_, time_ms)) => by_age.keep_from_ms <= Some(time_ms),
        None => !by_age.reach(stream, last)?,
    };
    // One late record there does not make the records before it old.
    let since_ms = by_age.keep_from_ms.unwrap_or(i64::MIN);
    let aged = retention.age_ms.map_or(start, |it| stream.times().aged_until(it).max(start));
    Ok(is_last_kept
        || (aged < last && stream.times().first_maybe_since(aged, last, since_ms)?.is_some()))
}
