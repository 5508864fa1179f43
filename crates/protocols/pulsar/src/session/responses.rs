//! The order of the responses that take a while. Pulsar needs it only for each producer and each consumer, so none of them
//! waits for the storage that another one uses.
//!
//! Producers whose messages become durable in the same way share a queue, and so one wait for all their receipts.

use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::MinInSync;
use thetis_net::window::{Slot, Window};
use thetis_stream::Stream;
use thetis_types::{Durability, Home, Profile, ShardId};
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{mpsc, oneshot};

use super::{ASSURED_REQUESTS, Session};
use crate::outbox::Outbox;
use crate::runtime::{self, Spawned};
use crate::wire::Command;

/// How long a connection is not read because the queue of a bucket or of BookKeeper is full.
const FULL_WAIT_MAX: Duration = Duration::from_secs(2);

/// A response to come; none if there is nothing to say.
type PendingResponse = Pin<Box<dyn Future<Output = Option<Command>> + Send>>;

/// What the receipt of a message waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Storage {
    shard: ShardId,
    profile: Profile,
    durability: Durability,
    awaits_all_replicas: bool,
}

impl Storage {
    pub(super) fn of(stream: &Stream, replicas: Option<&MinInSync>) -> Storage {
        Storage {
            shard: stream.part().shard(),
            profile: stream.profile(),
            durability: stream.durability(),
            awaits_all_replicas: replicas.is_some_and(MinInSync::may_block),
        }
    }

    fn is_remote(self) -> bool {
        self.profile.home() != Home::Journal || self.profile.awaits_objects()
    }
}

/// The number of a queue of the connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueueId(usize);

struct Queue {
    storage: Storage,
    sender: mpsc::UnboundedSender<(PendingResponse, Option<Slot>)>,
    /// Limits the queue.
    window: Window,
    /// The last wait for room was in vain.
    is_stalled: bool,
    task: Spawned<()>,
}

/// The responses to come of one connection.
#[derive(Default)]
pub(super) struct Responses {
    queues: Vec<Queue>,
    /// By the client's number of a consumer: closes when its last response is sent.
    consumers: HashMap<u64, oneshot::Receiver<()>>,
}

impl Responses {
    /// Drops the receipts of a connection that is broken.
    pub(super) fn abort(&self) {
        self.queues.iter().for_each(|queue| queue.task.abort());
    }

    /// Without a `slot`, the response has to hold its own.
    pub(super) fn push(
        &self,
        queue: QueueId,
        response: impl Future<Output = Option<Command>> + Send + 'static,
        slot: Option<Slot>,
    ) {
        // The task that sends them ends with the session.
        let _ = self.queues[queue.0].sender.send((Box::pin(response), slot));
    }

    /// Room for a message in a queue, if there is some now.
    pub(super) fn try_admit(&mut self, queue: QueueId, bytes: usize) -> Option<Slot> {
        let queue = &mut self.queues[queue.0];
        queue.window.try_admit(bytes).inspect(|_| queue.is_stalled = false)
    }

    /// Waits for that room. `None` if its storage has stalled, which the other topics of the connection may not need.
    pub(super) async fn admit(&mut self, queue: QueueId, bytes: usize) -> Option<Slot> {
        let Queue { storage, window, is_stalled, .. } = &mut self.queues[queue.0];
        if !storage.is_remote() {
            return Some(window.admit(bytes).await);
        }
        if *is_stalled {
            return None;
        }
        let slot = runtime::timeout(FULL_WAIT_MAX, window.admit(bytes)).await.ok();
        *is_stalled = slot.is_none();
        slot
    }

    /// Whether a consumer has a response to come.
    pub(super) fn is_awaited_by(&mut self, consumer: u64) -> bool {
        self.consumers.get_mut(&consumer).is_some_and(is_unsent)
    }
}

fn is_unsent(last: &mut oneshot::Receiver<()>) -> bool {
    last.try_recv() == Err(TryRecvError::Empty)
}

async fn send_in_order(
    mut responses: mpsc::UnboundedReceiver<(PendingResponse, Option<Slot>)>,
    outbox: Arc<Outbox>,
) {
    while let Some((response, _slot)) = responses.recv().await {
        if let Some(command) = response.await {
            outbox.send(&command);
        }
    }
}

impl Session {
    /// The queue for the next receipt of a producer. If that is another than before, it waits for the earlier receipts.
    pub(super) fn queue_for(&mut self, producer: u64, storage: Storage) -> QueueId {
        let before = self.producers.get(&producer).and_then(|it| it.queue);
        if let Some(queue) = before.filter(|it| self.responses.queues[it.0].storage == storage) {
            return queue;
        }
        let queue = self.queue_of(storage);
        if let Some(before) = before {
            self.submit_sends();
            let (sent, is_sent) = oneshot::channel::<()>();
            self.responses.push(
                before,
                async move {
                    drop(sent);
                    None
                },
                None,
            );
            self.responses.push(queue, async move { is_sent.await.ok().and(None) }, None);
        }
        self.producers.entry(producer).and_modify(|it| it.queue = Some(queue));
        queue
    }

    fn queue_of(&mut self, storage: Storage) -> QueueId {
        let queues = &mut self.responses.queues;
        QueueId(queues.iter().position(|it| it.storage == storage).unwrap_or_else(|| {
            let (sender, responses) = mpsc::unbounded_channel();
            let task = runtime::spawn(send_in_order(responses, self.outbox.clone()));
            let window = Window::new(ASSURED_REQUESTS, &self.front.settings.clients.account);
            queues.push(Queue { storage, sender, window, is_stalled: false, task });
            queues.len() - 1
        }))
    }

    /// Has a response sent behind the receipts of a producer's earlier messages, which are in `queue`.
    pub(super) async fn respond_behind(
        &self,
        queue: Option<QueueId>,
        response: impl Future<Output = Option<Command>> + Send + 'static,
    ) {
        assert!(
            !thetis_types::IS_DEV_BUILD || !self.deferred.has_sends(),
            "a response would overtake receipts"
        );
        match queue {
            Some(queue) => self.responses.push(queue, response, Some(self.window.admit(0).await)),
            None => drop(response.await.inspect(|command| self.outbox.send(command))),
        }
    }

    /// Has a response sent behind the earlier ones to the same consumer.
    pub(super) async fn respond_to_consumer(
        &mut self,
        consumer: u64,
        response: impl Future<Output = Option<Command>> + Send + 'static,
    ) {
        let (sent, is_sent) = oneshot::channel::<()>();
        let consumers = &mut self.responses.consumers;
        if consumers.len() == consumers.capacity() {
            consumers.retain(|_, last| is_unsent(last));
            consumers.reserve(consumers.len());
        }
        let mut before = consumers.insert(consumer, is_sent);
        let before = before.take_if(is_unsent);
        let outbox = self.outbox.clone();
        self.respond_aside(async move {
            if let Some(before) = before {
                let _ = before.await;
            }
            response.await.inspect(|command| outbox.send(command));
            drop(sent);
            None
        })
        .await;
    }

    /// Has a response sent whenever it is ready.
    pub(super) async fn respond_aside(
        &self,
        response: impl Future<Output = Option<Command>> + Send + 'static,
    ) {
        let (slot, outbox) = (self.window.admit(0).await, self.outbox.clone());
        runtime::spawn(async move {
            let _slot = slot;
            response.await.inspect(|command| outbox.send(command));
        });
    }
}
