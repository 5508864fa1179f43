//! A topic without partitions, or one partition: who writes to it, and its subscriptions.

mod exclusive;
mod gate;
pub(crate) mod message_ids;
pub(crate) mod subscription;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use thetis_catalog::{Format, Topic};
use thetis_cursor::{Cursor, Cursors, Position};
use thetis_meta::MetaStore;
use thetis_net::Clients;
use thetis_records::pulsar::KeyValue;
use thetis_stream::Stream;
use thetis_types::Head;
use thetis_types::account::{Charge, Purpose};
use thetis_types::clock::Clock;
use thetis_types::sync::Mutex;
use thetis_types::{Offset, OffsetRange, StoredEntry};
use tokio::task::block_in_place;

use self::subscription::Subscription;
use self::subscription::leaving::send_away;
use crate::allowance::Allowance;
use crate::configuration::Configurations;
use crate::cursor_log;
use crate::cursors::CursorLogs;
use crate::dedup::{self, Sequences};
use crate::error::Refused;
use crate::ledgers::Ledgers;
use crate::limits::{NodeUsage, Throttle};
use crate::moves::{self, Receipts};
use crate::names::TopicName;
use crate::outbox::Outbox;
use crate::policies::{PolicyStore, store};
use crate::rates::Meter;
use crate::resumption::Resumptions;
use crate::rules::Admission;
use crate::runtime;
use crate::shared_schemas::{HasRuns, SharedSchemas, Sharing};
use crate::topics::Topics;
use crate::transactions::{TransactionId, Transactions, acks_in, acks_key};
use crate::wire::{AccessMode, Close, Command, ProducerSuccess, ServerError};

/// What statistics show of a producer or consumer.
pub(crate) struct Peer {
    pub(crate) host: String,
    pub(crate) version: String,
    /// When it connected, in milliseconds since 1970.
    pub(crate) since_ms: i64,
    pub(crate) metadata: Vec<KeyValue>,
}

/// A producer that is connected.
pub(crate) struct ConnectedProducer {
    pub(crate) outbox: Arc<Outbox>,
    /// Its id within its connection.
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) mode: AccessMode,
    pub(crate) peer: Peer,
    pub(crate) traffic: Arc<parking_lot::Mutex<Meter>>,
    /// The epoch in which it had the topic for itself, if it comes back.
    pub(crate) epoch: Option<u64>,
    /// The response to its request, which is sent once it may write.
    pub(crate) success: ProducerSuccess,
    pub(crate) receipts: Arc<Receipts>,
}

impl ConnectedProducer {
    /// Whether it is the producer `id` of the connection that has `outbox`.
    pub(crate) fn is(&self, outbox: &Arc<Outbox>, id: u64) -> bool {
        Arc::ptr_eq(&self.outbox, outbox) && self.id == id
    }
}

#[derive(Default)]
struct Producers {
    active: BTreeMap<String, ConnectedProducer>,
    /// Those that wait until they are alone.
    waiting: VecDeque<ConnectedProducer>,
    /// Rises whenever another producer gets the topic for itself.
    epoch: Option<u64>,
}

impl Producers {
    fn exclusive(&self) -> Option<&ConnectedProducer> {
        // Such a producer is alone.
        self.active.values().next().filter(|producer| producer.mode != AccessMode::Shared)
    }
}

/// Bytes of memory for a [`Partition`].
const PARTITION_BYTES: usize = 2 << 10;

/// Reads of remote storage for its commands that run at once, so that one partition cannot take all of the node's.
const PREFETCHES_MAX: usize = 4;

/// What all partitions of the node use.
pub(crate) struct PartitionContext {
    pub(crate) topics: Topics,
    pub(crate) policies: Arc<PolicyStore>,
    pub(crate) configurations: Configurations,
    pub(crate) cursors: Arc<CursorLogs>,
    pub(crate) resumptions: Arc<Resumptions>,
    pub(crate) shared_schemas: Arc<SharedSchemas>,
    pub(crate) transactions: Arc<Transactions>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) usage: Arc<NodeUsage>,
    /// The account of memory, and the budget for what subscriptions read ahead.
    pub(crate) clients: Clients,
    /// The allowance for what they have read and not sent.
    pub(crate) sending: Allowance,
    /// The size that consumers are told no message exceeds.
    pub(crate) message_bytes_max: usize,
}

/// One stream as this protocol sees it.
pub(crate) struct Partition {
    pub(crate) stream: Stream,
    /// The name of its topic in the catalog, on which ACLs are checked.
    pub(crate) topic: String,
    pub(crate) name: TopicName,
    pub(crate) ledgers: Ledgers,
    /// Its number, if the topic has partitions.
    pub(crate) index: Option<u32>,
    /// None of a topic that nothing outlives.
    cursors: Option<Arc<Cursors>>,
    /// Refuses writes once another node may lead the partition.
    pub(crate) meta: Arc<dyn MetaStore>,
    /// Whether the library or the text protocol reads it, so that it takes plain records only.
    pub(crate) is_plain: bool,
    pub(crate) admission: Admission,
    /// What its subscriptions have sent.
    pub(crate) traffic: parking_lot::Mutex<Meter>,
    /// The offset and the publish time that statistics have read last, so that a backlog that stands still costs no reads.
    pub(crate) oldest_in_backlog: parking_lot::Mutex<Option<(Offset, i64)>>,
    pub(crate) throttle: Throttle,
    pub(crate) has_runs: HasRuns,
    /// Its share of the node's reads of remote storage for commands.
    pub(crate) prefetches: Arc<tokio::sync::Semaphore>,
    producers: Mutex<Producers>,
    _charge: Charge,
    subscriptions: Mutex<BTreeMap<String, Arc<Subscription>>>,
    /// What producers have sent, if messages that come twice are dropped.
    pub(crate) sequences: Mutex<Option<Sequences>>,
    /// Bytes of the entries that were noted there.
    pub(crate) deduplicated_bytes: AtomicU64,
    /// A thread loads them for a new producer.
    pub(crate) is_loading_sequences: std::sync::atomic::AtomicBool,
    /// When they were last saved, in milliseconds since 1970, and the head that the stream had then.
    pub(crate) sequences_saved: parking_lot::Mutex<Option<(i64, Head)>>,
    /// Whether its backlog was over a quota that stops producers when that was last checked.
    was_over_quota: AtomicBool,
    pub(crate) context: Arc<PartitionContext>,
}

impl Partition {
    pub(crate) fn new(
        stream: Stream,
        topic: &Topic,
        name: TopicName,
        index: Option<u32>,
        ledgers: Ledgers,
        cursors: Option<Arc<Cursors>>,
        context: &Arc<PartitionContext>,
    ) -> Result<Arc<Partition>, Refused> {
        Ok(Arc::new(Partition {
            meta: context.topics.catalog.leadership.fenced_meta(&stream)?,
            ledgers,
            stream,
            topic: topic.name.clone(),
            name,
            index,
            cursors,
            is_plain: topic.format == Format::Plain,
            admission: Admission::default(),
            traffic: parking_lot::Mutex::default(),
            oldest_in_backlog: parking_lot::Mutex::default(),
            throttle: Throttle::new(context.usage.clone()),
            has_runs: Mutex::default(),
            prefetches: Arc::new(tokio::sync::Semaphore::new(PREFETCHES_MAX)),
            producers: Mutex::default(),
            _charge: context.clients.account.count(Purpose::Topics, PARTITION_BYTES),
            subscriptions: Mutex::default(),
            sequences: Mutex::default(),
            is_loading_sequences: false.into(),
            deduplicated_bytes: AtomicU64::new(0),
            sequences_saved: parking_lot::Mutex::default(),
            was_over_quota: AtomicBool::new(false),
            context: context.clone(),
        }))
    }

    /// Its topic, if that may ever have shared its schemas and `entry` has to be converted.
    pub(crate) fn sharing(&self, entry: &StoredEntry) -> Option<Sharing> {
        if entry.format == thetis_types::EntryFormat::PulsarMessage {
            return None;
        }
        self.context.shared_schemas.sharing(&self.topic, &self.has_runs)
    }

    /// What consumers may see of entries that were read; none while the first belongs to an open transaction.
    pub(crate) fn committed(&self, entries: Vec<StoredEntry>) -> Result<Vec<StoredEntry>, Refused> {
        Ok(self.committed_until_open(entries)?.0)
    }

    /// The same, and the open transaction of this protocol at which they end, if they do.
    pub(crate) fn committed_until_open(
        &self,
        mut entries: Vec<StoredEntry>,
    ) -> Result<(Vec<StoredEntry>, Option<TransactionId>), Refused> {
        if !entries.iter().any(thetis_isolation::is_transactional) {
            return Ok((entries, None));
        }
        let keep = || self.context.transactions.committed.keep(&self.stream, &mut entries);
        let undecided = block_in_place(keep)?;
        Ok((entries, undecided.and_then(|it| it.pulsar)))
    }

    /// Where the oldest open transaction of either protocol begins; without one, the end. Blocks.
    pub(crate) fn stable_end(&self) -> Result<Offset, Refused> {
        Ok(block_in_place(|| self.context.transactions.committed.stable_end(&self.stream))?)
    }

    /// The same, as far as that is known without reading a long partition.
    pub(crate) fn known_stable_end(&self) -> Result<Offset, Refused> {
        let committed = &self.context.transactions.committed;
        Ok(block_in_place(|| committed.known_stable_end(&self.stream))?)
    }

    /// A number among its policies that only rises. Blocks.
    pub(crate) fn mark(&self, name: &str) -> Result<Option<u64>, Refused> {
        let under = |owner: &TopicName| store::mark(&*self.meta, owner, name);
        // The first partition may have been a topic without partitions, until Kafka added some.
        let former = TopicName::of_stored(&self.topic).filter(|_| self.index == Some(0));
        Ok(under(&self.name)?.max(former.as_ref().map(under).transpose()?.flatten()))
    }

    /// Blocks.
    pub(crate) fn raise_mark(&self, name: &str, to: u64) -> Result<(), Refused> {
        store::raise_mark(&*self.meta, &self.name, name, to)
    }

    /// Remembers what producers send from now on, and drops what they send twice. Blocks.
    pub(crate) fn deduplicate(&self) -> Result<(), Refused> {
        let mut sequences = self.sequences.lock();
        if sequences.is_none() {
            let mut found = self.save_sequences()?;
            found.count_in(&self.context.clients.account);
            *sequences = Some(found);
        }
        Ok(())
    }

    /// [`Sequences::catch_up`]. Blocks.
    pub(crate) fn save_sequences(&self) -> Result<Sequences, Refused> {
        let head = self.stream.head();
        let found = Sequences::catch_up(&*self.meta, &self.stream)?;
        *self.sequences_saved.lock() = Some((self.context.clock.wall_ms(), head));
        Ok(found)
    }

    /// Counts a new entry, and has a snapshot saved after many.
    pub(crate) fn count_for_snapshot(self: &Arc<Self>, bytes: u64) {
        let before = self.deduplicated_bytes.fetch_add(bytes, Ordering::Relaxed);
        if !dedup::is_snapshot_due(before, bytes) {
            return;
        }
        let this = self.clone();
        runtime::spawn_blocking(move || {
            if let Err(refused) = this.save_sequences() {
                tracing::warn!(topic = %this.name, why = refused.message, "sequence numbers are not saved for now");
            }
        });
    }

    /// Lets a producer write, or queues it for exclusive access. Sends the response, unless that is a refusal.
    pub(crate) fn add_producer(
        self: &Arc<Self>,
        producer: ConnectedProducer,
    ) -> Result<(), Refused> {
        let mut producers = self.producers.lock();
        if let Some(other) = producers.active.get(&producer.name)
            && !other.is(&producer.outbox, producer.id)
        {
            let message = format!("a producer named {:?} is connected already", producer.name);
            return Err(Refused::new(ServerError::ProducerBusy, message));
        }
        if producer.mode != AccessMode::Shared
            && producer.epoch.is_some()
            && producer.epoch < producers.epoch
        {
            return Err(Refused::new(
                ServerError::ProducerFenced,
                "another producer has taken the topic meanwhile",
            ));
        }
        let holder = producers.exclusive().map(|holder| holder.name.clone());
        match (producer.mode, holder) {
            (AccessMode::Shared, Some(holder)) if holder != producer.name => {
                let message = format!("the producer {holder:?} has the topic for itself");
                return Err(Refused::new(ServerError::ProducerBusy, message));
            }
            (AccessMode::Exclusive, _) if !producers.active.is_empty() => {
                let message = "the topic has other producers".to_owned();
                return Err(Refused::new(ServerError::ProducerFenced, message));
            }
            (AccessMode::WaitForExclusive, _) if !producers.active.is_empty() => {
                let waits =
                    ProducerSuccess { producer_ready: Some(false), ..producer.success.clone() };
                producer.outbox.send(&Command::ProducerSuccess(waits));
                producers.waiting.push_back(producer);
                return Ok(());
            }
            (AccessMode::ExclusiveWithFencing, _) => {
                for (_, other) in std::mem::take(&mut producers.active) {
                    other.outbox.send(&Command::CloseProducer(Close::unasked(other.id)));
                }
            }
            _ => {}
        }
        self.admit(&mut producers, producer);
        Ok(())
    }

    /// A producer is gone. The next one that waited for that may write.
    pub(crate) fn leave(self: &Arc<Self>, outbox: &Arc<Outbox>, id: u64, name: &str) {
        let mut producers = self.producers.lock();
        if producers.active.get(name).is_some_and(|it| it.is(outbox, id)) {
            producers.active.remove(name);
        } else {
            producers.waiting.retain(|it| !it.is(outbox, id));
        }
        if producers.active.is_empty()
            && let Some(next) = producers.waiting.pop_front()
        {
            self.admit(&mut producers, next);
        }
    }

    /// The way of a producer's receipts, if it may still write: another one may have taken the topic for itself.
    pub(crate) fn receipts_of(&self, outbox: &Arc<Outbox>, name: &str) -> Option<Arc<Receipts>> {
        let producers = self.producers.lock();
        let producer = producers.active.get(name).filter(|it| Arc::ptr_eq(&it.outbox, outbox))?;
        Some(producer.receipts.clone())
    }

    /// Its topic as the catalog has it now.
    pub(crate) fn current_topic(&self) -> Result<Arc<Topic>, Refused> {
        self.context.topics.catalog.get(&self.topic).ok_or_else(Refused::elsewhere)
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
        let subscription = self.begin_subscription(name, is_durable, start).await?;
        subscription.saved().await?;
        Ok(subscription)
    }

    /// [`Partition::subscribe`] for a caller that waits for [`Subscription::saved`].
    pub(crate) async fn begin_subscription(
        self: &Arc<Self>,
        name: &str,
        is_durable: bool,
        start: impl FnOnce() -> Result<Offset, Refused>,
    ) -> Result<Arc<Subscription>, Refused> {
        if let Some(known) = self.subscription(name) {
            return Ok(known);
        }
        let cursors = self.cursors.as_ref().filter(|_| is_durable);
        let known = cursors.and_then(|cursors| cursors.get(self.stream.part(), name));
        let mut pending = Vec::new();
        if known.is_some() {
            acks_in(&*self.meta).each(acks_key(self.stream.id().0, name), |_, acks| {
                pending.push(acks);
                Ok(())
            })?;
        }
        let position = match (cursors, known) {
            (_, Some(known)) => known,
            (None, None) => {
                Position::passing(self.stream.id(), start()?, &self.context.clients.account)
            }
            (Some(cursors), None) => {
                let start = start()?;
                let _held = moves::hold(&self.stream).await?;
                cursors.get_or_make(self.stream.part(), name, start)
            }
        };
        // Also one that is known: the log may have refused it.
        cursor_log::place_cursor(&position).await?;
        if position.is_durable() {
            self.await_trims();
        }
        let mut subscriptions = self.subscriptions.lock();
        let made = || Subscription::start(self, name, position, pending);
        Ok(subscriptions.entry(name.to_owned()).or_insert_with(made).clone())
    }

    /// [`thetis_catalog::Trimmer::await_trims`].
    pub(crate) fn await_trims(&self) {
        block_in_place(|| self.context.topics.catalog.trimmer.await_trims());
    }

    /// The subscriptions that are in memory.
    pub(crate) fn open_subscriptions(&self) -> Vec<Arc<Subscription>> {
        self.subscriptions.lock().values().cloned().collect()
    }

    /// Nobody uses a subscription any more; it goes unless it is durable.
    pub(crate) fn release(&self, subscription: &Arc<Subscription>) {
        let mut subscriptions = self.subscriptions.lock();
        if !subscription.is_durable() && subscription.is_idle() {
            subscriptions.remove(&subscription.name);
            if let Some(start) = subscription.saved_start.lock().take() {
                self.context.resumptions.end(start);
            }
        }
    }

    /// Ends a subscription for good.
    pub(crate) async fn unsubscribe(&self, name: &str) -> Result<(), Refused> {
        if let Some(subscription) = self.subscription(name) {
            subscription.check_deletion()?;
            subscription.disconnect();
            subscription.drop_pending().await?;
            self.release(&subscription);
        }
        self.subscriptions.lock().remove(name);
        let Some(cursors) = &self.cursors else { return Ok(()) };
        cursor_log::delete(cursors, &self.stream, name).await
    }

    /// Whether damage may have destroyed some of its durable subscriptions.
    pub(crate) fn may_lack_subscriptions(&self) -> bool {
        self.cursors.as_ref().is_some_and(|it| it.has_lost_changes())
    }

    /// Whether it has at least so many subscriptions in memory, or so many durable ones.
    pub(crate) fn has_subscriptions(&self, count: usize) -> bool {
        let has_durable = |cursors: &Arc<Cursors>| cursors.has_at_least(self.stream.part(), count);
        self.subscriptions.lock().len() >= count || self.cursors.as_ref().is_some_and(has_durable)
    }

    /// The names of the durable subscriptions.
    pub(crate) fn durable_names(&self) -> Vec<String> {
        self.cursors.as_ref().map(|cursors| cursors.names(self.stream.part())).unwrap_or_default()
    }

    /// The names of all subscriptions.
    pub(crate) fn subscription_names(&self) -> Vec<String> {
        let mut names: Vec<String> = self.subscriptions.lock().keys().cloned().collect();
        names.extend(self.durable_names());
        names.sort_unstable();
        names.dedup();
        names
    }

    /// What `ask` says of the cursor of a subscription, also of one that nobody uses.
    pub(crate) fn with_cursor<T>(&self, name: &str, ask: impl FnOnce(&Cursor) -> T) -> Option<T> {
        match self.subscription(name) {
            Some(subscription) => Some(subscription.with_cursor(ask)),
            None => Some(self.cursors.as_ref()?.get(self.stream.part(), name)?.with_cursor(ask)),
        }
    }

    /// The first message that a durable subscription still needs.
    pub(crate) fn needed_from(&self) -> Option<Offset> {
        self.cursors.as_ref()?.needed_from(self.stream.part())
    }

    /// The same of the messages that the partition still has.
    pub(crate) fn backlog_from(&self) -> Option<Offset> {
        self.cursors.as_ref()?.backlog_from(&self.stream)
    }

    /// Skips everything before `end` in all durable subscriptions, because a client asks for it.
    pub(crate) async fn expire(self: &Arc<Self>, end: Offset) -> Result<(), Refused> {
        for name in self.durable_names() {
            if let Some(subscription) = self.behind(&name, end).await? {
                subscription.skip(end).await?;
                subscription.note_expiry();
            }
        }
        Ok(())
    }

    /// Acknowledges everything before `end` in a subscription, because a policy says so.
    pub(crate) async fn expire_in(
        self: &Arc<Self>,
        name: &str,
        end: Offset,
    ) -> Result<(), Refused> {
        let Some(subscription) = self.behind(name, end).await? else { return Ok(()) };
        subscription.note_expiry();
        subscription.finish(&[OffsetRange::new(Offset(0), end)]).await
    }

    /// A durable subscription, if it has not got to `end`.
    async fn behind(
        self: &Arc<Self>,
        name: &str,
        end: Offset,
    ) -> Result<Option<Arc<Subscription>>, Refused> {
        if self.with_cursor(name, Cursor::mark).is_none_or(|mark| mark >= end) {
            return Ok(None);
        }
        let gone = || Err(Refused::new(ServerError::SubscriptionNotFound, "it was just deleted"));
        self.subscribe(name, true, gone).await.map(Some)
    }

    /// What `show` says of each producer.
    pub(crate) fn show_producers<T>(&self, show: impl Fn(&ConnectedProducer) -> T) -> Vec<T> {
        self.producers.lock().active.values().map(show).collect()
    }

    /// Whether there are producers or consumers.
    pub(crate) fn is_used(&self) -> bool {
        !self.producers.lock().active.is_empty() || self.has_consumers()
    }

    pub(crate) fn has_consumers(&self) -> bool {
        self.subscriptions.lock().values().any(|subscription| !subscription.is_idle())
    }

    /// Has all producers and consumers come back.
    pub(crate) fn disconnect(&self) {
        self.disconnect_producers();
        self.subscriptions.lock().values().for_each(|subscription| subscription.disconnect());
    }

    /// The same, also for producers that wait: another node may serve the partition. After a move they are told which.
    pub(crate) fn dismiss(&self) {
        let waiting = std::mem::take(&mut self.producers.lock().waiting);
        for producer in waiting {
            producer.outbox.refuse(producer.success.request_id, Refused::elsewhere());
        }
        let urls = self.context.topics.next_urls(&self.stream);
        match &urls {
            Some(urls) => std::mem::take(&mut self.producers.lock().active)
                .into_values()
                .for_each(|it| it.receipts.then_close(moves::close_for(it.id, urls.clone()))),
            None => self.disconnect_producers(),
        }
        let resumptions = self.context.resumptions.clone();
        send_away(self.open_subscriptions(), urls.unwrap_or_default(), resumptions);
    }

    pub(crate) fn disconnect_producers(&self) {
        std::mem::take(&mut self.producers.lock().active)
            .into_iter()
            .for_each(|(_, it)| it.receipts.close_soon(it.id));
    }
}
