//! Requests about one partition, or a topic without partitions, on the node that serves it: statistics, subscriptions, and
//! looking at messages. Rights are checked before, in `topics`.

mod analyze;
mod peek;

use std::sync::Arc;

use axum::http::{Method, StatusCode};
use serde_json::{Value, json};
use thetis_catalog::TrimCause;
use thetis_cursor::Cursor;
use thetis_records::pulsar::{Parsed, parse, payload};
use thetis_stream::Read;
use thetis_types::{Offset, OffsetRange, jobs};
use tokio::task::block_in_place;

use super::message::{AdminRequest, AdminResponse, AdminResult, Failure, field, number};
use super::stats;
use super::unload::{DESTINATION, unload};
use crate::acks;
use crate::admission;
use crate::compaction;
use crate::error::Refused;
use crate::front::Front;
use crate::notes::{self, Properties, check_properties};
use crate::partition::Partition;
use crate::partition::subscription::Subscription;
use crate::parts::Cuts;
use crate::wire::{MessageId, ServerError};

/// How far a request can count entries to find the one to show.
const POSITION_MAX: u64 = 100_000;

pub(super) async fn act(
    front: &Front,
    partition: &Arc<Partition>,
    asked: &AdminRequest<'_>,
) -> AdminResult {
    let end = partition.stream.visible_end();
    match (&asked.method, asked.path) {
        (&Method::GET, _) => return show(front, partition, asked),
        (&Method::PUT, ["backlogSize"]) => {
            let from = offset_of(partition, &asked.read()?)?;
            return Ok(AdminResponse::Is(stats::bytes_from(partition, from).into()));
        }
        (&Method::PUT, ["unload"]) => unload(front, partition, asked.parameter(DESTINATION))?,
        (&Method::PUT, ["compaction"]) => compaction::compact_now(front, partition).await?,
        (&Method::POST, ["terminate"] | ["terminate", "partitions"]) => {
            partition.terminate()?;
            return Ok(AdminResponse::Is(id_json(&partition.last_id(None)?)));
        }
        (&Method::DELETE, ["truncate"]) => truncate(front, partition, end).await?,
        (&Method::POST, ["trim"]) => trim(front, partition)?,
        (&Method::POST, ["all_subscription", "skip_all"]) => partition.expire(end).await?,
        (&Method::POST, ["all_subscription", "expireMessages", seconds]) => {
            partition.expire(younger_than(partition, number(seconds)?)?).await?;
        }
        (&Method::PUT, ["subscription", of]) => {
            if partition.with_cursor(of, |_| ()).is_some() {
                let reason = format!("there is a subscription {of} already");
                return Err(Failure::new(StatusCode::CONFLICT, reason));
            }
            admission::check_new_subscription(partition, true)?;
            let said = if asked.body.is_empty() { Value::from("latest") } else { asked.read()? };
            let properties = properties_in(&said["properties"])?;
            subscribe(partition, of, offset_of(partition, &said)?, &properties).await?;
        }
        (&Method::PUT, ["subscription", of, "properties"]) => {
            let properties = properties_in(&asked.read()?)?;
            let turn = partition.admission.turn().await;
            notes::change(partition, of, &turn, |notes| notes.properties = properties).await?;
        }
        (&Method::POST, ["subscription", of, "analyzeBacklog"]) => {
            let cursor =
                partition.with_cursor(of, Clone::clone).ok_or_else(|| Refused::subscription(of))?;
            let said = if asked.body.is_empty() { Value::Null } else { asked.read()? };
            let from = offset_of(partition, &said)?;
            return Ok(AdminResponse::Is(analyze::backlog(partition, &cursor, from)?));
        }
        (&Method::DELETE, ["subscription", of]) => {
            unsubscribe(partition, of, asked.says("force")).await?
        }
        (&Method::POST, ["subscription", of, "skip_all"]) => clear_backlog(partition, of).await?,
        (_, ["subscription", of, rest @ ..]) => change(partition, of, rest, asked).await?,
        _ => return Err(Failure::nothing()),
    }
    Ok(AdminResponse::Done)
}

fn show(front: &Front, partition: &Partition, asked: &AdminRequest<'_>) -> AdminResult {
    let all = || Cursor::at(partition.stream.trim_offset());
    Ok(AdminResponse::Is(match asked.path {
        ["stats"] => stats::of_partition(front, partition, asked)?,
        ["internalStats" | "internal-info"] => stats::internal(partition)?,
        ["backlog"] => stats::of_backlogs(partition),
        ["subscription", of, "properties"] => json!(notes::of(partition, of)?.properties),
        ["used"] => partition.is_used().into(),
        ["subscriptions"] => partition.subscription_names().into(),
        ["lastMessageId"] => id_json(&partition.last_id(None)?),
        ["messageid", ms] => {
            id_json(&partition.id_of(partition.offset_at(&partition.whole(), number(ms)?)?))
        }
        ["compaction"] => {
            json!({ "status": compaction::status(front, partition)?, "lastError": "" })
        }
        ["ledger", ledger, "entry", entry] if partition.ledgers.contains(number(ledger)?) => {
            return message_at(partition, Offset(number(entry)?));
        }
        ["ledger", _, "entry", _] => return Err(no_message()),
        ["subscription", of, "position", position] => {
            admission::check_subscription(partition, of)?;
            let cursor = partition.with_cursor(of, Clone::clone).unwrap_or_else(all);
            return message_at(partition, from_start(partition, &cursor, position)?);
        }
        ["examinemessage"] => {
            let position = asked.parameter("messagePosition").unwrap_or("1");
            let at = match asked.parameter("initialPosition") {
                Some("earliest") => from_start(partition, &all(), position)?,
                _ => from_end(partition, position)?,
            };
            return message_at(partition, at);
        }
        _ => return Err(Failure::nothing()),
    }))
}

/// Deletes the messages before `end`. A refusal leaves the backlog of the subscriptions, too.
async fn truncate(front: &Front, partition: &Arc<Partition>, end: Offset) -> Result<(), Refused> {
    let topic = partition.current_topic()?;
    front.catalog.admission.check_trim(&topic, TrimCause::Request)?;
    // Subscriptions skip trimmed messages when they reach them. Until then, a restore gives them their backlog again.
    if front.catalog.grace_periods.period_ms(&topic) == 0 {
        partition.expire(end).await?;
    }
    block_in_place(|| front.catalog.partition(&partition.stream).delete_records(&topic, end))?;
    Ok(())
}

/// Applies the topic's retention without waiting for maintenance.
fn trim(front: &Front, partition: &Partition) -> Result<(), Refused> {
    let topic = partition.current_topic()?;
    let (trimmed, skipped) =
        block_in_place(|| jobs::failures_of(|| front.catalog.trimmer.retain_topic(&topic)));
    let failure = trimmed.err().map(|it| it.to_string()).or(skipped.into_iter().next());
    failure.map_or(Ok(()), |why| Err(Refused::new(ServerError::ServiceNotReady, why)))
}

/// The properties of a subscription in a request, which may have none.
fn properties_in(said: &Value) -> Result<Properties, Failure> {
    let properties = field(said)?;
    check_properties(&properties)?;
    Ok(properties)
}

/// Creates a durable subscription unless it exists, and gives it properties unless it has some.
pub(super) async fn subscribe(
    partition: &Arc<Partition>,
    of: &str,
    start: Offset,
    properties: &Properties,
) -> Result<(), Refused> {
    let turn = partition.admission.turn().await;
    partition.subscribe(of, true, || Ok(start)).await?;
    notes::note_use(partition, of, properties.clone(), &turn).await
}

async fn existing(partition: &Arc<Partition>, of: &str) -> Result<Arc<Subscription>, Refused> {
    partition.subscribe(of, true, || Err(Refused::subscription(of))).await
}

/// Deletes a subscription; one with consumers only if the caller `forces` it.
pub(super) async fn unsubscribe(
    partition: &Arc<Partition>,
    of: &str,
    forces: bool,
) -> Result<(), Failure> {
    // A consumer that joined meanwhile would get the cursor that is being deleted.
    let _turn = partition.admission.turn().await;
    if !existing(partition, of).await?.is_idle() && !forces {
        let reason = format!("{of} has consumers; close them, or add ?force=true");
        return Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason));
    }
    Ok(partition.unsubscribe(of).await?)
}

/// Acknowledges everything in a subscription.
pub(super) async fn clear_backlog(partition: &Arc<Partition>, of: &str) -> Result<(), Refused> {
    existing(partition, of).await?.skip(partition.stream.visible_end()).await
}

/// Moves a subscription.
async fn change(
    partition: &Arc<Partition>,
    of: &str,
    act: &[&str],
    asked: &AdminRequest<'_>,
) -> Result<(), Failure> {
    let subscription = existing(partition, of).await?;
    let until = match (&asked.method, act) {
        (&Method::POST, ["resetcursor", time @ ..]) => {
            let at = match time {
                [ms] => partition.offset_at(&partition.whole(), time_ms(ms)?)?,
                _ => offset_of(partition, &asked.read()?)?,
            };
            return Ok(subscription.seek(Cursor::at(at)).await?);
        }
        (&Method::POST, ["skip", count]) => {
            skipped(partition, &subscription.with_cursor(Clone::clone), number(count)?)
        }
        (&Method::POST, ["expireMessages"]) => {
            // Up to and including the entry.
            partition.part_at(offset_of(partition, &asked.read()?)?)?.end
        }
        (&Method::POST, ["expireMessages", seconds]) => younger_than(partition, number(seconds)?)?,
        _ => return Err(Failure::nothing()),
    };
    // Not a seek, which would forget the acknowledgements behind it.
    subscription.skip(until).await?;
    if act.first() == Some(&"expireMessages") {
        subscription.note_expiry();
    }
    Ok(())
}

/// Refuses a time in another unit: in seconds it would repeat all messages, in microseconds skip them all.
fn time_ms(text: &str) -> Result<u64, Failure> {
    let time = number(text)?;
    let Some((unit, ms)) = thetis_types::quantity::other_time_unit(time) else { return Ok(time) };
    let reason = format!("{time} looks like {unit} since 1970; write milliseconds: {ms}");
    Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason))
}

fn younger_than(partition: &Partition, seconds: u64) -> Result<Offset, Refused> {
    let end = partition.stream.committed_end();
    let search = || partition.stream.times().first_within_age(seconds.saturating_mul(1_000));
    Ok(tokio::task::block_in_place(search)?.unwrap_or(end))
}

/// Where a subscription is after `count` more messages.
fn skipped(partition: &Partition, cursor: &Cursor, mut count: u64) -> Offset {
    let (start, end) = (partition.stream.trim_offset(), partition.stream.committed_end());
    for part in cursor.unfinished(OffsetRange::new(start, end)) {
        if part.count() > count {
            return part.start.plus(count);
        }
        count -= part.count();
    }
    end
}

fn steps(position: &str) -> Result<u64, Failure> {
    match number(position)? {
        count @ 1..=POSITION_MAX => Ok(count),
        _ => {
            Err(Failure::new(StatusCode::BAD_REQUEST, format!("a position is 1 to {POSITION_MAX}")))
        }
    }
}

/// The entry at a position among the unfinished ones. Tools count a batch as one.
fn from_start(partition: &Partition, cursor: &Cursor, position: &str) -> Result<Offset, Failure> {
    let mut entry = OffsetRange::at(partition.stream.trim_offset(), 0);
    for _ in 0..steps(position)? {
        let rest = OffsetRange::new(entry.end, partition.stream.committed_end());
        let next = cursor.unfinished(rest).next().ok_or_else(no_message)?;
        entry = partition.part_at(next.start)?;
    }
    Ok(entry.start)
}

fn from_end(partition: &Partition, position: &str) -> Result<Offset, Failure> {
    let mut at = partition.stream.visible_end();
    for _ in 0..steps(position)? {
        let before = at.0.checked_sub(1).ok_or_else(no_message)?;
        at = partition.part_at(Offset(before))?.start;
    }
    Ok(at)
}

fn no_message() -> Failure {
    Failure::new(StatusCode::NOT_FOUND, "there is no such message")
}

/// The entry that covers an offset, in the form that tools read.
fn message_at(partition: &Partition, at: Offset) -> AdminResult {
    let read = block_in_place(|| partition.stream.read(at, 1)).map_err(Refused::from)?;
    let Read::Entries(entries) = read else { return Err(no_message()) };
    let entries = partition.committed(entries)?;
    let entry = entries.first().ok_or_else(no_message)?;
    // Tools take a message of any size, and no chunks.
    let opened = partition.open_entry(entry.clone(), usize::MAX)?.ok_or_else(no_message)?;
    let part = opened.part_at(at, &Cuts::default()).ok_or_else(no_message)?;
    let part = opened.narrowed(part, partition.part_at(at)?);
    let parsed = opened.messages(part).next().and_then(|message| parse(&message).ok());
    let Parsed { metadata, payload: stored } = parsed.as_ref().ok_or_else(no_message)?;
    // Only its reader can take an encrypted one apart.
    let body = parsed.as_ref().and_then(|parsed| payload(parsed).ok()).unwrap_or(stored.clone());
    Ok(AdminResponse::Message(
        peek::headers(partition.position_text(part.start.0), metadata),
        body.into(),
    ))
}

/// An id as the interface writes it.
fn id_json(id: &MessageId) -> Value {
    json!({
        "ledgerId": id.ledger.cast_signed(),
        "entryId": id.entry.cast_signed(),
        "partitionIndex": id.partition.unwrap_or(-1),
        "batchIndex": id.batch_index.unwrap_or(-1),
    })
}

/// The offset that an id of the interface means, or one of its two words for places.
fn offset_of(partition: &Partition, id: &Value) -> Result<Offset, Refused> {
    let stream = &partition.stream;
    let part = |name: &str| id[name].as_i64().map(i64::cast_unsigned);
    let (Some(ledger), Some(entry)) = (part("ledgerId"), part("entryId")) else {
        return Ok(if id == "latest" { stream.visible_end() } else { stream.trim_offset() });
    };
    let batch_index = id["batchIndex"].as_u64().map(|_| 0);
    let named = MessageId { ledger, entry, batch_index, ..MessageId::default() };
    let at = partition.cursor_at(&partition.whole(), &named, &Cuts::default())?.mark();
    let (batch, is_excluded) = (acks::entry_at(stream, at)?, id["excluded"] == true);
    // The first messages of its batch may be deleted.
    let is_cut = batch_index.is_some() && (batch.start.0..at.0).contains(&entry);
    if !partition.ledgers.contains(ledger) || (entry != at.0 && !is_cut) {
        return Ok(at);
    }
    Ok(match id["batchIndex"].as_u64() {
        Some(index) => Offset(entry.saturating_add(index).saturating_add(is_excluded.into()))
            .clamp(at, batch.end),
        None if is_excluded => partition.part_at(at)?.end,
        None => at,
    })
}
