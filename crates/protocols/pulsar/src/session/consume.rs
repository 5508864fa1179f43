//! Consumers and readers: subscriptions, and where they begin.

use std::sync::Arc;

use thetis_access::Caller;
use thetis_access::rights::pulsar;
use thetis_compaction::Source;
use thetis_cursor::{Consumer, ConsumerId, Cursor};
use thetis_types::Offset;

use super::Session;
use super::requests::name_of;
use super::rights::subscribe_for;
use crate::acks;
use crate::admission;
use crate::allowance::{CONSUMER_BYTES, Charge, READER_BYTES, RING_BYTES};
use crate::bounds;
use crate::compaction;
use crate::error::{Refused, response_fields};
use crate::front::Front;
use crate::names::TopicName;
use crate::notes;
use crate::partition::Partition;
use crate::partition::subscription::leaving::save_start;
use crate::partition::subscription::{Link, Subscription};
use crate::parts::Cuts;
use crate::resumption::Resumption;
use crate::wire::{
    Ack, AckResponse, Command, ConsumerStatsResponse, LastMessageIdResponse, MessageId, Seek,
    ServerError, Subscribe, SubscriptionType,
};

/// Where a new subscription begins, unless it says so: at the end, or here.
const EARLIEST_POSITION: i32 = 1;

impl Session {
    /// Another consumer.
    pub(super) async fn add_consumer(
        &mut self,
        subscribe: Subscribe,
        caller: &Arc<Caller>,
    ) -> Result<(), Refused> {
        let name = name_of(&subscribe.topic)?;
        let charge = self.charge_consumer(&subscribe, &name)?;
        let attempt = caller.attempt(pulsar::SUBSCRIBE);
        self.front.topics.allow(caller, attempt.row, &name)?;
        self.front.permissions.allow_subscription(attempt, &name, &subscribe.subscription)?;
        self.front.configurations.of(&name)?.check_type(subscribe.sub_type())?;
        let is_shared = subscribe.sub_type().is_shared();
        check_compacted(&subscribe, !is_shared && name.is_persistent)?;
        let unacked_max = unacked_max(&self.front, &name)?;
        // It may have come back before the server noticed that it was gone.
        self.close_consumer(subscribe.consumer_id);
        let creates = subscribe.force_topic_creation.unwrap_or(true);
        let partition = self.front.partitions.open_for(attempt, &name, creates)?;
        self.front.topics.confirm(&partition.stream)?;
        self.count_subscribe(&partition, &subscribe)?;
        // It may wait for a view, which other clients must not.
        let source =
            compaction::source(&self.front, &partition, subscribe.read_compacted()).await?;
        let (turn, has_settled_schema) =
            self.admit_with_schema(caller, &partition, &subscribe).await?;
        let is_durable = subscribe.durable.unwrap_or(true) && name.is_persistent;
        if is_durable {
            check_durable(&partition, &subscribe)?;
        }
        let is_new = partition.with_cursor(&subscribe.subscription, |_| ()).is_none();
        let now_ms = self.now_ms();
        let resumption = resumption(&partition, &subscribe, now_ms)?;
        let is_relative = is_start_relative(&subscribe);
        let own_name = subscribe.consumer_name.clone().unwrap_or_default();
        let saved = resumption.as_ref().filter(|it| it.is_for(&own_name, is_relative));
        let start = || {
            let asked = first_offset(&partition, &source, &subscribe, now_ms)?;
            let Some(saved) = saved.map(|it| it.offset) else { return Ok(asked) };
            match is_shared {
                // One consumer of several does not know where the subscription is.
                true => Ok(saved.min(partition.stream.committed_end())),
                false => partition.resumed_at(saved, asked, subscribe.start_message_id.as_ref()),
            }
        };
        let subscription =
            subscribe_for(attempt, &partition, &subscribe.subscription, is_durable, start).await?;
        notes::note_consumer(&partition, &subscription, is_new, &subscribe, &turn).await?;
        let id = ConsumerId(self.front.number());
        let (consumer, kind) = (consumer_of(&subscribe, id), subscribe.sub_type());
        let link = Link {
            outbox: self.outbox.clone(),
            id: subscribe.consumer_id,
            name: consumer.name.clone(),
            epoch: subscribe.consumer_epoch,
            peer: self.peer(subscribe.metadata),
            activity: Default::default(),
            properties: subscribe.subscription_properties,
            number: 0,
            unacked_max: unacked_max.filter(|max| is_shared && *max > 0).unwrap_or(usize::MAX),
            has_reached_end: false,
            has_settled_schema,
            caller: caller.clone(),
            topic: partition.topic.clone(),
            resumed: subscribe.start_message_id.and_then(|id| partition.before_in_batch(&id)),
            source,
        };
        subscription.join(id, kind, consumer, link, partition.index.unwrap_or(0))?;
        let saves_start = !is_durable && name.is_persistent && is_relative;
        confirm_start(&partition, &subscription, resumption, saves_start.then_some(&own_name))
            .inspect_err(|_| subscription.leave(id))?;
        self.consumers.insert(subscribe.consumer_id, (id, subscription, charge));
        Ok(())
    }

    /// Refuses a consumer that exceeds a limit of its own, of the connection or of the node.
    fn charge_consumer(&self, subscribe: &Subscribe, name: &TopicName) -> Result<Charge, Refused> {
        let is_new = !self.consumers.contains_key(&subscribe.consumer_id);
        let count = self.consumers.len() + usize::from(is_new);
        bounds::at_most("consumers on a connection", count, bounds::ENDPOINTS_MAX)?;
        let has_ring = subscribe.sub_type() == SubscriptionType::KeyShared;
        let is_reader = !subscribe.durable() || !name.is_persistent;
        let own = CONSUMER_BYTES
            + usize::from(has_ring) * RING_BYTES
            + usize::from(is_reader) * READER_BYTES;
        self.front.allowances.clients.charge(own + bounds::check_consumer(subscribe)?)
    }

    /// Keeps the positions of the subscriptions that are not durable, because the node stops.
    pub(super) async fn save_readers(&self) {
        let writes = self.consumers.values().filter_map(|(_, it, _)| it.resumption()).collect();
        self.front.partitions.context.resumptions.save(writes).await;
    }

    pub(super) fn close_consumer(&mut self, id: u64) {
        if let Some((id, subscription, _)) = self.consumers.remove(&id) {
            subscription.leave(id);
        }
    }

    pub(super) fn consumer(&self, id: u64) -> Result<(ConsumerId, Arc<Subscription>), Refused> {
        let known =
            self.consumers.get(&id).map(|(id, subscription, _)| (*id, subscription.clone()));
        known.ok_or_else(|| Refused::new(ServerError::MetadataError, "there is no such consumer"))
    }

    /// The partition of a subscription, if this node still leads it.
    fn confirmed(&self, subscription: &Subscription) -> Result<Arc<Partition>, Refused> {
        let partition = subscription.partition()?;
        self.front.topics.confirm(&partition.stream)?;
        Ok(partition)
    }

    /// Ends the subscription of a consumer for good.
    pub(super) async fn unsubscribe(&mut self, id: u64, forces: bool) -> Result<(), Refused> {
        let (_, subscription) = self.consumer(id)?;
        let partition = self.confirmed(&subscription)?;
        // A consumer that joined meanwhile would get the cursor that is being deleted.
        let _turn = partition.admission.turn().await;
        if subscription.consumer_count() > 1 && !forces {
            let message = "the subscription has other consumers: close them first";
            return Err(Refused::new(ServerError::MetadataError, message));
        }
        // The consumer stays after a refusal.
        subscription.check_deletion()?;
        self.close_consumer(id);
        partition.unsubscribe(&subscription.name).await
    }

    /// An acknowledgement that cannot be deferred. A client that asks for an answer gets it when that is durable.
    pub(super) async fn acknowledge(&mut self, ack: Ack, caller: &Caller) {
        let Ack { consumer_id, request_id, txnid_least_bits, txnid_most_bits, .. } = ack;
        let Ok((consumer, subscription)) = self.consumer(consumer_id) else { return };
        subscription.count_acknowledged(consumer, &ack);
        let noted = async {
            let Some(id) = txnid_least_bits else { return subscription.acknowledge(&ack).await };
            self.join(id, &*subscription.partition()?, Some(subscription.name.clone()), caller)?;
            subscription.acknowledge_in(id, &ack).await.map(|()| None)
        };
        let noted = noted.await;
        self.respond_to_consumer(consumer_id, async move {
            let durable = match (noted, txnid_least_bits) {
                (Err(refused), _) => Err(refused),
                (Ok(None), Some(id)) => subscription.save_pending(id).await,
                (Ok(appending), _) => subscription.until_safe(appending).await,
            };
            let (_, error, message) = response_fields(durable);
            let answer = AckResponse {
                consumer_id,
                txnid_least_bits,
                txnid_most_bits,
                error,
                message,
                request_id,
            };
            request_id.map(|_| Command::AckResponse(answer))
        })
        .await;
    }

    /// Sets a subscription to another place in memory, and returns it.
    pub(super) async fn seek(&mut self, seek: &Seek) -> Result<Arc<Subscription>, Refused> {
        let (consumer, subscription) = self.consumer(seek.consumer_id)?;
        let partition = self.confirmed(&subscription)?;
        let cursor = seek_cursor(&partition, &subscription, consumer, seek)?;
        subscription.rewind(cursor, seek.message_id.as_ref()).await?;
        // Not before: after a failure it may still be in the subscription, and only this session takes it out.
        self.consumers.remove(&seek.consumer_id);
        Ok(subscription)
    }

    /// The last message of a consumer's topic, and how far the subscription is.
    pub(super) fn last_message_id(&self, id: u64, request_id: u64) -> Result<Command, Refused> {
        let (consumer, subscription) = self.consumer(id)?;
        let (last, before) = last_ids(&*self.confirmed(&subscription)?, &subscription, consumer)?;
        Ok(Command::LastMessageIdResponse(Box::new(LastMessageIdResponse {
            last_message_id: last,
            request_id,
            consumer_mark_delete_position: Some(before),
        })))
    }

    pub(super) fn consumer_stats(&self, id: u64, request_id: u64) -> Result<Command, Refused> {
        let (consumer, subscription) = self.consumer(id)?;
        let end = self.confirmed(&subscription)?.stream.committed_end();
        let backlog = subscription.with_cursor(|cursor| cursor.backlog(end));
        let shown = subscription.show(consumer, |link, kind, (permits, unfinished)| {
            let sent = link.activity.sent.read(self.now());
            ConsumerStatsResponse {
                request_id,
                consumer_name: Some(link.name.clone()),
                available_permits: Some(u64::try_from(permits).unwrap_or(0)),
                unacked_messages: Some(unfinished as u64),
                is_blocked: Some(unfinished >= link.unacked_max),
                address: Some(link.peer.host.clone()),
                connected_since: Some(crate::rates::time_text(link.peer.since_ms.cast_unsigned())),
                r#type: Some(kind.name().to_owned()),
                backlog: Some(backlog),
                rate_expired: Some(0.0),
                rate_out: Some(sent.messages_per_second),
                throughput_out: Some(sent.bytes_per_second),
                rate_redeliver: Some(
                    link.activity.redelivered.read(self.now()).messages_per_second,
                ),
                ..ConsumerStatsResponse::default()
            }
        });
        let gone = || Refused::new(ServerError::ConsumerNotFound, "the consumer was disconnected");
        shown.map(Box::new).map(Command::ConsumerStatsResponse).ok_or_else(gone)
    }
}

/// Where an earlier leader has left a subscription that is not durable. Blocks.
fn resumption(
    partition: &Partition,
    subscribe: &Subscribe,
    now_ms: i64,
) -> Result<Option<Resumption>, Refused> {
    if subscribe.durable.unwrap_or(true) || !partition.name.is_persistent {
        return Ok(None);
    }
    partition.context.resumptions.find(partition.stream.id(), &subscribe.subscription, now_ms)
}

/// Whether the same request would begin elsewhere later.
fn is_start_relative(subscribe: &Subscribe) -> bool {
    let is_latest = match &subscribe.start_message_id {
        Some(id) => id.entry == i64::MAX.cast_unsigned(),
        None => subscribe.initial_position != Some(EARLIEST_POSITION),
    };
    is_latest || subscribe.start_message_rollback_duration_sec.is_some_and(|seconds| seconds > 0)
}

/// For a consumer that has joined: saves its start if it has a `name` for that, or else ends the position that waited. Blocks.
fn confirm_start(
    partition: &Partition,
    subscription: &Arc<Subscription>,
    resumption: Option<Resumption>,
    name: Option<&str>,
) -> Result<(), Refused> {
    let is_first = subscription.consumer_count() == 1;
    let mark = subscription.with_cursor(Cursor::mark);
    let is_repeat = |it: &&Resumption| it.offset == mark && mark < partition.stream.committed_end();
    let repeats =
        resumption.as_ref().filter(is_repeat).map_or(0, |it| it.repeats.saturating_add(1));
    let save = |name| save_start(subscription, if is_first { name } else { "" }, repeats);
    let is_saved = name.map_or(Ok(false), save)?;
    // Otherwise it has missed being sent on with the other consumers, which leaves their start behind.
    if !partition.context.topics.catalog.serves(&partition.stream) {
        subscription.saved_start.lock().take();
        return Err(Refused::elsewhere());
    }
    if let Some(resumption) = resumption.filter(|_| is_first && !is_saved) {
        partition.context.resumptions.end(resumption);
    }
    Ok(())
}

/// Refuses a consumer that asks for the compacted view where there is none.
fn check_compacted(subscribe: &Subscribe, has_view: bool) -> Result<(), Refused> {
    if subscribe.read_compacted() && !has_view {
        let message = "only exclusive and failover subscriptions of persistent topics read the compacted view";
        return Err(Refused::not_allowed(message));
    }
    Ok(())
}

fn consumer_of(subscribe: &Subscribe, id: ConsumerId) -> Consumer {
    let name = subscribe.consumer_name.clone().filter(|name| !name.is_empty());
    Consumer {
        name: name.unwrap_or_else(|| format!("{:05x}", id.0)),
        priority: subscribe.priority_level.unwrap_or(0),
        keys: keys(subscribe),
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

/// Where `seek` sets the subscription of a consumer. Blocks.
pub(super) fn seek_cursor(
    partition: &Partition,
    subscription: &Subscription,
    consumer: ConsumerId,
    seek: &Seek,
) -> Result<Cursor, Refused> {
    let source = subscription.show(consumer, |link, _, _| link.source.clone());
    let source = source.unwrap_or_else(|| partition.whole());
    match (&seek.message_id, seek.message_publish_time) {
        (Some(id), _) => partition.cursor_at(&source, id, &subscription.cuts()),
        (None, Some(ms)) => partition.offset_at(&source, ms).map(Cursor::at),
        (None, None) => Err(Refused::not_allowed("a seek needs the id of a message or a time")),
    }
    .map_err(Refused::into_final)
}

/// The last message of a consumer's topic, and the last entry that its subscription has finished. Blocks.
pub(super) fn last_ids(
    partition: &Partition,
    subscription: &Subscription,
    consumer: ConsumerId,
) -> Result<(MessageId, MessageId), Refused> {
    let source = subscription.show(consumer, |link, _, _| link.source.clone());
    let mark = subscription.with_cursor(Cursor::mark);
    // In the middle of an entry: it is not finished.
    let begun =
        acks::entry_at(&partition.stream, mark).map_err(Refused::into_final)?.start.min(mark);
    // Clients compare the two entries, so the end of the last batch must not seem to lie behind it.
    let last = subscription.last_id(source.as_ref()).map_err(Refused::into_final)?;
    let entry = begun.0.checked_sub(1).map_or(u64::MAX, |it| it.min(last.entry));
    Ok((last, partition.id_of(Offset(entry))))
}

/// Whether [`first_offset`] may have to read records.
pub(super) fn is_position_stored(subscribe: &Subscribe) -> bool {
    let names_entry = |id: &MessageId| id.entry < i64::MAX.cast_unsigned();
    subscribe.start_message_rollback_duration_sec.is_some_and(|seconds| seconds > 0)
        || subscribe.start_message_id.as_ref().is_some_and(names_entry)
}

/// Where a subscription begins that did not exist.
pub(super) fn first_offset(
    partition: &Partition,
    source: &Source,
    subscribe: &Subscribe,
    now_ms: i64,
) -> Result<Offset, Refused> {
    let stream = &partition.stream;
    let back = subscribe.start_message_rollback_duration_sec.filter(|seconds| *seconds > 0);
    let since_ms = back.map(|it| now_ms.cast_unsigned().saturating_sub(it.saturating_mul(1_000)));
    match (&subscribe.start_message_id, since_ms) {
        _ if !partition.name.is_persistent => Ok(stream.committed_end()),
        (_, Some(ms)) => partition.offset_at(source, ms),
        (Some(id), None) => {
            let by_key = subscribe.sub_type() == SubscriptionType::KeyShared;
            Ok(partition.cursor_at(source, id, &Cuts { by_key, ..Cuts::default() })?.mark())
        }
        (None, None) if subscribe.initial_position == Some(EARLIEST_POSITION) => Ok(source.start()),
        (None, None) => Ok(stream.visible_end()),
    }
}

/// Refuses a durable subscription that does not exist, and may not be created by its consumer.
fn check_durable(partition: &Partition, subscribe: &Subscribe) -> Result<(), Refused> {
    admission::check_subscription(partition, &subscribe.subscription)?;
    if subscribe.initial_position != Some(EARLIEST_POSITION) {
        admission::check_not_lost(partition, &subscribe.subscription)?;
    }
    Ok(())
}

fn unacked_max(front: &Front, name: &TopicName) -> Result<Option<usize>, Refused> {
    let policy = front.policies.applied(name)?.remove("maxUnackedMessagesOnConsumer");
    Ok(policy.and_then(|it| usize::try_from(it.as_u64()?).ok()))
}
