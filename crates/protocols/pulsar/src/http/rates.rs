//! Rates over HTTP: adds them to statistics under Pulsar's names. `crate::rates` measures them.

use serde_json::{Number, Value};

use crate::front::Front;
use crate::partition::{ConnectedProducer, Partition};
use crate::rates::{Counted, Meters, Reading};

/// The path of the topic's policy that keeps the dispatch rate of one subscription, if `path` is about that.
pub(super) fn subscription_limit<'a>(path: &[&'a str]) -> Option<[&'a str; 2]> {
    match *path {
        // These are about a subscription or a role that is called `dispatchRate`.
        ["subscription" | "permissions", _] => None,
        [subscription, "dispatchRate"] => Some(["subscriptionDispatchRate", subscription]),
        _ => None,
    }
}

/// Of a partition.
pub(super) fn of_partition(front: &Front, partition: &Partition, mut stats: Value) -> Value {
    let inflow = tokio::task::block_in_place(|| front.inflow.of(&partition.stream));
    add_incoming(&mut stats, inflow);
    stats["bytesInCounter"] = inflow.total.bytes.into();
    add_outgoing(
        &mut stats,
        partition.traffic.read(Counted::Sent, partition.context.clock.monotonic()),
    );
    stats
}

/// Of a producer.
pub(super) fn of_publisher(
    partition: &Partition,
    publisher: &ConnectedProducer,
    mut stats: Value,
) -> Value {
    add_incoming(
        &mut stats,
        publisher.traffic.read(Counted::Sent, partition.context.clock.monotonic()),
    );
    stats
}

/// Of a subscription, also of one that nobody has used.
pub(super) fn of_subscription(partition: &Partition, name: &str, stats: Value) -> Value {
    let meters = partition.subscription(name).map(|it| it.meters()).unwrap_or_default();
    of_consumer(partition, &meters, stats)
}

/// Of a consumer.
pub(super) fn of_consumer(partition: &Partition, meters: &Meters, mut stats: Value) -> Value {
    let read = |what| meters.read(what, partition.context.clock.monotonic());
    add_outgoing(&mut stats, read(Counted::Sent));
    stats["messageAckRate"] = read(Counted::Acknowledged).messages_per_second.into();
    stats["msgRateRedeliver"] = read(Counted::Redelivered).messages_per_second.into();
    stats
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

fn add_incoming(stats: &mut Value, reading: Reading) {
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
