//! The topics of the demo, and the clients that write and read them: a thread each, which connects again after any error.

use std::collections::BTreeMap;
use std::error::Error;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use thetis::SystemClock;
use thetis_kafka::records::{Codec, Header, partition_of};
use thetis_node::config::value::Address;
use thetis_records::pulsar::KeyValue;
use thetis_types::ErrorKind;
use thetis_types::clock::Clock as _;

use super::nodes::Node;
use super::pulsar::Connection;
use super::schema::Serializer;
use super::shop::{self, Sample};
use crate::exit::Failure;
use crate::stop::{POLL_EVERY, Stop};
use thetis_link::client::{
    Client, ClientError, Consumer, ConsumerOptions, Membership, NewRecord, NewTopic, Producer,
    ProducerOptions, Target,
};

/// The time between two writes of a producer, and before a client connects again.
const TICK: Duration = Duration::from_millis(500);
/// How long it may take until every client has written or read something.
const START_WAIT_MAX: Duration = Duration::from_secs(120);
/// How long the members of groups get to leave.
const LEAVE_WAIT_MAX: Duration = Duration::from_secs(2);
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(30);
/// The first write of a Kafka producer is as large as those of so many ticks, so that there is something to look at.
const BACKLOG_TICKS: u64 = 200;
/// What the group that falls behind reads in a tick: half of the orders.
const SLOW_RECORDS_MAX: usize = 2;
/// Small, because that group fetches a batch again until it has read all of it.
const BATCH_BYTES: usize = 1 << 10;
/// The header that names the client that wrote a record.
const SOURCE: &str = "source";
const SIX_HOURS: (&str, &str) = ("retention.ms", "21600000");
/// Whether this build has what the topic `sales` needs.
pub(super) const HAS_SALES: bool = cfg!(all(feature = "registry", feature = "tables"));

struct Topic {
    name: &'static str,
    partitions: u8,
    settings: &'static [(&'static str, &'static str)],
    sample: fn() -> Sample,
}

static ORDERS: Topic =
    Topic { name: "orders", partitions: 3, settings: &[SIX_HOURS], sample: shop::order };
static PAYMENTS: Topic =
    Topic { name: "payments", partitions: 3, settings: &[SIX_HOURS], sample: shop::payment };
static PAGE_VIEWS: Topic = Topic {
    name: "page-views",
    partitions: 6,
    settings: &[SIX_HOURS, ("thetis.profile", "WAL_ASYNC_OBJECT")],
    sample: shop::page_view,
};
static INVENTORY: Topic = Topic {
    name: "inventory",
    partitions: 1,
    settings: &[("cleanup.policy", "compact")],
    sample: shop::stock,
};
static SALES: Topic = Topic {
    name: "sales",
    partitions: 1,
    settings: &[SIX_HOURS, ("thetis.table", "schema"), ("thetis.table.interval.ms", "5000")],
    sample: shop::sale,
};

type Outcome = Result<(), Box<dyn Error>>;

/// The running clients. Dropping it stops them.
pub(super) struct Traffic {
    members: Vec<JoinHandle<()>>,
    stop: Stop,
}

/// What one client works with.
#[derive(Clone)]
struct Service {
    name: &'static str,
    kafka: Vec<Address>,
    pulsar: Vec<SocketAddr>,
    registries: Vec<SocketAddr>,
    stop: Stop,
    /// The clients that have not succeeded yet, with their last errors.
    starting: Arc<Mutex<BTreeMap<&'static str, String>>>,
}

impl Traffic {
    /// Creates the topics, and returns when all clients work; `None` if the stop comes first.
    pub(super) fn start(nodes: &[Node], stop: &Stop) -> Result<Option<Traffic>, Failure> {
        let address = |at: SocketAddr| Address { host: at.ip().to_string(), port: at.port() };
        let shop = Service {
            name: "",
            kafka: nodes.iter().map(|node| address(node.kafka)).collect(),
            pulsar: nodes.iter().map(|node| node.pulsar).collect(),
            registries: nodes.iter().filter_map(|node| node.registry).collect(),
            stop: stop.clone(),
            starting: Arc::default(),
        };
        shop.spawn("shop-setup", Service::create_topics);
        shop.wait_for_all()?;
        shop.spawn("web-shop", |it| it.write_kafka(&ORDERS, 3, None));
        shop.spawn("storefront", |it| it.write_kafka(&PAGE_VIEWS, 12, None));
        shop.spawn("warehouse", |it| it.write_kafka(&INVENTORY, 1, None));
        if HAS_SALES {
            shop.spawn("checkout", Service::write_sales);
        }
        shop.spawn("mobile-app", |it| it.write_pulsar(&ORDERS, 1));
        shop.spawn("payment-gateway", |it| it.write_pulsar(&PAYMENTS, 3));
        for partition in 0..usize::from(ORDERS.partitions) {
            shop.spawn("shipping-service", move |it| {
                it.read_pulsar("shipping", &ORDERS, partition)
            });
        }
        let billing = |it: &Service| it.read_kafka("billing", &[&ORDERS, &PAYMENTS], usize::MAX);
        let members = vec![
            shop.spawn("billing-1", billing),
            shop.spawn("billing-2", billing),
            shop.spawn("recommender", |it| {
                it.read_kafka("recommendations", &[&PAGE_VIEWS], usize::MAX)
            }),
            shop.spawn("analytics-job", |it| {
                it.read_kafka("analytics", &[&ORDERS], SLOW_RECORDS_MAX)
            }),
        ];
        let traffic = Traffic { members, stop: stop.clone() };
        shop.wait_for_all()?;
        Ok((!stop.is_set()).then_some(traffic))
    }
}

impl Drop for Traffic {
    /// A member that did not leave would hold up its group at the next start.
    fn drop(&mut self) {
        self.stop.set();
        let clock = SystemClock::default();
        while clock.monotonic() < LEAVE_WAIT_MAX
            && !self.members.iter().all(JoinHandle::is_finished)
        {
            thread::sleep(POLL_EVERY);
        }
    }
}

impl Service {
    /// Runs `work` as the client `name`, again after each error: the user may kill a node or delete a topic.
    fn spawn(
        &self,
        name: &'static str,
        work: impl Fn(&Service) -> Outcome + Send + 'static,
    ) -> JoinHandle<()> {
        let service = Service { name, ..self.clone() };
        self.starting().insert(name, "no response".to_owned());
        thread::spawn(move || {
            while !service.stop.is_set()
                && let Err(error) = work(&service)
            {
                service.starting().entry(name).and_modify(|why| *why = error.to_string());
                service.stop.sleep(TICK);
            }
        })
    }

    fn starting(&self) -> MutexGuard<'_, BTreeMap<&'static str, String>> {
        self.starting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn succeeded(&self) {
        self.starting().remove(self.name);
    }

    fn wait_for_all(&self) -> Result<(), Failure> {
        let clock = SystemClock::default();
        while self.stop.sleep(POLL_EVERY) {
            let starting = self.starting();
            let Some((name, why)) = starting.first_key_value() else { break };
            if clock.monotonic() > START_WAIT_MAX {
                let why = format!("the sample client {name} does not work: {why}");
                return Err(Failure::failed(why));
            }
        }
        Ok(())
    }

    fn connect(&self) -> Result<Client, ClientError> {
        let target = crate::server::plain_target(self.kafka.clone(), RESPONSE_WAIT_MAX);
        Client::connect(Target { client_id: self.name.to_owned(), ..target }, |_, _| ())
    }

    fn create_topics(&self) -> Outcome {
        let mut client = self.connect()?;
        let sales = HAS_SALES.then_some(&SALES);
        for topic in [&ORDERS, &PAYMENTS, &PAGE_VIEWS, &INVENTORY].into_iter().chain(sales) {
            let created = client.create_topic(&NewTopic {
                name: topic.name.to_owned(),
                partitions: Some(topic.partitions.into()),
                replication_factor: None,
                configs: topic
                    .settings
                    .iter()
                    .map(|&(key, value)| (key.into(), value.into()))
                    .collect(),
            });
            if let Err(error) = created
                && error.kind() != ErrorKind::Exists
            {
                return Err(error.into());
            }
        }
        self.succeeded();
        Ok(())
    }

    fn write_sales(&self) -> Outcome {
        let registry = shop::one_of(&self.registries);
        let serializer =
            Serializer::register(registry, SALES.name, shop::SALE_SCHEMA, RESPONSE_WAIT_MAX)?;
        self.write_kafka(&SALES, 3, Some(&serializer))
    }

    /// Writes `mean` records in an average tick, as JSON if there is no serializer.
    fn write_kafka(&self, topic: &Topic, mean: u64, serializer: Option<&Serializer>) -> Outcome {
        let options =
            ProducerOptions { partition: None, batch_bytes: BATCH_BYTES, compression: Codec::None };
        let mut producer = Producer::new(self.connect()?, topic.name, options)?;
        let is_first = self.starting().contains_key(self.name);
        let mut count = if is_first { mean * BACKLOG_TICKS } else { mean };
        loop {
            for (key, value) in (0..count).map(|_| (topic.sample)()) {
                let value = match serializer {
                    Some(serializer) => serializer.serialize(&value)?,
                    None => value.to_string().into_bytes(),
                };
                producer.add(NewRecord {
                    key: Some(key.into()),
                    value: Some(value.into()),
                    headers: vec![Header { key: SOURCE.into(), value: Some(self.name.into()) }],
                    timestamp: SystemClock::default().wall_ms(),
                    partition: None,
                })?;
            }
            producer.flush()?;
            self.succeeded();
            if !self.stop.sleep(TICK) {
                return Ok(());
            }
            count = around(mean);
        }
    }

    /// The same through Pulsar. A key goes to the partition that Kafka's producers choose for it.
    fn write_pulsar(&self, topic: &Topic, mean: u64) -> Outcome {
        let open =
            |index| Connection::open(&self.pulsar, self.name, (topic.name, index))?.producing();
        let mut producers: Vec<Connection> =
            (0..usize::from(topic.partitions)).map(open).collect::<Result<_, _>>()?;
        while self.stop.sleep(TICK) {
            for (key, value) in (0..around(mean)).map(|_| (topic.sample)()) {
                let source = KeyValue { key: SOURCE.to_owned(), value: self.name.to_owned() };
                let producer =
                    &mut producers[partition_of(key.as_bytes(), topic.partitions.into())];
                producer.send(
                    key,
                    value.to_string().into(),
                    source,
                    SystemClock::default().wall_ms(),
                )?;
                self.succeeded();
            }
        }
        Ok(())
    }

    /// Reads at most `count_max` records in a tick.
    fn read_kafka(&self, group: &str, topics: &[&Topic], count_max: usize) -> Outcome {
        let topics = Vec::from_iter(topics.iter().map(|topic| topic.name.to_owned()));
        let options = ConsumerOptions { follow: true, ..ConsumerOptions::default() };
        let mut consumer = Consumer::new(self.connect()?, &topics, options)?;
        let mut member =
            Membership::new(group, std::sync::Arc::new(thetis::SystemClock::default()));
        let mut read = || {
            while !self.stop.is_set() {
                if member.next(&mut consumer, count_max)?.is_some_and(|it| !it.is_empty()) {
                    member.finish(&consumer);
                    self.succeeded();
                    self.stop.sleep(TICK);
                }
            }
            Ok(())
        };
        let outcome: Outcome = read();
        member.leave(&mut consumer)?;
        outcome
    }

    fn read_pulsar(&self, subscription: &str, topic: &Topic, partition: usize) -> Outcome {
        let connection = Connection::open(&self.pulsar, self.name, (topic.name, partition))?;
        let mut consumer = connection.subscribed(subscription)?;
        while !self.stop.is_set() {
            consumer.consume()?;
            self.succeeded();
        }
        Ok(())
    }
}

/// A random count of at least 1 whose average is `mean`.
fn around(mean: u64) -> u64 {
    1 + shop::below(2 * mean - 1)
}
