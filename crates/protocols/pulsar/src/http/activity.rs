//! Adds rates and times to statistics, under Pulsar's names. `crate::rates` measures them. Times are milliseconds since 1970,
//! and 0 for never.

use serde_json::{Number, Value};
use thetis_stream::Read;
use thetis_types::Offset;
use tokio::task::block_in_place;

use super::message::AdminRequest;
use crate::front::Front;
use crate::partition::Partition;
use crate::rates::{ConsumerActivity, Reading, time_text};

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

pub(super) fn of_partition(
    front: &Front,
    partition: &Partition,
    asked: &AdminRequest<'_>,
    stats: &mut Value,
) {
    add_oldest(partition, asked, stats);
    let inflow = block_in_place(|| front.inflow.of(&partition.stream));
    add_incoming(stats, inflow);
    stats["bytesInCounter"] = inflow.total.bytes.into();
    let sent = partition.traffic.lock().read(partition.context.clock.monotonic());
    add_outgoing(stats, sent);
}

/// The oldest message in any backlog.
fn add_oldest(partition: &Partition, asked: &AdminRequest<'_>, stats: &mut Value) {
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

/// Of a subscription whose backlog begins at `first`, also of one that nobody has used.
pub(super) fn of_subscription(
    partition: &Partition,
    name: &str,
    first: Offset,
    asked: &AdminRequest<'_>,
    stats: &mut Value,
) {
    let activity = partition.subscription(name).map(|it| it.activity()).unwrap_or_default();
    add_consumption(partition, &activity, stats);
    stats["lastMarkDeleteAdvancedTimestamp"] = activity.advanced_ms.into();
    stats["lastExpireTimestamp"] = activity.expired_ms.into();
    let earliest = asked.says(ASKS_FOR_EARLIEST).then(|| published_ms(partition, first));
    stats["earliestMsgPublishTimeInBacklog"] = earliest.map_or(0, |it| it.unwrap_or(-1)).into();
}

pub(super) fn of_consumer(partition: &Partition, activity: &ConsumerActivity, stats: &mut Value) {
    add_consumption(partition, activity, stats);
    stats["firstConsumedFlowTimestamp"] = activity.asked_at.first_ms.into();
    stats["firstMessagesSentTimestamp"] = activity.sent_at.first_ms.into();
    stats["lastConsumedTime"] = time_text(activity.sent_at.last_ms.cast_unsigned()).into();
    stats["lastAckedTime"] = time_text(activity.acknowledged_ms.cast_unsigned()).into();
}

/// What subscriptions and consumers both have.
fn add_consumption(partition: &Partition, activity: &ConsumerActivity, stats: &mut Value) {
    let now = partition.context.clock.monotonic();
    add_outgoing(stats, activity.sent.read(now));
    stats["messageAckRate"] = activity.acknowledged.read(now).messages_per_second.into();
    stats["msgRateRedeliver"] = activity.redelivered.read(now).messages_per_second.into();
    stats["lastConsumedFlowTimestamp"] = activity.asked_at.last_ms.into();
    stats["lastConsumedTimestamp"] = activity.sent_at.last_ms.into();
    stats["lastAckedTimestamp"] = activity.acknowledged_ms.into();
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

/// The sum of two numbers, if one of them is a rate.
pub(super) fn sum(a: &Number, b: &Number) -> Option<Number> {
    Number::from_f64(a.as_f64()? + b.as_f64()?).filter(|_| a.is_f64() || b.is_f64())
}

/// Computes the average size of messages from the rates. The sum of several averages means nothing.
pub(super) fn set_average(stats: &mut Value) {
    let rate = |name: &str| stats[name].as_f64().unwrap_or(0.0);
    let (messages, bytes) = (rate("msgRateIn"), rate("msgThroughputIn"));
    stats["averageMsgSize"] = if messages > 0.0 { bytes / messages } else { 0.0 }.into();
}

pub(super) fn add_incoming(stats: &mut Value, reading: Reading) {
    stats["msgRateIn"] = reading.messages_per_second.into();
    stats["msgThroughputIn"] = reading.bytes_per_second.into();
    set_average(stats);
}

fn add_outgoing(stats: &mut Value, reading: Reading) {
    stats["msgRateOut"] = reading.messages_per_second.into();
    stats["msgThroughputOut"] = reading.bytes_per_second.into();
    stats["msgOutCounter"] = reading.total.messages.into();
    stats["bytesOutCounter"] = reading.total.bytes.into();
}
