//! Consumers and readers: subscriptions, and where they begin.

use std::sync::Arc;

use thetis_access::{Caller, Operation};
use thetis_cursor::{Consumer, ConsumerId, Cursor};
use thetis_types::Offset;

use super::Session;
use crate::acks;
use crate::compaction::superseded;
use crate::error::Refused;
use crate::front::Front;
use crate::names::TopicName;
use crate::partition::Partition;
use crate::places::is_earliest;
use crate::subscription::{Link, Subscription};
use crate::wire::{
    Ack, AckResponse, Command, ConsumerStatsResponse, LastMessageIdResponse, MessageId, Seek,
    ServerError, Subscribe, SubscriptionType,
};

/// What clients ask for with the first id there can be, and with the last.
const LATEST: u64 = i64::MAX.cast_unsigned();

/// Where a new subscription begins, unless it says so: at the end, or here.
const EARLIEST_POSITION: i32 = 1;

impl Session {
    /// Another consumer.
    pub(super) async fn add_consumer(
        &mut self,
        subscribe: Subscribe,
        caller: &Caller,
    ) -> Result<(), Refused> {
        let name = TopicName::parse(&subscribe.topic)
            .ok_or_else(|| Refused::new(ServerError::InvalidTopicName, "no name of a topic"))?;
        Front::allow(caller, Operation::Read, &name)?;
        let creates = subscribe.force_topic_creation.unwrap_or(true);
        let partition = self.front.partition(&name, creates)?;
        self.front.register_schema(&name, subscribe.schema.as_ref())?;
        let is_durable = subscribe.durable.unwrap_or(true) && name.is_persistent;
        let now_ms = self.front.catalog.environment().clock.wall_ms();
        let start = || first_offset(&partition, &subscribe, now_ms);
        let subscription = partition.subscribe(&subscribe.subscription, is_durable, start).await?;
        if subscribe.read_compacted.unwrap_or(false) {
            let gone = tokio::task::block_in_place(|| superseded(&self.front, &partition))?;
            subscription.finish(&gone).await?;
        }
        let id = ConsumerId(self.front.number());
        let consumer_name = subscribe.consumer_name.clone().filter(|name| !name.is_empty());
        let consumer_name = consumer_name.unwrap_or_else(|| format!("{:05x}", id.0));
        let consumer = Consumer {
            name: consumer_name.clone(),
            priority: subscribe.priority_level.unwrap_or(0),
            keys: keys(&subscribe),
        };
        // It may have come back before the server noticed that it was gone.
        self.close_consumer(subscribe.consumer_id);
        let link = Link::new(
            &self.outbox,
            subscribe.consumer_id,
            consumer_name,
            subscribe.consumer_epoch,
            now_ms,
            self.host.clone(),
        );
        let turn = partition.index.unwrap_or(0);
        // It hears that it is there before it hears anything else.
        let joined = subscription.join(id, subscribe.sub_type(), consumer, link, turn);
        joined?;
        self.consumers.insert(subscribe.consumer_id, (id, subscription));
        Ok(())
    }

    pub(super) fn close_consumer(&mut self, id: u64) {
        if let Some((id, subscription)) = self.consumers.remove(&id) {
            subscription.leave(id);
        }
    }

    pub(super) fn consumer(&self, id: u64) -> Result<(ConsumerId, Arc<Subscription>), Refused> {
        let known = self.consumers.get(&id).cloned();
        known
            .ok_or_else(|| Refused::new(ServerError::ConsumerNotFound, "there is no such consumer"))
    }

    /// Ends the subscription of a consumer for good.
    pub(super) async fn unsubscribe(&mut self, id: u64) -> Result<(), Refused> {
        let (_, subscription) = self.consumer(id)?;
        if subscription.consumers().len() > 1 {
            let message = "the subscription has other consumers: close them first";
            return Err(Refused::new(ServerError::MetadataError, message));
        }
        let partition = subscription.partition()?;
        self.close_consumer(id);
        partition.unsubscribe(&subscription.name).await
    }

    /// Messages are finished. A client that asks for an answer gets it when that is durable.
    pub(super) async fn acknowledge(&self, ack: Ack) {
        let Ok((_, subscription)) = self.consumer(ack.consumer_id) else { return };
        let Some(request_id) = ack.request_id else {
            if let Err(refused) = subscription.acknowledge(&ack, false).await {
                tracing::debug!(why = refused.message, "an acknowledgement was not kept");
            }
            return;
        };
        let done = subscription.acknowledge(&ack, true).await;
        let (error, message) = match done {
            Ok(()) => (None, None),
            Err(Refused { error, message }) => (Some(error.into()), Some(message)),
        };
        self.outbox.send(&Command::AckResponse(AckResponse {
            consumer_id: ack.consumer_id,
            error,
            message,
            request_id: Some(request_id),
        }));
    }

    /// Sets a subscription to another place.
    pub(super) async fn seek(&mut self, seek: &Seek) -> Result<(), Refused> {
        let (_, subscription) = self.consumer(seek.consumer_id)?;
        let partition = subscription.partition()?;
        let cursor = match (&seek.message_id, seek.message_publish_time) {
            (Some(id), _) => partition.cursor_at(id)?,
            (None, Some(ms)) => Cursor::at(partition.offset_at(ms)?),
            (None, None) => {
                let message = "a seek needs the id of a message or a time";
                return Err(Refused::new(ServerError::NotAllowedError, message));
            }
        };
        self.consumers.remove(&seek.consumer_id);
        subscription.seek(cursor).await
    }

    /// The last message of a consumer's topic, and how far the subscription is.
    pub(super) fn last_message_id(&self, id: u64, request_id: u64) -> Result<Command, Refused> {
        let (_, subscription) = self.consumer(id)?;
        let partition = subscription.partition()?;
        let mark = subscription.look(Cursor::mark);
        // In the middle of an entry: it is not finished.
        let begun = acks::entry_at(&partition.stream, mark)?.start.min(mark);
        let before = MessageId { entry: begun.0.wrapping_sub(1), ..partition.id_of(begun) };
        Ok(Command::LastMessageIdResponse(LastMessageIdResponse {
            last_message_id: partition.last_id()?,
            request_id,
            consumer_mark_delete_position: Some(before),
        }))
    }

    pub(super) fn consumer_stats(&self, id: u64, request_id: u64) -> Result<Command, Refused> {
        let (consumer, subscription) = self.consumer(id)?;
        let end = subscription.partition()?.stream.committed_end();
        let backlog = subscription.look(|cursor| cursor.backlog(end));
        let shown = subscription.show(consumer, |link, kind, (permits, unfinished)| {
            ConsumerStatsResponse {
                request_id,
                consumer_name: Some(link.name.clone()),
                available_permits: Some(u64::try_from(permits).unwrap_or(0)),
                unacked_messages: Some(unfinished as u64),
                is_blocked: Some(link.outbox.is_full()),
                address: Some(link.host.clone()),
                connected_since: Some(link.since_ms.to_string()),
                r#type: Some(format!("{kind:?}")),
                backlog: Some(backlog),
                rate_out: Some(0.0),
                throughput_out: Some(0.0),
                rate_redeliver: Some(0.0),
                rate_expired: Some(0.0),
                ..ConsumerStatsResponse::default()
            }
        });
        let gone = || Refused::new(ServerError::ConsumerNotFound, "the consumer was disconnected");
        shown.map(Command::ConsumerStatsResponse).ok_or_else(gone)
    }
}

/// The ranges of keys that a consumer asks for.
fn keys(subscribe: &Subscribe) -> Vec<(u32, u32)> {
    let wanted = subscribe.key_shared_meta.iter().flat_map(|meta| &meta.hash_ranges);
    let number = |value: i32| u32::try_from(value).unwrap_or(0);
    match subscribe.sub_type() {
        SubscriptionType::KeyShared => {
            wanted.map(|range| (number(range.start), number(range.end))).collect()
        }
        _ => Vec::new(),
    }
}

/// Where a subscription begins that did not exist.
fn first_offset(
    partition: &Partition,
    subscribe: &Subscribe,
    now_ms: i64,
) -> Result<Offset, Refused> {
    let stream = &partition.stream;
    let back = subscribe.start_message_rollback_duration_sec.filter(|seconds| *seconds > 0);
    match (&subscribe.start_message_id, back) {
        (_, Some(seconds)) => partition
            .offset_at(now_ms.cast_unsigned().saturating_sub(seconds.saturating_mul(1_000))),
        (Some(id), None) if id.batch_index.is_none_or(|index| index < 0) && !is_earliest(id) => {
            // Behind the message of this id.
            let at = partition.cursor_at(id)?.mark();
            let entry = acks::entry_at(stream, at)?;
            Ok(if id.entry == LATEST || entry.start != at { at } else { entry.end })
        }
        (Some(id), None) => Ok(partition.cursor_at(id)?.mark()),
        (None, None) if subscribe.initial_position == Some(EARLIEST_POSITION) => {
            Ok(stream.trim_offset())
        }
        (None, None) => Ok(stream.committed_end()),
    }
}
