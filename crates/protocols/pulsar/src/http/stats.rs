//! Figures of topics and transactions, in the form that Pulsar's tools read.

use axum::http::StatusCode;
use serde_json::{Value, json};
use thetis_access::{Caller, Operation, Resource};
use thetis_cursor::Cursor;
use thetis_records::pulsar::KeyValue;
use thetis_types::{Offset, OffsetRange};
use tokio::task::block_in_place;

use super::activity::{self, OLDEST_AGE, OLDEST_HOLDER};
use super::message::{AdminRequest, Failure};
use crate::error::Refused;
use crate::front::Front;
use crate::names::TopicName;
use crate::notes;
use crate::partition::{Partition, Peer};
use crate::rates::time_text;
use crate::transactions::TransactionId;
use crate::wire::SubscriptionType;

/// When an administrator created a topic: the name of the figure, and of the policy that keeps it.
pub(super) const CREATED: &str = "topicCreationTimeStamp";

pub(super) fn object(pairs: &[KeyValue]) -> Value {
    pairs.iter().map(|it| (it.key.clone(), it.value.clone())).collect()
}

fn with_peer(peer: &Peer, mut figures: Value) -> Value {
    figures["address"] = peer.host.clone().into();
    figures["clientVersion"] = peer.version.clone().into();
    figures["connectedSince"] = time_text(peer.since_ms.cast_unsigned()).into();
    figures["metadata"] = object(&peer.metadata);
    figures
}

pub(super) fn bytes_from(partition: &Partition, from: Offset) -> u64 {
    block_in_place(|| partition.stream.bytes_between(from, Offset(u64::MAX))).unwrap_or_default()
}

/// Of a topic without partitions, or of one partition.
pub(super) fn of_partition(
    front: &Front,
    partition: &Partition,
    asked: &AdminRequest<'_>,
) -> Result<Value, Failure> {
    let mut publishers = partition.show_producers(|producer| {
        let mode = format!("{:?}", producer.mode);
        let mut own =
            json!({ "producerId": producer.id, "producerName": producer.name, "accessMode": mode });
        let sent = producer.traffic.lock().read(partition.context.clock.monotonic());
        activity::add_incoming(&mut own, sent);
        with_peer(&producer.peer, own)
    });
    publishers.retain(|_| !asked.says("excludePublishers"));
    let names = partition.subscription_names();
    let subscriptions: Value =
        names.iter().map(|name| (name, of_subscription(partition, name, asked))).collect();
    let last = block_in_place(|| partition.stream.times().max_time()).unwrap_or_default();
    let deduplicates = partition.sequences.lock().is_some();
    let mut figures = json!({
        "msgInCounter": partition.stream.committed_end().0,
        "storageSize": bytes_from(partition, Offset(0)),
        "backlogSize": partition.backlog_from().map_or(0, |from| bytes_from(partition, from)),
        "publishers": publishers,
        "subscriptions": subscriptions,
        "deduplicationStatus": if deduplicates { "Enabled" } else { "Disabled" },
        "replication": {},
        "lastPublishTimeStamp": last.map_or(0, |(_, ms)| ms),
        CREATED: front.policies.applied(&partition.name)?.remove(CREATED).unwrap_or(0.into()),
    });
    activity::of_partition(front, partition, asked, &mut figures);
    Ok(figures)
}

/// The messages that a cursor has not finished, without those that retention has removed.
fn backlog_of(partition: &Partition, cursor: &Cursor) -> u64 {
    let stored = OffsetRange::new(partition.stream.trim_offset(), partition.stream.committed_end());
    cursor.unfinished_count(stored)
}

fn of_subscription(partition: &Partition, name: &str, asked: &AdminRequest<'_>) -> Value {
    let start = partition.stream.trim_offset();
    let cursor = partition.with_cursor(name, |it| {
        (it.first_unfinished(start), backlog_of(partition, it), it.ranges().len())
    });
    let (first, backlog, holes) = cursor.unwrap_or_default();
    let delayed = partition.subscription(name).map_or(0, |it| it.delayed_count()).min(backlog);
    let properties = notes::of(partition, name).unwrap_or_default().properties;
    let mut figures = json!({
        "msgBacklog": backlog,
        "msgDelayed": delayed,
        "msgBacklogNoDelayed": backlog - delayed,
        "backlogSize": bytes_from(partition, first),
        "nonContiguousDeletedMessagesRanges": holes,
        "consumers": [],
        "consumersAfterMarkDeletePosition": {},
        "subscriptionProperties": properties,
        "isDurable": true,
    });
    activity::of_subscription(partition, name, first, asked, &mut figures);
    let Some(subscription) = partition.subscription(name) else { return figures };
    let active = subscription.active();
    let (mut consumers, mut unacked) = (Vec::new(), 0);
    for id in subscription.consumers() {
        subscription.show(id, |link, kind, (permits, unfinished)| {
            // Pulsar counts them only where consumers share the messages.
            let is_shared = matches!(kind, SubscriptionType::Shared | SubscriptionType::KeyShared);
            let unfinished = if is_shared { unfinished } else { 0 };
            unacked += unfinished;
            figures["type"] = kind.name().into();
            // While a cluster is upgraded, only consumers have them.
            if !link.properties.is_empty() && partition.context.topics.may_have_released_leaders() {
                figures["subscriptionProperties"] = object(&link.properties);
            }
            if active == Some(id) {
                figures["activeConsumerName"] = link.name.clone().into();
            }
            let mut own = json!({
                "consumerName": link.name,
                "availablePermits": permits,
                "unackedMessages": unfinished,
                "blockedConsumerOnUnackedMsgs": unfinished >= link.unacked_max,
            });
            activity::of_consumer(partition, &link.activity, &mut own);
            consumers.push(with_peer(&link.peer, own));
        });
    }
    if !asked.says("excludeConsumers") {
        figures["consumers"] = consumers.into();
    }
    figures["unackedMessages"] = unacked.into();
    figures["blockedSubscriptionOnUnackedMsgs"] =
        (unacked >= partition.admission.unacked_max()).into();
    figures["isDurable"] = subscription.is_durable().into();
    figures
}

/// Of a topic with partitions: each, and their sums.
pub(super) fn of_topic(partitions: Vec<(String, Value)>) -> Value {
    let mut sums = json!({ "metadata": { "partitions": partitions.len() } });
    partitions.iter().for_each(|(_, figures)| add(&mut sums, figures, ""));
    let oldest = partitions.iter().map(|(_, it)| it).max_by_key(|it| it[OLDEST_AGE].as_i64());
    sums[OLDEST_HOLDER] = oldest.map(|it| it[OLDEST_HOLDER].clone()).into();
    activity::set_average(&mut sums);
    sums["partitions"] = partitions.into_iter().collect();
    sums
}

/// Adds numbers, joins lists, and chooses one of two times.
fn add(sum: &mut Value, more: &Value, name: &str) {
    match (sum, more) {
        (Value::Object(sum), Value::Object(more)) => {
            for (name, more) in more {
                add(sum.entry(name).or_insert(Value::Null), more, name);
            }
        }
        (Value::Array(sum), Value::Array(more)) => sum.extend_from_slice(more),
        (Value::Number(sum), Value::Number(more)) => {
            let [a, b] = [&*sum, more].map(|it| it.as_i64().unwrap_or(0));
            let whole = activity::joined(name, a, b).unwrap_or(a.saturating_add(b));
            *sum = activity::sum(sum, more).unwrap_or(whole.into());
        }
        (sum, more) => more.clone_into(sum),
    }
}

/// Of a transaction that is open or aborted. A caller who may describe all its topics sees it, but not whose it is.
pub(super) fn of_transaction(
    front: &Front,
    caller: &Caller,
    id: TransactionId,
) -> Result<Value, Failure> {
    let found = front.transactions.get(id)?;
    let knows = |owner: &str| owner == caller.principal() || caller.may_all(Operation::Describe);
    let sees = |topic: &str| {
        TopicName::parse(topic)
            .and_then(|it| front.topics.topic_of(&it).ok())
            .is_some_and(|it| caller.may(Operation::Describe, Resource::Topic, &it.stored()))
    };
    let found =
        found.filter(|it| knows(&it.owner) || it.parts.iter().all(|part| sees(&part.topic)));
    let found =
        found.ok_or_else(|| Failure::new(StatusCode::NOT_FOUND, "there is no such transaction"))?;
    let (mut produced, mut acked) = (json!({}), json!({}));
    for part in &found.parts {
        match &part.subscription {
            None => produced[&part.topic] = json!({}),
            Some(subscription) => acked[&part.topic][subscription] = json!({}),
        }
    }
    Ok(json!({
        "txnId": format!("(0,{id})"),
        "status": if found.aborted_ms.is_some() { "ABORTED" } else { "OPEN" },
        "owner": knows(&found.owner).then_some(&found.owner),
        "producedPartitions": produced,
        "ackedPartitions": acked,
    }))
}

/// The backlog of each subscription, in the form that Pulsar has for topics that are not loaded.
pub(super) fn of_backlogs(partition: &Partition) -> Value {
    let stream = &partition.stream;
    let backlog = |name: String| {
        let messages = partition.with_cursor(&name, |it| backlog_of(partition, it))?;
        Some((name, messages))
    };
    let all: Vec<(String, u64)> =
        partition.durable_names().into_iter().filter_map(backlog).collect();
    let details = |(name, messages): &(String, u64)| {
        (name.clone(), json!({ "cursorBacklog": messages, "cursorLedgerId": stream.id().0 }))
    };
    json!({
        "topicName": partition.name.to_string(),
        "storageSize": bytes_from(partition, Offset(0)),
        "totalMessages": stream.committed_end().0.saturating_sub(stream.trim_offset().0),
        "messageBacklog": all.iter().map(|(_, messages)| messages).sum::<u64>(),
        "cursorDetails": Value::from_iter(all.iter().map(details)),
        "dataLedgerDetails": [],
    })
}

/// The entries and the bytes of the current ledger, for a reader that computes ids from them, as Spark's connector does.
///
/// It takes the entries less one for the last id. It also divides the bytes by the entries, adds as many entries to its position
/// as fit its limit, and reads until it meets exactly that id. If ids are missing, it would read past its goal and then repeat
/// messages. So the size is then 1, with which the rest of the topic always fits, and the goal is the last id.
fn current_ledger(partition: &Partition, bytes: u64) -> Result<(u64, u64), Refused> {
    let head = partition.stream.head();
    // The id is all ones if there is no message.
    let entries = partition.last_id(None)?.entry.wrapping_add(1);
    let has_every_id = partition.stream.trim_offset() == Offset(0) && head.version.0 == head.end.0;
    Ok((entries, if has_every_id { bytes } else { bytes.min(1) }))
}

/// Where the messages of a topic are.
pub(super) fn internal(partition: &Partition) -> Result<Value, Refused> {
    let stream = &partition.stream;
    let (start, end) = (stream.trim_offset(), stream.committed_end());
    let bytes = stream.readable_bytes().unwrap_or_default();
    let before = |at: Offset| partition.position_text(at.0.wrapping_sub(1));
    let cursor = |name: String| {
        let (mark, holes) = partition.with_cursor(&name, |it| (it.mark(), it.ranges().count()))?;
        let figures = json!({
            "markDeletePosition": before(mark),
            "totalNonContiguousDeletedMessagesRange": holes,
        });
        Some((name, figures))
    };
    let cursors: Value = partition.subscription_names().into_iter().filter_map(cursor).collect();
    let (current_entries, current_bytes) = current_ledger(partition, bytes)?;
    let ledger = partition.ledgers.at(current_entries.wrapping_sub(1));
    Ok(json!({
        "currentLedgerEntries": current_entries,
        "currentLedgerSize": current_bytes,
        "lastConfirmedEntry": before(end),
        "entriesAddedCounter": end.0,
        "numberOfEntries": end.0 - start.0,
        "totalSize": bytes,
        "state": format!("{:?}", stream.lifecycle()),
        "ledgers": [{ "ledgerId": ledger, "entries": end.0 - start.0, "size": bytes }],
        "cursors": cursors,
    }))
}
