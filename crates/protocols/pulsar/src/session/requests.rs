//! Which command belongs where, and the answers to questions about topics.

use std::sync::Arc;

use thetis_access::audit::Entry;
use thetis_access::rights::{Row, pulsar};
use thetis_access::{Caller, Resource};
use thetis_types::Currency;
use tokio::task::block_in_place;

use super::rights::row_of;
use super::{Session, schemas, transact};
use crate::bounds;
use crate::error::{Refused, response_fields};
use crate::front::Front;
use crate::lookup;
use crate::names::TopicName;
use crate::outbox::Outbox;
use crate::partition::subscription::Subscription;
use crate::wire::{
    Close, Command, GetTopics, GetTopicsResponse, Nothing, PartitionMetadataResponse, Seek,
    ServerError, Subscribe, Success,
};

/// The answer to a question about partitions that says why not.
const METADATA_FAILED: i32 = 1;

/// Which topics of a namespace are asked for.
const NON_PERSISTENT: i32 = 1;
const ALL: i32 = 2;

impl Session {
    /// Does a command of a client that has said who it is.
    pub(super) async fn act(&mut self, command: Command, caller: &Arc<Caller>) {
        let (entry, row) = (self.begin_change(&command, caller), row_of(&command));
        let (request_id, done) = match command {
            Command::Ping(_) => return self.outbox.send(&Command::Pong(Nothing {})),
            Command::Producer(producer) => {
                (producer.request_id, self.add_producer(*producer, caller).await.map(|()| None))
            }
            Command::Subscribe(subscribe) => return self.subscribe(*subscribe, caller).await,
            Command::Flow(flow) => {
                if let Ok((id, subscription)) = self.consumer(flow.consumer_id) {
                    subscription.permit(id, flow.permits);
                }
                return;
            }
            Command::Ack(ack) => return self.acknowledge(ack, caller).await,
            Command::Redeliver(redeliver) => {
                if let Ok((id, subscription)) = self.consumer(redeliver.consumer_id) {
                    subscription.count_redelivered(id, &redeliver);
                    subscription.refuse(id, &redeliver);
                }
                return;
            }
            Command::CloseProducer(close) => {
                let queue = self.producers.get(&close.id).and_then(|it| it.queue);
                self.close_producer(close.id);
                return self
                    .respond_behind(queue, async move { Some(success(close.request_id)) })
                    .await;
            }
            Command::CloseConsumer(close) => return self.close_after_acks(&close).await,
            Command::Unsubscribe(of) => {
                let done = self.unsubscribe(of.consumer_id, of.force()).await;
                (of.request_id, done.map(|()| Some(success(of.request_id))))
            }
            Command::Seek(seek) => match self.seek(&seek).await {
                Ok(subscription) => return self.finish_seek(&seek, subscription, entry).await,
                Err(refused) => (seek.request_id, Err(refused)),
            },
            Command::GetLastMessageId(of) => {
                (of.request_id, self.last_message_id(of.consumer_id, of.request_id).map(Some))
            }
            Command::ConsumerStats(of) => {
                (of.request_id, self.consumer_stats(of.consumer_id, of.request_id).map(Some))
            }
            Command::WatchTopics(of) => {
                (of.request_id, self.watch(of, caller.clone()).await.map(|()| None))
            }
            Command::GetTopics(of) => {
                (of.request_id, self.send_topics(&of, caller).await.map(|()| None))
            }
            Command::GetOrCreateSchema(of) => return self.take_schema(&of, caller).await,
            Command::EndTransaction(of) => return self.end_transaction(&of, caller).await,
            Command::LookupTopic(of) => return self.look_up(&of, caller).await,
            question => {
                let answer = block_in_place(|| self.tell(question, caller));
                return self.outbox.send(&answer);
            }
        };
        if let Some(entry) = entry {
            entry.end(done.as_ref().err());
        }
        row.inspect(|row| note_outcome(&self.front, row, done.as_ref().err()));
        match done {
            Ok(Some(answer)) => self.outbox.send(&answer),
            Ok(None) => {}
            Err(refused) => self.outbox.refuse(request_id, refused),
        }
    }

    /// Responds once the seek is durable.
    async fn finish_seek(
        &mut self,
        seek: &Seek,
        subscription: Arc<Subscription>,
        entry: Option<Entry>,
    ) {
        let (front, outbox, request_id) =
            (self.front.clone(), self.outbox.clone(), seek.request_id);
        let saved = async move {
            let saved = subscription.save_rewound().await;
            note_outcome(&front, pulsar::SEEK, saved.as_ref().err());
            if let Some(entry) = entry {
                entry.end(saved.as_ref().err());
            }
            saved
                .map_err(|refused| outbox.refuse(request_id, refused))
                .ok()
                .map(|()| success(request_id))
        };
        self.respond_to_consumer(seek.consumer_id, saved).await;
    }

    async fn send_topics(&self, of: &GetTopics, caller: &Caller) -> Result<(), Refused> {
        // The consumer of a pattern deletes its subscription of a topic that the list lacks.
        if matches!(self.front.settings.access.currency(), Currency::CutOff | Currency::Behind) {
            let why = "this node has lost contact with the cluster, and may not know all topics";
            return Err(Refused::new(ServerError::ServiceNotReady, why));
        }
        let list = || {
            self.outbox.send_list(&Command::GetTopicsResponse(topics_of(&self.front, of, caller)))
        };
        self.front.settings.clients.turns.long(list).await
    }

    async fn subscribe(&mut self, subscribe: Subscribe, caller: &Arc<Caller>) {
        let Subscribe { request_id, consumer_id, .. } = subscribe;
        let (front, outbox) = (self.front.clone(), self.outbox.clone());
        let respond = move |done: Result<(), Refused>| {
            note_outcome(&front, pulsar::SUBSCRIBE, done.as_ref().err());
            match done {
                Ok(()) => outbox.send(&success(request_id)),
                Err(refused) => refuse_subscribe(&outbox, request_id, consumer_id, refused),
            }
        };
        let added =
            self.add_consumer(subscribe, caller).await.and_then(|()| self.consumer(consumer_id));
        // A consumer comes back as soon as its seek has closed it, and has to hear of the seek first.
        let is_awaited = self.responses.is_awaited_by(consumer_id);
        match added {
            Ok((id, subscription)) if is_awaited || subscription.is_durable() => {
                let catalog = self.front.catalog.clone();
                let saved = async move {
                    // A move may have closed the consumer meanwhile.
                    let is_here =
                        || subscription.partition().is_ok_and(|it| catalog.serves(&it.stream));
                    let saved = subscription.saved().await;
                    let saved = if is_here() { saved } else { Err(Refused::elsewhere()) };
                    respond(saved.inspect_err(|_| subscription.leave(id)));
                    None
                };
                self.respond_to_consumer(consumer_id, saved).await;
            }
            added => respond(added.map(drop)),
        }
    }

    /// Closes a consumer, and responds when its acknowledgements are durable.
    async fn close_after_acks(&mut self, close: &Close) {
        let subscription = self.consumer(close.id).ok().map(|(_, it)| it);
        self.close_consumer(close.id);
        let request_id = close.request_id;
        let closed = async move {
            if let Some(subscription) = subscription {
                // It is closed either way.
                let _ = subscription.saved().await;
            }
            Some(success(request_id))
        };
        self.respond_to_consumer(close.id, closed).await;
    }

    /// Answers a request whose refusal has a form of its own.
    fn tell(&mut self, question: Command, caller: &Caller) -> Command {
        match question {
            Command::PartitionMetadata(of) => {
                let request_id = of.request_id;
                let found = name_of(&of.topic).and_then(|name| {
                    lookup::partitions_of(&self.front, caller, &name, of.may_create.unwrap_or(true))
                });
                let (partitions, error, message) = response_fields(found);
                let response = Some(if error.is_some() { METADATA_FAILED } else { 0 });
                let body =
                    PartitionMetadataResponse { partitions, request_id, response, error, message };
                Command::PartitionMetadataResponse(body)
            }
            Command::GetSchema(of) => {
                Command::GetSchemaResponse(schemas::tell_schema(&self.front, &of, caller))
            }
            Command::TransactionCoordinator(of) => Command::TransactionCoordinatorResponse(of),
            Command::NewTransaction(of) => {
                Command::NewTransactionResponse(transact::begin(&self.front, &of, caller))
            }
            Command::AddPartitions(of) => {
                Command::AddPartitionsResponse(transact::add_partitions(&self.front, &of, caller))
            }
            Command::AddSubscriptions(of) => Command::AddSubscriptionsResponse(
                transact::add_subscriptions(&self.front, &of, caller),
            ),
            Command::WatchTopicsClose(of) => {
                self.unwatch(of.watcher_id);
                success(of.request_id)
            }
            // Answers, which are the server's to give.
            _ => Command::Ping(Nothing {}),
        }
    }
}

pub(super) fn refuse_subscribe(outbox: &Outbox, request_id: u64, consumer: u64, refused: Refused) {
    let is_retryable = refused.error == ServerError::ServiceNotReady;
    outbox.refuse(request_id, refused);
    // The C++ client, and with it Python's, takes its consumer as connected until it is closed, and so would
    // not look the topic up again.
    if is_retryable {
        outbox.send(&Command::CloseConsumer(Close::unasked(consumer)));
    }
}

pub(super) fn note_outcome(front: &Front, row: &Row, refused: Option<&Refused>) {
    let (outcomes, kind) = (&front.settings.clients.outcomes, ("pulsar", row.name));
    match refused {
        None => outcomes.succeeded(kind),
        Some(refused) if refused.is_own_failure() => outcomes.failed(kind, &refused.message),
        Some(_) => {}
    }
}

pub(super) fn name_of(topic: &str) -> Result<TopicName, Refused> {
    let invalid = |why: String| Refused::new(ServerError::InvalidTopicName, why);
    bounds::check_name("topic", topic).map_err(|refused| invalid(refused.message))?;
    TopicName::parse(topic).ok_or_else(|| invalid("no name of a topic".to_owned()))
}

fn success(request_id: u64) -> Command {
    Command::Success(Success { request_id, schema: None })
}

/// The topics of a namespace that the client may know of.
fn topics_of(front: &Front, of: &GetTopics, caller: &Caller) -> GetTopicsResponse {
    let mode = of.mode.unwrap_or(0);
    let is_wanted = |name: &TopicName| {
        name.namespace == of.namespace
            && (mode == ALL || name.is_persistent == (mode != NON_PERSISTENT))
            && caller.attempt(pulsar::GET_TOPICS).may(Resource::Topic, &name.stored())
    };
    GetTopicsResponse {
        request_id: of.request_id,
        topics: front.topics.names(is_wanted).iter().map(ToString::to_string).collect(),
        filtered: Some(false),
        topics_hash: None,
        changed: Some(true),
    }
}
