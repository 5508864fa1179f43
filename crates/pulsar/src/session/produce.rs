//! Producers: who may write, and messages on their way into the stream.

use std::sync::Arc;

use bytes::Bytes;
use thetis_access::{Caller, Operation};
use thetis_records::pulsar::{Metadata, check_count, parse};
use thetis_stream::{Append, Appending};
use thetis_types::{Entry, EntryFormat, Offset};

use super::{Session, SessionError};
use crate::error::Refused;
use crate::front::{Front, place};
use crate::names::TopicName;
use crate::partition::{Partition, Seat};
use crate::wire::{
    Command, MessageId, Producer, ProducerSuccess, Send, SendError, SendReceipt, ServerError,
};

/// A producer of the connection.
pub(super) struct Writer {
    pub(super) partition: Arc<Partition>,
    name: String,
}

impl Session {
    /// Another producer.
    pub(super) async fn add_producer(
        &mut self,
        producer: Producer,
        caller: &Caller,
    ) -> Result<(), Refused> {
        let name = TopicName::parse(&producer.topic)
            .ok_or_else(|| Refused::new(ServerError::InvalidTopicName, "no name of a topic"))?;
        Front::allow(caller, Operation::Write, &name)?;
        let mode = producer.producer_access_mode();
        let partition = self.front.partition(&name, true)?;
        let schema_version = self.front.register_schema(&name, producer.schema.as_ref())?;
        if let Some(first) =
            producer.initial_subscription_name.as_deref().filter(|it| !it.is_empty())
        {
            let end = partition.stream.committed_end();
            partition.subscribe(first, true, || Ok(end)).await?;
        }
        let given = producer.producer_name.filter(|name| !name.is_empty());
        let producer_name = given.unwrap_or_else(|| {
            let entropy = &self.front.catalog.environment().entropy;
            format!("thetis-{:x}-{}", entropy.next_u64() >> 32, self.front.number())
        });
        let deduplicates = tokio::task::block_in_place(|| {
            self.front.policy(&name, "deduplicationEnabled", "deduplication")
        });
        if deduplicates? == Some(true.into()) {
            tokio::task::block_in_place(|| partition.deduplicate())?;
        }
        let last = partition.sequences.lock().as_ref().and_then(|it| it.last(&producer_name));
        let success = ProducerSuccess {
            request_id: producer.request_id,
            producer_name: producer_name.clone(),
            last_sequence_id: Some(last.map_or(-1, u64::cast_signed)),
            schema_version: Some(schema_version),
            topic_epoch: None,
            producer_ready: Some(true),
        };
        let (outbox, id) = (self.outbox.clone(), producer.producer_id);
        // Before it is told that it may write.
        let writer = Writer { partition: partition.clone(), name: producer_name.clone() };
        self.producers.insert(id, writer);
        let seated = partition.seat(Seat { outbox, id, name: producer_name, mode, success });
        if seated.is_err() {
            self.producers.remove(&id);
        }
        seated
    }

    pub(super) fn close_producer(&mut self, id: u64) {
        if let Some(writer) = self.producers.remove(&id) {
            writer.partition.leave(&self.outbox, id);
        }
    }

    /// A message, or a batch, for a producer's topic.
    pub(super) async fn send(&mut self, send: Send, message: Bytes) -> Result<(), SessionError> {
        let writer = self.producers.get(&send.producer_id).ok_or(SessionError::NoProducer)?;
        let Writer { partition, name } = writer;
        let placed = match partition.is_seated(&self.outbox, name) {
            false => {
                let message = "another producer has the topic for itself";
                Err(Refused::new(ServerError::ProducerFenced, message))
            }
            true => write(partition, message).await,
        };
        let partition = partition.clone();
        self.answer_later(async move {
            let committed = match placed {
                Ok(Placed::New(appending)) => appending
                    .committed()
                    .await
                    .map(|it| Some(it.range.start))
                    .map_err(Refused::from),
                Ok(Placed::Repeat(at)) => {
                    // A client that hears that it is there may rely on that.
                    partition.stream.wait_beyond(at).await;
                    Ok(None)
                }
                Err(refused) => Err(refused),
            };
            Some(answer(&send, committed, &partition))
        })
        .await;
        Ok(())
    }
}

/// What became of a message.
enum Placed {
    New(Appending),
    /// It is there already, at this offset or before.
    Repeat(Offset),
}

/// Hands a message to the stream, unless the producer has sent it before and that matters.
async fn write(partition: &Partition, message: Bytes) -> Result<Placed, Refused> {
    let (entry, metadata) = entry_of(message)?;
    let repeats = partition.sequences.lock().as_ref().and_then(|it| it.repeats(&metadata));
    if let Some(at) = repeats {
        return Ok(Placed::Repeat(at));
    }
    let appending = place(&partition.stream, &Append::of(entry)).await?;
    if let Some(sequences) = &mut *partition.sequences.lock() {
        sequences.note(&metadata, appending.range().start);
    }
    Ok(Placed::New(appending))
}

/// `placed` is nothing for a message that was there already.
fn answer(send: &Send, placed: Result<Option<Offset>, Refused>, partition: &Partition) -> Command {
    let (producer_id, sequence_id) = (send.producer_id, send.sequence_id);
    match placed {
        Ok(offset) => Command::SendReceipt(SendReceipt {
            producer_id,
            sequence_id,
            message_id: Some(match offset {
                Some(offset) => partition.id_of(offset),
                None => MessageId { ledger: u64::MAX, entry: u64::MAX, ..MessageId::default() },
            }),
            highest_sequence_id: send.highest_sequence_id,
        }),
        Err(Refused { error, message }) => {
            let error = error.into();
            Command::SendError(SendError { producer_id, sequence_id, error, message })
        }
    }
}

/// The entry of a message, which keeps the bytes as they came.
fn entry_of(message: Bytes) -> Result<(Entry, Metadata), Refused> {
    let parsed = parse(&message);
    let parsed =
        parsed.map_err(|error| Refused::new(ServerError::ChecksumError, error.to_string()))?;
    check_count(&parsed)
        .map_err(|error| Refused::new(ServerError::NotAllowedError, error.to_string()))?;
    let entry = Entry {
        record_count: parsed.metadata.count(),
        max_timestamp: i64::try_from(parsed.metadata.publish_time).unwrap_or(i64::MAX),
        format: EntryFormat::PulsarMessage,
        payload: message,
    };
    Ok((entry, parsed.metadata))
}
