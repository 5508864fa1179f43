//! The times in statistics, under Pulsar's names. They are milliseconds since 1970, and 0 for never.

use serde_json::Value;
use thetis_stream::Read;
use thetis_types::Offset;
use tokio::task::block_in_place;

use super::message::AdminRequest;
use crate::partition::Partition;
use crate::rates::{Times, time_text};

/// The parameter that asks for the time of each backlog, which costs a read for each subscription.
const ASKS_FOR_EARLIEST: &str = "getEarliestTimeInBacklog";

pub(super) const OLDEST_AGE: &str = "oldestBacklogMessageAgeSeconds";
pub(super) const OLDEST_HOLDER: &str = "oldestBacklogMessageSubscriptionName";

/// When the message at an offset was published, if there is one and it can be read.
fn published_ms(partition: &Partition, at: Offset) -> Option<i64> {
    if at >= partition.stream.committed_end() {
        return None;
    }
    let Ok(Read::Entries(entries)) = block_in_place(|| partition.stream.scan(at, 1)) else {
        return None;
    };
    Some(entries.first()?.max_timestamp).filter(|ms| *ms >= 0)
}

pub(super) fn of_partition(partition: &Partition, asked: &AdminRequest<'_>, stats: &mut Value) {
    let start = partition.stream.trim_offset();
    let first = |name: String| {
        partition.with_cursor(&name, |it| it.first_unfinished(start)).map(|at| (at, name))
    };
    let oldest = partition.durable_names().into_iter().filter_map(first).min();
    let oldest = oldest.and_then(|(at, name)| {
        let known = partition.oldest_in_backlog.lock().filter(|(known, _)| *known == at);
        let ms = known.map(|(_, ms)| ms).or_else(|| published_ms(partition, at))?;
        *partition.oldest_in_backlog.lock() = Some((at, ms));
        Some((ms, name))
    });
    let (ms, holder) = oldest.unzip();
    stats[OLDEST_AGE] =
        ms.map_or(-1, |ms| (partition.context.clock.wall_ms() - ms).max(0) / 1_000).into();
    stats[OLDEST_HOLDER] = holder.into();
    stats["earliestMsgPublishTimeInBacklogs"] =
        ms.filter(|_| asked.says(ASKS_FOR_EARLIEST)).unwrap_or(0).into();
}

/// Of a subscription whose backlog begins at `first`.
pub(super) fn of_subscription(
    partition: &Partition,
    name: &str,
    first: Offset,
    asked: &AdminRequest<'_>,
    stats: &mut Value,
) {
    let times = partition.subscription(name).map(|it| it.times()).unwrap_or_default();
    add_last(&times, stats);
    stats["lastMarkDeleteAdvancedTimestamp"] = times.advanced_ms.into();
    stats["lastExpireTimestamp"] = times.expired_ms.into();
    let earliest = asked.says(ASKS_FOR_EARLIEST).then(|| published_ms(partition, first));
    stats["earliestMsgPublishTimeInBacklog"] = earliest.map_or(0, |it| it.unwrap_or(-1)).into();
}

pub(super) fn of_consumer(times: &Times, stats: &mut Value) {
    add_last(times, stats);
    stats["firstConsumedFlowTimestamp"] = times.asked.first_ms.into();
    stats["firstMessagesSentTimestamp"] = times.sent.first_ms.into();
    stats["lastConsumedTime"] = time_text(times.sent.last_ms.cast_unsigned()).into();
    stats["lastAckedTime"] = time_text(times.acknowledged_ms.cast_unsigned()).into();
}

fn add_last(times: &Times, stats: &mut Value) {
    stats["lastConsumedFlowTimestamp"] = times.asked.last_ms.into();
    stats["lastConsumedTimestamp"] = times.sent.last_ms.into();
    stats["lastAckedTimestamp"] = times.acknowledged_ms.into();
}

/// The figure `name` of two partitions together, if it is a time.
pub(super) fn joined(name: &str, a: i64, b: i64) -> Option<i64> {
    if name.starts_with("earliest") {
        // A partition without a backlog has 0 or -1.
        return Some(if a > 0 && b > 0 { a.min(b) } else { a.max(b) });
    }
    let is_time = name == OLDEST_AGE || name.ends_with("TimeStamp") || name.ends_with("Timestamp");
    is_time.then(|| a.max(b))
}
