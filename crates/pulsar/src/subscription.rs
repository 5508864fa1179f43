//! A subscription: its consumers, and the task that reads entries and sends them. Who gets what, `thetis_cursor` decides.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use thetis_cursor::{Consumer, ConsumerId, Cursor, Delivery, Mode, Position};
use thetis_records::convert::to_pulsar;
use thetis_records::pulsar::{Metadata, parse};
use thetis_stream::{Lifecycle, Read, Stream};
use thetis_types::clock::Clock;
use thetis_types::{Offset, OffsetRange, StoredEntry};
use tokio::sync::Notify;

use crate::acks;
use crate::error::Refused;
use crate::front::place;
use crate::outbox::Outbox;
use crate::partition::Partition;
use crate::wire::{
    Ack, ActiveConsumerChange, Close, Command, Message, ReachedEnd, Redeliver, ServerError,
    SubscriptionType,
};

/// Bytes read from the stream at a time.
const READ_BYTES: usize = 256 << 10;

/// Entries sent before others get the subscription's lock.
const SENT_AT_ONCE: usize = 256;

/// How long an entry waits that cannot be read now.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// A consumer that is connected.
pub(crate) struct Link {
    pub(crate) outbox: Arc<Outbox>,
    /// By what its client calls it.
    pub(crate) id: u64,
    pub(crate) name: String,
    /// Rises when the client has everything sent again; it drops what comes under an earlier number.
    pub(crate) epoch: Option<u64>,
    /// Since when, in milliseconds since 1970.
    pub(crate) since_ms: i64,
    pub(crate) host: String,
    has_reached_end: bool,
}

impl Link {
    pub(crate) fn new(
        outbox: &Arc<Outbox>,
        id: u64,
        name: String,
        epoch: Option<u64>,
        since_ms: i64,
        host: String,
    ) -> Link {
        let outbox = outbox.clone();
        Link { outbox, id, name, epoch, since_ms, host, has_reached_end: false }
    }
}

struct Inner {
    delivery: Delivery,
    kind: SubscriptionType,
    links: HashMap<ConsumerId, Link>,
    /// Read, and not sent yet.
    ahead: VecDeque<StoredEntry>,
}

/// A subscription of one partition.
pub(crate) struct Subscription {
    pub(crate) name: String,
    partition: Weak<Partition>,
    stream: Stream,
    position: Position,
    inner: Mutex<Inner>,
    /// Told when there may be something to send.
    wake: Arc<Notify>,
    clock: Arc<dyn Clock>,
    /// Where the notes of acknowledgements end in their log.
    noted_until: AtomicU64,
}

/// What the task does next.
enum Step {
    /// There may be more to send.
    Again,
    /// Nobody can take anything, or all that is postponed is not due before so many milliseconds.
    Wait(Option<Duration>),
    /// Nothing is there from this offset on.
    WaitBeyond(Offset, Option<Duration>),
}

impl Subscription {
    pub(crate) fn start(
        partition: &Arc<Partition>,
        name: &str,
        position: Position,
    ) -> Arc<Subscription> {
        let next = position.look(Cursor::mark);
        let inner = Inner {
            delivery: Delivery::new(Mode::Any, next),
            kind: SubscriptionType::Shared,
            links: HashMap::new(),
            ahead: VecDeque::new(),
        };
        let subscription = Arc::new(Subscription {
            name: name.to_owned(),
            partition: Arc::downgrade(partition),
            stream: partition.stream.clone(),
            position,
            inner: Mutex::new(inner),
            wake: Arc::default(),
            clock: partition.clock.clone(),
            noted_until: AtomicU64::new(0),
        });
        tokio::spawn(run(Arc::downgrade(&subscription), subscription.wake.clone()));
        subscription
    }

    /// What it is a subscription of.
    pub(crate) fn partition(&self) -> Result<Arc<Partition>, Refused> {
        self.partition.upgrade().ok_or_else(Refused::elsewhere)
    }

    /// Whether it outlives its consumers.
    pub(crate) fn is_durable(&self) -> bool {
        self.position.is_durable()
    }

    /// Whether it has no consumers.
    pub(crate) fn is_idle(&self) -> bool {
        self.inner.lock().links.is_empty()
    }

    /// Another consumer.
    pub(crate) fn join(
        &self,
        id: ConsumerId,
        kind: SubscriptionType,
        consumer: Consumer,
        link: Link,
        turn: u32,
    ) -> Result<(), Refused> {
        let mut inner = self.inner.lock();
        let busy = |message: &str| Err(Refused::new(ServerError::ConsumerBusy, message));
        if inner.links.is_empty() {
            let mode = match kind {
                SubscriptionType::Exclusive | SubscriptionType::Failover => Mode::One(turn),
                SubscriptionType::Shared => Mode::Any,
                SubscriptionType::KeyShared => Mode::ByKey,
            };
            inner.kind = kind;
            inner.delivery.set_mode(mode);
            inner.delivery.rewind(self.position.look(Cursor::mark));
        } else if kind != inner.kind {
            return busy("the subscription has consumers of another type");
        } else if kind == SubscriptionType::Exclusive {
            return busy("the subscription has a consumer already");
        }
        link.outbox.tell_when_drained(&self.wake);
        inner.links.insert(id, link);
        let before = inner.delivery.active();
        let mark = self.position.look(Cursor::mark);
        inner.delivery.join(id, consumer, mark);
        inner.tell_active(before, Some(id));
        Ok(())
    }

    /// A consumer is gone.
    pub(crate) fn leave(&self, id: ConsumerId) {
        let mut inner = self.inner.lock();
        if inner.links.remove(&id).is_none() {
            return;
        }
        let before = inner.delivery.active();
        let mark = self.position.look(Cursor::mark);
        inner.delivery.leave(id, mark);
        inner.tell_active(before, None);
        drop(inner);
        self.wake.notify_one();
        if let Some(partition) = self.partition.upgrade()
            && let Some(this) = partition.subscription(&self.name)
        {
            partition.release(&this);
        }
    }

    /// A consumer has room for more messages.
    pub(crate) fn permit(&self, id: ConsumerId, messages: u32) {
        self.inner.lock().delivery.permit(id, messages);
        self.wake.notify_one();
    }

    /// Messages are finished. Returns once that is durable if `waits`, and soon otherwise.
    pub(crate) async fn acknowledge(&self, ack: &Ack, waits: bool) -> Result<(), Refused> {
        let record = {
            let known = |start| self.inner.lock().delivery.end_of(start);
            let ledger = self.stream.id().0;
            let ids = ack.message_id.iter().filter(|id| id.ledger == ledger);
            let finished: Vec<acks::Finished> =
                ids.map(|id| acks::finished(&self.stream, id, known)).collect::<Result<_, _>>()?;
            let is_cumulative = ack.ack_type == acks::CUMULATIVE;
            let mark = self.position.look(Cursor::mark);
            let mut ranges: Vec<OffsetRange> =
                finished.iter().flat_map(|it| it.ranges.iter().copied()).collect();
            if is_cumulative {
                let before = finished.iter().map(|it| it.entry.start).max();
                ranges.extend(before.filter(|it| *it > mark).map(|it| OffsetRange::new(mark, it)));
            }
            let record = self.position.finish(&ranges);
            let mut inner = self.inner.lock();
            let now = self.position.look(Cursor::mark);
            if now > mark {
                inner.delivery.finish_until(now);
            }
            for entry in finished.iter().map(|it| it.entry) {
                if self.position.look(|cursor| cursor.is_finished(entry)) {
                    inner.delivery.finish(entry.start);
                }
            }
            record
        };
        self.wake.notify_one();
        if let (Some(record), Some(log)) = (record, self.position.log()) {
            let appending = place(log, &record).await?;
            self.noted_until.fetch_max(appending.range().end.0, Ordering::Relaxed);
            if waits {
                let _ = appending.committed().await?;
            }
        }
        Ok(())
    }

    /// Waits until all acknowledgements so far are durable, or nothing ever will be.
    pub(crate) async fn settled(&self) {
        if let Some(log) = self.position.log()
            && let Some(last) = self.noted_until.load(Ordering::Relaxed).checked_sub(1)
        {
            log.wait_beyond(Offset(last)).await;
        }
    }

    /// Messages are to come again: these, or all that the consumer has.
    pub(crate) fn refuse(&self, id: ConsumerId, redeliver: &Redeliver) {
        let mut inner = self.inner.lock();
        if let Some(link) = inner.links.get_mut(&id)
            && redeliver.consumer_epoch.is_some()
        {
            link.epoch = redeliver.consumer_epoch;
        }
        let starts: Vec<Offset> = redeliver.message_ids.iter().map(|id| Offset(id.entry)).collect();
        let starts = (!starts.is_empty()).then_some(&starts[..]);
        let mark = self.position.look(Cursor::mark);
        inner.delivery.refuse(id, starts, mark);
        drop(inner);
        self.wake.notify_one();
    }

    /// Has all consumers come back.
    pub(crate) fn disconnect(&self) {
        let mark = self.position.look(Cursor::mark);
        self.inner.lock().disconnect(mark);
    }

    /// Begins at another place, durably. Its consumers have to come back.
    pub(crate) async fn seek(&self, cursor: Cursor) -> Result<(), Refused> {
        let record = {
            let mut inner = self.inner.lock();
            inner.disconnect(cursor.mark());
            inner.delivery.rewind(cursor.mark());
            inner.ahead.clear();
            self.position.set(cursor)
        };
        if let (Some(record), Some(log)) = (record, self.position.log()) {
            let _ = place(log, &record).await?.committed().await?;
        }
        Ok(())
    }

    /// What `ask` says of where it is.
    pub(crate) fn look<T>(&self, ask: impl FnOnce(&Cursor) -> T) -> T {
        self.position.look(ask)
    }

    /// Takes these messages as finished, also those that consumers have.
    pub(crate) async fn finish(&self, ranges: &[OffsetRange]) -> Result<(), Refused> {
        if let (Some(record), Some(log)) = (self.position.finish(ranges), self.position.log()) {
            let _ = place(log, &record).await?.committed().await?;
        }
        Ok(())
    }

    /// Shows a consumer, with the room it has and the number of entries it has not finished.
    pub(crate) fn show<T>(
        &self,
        id: ConsumerId,
        show: impl FnOnce(&Link, SubscriptionType, (i64, usize)) -> T,
    ) -> Option<T> {
        let inner = self.inner.lock();
        let link = inner.links.get(&id)?;
        Some(show(link, inner.kind, inner.delivery.figures(id)))
    }

    /// The consumers.
    pub(crate) fn consumers(&self) -> Vec<ConsumerId> {
        self.inner.lock().links.keys().copied().collect()
    }

    /// Sends what can be sent.
    fn step(&self, partition: &Partition) -> Result<Step, Refused> {
        let now_ms = self.clock.wall_ms();
        let mut inner = self.inner.lock();
        inner.hold_slow();
        for _ in 0..SENT_AT_ONCE {
            let due = inner.delivery.pass_time(now_ms);
            let due = due.map(|ms| Duration::from_millis(u64::try_from(ms - now_ms).unwrap_or(0)));
            let Some(at) = inner.delivery.wanted() else { return Ok(Step::Wait(due)) };
            while inner.ahead.front().is_some_and(|entry| entry.range().end <= at) {
                inner.ahead.pop_front();
            }
            match inner.ahead.front() {
                Some(entry) if entry.range().contains(at) => {
                    let entry = entry.clone();
                    self.offer(&mut inner, partition, &entry);
                }
                _ => {
                    drop(inner);
                    return self.read(partition, at, due);
                }
            }
        }
        Ok(Step::Again)
    }

    /// Reads what lies at `at`.
    fn read(
        &self,
        partition: &Partition,
        at: Offset,
        due: Option<Duration>,
    ) -> Result<Step, Refused> {
        // The marker of a transaction that is found open lies behind this.
        let end = self.stream.committed_end();
        match tokio::task::block_in_place(|| self.stream.read(at, READ_BYTES)) {
            Ok(Read::Entries(entries)) => {
                let entries = partition.committed(entries)?;
                if entries.is_empty() {
                    return Ok(Step::WaitBeyond(end, due));
                }
                self.inner.lock().ahead = entries.into();
            }
            Ok(Read::Trimmed(start)) => {
                let gone = OffsetRange::new(at, start);
                // It is finished, also if no consumer got it.
                let _ = self.position.finish(&[gone]);
                self.inner.lock().delivery.pass(gone);
            }
            Ok(Read::End(end)) => {
                if self.stream.lifecycle() != Lifecycle::Active {
                    self.inner.lock().tell_end();
                    return Ok(Step::Wait(due));
                }
                return Ok(Step::WaitBeyond(end, due));
            }
            Err(error) => {
                let Some(behind) = error.behind() else { return Err(error.into()) };
                tracing::warn!(topic = %self.stream.id(), %error, "a lost message is passed over");
                self.inner.lock().delivery.pass(OffsetRange::new(at, behind));
            }
        }
        Ok(Step::Again)
    }

    /// Gives an entry to the consumer whose turn it is.
    fn offer(&self, inner: &mut Inner, partition: &Partition, entry: &StoredEntry) {
        let range = entry.range();
        let message = to_pulsar(entry);
        if let Ok(None) = message {
            // No consumer gets it, so none would acknowledge it.
            let _ = self.position.finish(&[range]);
        }
        let message = message.unwrap_or_else(|error| {
            tracing::warn!(topic = %partition.name, offset = %range.start, %error, "a message is passed over");
            None
        });
        let read = message.and_then(|message| Some((parse(&message).ok()?.metadata, message)));
        let left: Vec<OffsetRange> =
            self.position.look(|cursor| cursor.unfinished(range).collect());
        let (Some((metadata, message)), false) = (read, left.is_empty()) else {
            inner.delivery.pass(range);
            return;
        };
        let key = key_of(&metadata);
        let is_in_order = matches!(inner.delivery.mode(), Mode::One(_));
        if let Some(due) = metadata.deliver_at_time
            && due > self.clock.wall_ms()
            && !is_in_order
        {
            return inner.delivery.postpone(range, key, due);
        }
        let messages = u32::try_from(left.iter().map(|it| it.count()).sum::<u64>());
        let Some(given) = inner.delivery.offer(range, key, messages.unwrap_or(u32::MAX)) else {
            return;
        };
        let Some(link) = inner.links.get(&given.to) else { return };
        let command = Command::Message(Message {
            consumer_id: link.id,
            message_id: partition.id_of(range.start),
            redelivery_count: Some(given.refusals),
            ack_set: acks::left_in(range, &left),
            consumer_epoch: link.epoch.filter(|_| is_in_order),
        });
        link.outbox.send_with(&command, message);
        if link.outbox.is_full() {
            inner.delivery.hold(given.to, true);
        }
    }
}

impl Inner {
    fn disconnect(&mut self, mark: Offset) {
        for (id, link) in std::mem::take(&mut self.links) {
            self.delivery.leave(id, mark);
            link.outbox.send(&Command::CloseConsumer(Close { id: link.id, request_id: 0 }));
        }
    }

    /// Who does not take what was sent gets nothing more for now.
    fn hold_slow(&mut self) {
        for (id, link) in &self.links {
            self.delivery.hold(*id, link.outbox.is_full());
        }
    }

    /// In a failover subscription consumers are told who gets the messages.
    fn tell_active(&self, before: Option<ConsumerId>, new: Option<ConsumerId>) {
        let active = self.delivery.active();
        if self.kind != SubscriptionType::Failover || (active == before && new.is_none()) {
            return;
        }
        for (id, link) in &self.links {
            if active != before || Some(*id) == new {
                let is_active = Some(Some(*id) == active);
                let change = ActiveConsumerChange { consumer_id: link.id, is_active };
                link.outbox.send(&Command::ActiveConsumerChange(change));
            }
        }
    }

    /// Nothing will come any more.
    fn tell_end(&mut self) {
        for link in self.links.values_mut().filter(|link| !link.has_reached_end) {
            link.has_reached_end = true;
            link.outbox.send(&Command::ReachedEnd(ReachedEnd { consumer_id: link.id }));
        }
    }
}

/// By what the consumer of a key is chosen: the hash that clients choose ranges by.
fn key_of(metadata: &Metadata) -> u32 {
    const RANGE: u32 = 1 << 16;
    let hash = murmur3::murmur3_32(&mut metadata.key(), 0).unwrap_or_default();
    (hash & i32::MAX.cast_unsigned()) % RANGE
}

/// Sends what comes until the subscription is gone.
async fn run(subscription: Weak<Subscription>, wake: Arc<Notify>) {
    loop {
        let (step, stream) = {
            let Some(subscription) = subscription.upgrade() else { return };
            let Some(partition) = subscription.partition.upgrade() else { return };
            let step = subscription.step(&partition).unwrap_or_else(|refused| {
                let (name, why) = (&subscription.name, &refused.message);
                tracing::warn!(topic = %partition.name, name, why, "messages cannot be read now");
                Step::Wait(Some(RETRY_DELAY))
            });
            (step, subscription.stream.clone())
        };
        let sleep = async |due: Option<Duration>| match due {
            Some(due) => tokio::time::sleep(due).await,
            None => std::future::pending().await,
        };
        match step {
            Step::Again => tokio::task::yield_now().await,
            Step::Wait(due) => tokio::select! {
                () = wake.notified() => {}
                () = sleep(due) => {}
            },
            Step::WaitBeyond(end, due) => tokio::select! {
                () = wake.notified() => {}
                _ = stream.wait_beyond(end) => {}
                () = sleep(due) => {}
            },
        }
    }
}
