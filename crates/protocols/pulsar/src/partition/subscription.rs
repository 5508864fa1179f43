//! A subscription: its consumers and its cursor. `task` and `send` give them their messages, and `acknowledge` takes their responses.

mod acknowledge;
mod ahead;
mod consumers;
mod ids;
pub(crate) mod leaving;
pub(crate) mod memory;
mod metered;
mod pending;
mod report;
mod send;
mod skips;
mod task;

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use thetis_access::rights::pulsar;
use thetis_access::{Caller, Resource};
use thetis_compaction::Source;
use thetis_cursor::{Consumer, ConsumerId, Cursor, Delivery, Mode, Position, RANGES_MAX};
use thetis_meta::MetaStore;
use thetis_records::pulsar::KeyValue;
use thetis_stream::{Append, Appending, Stream};
use thetis_types::account::{Charge, Purpose};
use thetis_types::clock::Clock;
use thetis_types::{Offset, OffsetRange};
use tokio::sync::Notify;

use crate::chunks;
use crate::cursor_log;
use crate::error::Refused;
use crate::ledgers::Ledgers;
use crate::limits::Usage;
use crate::moves;
use crate::outbox::Outbox;
use crate::partition::{Partition, Peer};
use crate::parts::Cuts;
use crate::rates::ConsumerActivity;
use crate::resumption::Resumption;
use crate::runtime;
use crate::settings::Urls;
use crate::transactions::{PendingAcks, TransactionId, Transactions};
use crate::wire::{Redeliver, ServerError, SubscriptionType};

/// Ranges of a cursor at which no acknowledgement is taken that adds one. Half of them stop the delivery, so only a client
/// that acknowledges what it never got comes so far.
const ACKNOWLEDGED_RANGES_MAX: usize = 2 * RANGES_MAX;

/// A consumer that is connected.
pub(crate) struct Link {
    pub(crate) outbox: Arc<Outbox>,
    /// By what its client calls it.
    pub(crate) id: u64,
    pub(crate) name: String,
    /// Rises when the client has everything sent again; it drops what comes under an earlier number.
    pub(crate) epoch: Option<u64>,
    /// The lowest number that no other consumer had when it joined.
    pub(crate) number: usize,
    pub(crate) peer: Peer,
    pub(crate) activity: ConsumerActivity,
    /// What it says of the subscription.
    pub(crate) properties: Vec<KeyValue>,
    /// With so many unacknowledged entries it gets no more.
    pub(crate) unacked_max: usize,
    pub(crate) has_reached_end: bool,
    /// Whether it keeps other consumers from giving the topic its first schema.
    pub(crate) has_settled_schema: bool,
    pub(crate) caller: Arc<Caller>,
    /// The topic as rules name it.
    pub(crate) topic: String,
    /// [`Cuts::resumed`], if it is a reader that begins in a batch.
    pub(crate) resumed: Option<OffsetRange>,
    /// Where it reads: in the compacted view, if it has asked for that.
    pub(crate) source: Source,
}

impl Link {
    pub(crate) fn may_read(&self) -> bool {
        let attempt = self.caller.attempt(pulsar::FLOW);
        // No session watches the rights of a free client, so nothing would let it go on.
        self.caller.is_free()
            || (attempt.check_informed().is_ok() && attempt.may(Resource::Topic, &self.topic))
    }
}

struct Inner {
    delivery: Delivery,
    /// For the entries of `delivery`, as of the last time that something was to be sent or was acknowledged.
    charge: Charge,
    /// Whether the task waits only for new entries, so that more room at a consumer changes nothing.
    is_caught_up: bool,
    kind: SubscriptionType,
    /// Boxed, because a node of the map has room for eleven, and most subscriptions have one.
    links: BTreeMap<ConsumerId, Box<Link>>,
    roster: consumers::Roster,
    unsent: send::Unsent,
    cuts: Cuts,
    /// The part that was sent last, and whether as a batch.
    last_sent: Option<(OffsetRange, bool)>,
    /// The trim offset up to which it has finished everything.
    trimmed: Offset,
    /// Where the active consumer reads, or the last one did.
    source: Source,
    /// Who is getting the chunks of a large message, by its producer.
    chunks: HashMap<String, ConsumerId>,
    pending: BTreeMap<TransactionId, pending::Pending>,
    attempts: report::Attempts,
    activity: ConsumerActivity,
    /// The mark of the cursor when it last moved.
    mark: Offset,
}

/// A subscription of one partition.
pub(crate) struct Subscription {
    pub(crate) name: String,
    /// For limits on its rate.
    usage: parking_lot::Mutex<Usage>,
    partition: Weak<Partition>,
    stream: Stream,
    position: Position,
    inner: runtime::PatientMutex<Inner>,
    ledgers: Ledgers,
    /// Told when there may be something to send.
    wake: Arc<Notify>,
    clock: Arc<dyn Clock>,
    /// Where the notes of acknowledgements end in their log.
    noted_until: AtomicU64,
    /// When a consumer last acknowledged, in milliseconds since 1970.
    acknowledged_ms: AtomicI64,
    transactions: Arc<Transactions>,
    /// [`Partition::meta`].
    meta: Arc<dyn MetaStore>,
    /// Held while pending acknowledgements change, in memory and in metadata.
    pending_turn: tokio::sync::Mutex<()>,
    /// Whether it sends nothing, because its partition is about to get another leader.
    is_held_back: AtomicBool,
    /// Whether its position is being saved, before its consumers are sent away.
    is_leaving: AtomicBool,
    /// The start that ends with it.
    pub(crate) saved_start: parking_lot::Mutex<Option<Resumption>>,
}

impl Drop for Subscription {
    /// Ends its task.
    fn drop(&mut self) {
        self.wake.notify_one();
    }
}

impl Subscription {
    pub(crate) fn start(
        partition: &Arc<Partition>,
        name: &str,
        position: Position,
        pending: Vec<PendingAcks>,
    ) -> Arc<Subscription> {
        let next = position.with_cursor(Cursor::mark);
        let inner = Inner {
            delivery: Delivery::new(Mode::Any, next),
            charge: partition.context.clients.account.count(Purpose::Deliveries, 0),
            is_caught_up: false,
            kind: SubscriptionType::Shared,
            links: BTreeMap::new(),
            roster: consumers::Roster::default(),
            unsent: send::Unsent::default(),
            cuts: Cuts { earlier: position.notes().cutting, ..Cuts::default() },
            last_sent: None,
            trimmed: Offset(0),
            source: partition.whole(),
            chunks: HashMap::new(),
            pending: BTreeMap::new(),
            attempts: report::Attempts::default(),
            activity: ConsumerActivity::default(),
            mark: next,
        };
        let subscription = Arc::new(Subscription {
            name: name.to_owned(),
            usage: parking_lot::Mutex::default(),
            partition: Arc::downgrade(partition),
            stream: partition.stream.clone(),
            ledgers: partition.ledgers,
            position,
            inner: runtime::PatientMutex::new(inner),
            wake: Arc::default(),
            clock: partition.context.clock.clone(),
            noted_until: AtomicU64::new(0),
            acknowledged_ms: AtomicI64::new(0),
            transactions: partition.context.transactions.clone(),
            meta: partition.meta.clone(),
            pending_turn: tokio::sync::Mutex::default(),
            is_held_back: AtomicBool::new(false),
            is_leaving: AtomicBool::new(false),
            saved_start: parking_lot::Mutex::default(),
        });
        subscription.restore(pending);
        let reader =
            ahead::Reader::new(partition.stream.clone(), partition.context.clients.clone());
        runtime::spawn(task::run(Arc::downgrade(&subscription), subscription.wake.clone(), reader));
        subscription
    }

    /// Its cursor.
    pub(crate) fn position(&self) -> Position {
        self.position.clone()
    }

    /// Has it look for something to send, because a policy has changed.
    pub(crate) fn wake(&self) {
        self.wake.notify_one();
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
        mut consumer: Consumer,
        mut link: Link,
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
            // To find millions of delayed messages again would hold up the others.
            if mode != inner.delivery.mode() || inner.delivery.delayed_count() == 0 {
                inner.delivery.rewind(self.position.with_cursor(Cursor::mark));
            }
            // As in Pulsar, redelivery counts end with the last consumer, also where nothing is read again.
            inner.delivery.forget_refusals();
            inner.kind = kind;
            inner.cuts.by_key = mode == Mode::ByKey;
            inner.cuts.earlier = self.position.notes().cutting;
            let is_reader = kind == SubscriptionType::Exclusive && !self.is_durable();
            inner.cuts.is_reader = is_reader;
            inner.cuts.resumed = link.resumed.filter(|_| is_reader);
            inner.last_sent = None;
            inner.delivery.set_mode(mode);
        } else if kind != inner.kind {
            return busy("the subscription has consumers of another type");
        } else if kind == SubscriptionType::Exclusive {
            return busy("the subscription has a consumer already");
        } else if inner.delivery.is_claimed(&consumer.keys) {
            return Err(Refused::new(
                ServerError::ConsumerAssignError,
                "another consumer has some of these keys",
            ));
        }
        link.number = inner.take_number();
        if kind == SubscriptionType::KeyShared {
            // Keys are spread by name, and of consumers with the same name only one would get any.
            consumer.name = link.number.to_string();
        }
        link.outbox.tell_when_drained(&self.wake);
        let unacked_max = link.unacked_max;
        inner.links.insert(id, Box::new(link));
        let before = inner.delivery.active();
        let mark = self.position.with_cursor(Cursor::mark);
        inner.delivery.join(id, consumer, mark);
        inner.delivery.limit_consumer(id, unacked_max);
        inner.follow_source();
        inner.tell_active(before, Some(id));
        self.wake.notify_one();
        Ok(())
    }

    /// A consumer is gone.
    pub(crate) fn leave(&self, id: ConsumerId) {
        let mut inner = self.inner.lock();
        if !inner.remove_link(id) {
            return;
        }
        let before = inner.delivery.active();
        let mark = self.position.with_cursor(Cursor::mark);
        inner.delivery.leave(id, mark);
        inner.follow_source();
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
        let mut inner = self.inner.lock();
        inner.delivery.permit(id, messages);
        let now_ms = self.clock.wall_ms();
        inner.record(id, |it| it.asked_at.extend(now_ms));
        self.wake_unless_caught_up(&inner);
    }

    fn wake_unless_caught_up(&self, inner: &Inner) {
        if !inner.is_caught_up {
            self.wake.notify_one();
        }
    }

    /// Finishes `ranges` in memory although no consumer has acknowledged them. Returns the record that makes it durable.
    fn remove(&self, inner: &mut Inner, ranges: &[OffsetRange]) -> Option<Append> {
        for range in ranges {
            inner.delivery.finish_delayed(*range);
            // A reader comes back with the last id that it got, so its ids must not depend on what it has lost.
            if self.is_durable() {
                inner.cuts.removed.finish(*range);
            }
        }
        self.note(inner, ranges, &[])
    }

    /// Finishes the messages that the stream has lost at its start, also if its consumers never got them.
    fn follow_trim(&self, inner: &mut Inner) -> Option<Append> {
        let gone = OffsetRange::new(Offset(0), inner.source.start());
        if gone.end <= inner.trimmed || inner.links.is_empty() {
            return None;
        }
        inner.trimmed = gone.end;
        inner.delivery.pass(gone);
        self.remove(inner, &[gone])
    }

    /// How many messages wait for the time that their producers set; a batch counts as one. It knows only those that it has
    /// read for a Shared or Key_Shared consumer.
    pub(crate) fn delayed_count(&self) -> u64 {
        let mut inner = self.inner.lock();
        let gone = OffsetRange::new(Offset(0), self.stream.trim_offset());
        if gone.end > inner.trimmed {
            inner.delivery.finish_delayed(gone);
        }
        inner.delivery.delayed_count() as u64
    }

    /// Appends a record of the cursor. [`Subscription::saved`] waits for it.
    pub(crate) async fn append(
        &self,
        record: Option<Append>,
    ) -> Result<Option<Appending>, Refused> {
        let Some(appending) = cursor_log::append(&self.position, record).await? else {
            return Ok(None);
        };
        self.noted_until.fetch_max(appending.range().end.0, Ordering::Relaxed);
        Ok(Some(appending))
    }

    /// Writes a record of the cursor, and waits until it is durable.
    async fn write(&self, record: Option<Append>) -> Result<(), Refused> {
        let appending = cursor_log::append(&self.position, record).await?;
        cursor_log::committed(&self.position, &self.stream, appending).await
    }

    /// Waits until an acknowledgement is durable, and will go along if the partition moves. It was made without a hold, so that
    /// a move takes along as many as it can.
    pub(crate) async fn until_safe(&self, appending: Option<Appending>) -> Result<(), Refused> {
        drop(moves::hold(&self.stream).await?);
        cursor_log::committed(&self.position, &self.stream, appending).await
    }

    /// Waits until the cursor and its records so far may be acknowledged.
    pub(crate) async fn saved(&self) -> Result<(), Refused> {
        let Some(log) = self.position.log() else { return Ok(()) };
        if let Some(last) = self.noted_until.load(Ordering::Relaxed).checked_sub(1) {
            crate::append::until_safe(log, Offset(last)).await?;
        }
        cursor_log::save(&self.position, &self.stream).await
    }

    /// Messages are to come again: these, or all that the consumer has.
    pub(crate) fn refuse(&self, id: ConsumerId, redeliver: &Redeliver) {
        let inner = self.inner.lock();
        // Only its own entries are searched for their chunks, and none where everything comes again anyway.
        let is_shared = !matches!(inner.delivery.mode(), Mode::One(_));
        let is_its = |at: &Offset| is_shared && inner.delivery.consumer_of(*at) == Some(id);
        let named = redeliver.message_ids.iter().map(|id| Offset(id.entry));
        let starts: Vec<Offset> = named.filter(is_its).collect();
        drop(inner);
        let starts = tokio::task::block_in_place(|| chunks::completed(&self.stream, &starts));
        let mut inner = self.inner.lock();
        if let Some(link) = inner.links.get_mut(&id)
            && redeliver.consumer_epoch.is_some()
        {
            link.epoch = redeliver.consumer_epoch;
        }
        let starts = (!redeliver.message_ids.is_empty()).then_some(&starts[..]);
        let mark = self.position.with_cursor(Cursor::mark);
        inner.delivery.refuse(id, starts, mark);
        drop(inner);
        self.wake.notify_one();
    }

    /// Has all consumers come back.
    pub(crate) fn disconnect(&self) {
        self.send_to(&Urls::default());
    }

    /// The same, at these addresses if there are any.
    pub(crate) fn send_to(&self, urls: &Urls) {
        let mark = self.position.with_cursor(Cursor::mark);
        self.inner.lock().disconnect(mark, urls);
    }

    /// What `ask` says of where it is.
    pub(crate) fn with_cursor<T>(&self, ask: impl FnOnce(&Cursor) -> T) -> T {
        self.position.with_cursor(ask)
    }

    /// The consumer that gets everything, if one does.
    pub(crate) fn active(&self) -> Option<ConsumerId> {
        self.inner.lock().delivery.active()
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

    pub(crate) fn has_settled_consumer(&self) -> bool {
        self.inner.lock().links.values().any(|it| it.has_settled_schema)
    }

    pub(crate) fn consumer_count(&self) -> usize {
        self.inner.lock().links.len()
    }

    /// The consumers.
    pub(crate) fn consumers(&self) -> Vec<ConsumerId> {
        self.inner.lock().links.keys().copied().collect()
    }
}
