//! `.../TOPIC/subscriptions`, `.../TOPIC/subscription/NAME/...`, `.../TOPIC/ledger/L/entry/E`: subscriptions, and looking at
//! messages.

use std::sync::Arc;

use axum::http::{Method, StatusCode};
use serde_json::Value;
use thetis_cursor::Cursor;
use thetis_records::convert::to_pulsar;
use thetis_records::pulsar::{Parsed, parse, payload};
use thetis_stream::Read;
use thetis_types::{Offset, OffsetRange};

use super::topics::{cursor_of, each, number};
use super::{Answer, Answered, Asked, Failure};
use crate::acks;
use crate::error::Refused;
use crate::front::Front;
use crate::names::TopicName;
use crate::partition::Partition;
use crate::wire::ServerError;

pub(super) async fn act(
    front: &Arc<Front>,
    name: &TopicName,
    path: &[&str],
    asked: &Asked<'_>,
) -> Answered {
    if let (&Method::PUT, ["subscription", _]) = (&asked.method, path) {
        // One may be made before its topic is used.
        front.create_if_missing(name)?;
    }
    let partitions = each(front, name)?;
    match path {
        ["ledger", _, "entry", entry] => {
            return message_at(&partitions[0], Offset(number(entry)?));
        }
        ["subscription", of, "position", count] => {
            let cursor = partitions[0].subscribe(of, true, || Ok(Offset(0))).await?;
            let count = number::<u64>(count)?.saturating_sub(1);
            return message_at(
                &partitions[0],
                skipped(&partitions[0], cursor.look(Clone::clone), count)?,
            );
        }
        _ => {}
    }
    if let ["subscriptions"] = path {
        let mut names: Vec<String> =
            partitions.iter().flat_map(|partition| partition.subscription_names()).collect();
        names.sort_unstable();
        names.dedup();
        return Ok(Answer::Is(names.into()));
    }
    let ["subscription", of, rest @ ..] = path else { return Err(Failure::nothing()) };
    for partition in &partitions {
        one(partition, of, rest, asked).await?;
    }
    Ok(Answer::Done)
}

/// Does it for one partition.
async fn one(
    partition: &Arc<Partition>,
    of: &str,
    act: &[&str],
    asked: &Asked<'_>,
) -> Result<(), Failure> {
    let is_known = partition.subscription_names().iter().any(|name| name == of);
    let (start, end) = (partition.stream.trim_offset(), partition.stream.committed_end());
    if (&asked.method, act) == (&Method::PUT, &[]) {
        if is_known {
            let reason = format!("there is a subscription {of} already");
            return Err(Failure::new(StatusCode::CONFLICT, reason));
        }
        let wanted = asked.read::<Value>().unwrap_or(Value::from("latest"));
        let at = cursor_of(partition, &wanted)?.mark();
        partition.subscribe(of, true, || Ok(at)).await?;
        return Ok(());
    }
    if !is_known {
        let message = format!("there is no subscription {of}");
        return Err(Refused::new(ServerError::SubscriptionNotFound, message).into());
    }
    let subscription = partition.subscribe(of, true, || Ok(start)).await?;
    let cursor = match (&asked.method, act) {
        (&Method::DELETE, []) => {
            if !subscription.is_idle() && !asked.says("force") {
                let reason = format!("{of} has consumers; close them, or add ?force=true");
                return Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason));
            }
            subscription.seek(Cursor::at(end)).await?;
            return Ok(partition.unsubscribe(of).await?);
        }
        (&Method::POST, ["skip_all"]) => Cursor::at(end),
        (&Method::POST, ["skip", count]) => {
            Cursor::at(skipped(partition, subscription.look(Clone::clone), number(count)?)?)
        }
        (&Method::POST, ["resetcursor"]) => cursor_of(partition, &asked.read()?)?,
        (&Method::POST, ["resetcursor", ms]) => Cursor::at(partition.offset_at(number(ms)?)?),
        (&Method::POST, ["expireMessages", seconds]) => {
            let seconds: u64 = number(seconds)?;
            let now_ms = partition.stream.believed_ms().cast_unsigned();
            let from = now_ms.saturating_sub(seconds.saturating_mul(1_000));
            Cursor::at(partition.offset_at(from)?.max(subscription.look(Cursor::mark)))
        }
        _ => return Err(Failure::nothing()),
    };
    Ok(subscription.seek(cursor).await?)
}

/// The entry that covers an offset, in the form that tools read.
fn message_at(partition: &Partition, at: Offset) -> Answered {
    let none = || Failure::new(StatusCode::NOT_FOUND, "there is no such message");
    let read =
        tokio::task::block_in_place(|| partition.stream.read(at, 1)).map_err(Refused::from)?;
    let Read::Entries(entries) = read else { return Err(none()) };
    let entries = partition.committed(entries)?;
    let entry = entries.first().ok_or_else(none)?;
    let parsed = to_pulsar(entry).ok().flatten().and_then(|message| parse(&message).ok());
    let Parsed { metadata, payload: stored } = parsed.as_ref().ok_or_else(none)?;
    // Only its reader can take an encrypted one apart.
    let body = parsed.as_ref().and_then(|parsed| payload(parsed).ok()).unwrap_or(stored.clone());
    let header = |name: &str, value: String| (format!("X-Pulsar-{name}"), value);
    let place = format!("{}:{}", partition.ledger(), entry.base_offset.0);
    let mut said = vec![
        header("Message-ID", place),
        header("Publish-Time", metadata.publish_time.to_string()),
    ];
    if let Some(count) = metadata.num_messages_in_batch {
        said.push(header("Num-Batch-Message", count.to_string()));
    }
    if !metadata.properties.is_empty() {
        let all =
            metadata.properties.iter().map(|it| (it.key.clone(), Value::from(it.value.clone())));
        said.push(header("Property", Value::Object(all.collect()).to_string()));
    }
    Ok(Answer::Message(said, body))
}

/// Where a subscription is once `count` messages that it has not finished are.
fn skipped(partition: &Partition, cursor: Cursor, count: u64) -> Result<Offset, Refused> {
    let end = partition.stream.committed_end();
    let mut left = count;
    for part in cursor.unfinished(OffsetRange { start: cursor.mark(), end: end.max(cursor.mark()) })
    {
        if part.count() > left {
            // Whole entries: a client acknowledges those.
            return Ok(acks::entry_at(&partition.stream, part.start.plus(left))?.start);
        }
        left -= part.count();
    }
    Ok(end)
}
