//! A topic without partitions, or one partition: who writes to it, and its subscriptions.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use thetis_cursor::{Cursors, Position};
use thetis_stream::Stream;
use thetis_types::clock::Clock;
use thetis_types::{Offset, StoredEntry};

use crate::dedup::Sequences;
use crate::error::Refused;
use crate::front::place;
use crate::names::TopicName;
use crate::outbox::Outbox;
use crate::subscription::Subscription;
use crate::wire::{AccessMode, Close, Command, ProducerSuccess, ServerError};

/// Cuts entries of a stream off where an open transaction of Kafka begins, and empties those of aborted ones; or says why
/// that is not known. May block.
pub type KeepCommitted =
    Arc<dyn Fn(&Stream, &mut Vec<StoredEntry>) -> Result<(), String> + Send + Sync>;

/// A producer that is connected.
pub(crate) struct Seat {
    pub(crate) outbox: Arc<Outbox>,
    /// By what its client calls it.
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) mode: AccessMode,
    /// What tells it that it may write, if it has to wait for that.
    pub(crate) success: ProducerSuccess,
}

#[derive(Default)]
struct Producers {
    seated: HashMap<String, Seat>,
    /// Those that wait until they are alone.
    waiting: VecDeque<Seat>,
    /// How often somebody got the topic for itself.
    epoch: u64,
}

impl Producers {
    fn exclusive(&self) -> Option<&Seat> {
        self.seated.values().find(|seat| seat.mode != AccessMode::Shared)
    }
}

/// One stream as this protocol sees it.
pub(crate) struct Partition {
    pub(crate) stream: Stream,
    pub(crate) name: TopicName,
    /// Its number, if the topic has partitions.
    pub(crate) index: Option<u32>,
    /// None of a topic that nothing outlives.
    cursors: Option<Arc<Cursors>>,
    pub(crate) clock: Arc<dyn Clock>,
    keep_committed: KeepCommitted,
    producers: Mutex<Producers>,
    subscriptions: Mutex<HashMap<String, Arc<Subscription>>>,
    /// What producers have sent, if messages that come twice are dropped.
    pub(crate) sequences: Mutex<Option<Sequences>>,
}

impl Partition {
    pub(crate) fn new(
        stream: Stream,
        name: TopicName,
        index: Option<u32>,
        cursors: Option<Arc<Cursors>>,
        clock: Arc<dyn Clock>,
        keep_committed: KeepCommitted,
    ) -> Arc<Partition> {
        Arc::new(Partition {
            stream,
            name,
            index,
            cursors,
            clock,
            keep_committed,
            producers: Mutex::default(),
            subscriptions: Mutex::default(),
            sequences: Mutex::default(),
        })
    }

    /// What consumers may see of entries that were read; none while the first belongs to an open transaction.
    pub(crate) fn committed(
        &self,
        mut entries: Vec<StoredEntry>,
    ) -> Result<Vec<StoredEntry>, Refused> {
        tokio::task::block_in_place(|| (self.keep_committed)(&self.stream, &mut entries))
            .map_err(|why| Refused::new(ServerError::ServiceNotReady, why))?;
        Ok(entries)
    }

    /// Lets a producer write, or has it wait. What it is told goes to its outbox.
    pub(crate) fn seat(&self, mut seat: Seat) -> Result<(), Refused> {
        let mut producers = self.producers.lock();
        if let Some(other) = producers.seated.get(&seat.name)
            && !(Arc::ptr_eq(&other.outbox, &seat.outbox) && other.id == seat.id)
        {
            let message = format!("a producer named {:?} is connected already", seat.name);
            return Err(Refused::new(ServerError::ProducerBusy, message));
        }
        let holder = producers.exclusive().map(|holder| holder.name.clone());
        match (seat.mode, holder) {
            (AccessMode::Shared, Some(holder)) if holder != seat.name => {
                let message = format!("the producer {holder:?} has the topic for itself");
                return Err(Refused::new(ServerError::ProducerBusy, message));
            }
            (AccessMode::Exclusive, _) if !producers.seated.is_empty() => {
                let message = "the topic has other producers".to_owned();
                return Err(Refused::new(ServerError::ProducerFenced, message));
            }
            (AccessMode::WaitForExclusive, _) if !producers.seated.is_empty() => {
                let waits = ProducerSuccess { producer_ready: Some(false), ..seat.success.clone() };
                seat.outbox.send(&Command::ProducerSuccess(waits));
                producers.waiting.push_back(seat);
                return Ok(());
            }
            (AccessMode::ExclusiveWithFencing, _) => {
                for (_, other) in producers.seated.drain() {
                    other
                        .outbox
                        .send(&Command::CloseProducer(Close { id: other.id, request_id: 0 }));
                }
            }
            _ => {}
        }
        admit(&mut producers, &mut seat);
        producers.seated.insert(seat.name.clone(), seat);
        Ok(())
    }

    /// A producer is gone. The next one that waited for that may write.
    pub(crate) fn leave(&self, outbox: &Arc<Outbox>, id: u64) {
        let mut producers = self.producers.lock();
        let is_it = |seat: &Seat| Arc::ptr_eq(&seat.outbox, outbox) && seat.id == id;
        producers.seated.retain(|_, seat| !is_it(seat));
        producers.waiting.retain(|seat| !is_it(seat));
        if producers.seated.is_empty()
            && let Some(mut next) = producers.waiting.pop_front()
        {
            admit(&mut producers, &mut next);
            producers.seated.insert(next.name.clone(), next);
        }
    }

    /// Whether the producer may still write: another one may have taken the topic for itself.
    pub(crate) fn is_seated(&self, outbox: &Arc<Outbox>, name: &str) -> bool {
        let producers = self.producers.lock();
        producers.seated.get(name).is_some_and(|seat| Arc::ptr_eq(&seat.outbox, outbox))
    }

    /// The subscription of this name, if it is there.
    pub(crate) fn subscription(&self, name: &str) -> Option<Arc<Subscription>> {
        self.subscriptions.lock().get(name).cloned()
    }

    /// The subscription of this name. A new one begins at the offset that `start` says, and is there durably when this
    /// returns.
    pub(crate) async fn subscribe(
        self: &Arc<Self>,
        name: &str,
        is_durable: bool,
        start: impl FnOnce() -> Result<Offset, Refused>,
    ) -> Result<Arc<Subscription>, Refused> {
        if let Some(known) = self.subscription(name) {
            return Ok(known);
        }
        let cursors = self.cursors.as_ref().filter(|_| is_durable);
        let known = cursors.and_then(|cursors| cursors.get(self.stream.id(), name));
        let position = match (cursors, known) {
            (_, Some(known)) => known,
            (None, None) => Position::passing(self.stream.id(), start()?),
            (Some(cursors), None) => {
                let (position, record) = cursors.get_or_make(self.stream.id(), name, start()?);
                if let Some(record) = record {
                    let _ = place(cursors.log(), &record).await?.committed().await?;
                }
                position
            }
        };
        let mut subscriptions = self.subscriptions.lock();
        let made = || Subscription::start(self, name, position);
        Ok(subscriptions.entry(name.to_owned()).or_insert_with(made).clone())
    }

    /// Nobody uses a subscription any more; it goes unless it is durable.
    pub(crate) fn release(&self, subscription: &Arc<Subscription>) {
        let mut subscriptions = self.subscriptions.lock();
        if !subscription.is_durable() && subscription.is_idle() {
            subscriptions.remove(&subscription.name);
        }
    }

    /// Ends a subscription for good.
    pub(crate) async fn unsubscribe(&self, name: &str) -> Result<(), Refused> {
        self.subscriptions.lock().remove(name);
        let Some(cursors) = &self.cursors else { return Ok(()) };
        if let Some(record) = cursors.forget(self.stream.id(), name) {
            let _ = place(cursors.log(), &record).await?.committed().await?;
        }
        Ok(())
    }

    /// The names of all subscriptions.
    pub(crate) fn subscription_names(&self) -> Vec<String> {
        let mut names: Vec<String> = self.subscriptions.lock().keys().cloned().collect();
        names.extend(self.cursors.iter().flat_map(|cursors| cursors.names(self.stream.id())));
        names.sort_unstable();
        names.dedup();
        names
    }

    /// How many messages a subscription has not finished that nobody uses.
    pub(crate) fn backlog(&self, name: &str, end: Offset) -> u64 {
        let cursor = self.cursors.as_ref().and_then(|it| it.get(self.stream.id(), name));
        cursor.map_or(0, |position| position.look(|cursor| cursor.backlog(end)))
    }

    /// The producers, by the numbers that their clients have for them.
    pub(crate) fn producer_names(&self) -> Vec<(u64, String)> {
        self.producers.lock().seated.values().map(|seat| (seat.id, seat.name.clone())).collect()
    }

    /// Whether there are producers or consumers.
    pub(crate) fn is_used(&self) -> bool {
        let has_consumers = |subscription: &Arc<Subscription>| !subscription.is_idle();
        !self.producers.lock().seated.is_empty()
            || self.subscriptions.lock().values().any(has_consumers)
    }

    /// Has all producers and consumers come back.
    pub(crate) fn disconnect(&self) {
        self.disconnect_producers();
        self.subscriptions.lock().values().for_each(|subscription| subscription.disconnect());
    }

    pub(crate) fn disconnect_producers(&self) {
        for (_, seat) in self.producers.lock().seated.drain() {
            seat.outbox.send(&Command::CloseProducer(Close { id: seat.id, request_id: 0 }));
        }
    }

    /// Remembers what producers send from now on, and drops what they send twice. Blocks.
    pub(crate) fn deduplicate(&self) -> Result<(), Refused> {
        let mut sequences = self.sequences.lock();
        if sequences.is_none() {
            *sequences = Some(Sequences::load(&self.stream)?);
        }
        Ok(())
    }
}

/// The producer is told that it may write.
fn admit(producers: &mut Producers, seat: &mut Seat) {
    if seat.mode != AccessMode::Shared {
        producers.epoch += 1;
        seat.success.topic_epoch = Some(producers.epoch);
    }
    seat.outbox.send(&Command::ProducerSuccess(seat.success.clone()));
}
