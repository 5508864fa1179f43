//! Runs coordinators, of groups and of transactions alike. A coordinator is a pure state machine ([`machine`]) whose state
//! is a replay of one partition of an internal topic. This file owns which of them this node has; `running` performs the
//! effects of one.
//!
//! In a cluster a coordinator is on the leader of its partition: it ends when the partition leaves, and the next leader
//! loads it anew. A node may not know yet that this has happened, so no response is given without a proof that the
//! coordinator was still current when the request arrived: a commit in its log, or a confirmation of its leadership.

pub(crate) mod backup;
pub mod machine;
pub(crate) mod memory;
pub(crate) mod profile;
mod running;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_catalog::{Catalog, CatalogError, Format, Moment, NotLeader, Topic, TopicSpec};
use thetis_stream::error::Refusal;
use thetis_stream::{Stream, StreamError};
use thetis_types::{StreamId, map_of, thread};
use tokio::runtime::Handle;
use tokio::sync::OnceCell;
use tokio::sync::mpsc::UnboundedSender;

use self::machine::{Effect, Event, Now, Record};
use self::memory::{CoordinatorMemory, Room};
use crate::wire::ErrorCode;

pub(crate) use running::{Running, Task};

/// Partitions in objects that are replayed at once.
const LOADS_MAX: usize = 16;

/// A state machine that is a replay of a partition of its topic. The topic is compacted, so the last value of each key alone
/// must give the same state.
pub(crate) trait Machine: Sized + Send + 'static {
    /// The topic.
    const TOPIC: &'static str;
    /// What waits for a batch that needs a backup.
    const WAITS_FOR_BACKUP: backup::Waits;
    /// What can be asked.
    type Request: Clone + Send + 'static;
    /// What answers it.
    type Response: Send + 'static;
    /// What it may want done besides.
    type Task: Send + 'static;
    /// The machine while its log is read.
    type Loading;
    /// What an operator may set.
    type Settings: Send + Sync;

    fn load(settings: &Self::Settings, catalog: &Arc<Catalog>) -> Self::Loading;
    /// Takes the next record of the log; says why if it cannot be read, and goes on without it.
    fn replay(loading: &mut Self::Loading, record: &Record) -> Result<(), String>;
    /// The log has lost records, which were written before this time.
    fn note_loss(_loading: &mut Self::Loading, _before_ms: i64) {}
    fn start(loading: Self::Loading, now: Now) -> Self;
    fn apply(
        &mut self,
        now: Now,
        event: Event<Self::Request>,
    ) -> Vec<Effect<Self::Response, Self::Task>>;
    /// When the next [`Event::Tick`] is wanted, on the monotonic clock.
    fn next_deadline(&self) -> Duration;
    /// About the memory of its state.
    fn bytes(&self) -> usize;
    /// How much all machines of the node have, for the next event.
    fn set_room(&mut self, room: Room);
    /// The topics that a record is about.
    fn topics_of(record: &Record) -> Vec<String>;
    /// Whether `request` may succeed without a write because an earlier attempt has made it.
    fn may_repeat_write(_request: &Self::Request) -> bool {
        false
    }
    /// The topics for which `request` may leave out a write that an earlier request has made, even while it writes for others.
    fn topics_of_repeat(_request: &Self::Request) -> Vec<String> {
        Vec::new()
    }
    /// A request without what comes too late to be applied. No other request is applied between this and that one.
    fn without_outdated(_catalog: &Catalog, request: Self::Request) -> Self::Request {
        request
    }
}

/// The machines of this node: those whose partitions it serves.
pub(crate) struct Coordinators<M: Machine> {
    catalog: Arc<Catalog>,
    settings: M::Settings,
    /// Partitions of the topic, when it is created.
    partition_count: u32,
    /// The node runs alone, and the topic waits for BookKeeper. The node reopens everything when that is back.
    is_withheld: bool,
    /// By partition of the topic.
    slots: Mutex<HashMap<usize, Arc<Slot<M>>>>,
    creating: Mutex<()>,
    tasks: UnboundedSender<Task<M>>,
    memory: Arc<CoordinatorMemory>,
}

/// Where the machine of a partition is, once it is loaded.
struct Slot<M: Machine> {
    stream: Stream,
    running: OnceCell<Arc<Running<M>>>,
}

/// Why a machine was not asked.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum Unreachable {
    /// It is on another node.
    #[error("another node coordinates this; look for the coordinator again")]
    Elsewhere,
    /// Nobody answers for it now.
    #[error("the coordinator is not available; retry")]
    NotAvailable,
}

/// What a client is told.
impl From<Unreachable> for ErrorCode {
    fn from(why: Unreachable) -> ErrorCode {
        match why {
            Unreachable::Elsewhere => ErrorCode::NotCoordinator,
            Unreachable::NotAvailable => ErrorCode::CoordinatorNotAvailable,
        }
    }
}

impl From<NotLeader> for Unreachable {
    fn from(NotLeader: NotLeader) -> Unreachable {
        Unreachable::Elsewhere
    }
}

impl<M: Machine> Coordinators<M> {
    /// Loads the partitions that are here. What the machines want done goes to `tasks`.
    pub(crate) fn open(
        catalog: &Arc<Catalog>,
        settings: M::Settings,
        partition_count: u32,
        tasks: UnboundedSender<Task<M>>,
        memory: Arc<CoordinatorMemory>,
    ) -> Result<Coordinators<M>, CatalogError> {
        // From now on it is known here.
        let is_withheld = match catalog.find(M::TOPIC) {
            Err(CatalogError::Stream(StreamError::Refused { why: Refusal::Withheld, .. })) => true,
            found => found.map(|_| false)?,
        };
        let coordinators = Coordinators {
            is_withheld,
            catalog: catalog.clone(),
            settings,
            partition_count,
            slots: Mutex::default(),
            creating: Mutex::default(),
            tasks,
            memory,
        };
        let loaded = load_each::<M, _>(catalog, |index, stream| {
            let running = OnceCell::new_with(Some(coordinators.load(stream)?));
            Ok((index, Arc::new(Slot { stream: stream.clone(), running })))
        });
        *coordinators.slots.lock() = loaded.into_iter().collect::<Result<_, CatalogError>>()?;
        Ok(coordinators)
    }

    /// The topic, made if it does not exist. Blocks.
    pub(crate) fn topic(&self) -> Result<Arc<Topic>, CatalogError> {
        let catalog = &self.catalog;
        if let Some(topic) = catalog.get(M::TOPIC) {
            return Ok(topic);
        }
        let _creating = self.creating.lock();
        if let Some(topic) = catalog.find(M::TOPIC)? {
            return Ok(topic);
        }
        let made = catalog.create(TopicSpec {
            name: M::TOPIC.into(),
            partitions: self.partition_count,
            format: Format::Kafka,
            configs: map_of([("cleanup.policy".into(), "compact".into())]),
        });
        if made.is_ok() {
            profile::mark_as_current(catalog, M::TOPIC)?;
        }
        // Another node may have been faster.
        made.or_else(|error| catalog.get(M::TOPIC).ok_or(error))
    }

    /// The stream of the machine that is responsible for `key`, if the topic exists.
    pub(crate) fn stream_of(&self, key: &str) -> Option<StreamId> {
        let topic = self.catalog.get(M::TOPIC)?;
        Some(topic.partitions[partition_of(key, topic.partitions.len())].id())
    }

    /// Asks the machine that is responsible for `key`.
    pub(crate) async fn ask(
        &self,
        key: &str,
        request: M::Request,
    ) -> Result<M::Response, Unreachable> {
        let topic = match self.catalog.get(M::TOPIC) {
            Some(topic) => topic,
            None => tokio::task::block_in_place(|| self.topic()).map_err(|error| {
                tracing::warn!(topic = M::TOPIC, %error, "a topic of the server's own is not available");
                Unreachable::NotAvailable
            })?,
        };
        let index = partition_of(key, topic.partitions.len());
        let stream = topic.partitions[index].here().ok_or(Unreachable::Elsewhere)?;
        self.ask_current(index, stream, request, self.catalog.confirmations.now()).await
    }

    /// Asks the machine of one partition.
    pub(crate) async fn ask_partition(
        &self,
        index: usize,
        request: M::Request,
    ) -> Result<M::Response, Unreachable> {
        let topic = self.catalog.get(M::TOPIC).ok_or(Unreachable::NotAvailable)?;
        let partition = topic.partitions.get(index).ok_or(Unreachable::NotAvailable)?;
        let stream = partition.here().ok_or(Unreachable::Elsewhere)?;
        self.ask_current(index, stream, request, self.catalog.confirmations.now()).await
    }

    /// Asks all machines of this node the same; none if there is no topic yet.
    pub(crate) async fn ask_all(
        &self,
        request: &M::Request,
    ) -> Result<Vec<M::Response>, Unreachable> {
        self.check_loaded()?;
        let since = self.catalog.confirmations.now();
        let mut responses = Vec::new();
        for (index, stream) in here::<M>(&self.catalog) {
            match self.ask_current(index, &stream, request.clone(), since).await {
                Ok(response) => responses.push(response),
                Err(_) if !self.catalog.serves(&stream) => {}
                Err(_) => return Err(Unreachable::NotAvailable),
            }
        }
        Ok(responses)
    }

    /// So that a withheld topic is not taken for an empty one.
    fn check_loaded(&self) -> Result<(), Unreachable> {
        if self.is_withheld { Err(Unreachable::NotAvailable) } else { Ok(()) }
    }

    /// The response of a machine that had no successor at `since`. After an error the request may still take effect.
    async fn ask_current(
        &self,
        index: usize,
        stream: &Stream,
        request: M::Request,
        since: Moment,
    ) -> Result<M::Response, Unreachable> {
        let running = self.running(index, stream).await?;
        let appended = running.appended();
        let response = async { running.ask(request).await.await };
        let response = self.catalog.partition(stream).while_leading(response).await?;
        let response = response.map_err(|_dropped| match stream.has_left() {
            true => Unreachable::Elsewhere,
            false => Unreachable::NotAvailable,
        })?;
        if !running.has_committed_beyond(appended) {
            self.catalog.partition(stream).confirm_since(since).await?;
        }
        Ok(response)
    }

    /// The machine of a partition, which is loaded when it is asked first. Others who ask wait meanwhile.
    async fn running(&self, index: usize, stream: &Stream) -> Result<Arc<Running<M>>, Unreachable> {
        let slot = self.slot(index, stream).ok_or(Unreachable::Elsewhere)?;
        let loaded = slot
            .running
            .get_or_try_init(|| async { tokio::task::block_in_place(|| self.load(stream)) });
        let running = loaded.await.map_err(|error| {
            tracing::warn!(topic = M::TOPIC, stream = %stream.id(), %error, "a partition cannot be loaded");
            Unreachable::NotAvailable
        })?;
        Ok(running.clone())
    }

    /// The slot of a partition; none if its stream has left meanwhile.
    fn slot(&self, index: usize, stream: &Stream) -> Option<Arc<Slot<M>>> {
        let mut slots = self.slots.lock();
        if let Some(slot) = slots.get(&index).filter(|slot| slot.stream.is_same(stream)) {
            return Some(slot.clone());
        }
        // Under the lock: `follow` comes after the change, and finds what is put here before it.
        if !self.catalog.serves(stream) {
            return None;
        }
        let slot = Arc::new(Slot { stream: stream.clone(), running: OnceCell::new() });
        slots.insert(index, slot.clone());
        Some(slot)
    }

    /// Other partitions are served here than before. Ends the machines of those that have left: who waits for them
    /// looks for the new ones. Loads those that have come, so that their timers run.
    pub(crate) async fn follow(&self) {
        let has_left = |_: &usize, slot: &mut Arc<Slot<M>>| !self.catalog.serves(&slot.stream);
        let left: Vec<_> = self.slots.lock().extract_if(has_left).collect();
        for (_, slot) in left {
            if let Some(running) = slot.running.get() {
                running.end().await;
            }
        }
        // After a failure, the next request for one of its keys tries again.
        let load =
            |index, stream: &Stream| drop(Handle::current().block_on(self.running(index, stream)));
        tokio::task::block_in_place(|| load_each::<M, _>(&self.catalog, load));
    }

    /// Waits until the machines of all partitions that this node serves are loaded.
    pub(crate) async fn load_all(&self) -> Result<(), Unreachable> {
        self.check_loaded()?;
        for (index, stream) in here::<M>(&self.catalog) {
            self.running(index, &stream).await?;
        }
        Ok(())
    }

    /// Shows all machines that are loaded, each with its log. `show` must be quick: requests wait meanwhile.
    pub(crate) fn each(&self, mut show: impl FnMut(&Stream, &M)) {
        let slots: Vec<Arc<Slot<M>>> = self.slots.lock().values().cloned().collect();
        for slot in slots.iter().filter(|slot| self.catalog.serves(&slot.stream)) {
            if let Some(running) = slot.running.get() {
                running.show(|machine| show(&slot.stream, machine));
            }
        }
    }

    /// The machine of a partition. Blocks.
    fn load(&self, stream: &Stream) -> Result<Arc<Running<M>>, CatalogError> {
        let loading = M::load(&self.settings, &self.catalog);
        Running::load(
            stream.clone(),
            loading,
            self.catalog.clone(),
            self.tasks.clone(),
            self.memory.clone(),
        )
    }
}

/// The partitions of the topic that this node serves.
fn here<M: Machine>(catalog: &Catalog) -> Vec<(usize, Stream)> {
    let Some(topic) = catalog.get(M::TOPIC) else { return Vec::new() };
    let partitions = topic.partitions.iter().enumerate();
    partitions.filter_map(|(index, partition)| Some((index, partition.here()?.clone()))).collect()
}

/// Calls `load` for each partition that this node serves; in parallel if they are in objects. Blocks.
fn load_each<M: Machine, R: Send>(
    catalog: &Catalog,
    load: impl Fn(usize, &Stream) -> R + Sync,
) -> Vec<R> {
    let (all, runtime) = (here::<M>(catalog), Handle::current());
    let load = |(index, stream): &(usize, Stream)| {
        let _entered = runtime.enter();
        load(*index, stream)
    };
    match all.iter().any(|(_, stream)| stream.profile().needs_objects()) {
        true => thread::each(&all, LOADS_MAX, load),
        false => all.iter().map(load).collect(),
    }
}

/// The partition in which Apache Kafka keeps a group or a transactional id: the hash of a Java string, made positive.
pub(crate) fn partition_of(key: &str, count: usize) -> usize {
    let hash = key
        .encode_utf16()
        .fold(0_i32, |hash, unit| hash.wrapping_mul(31).wrapping_add(i32::from(unit)));
    (hash & i32::MAX) as usize % count
}

#[cfg(test)]
mod tests {
    use super::partition_of;

    #[test]
    fn keys_are_where_apache_kafka_puts_them() {
        // "test".hashCode() == 3556498 in Java.
        assert_eq!(partition_of("test", 50), 3_556_498 % 50);
        assert_eq!(partition_of("", 50), 0);
    }
}
