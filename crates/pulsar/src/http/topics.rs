//! `/admin/v2/persistent/TENANT/NAMESPACE/TOPIC/...`: topics, their partitions, and what can be done with them.

use std::sync::Arc;

use axum::http::{Method, StatusCode};
use serde_json::{Value, json};
use thetis_access::{Caller, Operation};
use thetis_cursor::Cursor;
use thetis_types::Offset;

use super::{Answer, Answered, Asked, Failure, policies, stats, subscriptions, topic_name};
use crate::error::Refused;
use crate::front::Front;
use crate::names::TopicName;
use crate::partition::Partition;
use crate::policies::Kind;
use crate::wire::MessageId;

/// Parts of a path that name a topic: domain, tenant, namespace and its own name.
const NAME_PARTS: usize = 4;

pub(super) async fn act(front: &Arc<Front>, caller: &Caller, asked: Asked<'_>) -> Answered {
    if asked.path.len() < NAME_PARTS
        || (asked.path.len() == NAME_PARTS && asked.path[3] == "partitioned")
    {
        return list(front, caller, &asked);
    }
    let (name, rest) = asked.path.split_at(NAME_PARTS);
    let name = topic_name(name)?;
    if let (&Method::GET, ["partitions"]) = (&asked.method, rest) {
        let partitions =
            front.partitions_of(caller, &name, asked.says("checkAllowAutoCreation"))?;
        return Ok(Answer::Is(json!({ "partitions": partitions, "deleted": false })));
    }
    Front::allow(caller, operation(&asked.method, rest), &name)?;
    front.check_namespace(&name)?;
    match (&asked.method, rest) {
        (&Method::PUT, ["partitions"]) => {
            let said = asked.read()?;
            create(front, &name, Some(wanted_count(&said)?), &said["properties"])
        }
        (&Method::PUT, []) => create(front, &name, None, &asked.read().unwrap_or_default()),
        (&Method::POST, ["partitions"]) => {
            let total = wanted_count(&asked.read()?)?;
            tokio::task::block_in_place(|| front.catalog.add_partitions(&name.stored(), total))
                .map_err(Refused::from)?;
            Ok(Answer::Done)
        }
        (&Method::DELETE, [] | ["partitions"]) => delete(front, &name, asked.says("force")),
        (&Method::PUT, ["unload"]) => {
            each(front, &name)?.iter().for_each(|partition| partition.disconnect());
            Ok(Answer::Done)
        }
        (&Method::POST, ["terminate"]) => terminate(front, &name),
        (&Method::PUT, ["compaction"]) => {
            crate::compaction::compact(front, &name)?;
            Ok(Answer::Done)
        }
        (&Method::GET, ["compaction"]) => {
            Ok(Answer::Is(json!({ "status": "SUCCESS", "lastError": "" })))
        }
        (&Method::GET, ["stats"]) => {
            stats::of_partition(front, &*front.partition(&name, false)?, &asked).map(Answer::Is)
        }
        (&Method::GET, ["partitioned-stats"]) => {
            stats::of_topic(front, &name, &asked).map(Answer::Is)
        }
        (&Method::GET, ["internalStats" | "internal-info"]) => {
            Ok(Answer::Is(stats::internal(&*front.partition(&name, false)?)))
        }
        (&Method::GET, ["lastMessageId"]) => {
            Ok(Answer::Is(id_json(&front.partition(&name, false)?.last_id()?)))
        }
        (&Method::GET, ["messageid", ms]) => {
            let partition = front.partition(&name, false)?;
            let at = partition.offset_at(number(ms)?)?;
            Ok(Answer::Is(id_json(&partition.id_of(at))))
        }
        (_, ["subscriptions" | "subscription" | "ledger", ..]) => {
            subscriptions::act(front, &name, rest, &asked).await
        }
        _ => {
            front.topic(&name.whole())?.ok_or_else(|| Refused::topic(&name))?;
            policies::policy(front, Kind::Topic, &name.whole().to_string(), rest, &asked)
        }
    }
}

/// The right that a request needs.
fn operation(method: &Method, rest: &[&str]) -> Operation {
    match (method, rest) {
        // These show messages.
        (_, ["ledger", ..] | ["subscription", _, "position", ..]) => Operation::Read,
        (&Method::GET, _) => Operation::Describe,
        (&Method::PUT, [] | ["partitions"]) => Operation::Create,
        (&Method::DELETE, [] | ["partitions"]) => Operation::Delete,
        (_, ["subscription", ..]) => Operation::Read,
        _ => Operation::Alter,
    }
}

pub(super) fn number<T: std::str::FromStr>(text: &str) -> Result<T, Failure> {
    let failed = |_| Failure::new(StatusCode::BAD_REQUEST, format!("{text:?} is not a number"));
    text.parse().map_err(failed)
}

/// The topics of a namespace; those with partitions, or those that are one.
fn list(front: &Front, caller: &Caller, asked: &Asked<'_>) -> Answered {
    let [domain, tenant, namespace, rest @ ..] = asked.path else { return Err(Failure::nothing()) };
    let namespace = format!("{tenant}/{namespace}");
    let is_persistent = *domain == "persistent";
    let is_its = |name: &TopicName| {
        name.namespace == namespace
            && name.is_persistent == is_persistent
            && Front::allow(caller, Operation::Describe, name).is_ok()
    };
    let names = match rest {
        [] => front.names(is_its),
        _ => front.partitioned_names(is_its),
    };
    Ok(Answer::Is(names.iter().map(ToString::to_string).collect()))
}

/// The number of partitions that a request names, by itself or with properties.
fn wanted_count(said: &Value) -> Result<u32, Failure> {
    let count = crate::policies::number(said.get("partitions").unwrap_or(said));
    let count = count.and_then(|count| u32::try_from(count).ok());
    count
        .ok_or_else(|| Failure::new(StatusCode::BAD_REQUEST, "the body is no number of partitions"))
}

fn create(
    front: &Front,
    name: &TopicName,
    partitions: Option<u32>,
    properties: &Value,
) -> Answered {
    if front.create(name, partitions)?.is_none() {
        return Err(Failure::new(StatusCode::CONFLICT, format!("there is a topic {name} already")));
    }
    let now_ms = front.catalog.environment().clock.wall_ms();
    front.change_policies(Kind::Topic, &name.to_string(), |all| {
        all.insert(stats::CREATED.to_owned(), now_ms.into());
        policies::add_properties(all, properties);
    })?;
    Ok(Answer::Done)
}

fn delete(front: &Arc<Front>, name: &TopicName, forces: bool) -> Answered {
    let partitions = each(front, name)?;
    if !forces && partitions.iter().any(|partition| partition.is_used()) {
        let reason = format!("{name} has producers or consumers; close them, or add ?force=true");
        return Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason));
    }
    tokio::task::block_in_place(|| front.catalog.delete(&name.stored())).map_err(Refused::from)?;
    partitions.iter().for_each(|partition| partition.disconnect());
    front.forget_policies(Kind::Topic, &name.to_string())?;
    Ok(Answer::Done)
}

/// Takes no more messages; consumers get what is there.
fn terminate(front: &Arc<Front>, name: &TopicName) -> Answered {
    let mut last = None;
    for partition in each(front, name)? {
        tokio::task::block_in_place(|| partition.stream.seal()).map_err(Refused::from)?;
        last = Some(partition.last_id()?);
        partition.disconnect_producers();
    }
    Ok(last.map_or(Answer::Done, |id| Answer::Is(id_json(&id))))
}

/// The partitions of a topic, or the topic itself.
pub(crate) fn each(front: &Arc<Front>, name: &TopicName) -> Result<Vec<Arc<Partition>>, Refused> {
    let topic = front.topic(name)?;
    match topic.map(|topic| Front::partition_count(&topic)) {
        None | Some(0) => Ok(vec![front.partition(name, false)?]),
        Some(count) => {
            (0..count).map(|index| front.partition(&name.with_partition(index), false)).collect()
        }
    }
}

/// An id as the interface writes it.
pub(super) fn id_json(id: &MessageId) -> Value {
    json!({
        "ledgerId": id.ledger.cast_signed(),
        "entryId": id.entry.cast_signed(),
        "partitionIndex": id.partition.unwrap_or(-1),
        "batchIndex": id.batch_index.unwrap_or(-1),
    })
}

/// The place that an id of the interface means, or one of its two words for places.
pub(super) fn cursor_of(partition: &Partition, id: &Value) -> Result<Cursor, Refused> {
    let field = |name: &str| id.get(name).and_then(Value::as_i64).map(i64::cast_unsigned);
    if id.as_str() == Some("latest") {
        return Ok(Cursor::at(partition.stream.committed_end()));
    }
    let (ledger, entry) = (field("ledgerId"), field("entryId"));
    let (Some(ledger), Some(entry)) = (ledger, entry) else {
        return Ok(Cursor::at(Offset(0).max(partition.stream.trim_offset())));
    };
    partition.cursor_at(&MessageId { ledger, entry, ..MessageId::default() })
}
