//! Coordinators of groups and of transactions: state machines ([`crate::group`], [`crate::transaction`]), each a pure
//! replay of a partition of its topic. Owns which of them this node has; [`running`] keeps one running.
//!
//! In a cluster a machine is where its partition is served: it ends when the partition leaves, and is loaded anew by
//! the node that serves it next.

mod groups;
mod running;
mod transactions;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_catalog::config::PROFILE;
use thetis_catalog::{Catalog, CatalogError, Configs, Defaults, Format, Topic, TopicSpec};
use thetis_stream::Stream;
use thetis_types::ShardId;
use tokio::sync::OnceCell;
use tokio::sync::mpsc::UnboundedSender;

use crate::broker::{Broker, Settings};
use crate::machine::{Effect, Event, Now, Record};

pub(crate) use groups::{Groups, OFFSETS_TOPIC};
use running::{Running, Task};
pub(crate) use transactions::{Transactions, end_here};

/// A state machine that is a replay of a partition of its topic. The topic is compacted, so the last value of each key alone
/// must give the same state.
pub(crate) trait Machine: Sized + Send + 'static {
    /// The topic.
    const TOPIC: &'static str;
    /// What can be asked.
    type Request: Clone + Send + 'static;
    /// What answers it.
    type Response: Send + 'static;
    /// What it may want done besides.
    type Task: Send + 'static;
    /// The machine while its log is read.
    type Loading;

    fn load(settings: &Settings, catalog: &Arc<Catalog>) -> Self::Loading;
    /// Takes the next record of the log; says why if it cannot be read, and goes on without it.
    fn replay(loading: &mut Self::Loading, record: &Record) -> Result<(), String>;
    fn start(loading: Self::Loading, now: Now) -> Self;
    fn apply(
        &mut self,
        now: Now,
        event: Event<Self::Request>,
    ) -> Vec<Effect<Self::Response, Self::Task>>;
    /// When the next [`Event::Tick`] is wanted, on the monotonic clock.
    fn next_deadline(&self) -> Duration;
}

/// The machines of this node: those whose partitions it serves.
pub(crate) struct Seats<M: Machine> {
    /// By partition of the topic.
    seats: Mutex<HashMap<usize, Arc<Seat<M>>>>,
    creating: Mutex<()>,
    tasks: UnboundedSender<Task<M>>,
}

/// Where the machine of a partition is, once it is loaded.
struct Seat<M: Machine> {
    stream: Stream,
    running: OnceCell<Arc<Running<M>>>,
}

/// Why a machine was not asked.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum Unasked {
    /// It is on another node.
    #[error("another node coordinates this; look for the coordinator again")]
    Elsewhere,
    /// Nobody answers for it now.
    #[error("the coordinator is not available; retry")]
    NotAvailable,
}

impl<M: Machine> Seats<M> {
    /// Loads the partitions that are here. What the machines want done goes to `tasks`.
    pub(crate) fn open(
        catalog: &Arc<Catalog>,
        settings: &Settings,
        tasks: UnboundedSender<Task<M>>,
    ) -> Result<Seats<M>, CatalogError> {
        let seats = Seats { seats: Mutex::default(), creating: Mutex::default(), tasks };
        // From now on it is known here.
        catalog.find(M::TOPIC)?;
        for (index, stream) in here::<M>(catalog) {
            let running = OnceCell::new_with(Some(seats.load(catalog, settings, &stream)?));
            seats.seats.lock().insert(index, Arc::new(Seat { stream, running }));
        }
        Ok(seats)
    }

    /// The topic, made if it does not exist. Blocks.
    pub(crate) fn topic(&self, broker: &Broker) -> Result<Arc<Topic>, CatalogError> {
        let catalog = &broker.catalog;
        if let Some(topic) = catalog.get(M::TOPIC) {
            return Ok(topic);
        }
        let _creating = self.creating.lock();
        if let Some(topic) = catalog.find(M::TOPIC)? {
            return Ok(topic);
        }
        let made = catalog.create(TopicSpec {
            name: M::TOPIC.into(),
            partitions: broker.settings.offsets_partitions,
            format: Format::Kafka,
            configs: own_configs(catalog.defaults())?,
        });
        // Another node may have been faster.
        made.or_else(|error| catalog.get(M::TOPIC).ok_or(error))
    }

    /// The shard in which the machine is that is responsible for `key`, if there is the topic.
    pub(crate) fn shard_of(&self, broker: &Broker, key: &str) -> Option<ShardId> {
        let topic = broker.catalog.get(M::TOPIC)?;
        Some(topic.partitions[partition_of(key, topic.partitions.len())].id().shard())
    }

    /// Asks the machine that is responsible for `key`.
    pub(crate) async fn ask(
        &self,
        broker: &Broker,
        key: &str,
        request: M::Request,
    ) -> Result<M::Response, Unasked> {
        let topic = match broker.catalog.get(M::TOPIC) {
            Some(topic) => topic,
            None => tokio::task::block_in_place(|| self.topic(broker)).map_err(|error| {
                tracing::warn!(topic = M::TOPIC, %error, "a topic of the server's own is not available");
                Unasked::NotAvailable
            })?,
        };
        let index = partition_of(key, topic.partitions.len());
        let stream = topic.partitions[index].here().ok_or(Unasked::Elsewhere)?;
        let running = self.running(broker, index, stream).await?;
        running.ask(request).await.await.map_err(|_dropped| Unasked::NotAvailable)
    }

    /// Asks the machine of one partition.
    pub(crate) async fn ask_partition(
        &self,
        broker: &Broker,
        index: usize,
        request: M::Request,
    ) -> Result<M::Response, Unasked> {
        let topic = broker.catalog.get(M::TOPIC).ok_or(Unasked::NotAvailable)?;
        let partition = topic.partitions.get(index).ok_or(Unasked::NotAvailable)?;
        let running =
            self.running(broker, index, partition.here().ok_or(Unasked::Elsewhere)?).await?;
        running.ask(request).await.await.map_err(|_dropped| Unasked::NotAvailable)
    }

    /// Asks all machines of this node the same; none if there is no topic yet.
    pub(crate) async fn ask_all(
        &self,
        broker: &Broker,
        request: &M::Request,
    ) -> Result<Vec<M::Response>, Unasked> {
        let mut responses = Vec::new();
        for (index, stream) in here::<M>(&broker.catalog) {
            let running = match self.running(broker, index, &stream).await {
                Err(Unasked::Elsewhere) => continue,
                running => running?,
            };
            let answer = running.ask(request.clone()).await.await;
            responses.push(answer.map_err(|_dropped| Unasked::NotAvailable)?);
        }
        Ok(responses)
    }

    /// The machine of a partition, which is loaded when it is asked first. Others who ask wait meanwhile.
    async fn running(
        &self,
        broker: &Broker,
        index: usize,
        stream: &Stream,
    ) -> Result<Arc<Running<M>>, Unasked> {
        let seat = self.seat(broker, index, stream).ok_or(Unasked::Elsewhere)?;
        let loaded = seat.running.get_or_try_init(|| async {
            tokio::task::block_in_place(|| self.load(&broker.catalog, &broker.settings, stream))
        });
        let running = loaded.await.map_err(|error| {
            tracing::warn!(topic = M::TOPIC, stream = %stream.id(), %error, "a partition cannot be loaded");
            Unasked::NotAvailable
        })?;
        Ok(running.clone())
    }

    /// The seat of a partition; none if its stream has left meanwhile.
    fn seat(&self, broker: &Broker, index: usize, stream: &Stream) -> Option<Arc<Seat<M>>> {
        let mut seats = self.seats.lock();
        if let Some(seat) = seats.get(&index).filter(|seat| seat.stream.is_same(stream)) {
            return Some(seat.clone());
        }
        // Under the lock: `follow` comes after the change, and finds what is put here before it.
        if !is_served(&broker.catalog, stream) {
            return None;
        }
        let seat = Arc::new(Seat { stream: stream.clone(), running: OnceCell::new() });
        seats.insert(index, seat.clone());
        Some(seat)
    }

    /// Other partitions are served here than before. Ends the machines of those that have left: who waits for them
    /// looks for the new ones. Loads those that have come, so that their timers run.
    pub(crate) async fn follow(&self, broker: &Broker) {
        let has_left =
            |_: &usize, seat: &mut Arc<Seat<M>>| !is_served(&broker.catalog, &seat.stream);
        let left: Vec<_> = self.seats.lock().extract_if(has_left).collect();
        for (_, seat) in left {
            if let Some(running) = seat.running.get() {
                running.end().await;
            }
        }
        for (index, stream) in here::<M>(&broker.catalog) {
            // Who asks for one of its keys tries again.
            let _ = self.running(broker, index, &stream).await;
        }
    }

    /// Shows all machines that are loaded. `show` must be quick: requests wait meanwhile.
    pub(crate) fn each(&self, mut show: impl FnMut(&M)) {
        let seats: Vec<Arc<Seat<M>>> = self.seats.lock().values().cloned().collect();
        for running in seats.iter().filter_map(|seat| seat.running.get()) {
            running.show(&mut show);
        }
    }

    /// The machine of a partition. Blocks.
    fn load(
        &self,
        catalog: &Arc<Catalog>,
        settings: &Settings,
        stream: &Stream,
    ) -> Result<Arc<Running<M>>, CatalogError> {
        let loading = M::load(settings, catalog);
        let clock = catalog.environment().clock.clone();
        Running::load(stream.clone(), loading, clock, self.tasks.clone())
    }
}

/// The partitions of the topic that this node serves.
fn here<M: Machine>(catalog: &Catalog) -> Vec<(usize, Stream)> {
    let Some(topic) = catalog.get(M::TOPIC) else { return Vec::new() };
    let partitions = topic.partitions.iter().enumerate();
    partitions.filter_map(|(index, partition)| Some((index, partition.here()?.clone()))).collect()
}

/// Whether this node serves the very stream: one that has left and come back is another.
fn is_served(catalog: &Catalog, stream: &Stream) -> bool {
    catalog.stream(stream.id()).is_some_and(|served| served.is_same(stream))
}

/// What machines know is kept as the server's topics are, but for one profile: who commits an offset or joins a
/// group does not wait until objects have a copy. If the node is lost before that, its consumers read again what they
/// read last.
fn own_configs(defaults: &Defaults) -> Result<BTreeMap<String, String>, CatalogError> {
    let mut configs = BTreeMap::from([("cleanup.policy".into(), "compact".into())]);
    let profile = Configs::parse(&configs, defaults)?.profile();
    if profile.awaits_copy() {
        configs.insert(PROFILE.into(), profile.without_wait().to_string());
    }
    Ok(configs)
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
