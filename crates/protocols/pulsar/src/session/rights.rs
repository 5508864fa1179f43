//! The rights of a session beyond the first check of a command: the row of each command, side effects that need another
//! right, rights that are revoked while it is open, and the entries of its changes in the audit trail.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use thetis_access::audit::Entry;
use thetis_access::rights::{Effect, Right, Row, pulsar};
use thetis_access::{Attempt, Caller, Operation, Resource};
use thetis_types::Offset;

use super::{Session, Writer};
use crate::error::Refused;
use crate::names::TopicName;
use crate::partition::Partition;
use crate::partition::subscription::{Link, Subscription};
use crate::policies::{Kind, Policies};
use crate::runtime;
use crate::wire::{Close, Command, Producer, ServerError};

/// How long commands wait for a node that may have missed a change of rights. It often finds out within a second or two that all
/// nodes lack the metadata, and a client that was closed could not come back until that returns.
const OUTDATED_WAIT_MAX: Duration = Duration::from_secs(5);
const OUTDATED_LOOK_EVERY: Duration = Duration::from_millis(100);

/// The row of a command in the table of rights; none for those that only the server sends.
pub(crate) fn row_of(command: &Command) -> Option<&'static Row> {
    Some(match command {
        Command::Connect(_) => pulsar::CONNECT,
        Command::AuthResponse(_) => pulsar::AUTH_RESPONSE,
        Command::Ping(_) => pulsar::PING,
        Command::Pong(_) => pulsar::PONG,
        Command::LookupTopic(_) => pulsar::LOOKUP,
        Command::PartitionMetadata(_) => pulsar::PARTITION_METADATA,
        Command::GetTopics(_) => pulsar::GET_TOPICS,
        Command::WatchTopics(_) => pulsar::WATCH_TOPICS,
        Command::WatchTopicsClose(_) => pulsar::WATCH_TOPICS_CLOSE,
        Command::GetSchema(_) => pulsar::GET_SCHEMA,
        Command::GetOrCreateSchema(_) => pulsar::GET_OR_CREATE_SCHEMA,
        Command::Producer(_) => pulsar::PRODUCER,
        Command::Send(_) => pulsar::SEND,
        Command::CloseProducer(_) => pulsar::CLOSE_PRODUCER,
        Command::Subscribe(_) => pulsar::SUBSCRIBE,
        Command::Flow(_) => pulsar::FLOW,
        Command::Ack(_) => pulsar::ACK,
        Command::Redeliver(_) => pulsar::REDELIVER,
        Command::GetLastMessageId(_) => pulsar::GET_LAST_MESSAGE_ID,
        Command::ConsumerStats(_) => pulsar::CONSUMER_STATS,
        Command::Seek(_) => pulsar::SEEK,
        Command::Unsubscribe(_) => pulsar::UNSUBSCRIBE,
        Command::CloseConsumer(_) => pulsar::CLOSE_CONSUMER,
        Command::TransactionCoordinator(_) => pulsar::COORDINATOR,
        Command::NewTransaction(_) => pulsar::NEW_TRANSACTION,
        Command::AddPartitions(_) => pulsar::ADD_PARTITIONS,
        Command::AddSubscriptions(_) => pulsar::ADD_SUBSCRIPTIONS,
        Command::EndTransaction(_) => pulsar::END_TRANSACTION,
        Command::Connected(_)
        | Command::SendReceipt(_)
        | Command::SendError(_)
        | Command::Message(_)
        | Command::Success(_)
        | Command::Error(_)
        | Command::ProducerSuccess(_)
        | Command::PartitionMetadataResponse(_)
        | Command::LookupTopicResponse(_)
        | Command::ConsumerStatsResponse(_)
        | Command::ReachedEnd(_)
        | Command::LastMessageIdResponse(_)
        | Command::ActiveConsumerChange(_)
        | Command::GetTopicsResponse(_)
        | Command::GetSchemaResponse(_)
        | Command::AuthChallenge(_)
        | Command::AckResponse(_)
        | Command::GetOrCreateSchemaResponse(_)
        | Command::NewTransactionResponse(_)
        | Command::AddPartitionsResponse(_)
        | Command::AddSubscriptionsResponse(_)
        | Command::EndTransactionResponse(_)
        | Command::TransactionCoordinatorResponse(_)
        | Command::WatchTopicsSuccess(_)
        | Command::WatchTopicsUpdate(_) => return None,
    })
}

/// A subscription of a partition. Records it if a durable one is created.
pub(super) async fn subscribe_for(
    attempt: Attempt<'_>,
    partition: &Arc<Partition>,
    name: &str,
    is_durable: bool,
    start: impl FnOnce() -> Result<Offset, Refused>,
) -> Result<Arc<Subscription>, Refused> {
    let entry = (is_durable && partition.with_cursor(name, |_| ()).is_none()).then(|| {
        let entry = attempt.change(Resource::Topic, &partition.name.stored());
        entry.detail(format_args!("create subscription {name}"))
    });
    let subscription = partition.begin_subscription(name, is_durable, start).await;
    if let Some(entry) = entry {
        entry.end(subscription.as_ref().err());
    }
    subscription
}

impl Session {
    /// Refuses a producer that may not write, or may not have the subscription that it asks to be created.
    pub(super) fn allow_producer(
        &self,
        caller: &Caller,
        name: &TopicName,
        producer: &Producer,
    ) -> Result<(), Refused> {
        self.front.topics.allow(caller, pulsar::PRODUCER, name)?;
        let subscription = producer.initial_subscription_name();
        if subscription.is_empty() {
            return Ok(());
        }
        let attempt = caller.attempt(pulsar::PRODUCER);
        let topic = self.front.topics.topic_of(name)?.stored();
        if !caller.attempt(pulsar::SUBSCRIBE).may(Resource::Topic, &topic) {
            return Err(attempt.lacks(Right(Operation::Read, Resource::Topic), &topic).into());
        }
        self.front.permissions.allow_subscription(attempt, name, subscription)
    }

    /// The entry in the audit trail of a command that changes a subscription.
    pub(super) fn begin_change(&self, command: &Command, caller: &Caller) -> Option<Entry> {
        let row = row_of(command).filter(|row| row.effect == Effect::Changes)?;
        let consumer = match command {
            Command::Seek(seek) => seek.consumer_id,
            Command::Unsubscribe(of) => of.consumer_id,
            _ => return None,
        };
        let (_, subscription) = self.consumer(consumer).ok()?;
        let topic = subscription.partition().ok()?.name.stored();
        let entry = caller.attempt(row).change(Resource::Topic, &topic);
        Some(entry.detail(format_args!("subscription {}", subscription.name)))
    }

    /// Closes producers and consumers whose right was revoked. The client hears why when it opens them again.
    pub(super) fn check_rights(&mut self) {
        let Some(caller) = self.caller.as_ref().filter(|it| !it.is_free()) else { return };
        let generation = caller.generation();
        if std::mem::replace(&mut self.rules_checked, generation) == generation {
            return;
        }
        let caller = caller.clone();
        let since = self.outdated_since.unwrap_or_else(|| self.now());
        self.outdated_since = caller.may_be_outdated(|| pulsar::SEND).then_some(since);
        close_unless(
            self,
            |topic| caller.may(Operation::Write, Resource::Topic, topic),
            |_, link| caller.may(Operation::Read, Resource::Topic, &link.topic),
        );
    }

    /// Holds a command back while rights may be outdated, and closes what could change records if that lasts. Readers stay,
    /// and get nothing meanwhile: one that has had no message yet would begin again at the end.
    pub(super) async fn await_current_rights(&mut self) {
        while let Some(since) = self.outdated_since
            && (!self.producers.is_empty() || self.consumers.values().any(|it| it.1.is_durable()))
        {
            if self.now() >= since + OUTDATED_WAIT_MAX {
                return close_unless(self, |_| false, |subscription, _| !subscription.is_durable());
            }
            self.submit().await;
            runtime::sleep(OUTDATED_LOOK_EVERY).await;
            self.check_rights();
        }
    }

    /// Closes producers and consumers as soon as their rights are revoked: an idle one may keep others out. Cancel safe.
    pub(super) async fn watch_rights(&mut self) -> Infallible {
        let Some(caller) = self.caller.clone().filter(|it| !it.is_free()) else {
            std::future::pending().await
        };
        let mut namespaces = self.front.namespace_changes.subscribe();
        loop {
            let generation = caller.generation();
            self.check_rights();
            self.check_subscriptions();
            tokio::select! {
                biased;
                () = caller.changed(generation) => {}
                _ = namespaces.changed() => {}
                // Nothing tells when the node is current again, unless somebody asks.
                () = runtime::sleep(OUTDATED_LOOK_EVERY), if self.outdated_since.is_some() => {}
            }
        }
    }

    /// Closes the consumers of subscriptions that their namespaces have come to reserve for others.
    pub(super) fn check_subscriptions(&mut self) {
        let Some(caller) = self.caller.as_ref().filter(|it| !it.is_free()).cloned() else { return };
        let changes = *self.front.namespace_changes.borrow();
        if std::mem::replace(&mut self.namespaces_checked, changes) == changes {
            return;
        }
        let mut policies = HashMap::new();
        for id in Vec::from_iter(self.consumers.keys().copied()) {
            match self.check_subscription(&caller, id, &mut policies) {
                Err(Refused { error: ServerError::AuthorizationError, .. }) => {
                    self.close_consumer(id);
                    self.outbox.send(&Command::CloseConsumer(Close::unasked(id)));
                }
                Err(refused) => {
                    tracing::debug!(%refused, "a subscription's roles were not checked")
                }
                Ok(()) => {}
            }
        }
    }

    /// `known` has the policies of the namespaces that were read for other consumers.
    fn check_subscription(
        &self,
        caller: &Caller,
        consumer: u64,
        known: &mut HashMap<String, Policies>,
    ) -> Result<(), Refused> {
        let (_, subscription) = self.consumer(consumer)?;
        let topic = &subscription.partition()?.name;
        if !known.contains_key(&topic.namespace) {
            let policies = self.front.policies.get(Kind::Namespace, &topic.namespace)?;
            known.insert(topic.namespace.clone(), policies.unwrap_or_default());
        }
        let attempt = caller.attempt(pulsar::SUBSCRIBE);
        self.front.permissions.allow_subscription_by(
            &known[&topic.namespace],
            attempt,
            topic,
            &subscription.name,
        )
    }
}

/// Closes the producers and consumers that fail these tests.
fn close_unless(
    Session { producers, consumers, outbox, .. }: &mut Session,
    may_write: impl Fn(&str) -> bool,
    may_read: impl Fn(&Subscription, &Link) -> bool,
) {
    for (id, Writer { partition, name, .. }) in producers.iter() {
        if !may_write(&partition.topic) && partition.receipts_of(outbox, name).is_some() {
            partition.leave(outbox, *id, name);
            outbox.send(&Command::CloseProducer(Close::unasked(*id)));
        }
    }
    consumers.retain(|id, (consumer, subscription, _)| {
        let stays = subscription.show(*consumer, |link, _, _| may_read(subscription, link));
        match stays {
            // It may have been held back for a while.
            Some(true) => subscription.permit(*consumer, 0),
            Some(false) => {
                subscription.leave(*consumer);
                outbox.send(&Command::CloseConsumer(Close::unasked(*id)));
            }
            None => {}
        }
        stays == Some(true)
    });
}
