//! Histories of Pulsar's server. Each node runs the product's sessions, subscriptions, transactions, retention and
//! compaction, and clients speak the protocol to it. Owns which clients and faults a history has, and the final check.

mod consumer;
pub(super) mod executor;
mod incidents;
mod ledger;
mod producer;
pub(super) mod server;
mod transactions;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use thetis_catalog::{Format, TopicSpec};
use thetis_journal::sim::{Call, Fault};
use thetis_meta::faults::FaultRates;
use thetis_meta::record::RecordKind;
use thetis_meta::{Key, Write};
use thetis_pulsar::wire::SubscriptionType;
use thetis_types::thread::{self, JoinHandle};
use thetis_types::{ShardId, schedule};

use super::applications::retry;
use super::machine::End;
use super::site::Site;
use super::storm;
use crate::chance::{Tally, below, once_in, one_of};
use crate::disk::Line;
use crate::world::Time;
use consumer::Consumer;
pub use incidents::PULSAR_INCIDENTS;
pub(super) use incidents::acknowledge_during_a_move;
use ledger::Ledger;
use producer::Producer;
use server::Servers;
use transactions::Processor;

const TOPIC: &str = "events";
const BACKOFF: Duration = Duration::from_millis(100);
/// How long a subscription may take to deliver its backlog once the cluster is whole.
const BACKLOG_WAIT_MAX: Duration = Duration::from_secs(15);

/// Subscriptions, named for how their consumers acknowledge.
const SINGLE: &str = "single";
const CUMULATIVE: &str = "cumulative";
const TRANSACTIONAL: &str = "transactional";
const SEEKING: &str = "seeking";

type TopicSettings = &'static [(&'static str, &'static str)];

/// Settings of a topic that keeps everything, that is trimmed behind its subscriptions, and that is compacted.
pub(super) const KEPT: TopicSettings = &[("retention.ms", "-1")];
pub(super) const TRIMMED: TopicSettings = &[("retention.bytes", "0")];
pub(super) const COMPACTED: TopicSettings =
    &[("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0")];

/// What clients are told. A process may die right after one of them.
const PROMISES: [&str; 5] = [
    "pulsar: stored",
    "pulsar: acknowledged",
    "pulsar: sought",
    "pulsar: committed",
    "pulsar: aborted",
];

/// More than all jumps of the clock in a history together.
const DAY_MS: i64 = 24 * 60 * 60 * 1_000;

/// What all clients share. Its locks are not the simulation's: nobody else runs while one is held.
struct Clients {
    servers: Arc<Servers>,
    time: Arc<Time>,
    tally: Arc<Tally>,
    ledger: Mutex<Ledger>,
    /// The process that makes this promise next dies at once.
    fatal: Mutex<Option<&'static str>>,
    is_ending: AtomicBool,
    threads: Mutex<Vec<JoinHandle<()>>>,
    /// Those of the subscriptions that exist.
    subscriptions: Vec<&'static str>,
}

/// One node, whose processes die and whose disk and metadata fail.
pub(super) fn play_restarts(site: &mut Site, settings: TopicSettings) {
    let clients = Clients::start(site, settings, 1);
    for _ in 0..4 + below(3) {
        thread::sleep(Duration::from_millis(300 + below(1_000)));
        if once_in(2) {
            site.await_whole();
            disturb(site);
            thread::sleep(Duration::from_millis(below(1_000)));
            site.heal();
            thread::sleep(Duration::from_millis(below(1_000)));
        }
        clients.die_after(one_of(&PROMISES));
        let (name, how) =
            one_of(&[("node: killed", End::Kill), ("node: power cut", End::PowerCut)]);
        site.shared.tally.count(name);
        site.end(1, how);
        site.start(1);
        site.await_whole();
    }
    clients.finish_and_check(site);
}

/// Has calls of the only node fail.
fn disturb(site: &Site) {
    let machine = &site.machines[&1];
    let disk = machine.disk(ShardId(0));
    let name = match below(3) {
        0 => {
            site.fill_disk();
            "disk: full"
        }
        1 => {
            let call = one_of(&[Call::Write, Call::Sync]);
            disk.fail(Some(Fault { call, after: below(10), sticky: false }));
            "disk: a call fails"
        }
        _ => {
            let rates = FaultRates { refuse: 50, lose_answer: 100, lose_request: 50, delay: 100 };
            machine.process.iter().for_each(|process| process.meta.set_rates(rates));
            "metadata: unreliable"
        }
    };
    schedule::note(format_args!("{name}"));
    site.shared.tally.count(name);
}

/// Three nodes, with all faults of a cluster.
pub(super) fn play_failovers(site: &mut Site, settings: TopicSettings) {
    let clients = Clients::start(site, settings, 3);
    storm::strike_at_random(site);
    clients.finish_and_check(site);
}

/// Creates the topic, with deduplication (docs/formats/pulsar.md).
fn create_topic(site: &Site, settings: TopicSettings) {
    let catalog = site.node(1).expect("it runs").catalog();
    let configs: BTreeMap<_, _> =
        settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let spec = TopicSpec { name: TOPIC.to_owned(), partitions: 1, format: Format::Pulsar, configs };
    catalog.create_here(spec).expect("nothing fails yet");
    let name = format!("persistent://public/default/{TOPIC}");
    let key = Key::of("pulsar").word("policies").word("topic").text(&name);
    let policies = RecordKind { kind: 0x0a02, schema: 1 }.seal(br#"{"deduplicationEnabled":true}"#);
    let _ = catalog.environment().meta.write(Write::put(key, policies)).expect("nothing fails yet");
}

impl Clients {
    /// Starts the nodes, and creates the topic.
    fn new(
        site: &mut Site,
        settings: TopicSettings,
        nodes: u32,
        subscriptions: Vec<&'static str>,
    ) -> Arc<Clients> {
        let (time, tally) = (site.shared.time.clone(), site.shared.tally.clone());
        let servers = Arc::new(Servers::new(time.clone(), tally.clone()));
        site.shared.pulsar = Some(servers.clone());
        site.found(nodes);
        create_topic(site, settings);
        Arc::new(Clients {
            servers,
            time,
            tally,
            ledger: Mutex::default(),
            fatal: Mutex::default(),
            is_ending: AtomicBool::new(false),
            threads: Mutex::default(),
            subscriptions,
        })
    }

    /// The same, and starts clients that work at random until the history ends.
    fn start(site: &mut Site, settings: TopicSettings, nodes: u32) -> Arc<Clients> {
        let mut subscriptions = vec![CUMULATIVE, SINGLE, TRANSACTIONAL];
        subscriptions.extend((settings == KEPT).then_some(SEEKING));
        let clients = Clients::new(site, settings, nodes, subscriptions);
        // Before the first message, which would be removed without them.
        for name in &clients.subscriptions {
            retry("subscribe", || Consumer::new(name, SubscriptionType::Shared).receive(&clients));
        }
        clients.start_consumers();
        for (name, pause_ms) in [("busy", 300), ("seldom", 4_000)] {
            let mut producer = Producer::new(name);
            clients.repeat(name, pause_ms, move |clients| producer.step(clients));
        }
        clients
    }

    fn start_consumers(self: &Arc<Self>) {
        let shared = [SubscriptionType::Shared, SubscriptionType::KeyShared];
        let kind = one_of(&shared);
        for _ in 0..=below(2) {
            self.consume(Consumer::new(SINGLE, kind), Consumer::acknowledge_some);
        }
        let kind = one_of(&[SubscriptionType::Exclusive, SubscriptionType::Failover]);
        self.consume(Consumer::new(CUMULATIVE, kind), Consumer::acknowledge_cumulatively);
        if self.subscriptions.contains(&SEEKING) {
            let consumer = Consumer::new(SEEKING, SubscriptionType::Exclusive);
            self.consume(consumer, |consumer, clients| match below(12) {
                0 => consumer.unsubscribe(clients),
                1..4 => consumer.seek_anywhere(clients),
                _ => consumer.acknowledge_some(clients),
            });
        }
        let kind = one_of(&[SubscriptionType::Shared, SubscriptionType::Exclusive]);
        let seeks = kind == SubscriptionType::Exclusive && self.subscriptions.contains(&SEEKING);
        let mut processor = Processor::new(Consumer::new(TRANSACTIONAL, kind), seeks);
        self.repeat(TRANSACTIONAL, 400, move |clients| _ = processor.step(clients));
    }

    fn consume(
        self: &Arc<Self>,
        mut consumer: Consumer,
        act: fn(&mut Consumer, &Clients) -> Option<()>,
    ) {
        consumer.skips_receipts = true;
        self.repeat("consumer", 400, move |clients| {
            act(&mut consumer, clients);
            if once_in(10) {
                consumer.disconnect();
            }
        });
    }

    /// Calls `step` with pauses below `pause_ms_max`.
    fn repeat(
        self: &Arc<Self>,
        name: &str,
        pause_ms_max: u64,
        mut step: impl FnMut(&Clients) + Send + 'static,
    ) {
        let clients = self.clone();
        let client = thread::Builder::new().name(name.to_owned()).spawn(move || {
            while !clients.is_ending.load(Ordering::Relaxed) {
                step(&clients);
                thread::sleep(Duration::from_millis(below(pause_ms_max)));
            }
        });
        self.threads.lock().push(client.expect("the machine has room for a thread"));
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock()
    }

    /// The process of this line has told a client `what`.
    fn promised(&self, what: &'static str, line: &Line) {
        self.tally.count(what);
        if self.fatal.lock().take_if(|fatal| *fatal == what).is_some() {
            line.cut();
        }
    }

    /// Waits a while for a process to make this promise, and to die of it.
    fn die_after(&self, promise: &'static str) {
        *self.fatal.lock() = Some(promise);
        let until = schedule::elapsed() + Duration::from_secs(1);
        while self.fatal.lock().is_some() && schedule::elapsed() < until {
            thread::sleep(BACKOFF);
        }
        *self.fatal.lock() = None;
    }

    /// Ends all faults. Then each subscription must deliver all that is not acknowledged, and nothing that is.
    fn finish_and_check(&self, site: &mut Site) {
        self.is_ending.store(true, Ordering::Relaxed);
        site.heal();
        for node in site.running() {
            node.operator.drain(node.node(), false).expect("nothing fails any more");
        }
        site.await_whole();
        let threads = std::mem::take(&mut *self.threads.lock());
        threads.into_iter().for_each(|it| it.join().expect("a panic ends the simulation"));
        // A consumer that has got this message has got all committed ones.
        let mut last = Producer::new("last");
        last.add(self, None);
        retry("send", || last.flush(self));
        // Delayed messages are due, and transactions have timed out.
        self.time.set_wall(DAY_MS);
        for name in &self.subscriptions {
            self.check_backlog(name);
            self.ledger().end_doubts();
        }
        self.ledger().check_order();
    }

    fn check_backlog(&self, name: &'static str) {
        let kind =
            if name == SINGLE { SubscriptionType::Shared } else { SubscriptionType::Exclusive };
        let mut consumer = Consumer::new(name, kind);
        let until = schedule::elapsed() + BACKLOG_WAIT_MAX;
        loop {
            let received = consumer.receive(self).unwrap_or_default();
            let missing = &self.ledger().backlog(name) - &received;
            if missing.is_empty() {
                return;
            }
            assert!(schedule::elapsed() < until, "{name} does not get the messages {missing:?}");
            thread::sleep(BACKOFF);
        }
    }
}
