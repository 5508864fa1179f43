//! All machines of a cluster, and what a history can do to them. Nodes are numbered from 1, in the order they were added.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thetis_catalog::{Format, TopicSpec, View};
use thetis_cluster::Cluster;
use thetis_meta::faults::FaultRates;
use thetis_meta::{Key, MemoryStore, MetaStore as _};
use thetis_types::{schedule, thread};

use super::applications::Applications;
use super::broker::{Brokers, TRANSACTIONS_TOPIC};
use super::clients::{Clients, TOPIC, served};
use super::machine::{End, Machine, Shared, Snapshot};
use super::metadata::{Access, Uplink};
use super::network::Way;
use crate::chance::Tally;
use crate::kafka::writer::{self, OFFSETS_TOPIC};
use crate::world::Time;

const LOOK_EVERY: Duration = Duration::from_millis(200);
/// How long a cluster without faults may take to be whole again.
pub(super) const HEALING_MAX: Duration = Duration::from_secs(60);

pub(super) struct Site {
    pub(super) shared: Shared,
    pub(super) meta: Arc<MemoryStore>,
    pub(super) machines: BTreeMap<u32, Machine>,
    added: u32,
    partitions: u32,
}

/// The records of one kind about nodes and shards.
pub(super) fn records(kind: &'static str) -> Key {
    Key::of("cluster").word(kind)
}

impl Site {
    pub(super) fn new(tally: Arc<Tally>) -> Site {
        let time = Arc::new(Time::default());
        let meta = Arc::new(MemoryStore::new(time.clone()));
        let clients = Arc::new(Clients::new(tally.clone()));
        let shared = Shared {
            time,
            net: Arc::default(),
            clients,
            tally,
            applications: None,
            pulsar: None,
            operators: None,
            balancing: None,
            regroups: false,
            bucket: None,
            rack_of: |_| None,
        };
        Site { shared, meta, machines: BTreeMap::new(), added: 0, partitions: 0 }
    }

    /// A new machine joins.
    pub(super) fn add(&mut self) {
        self.added += 1;
        self.machines.insert(self.added, Machine::new(self.added, Uplink::new(self.meta.clone())));
        self.start(self.added);
    }

    /// Starts a node unless it runs.
    pub(super) fn start(&mut self, node: u32) {
        let machine = self.machines.get_mut(&node).expect("it was added");
        if machine.process.is_none() {
            schedule::note(format_args!("node {node} starts"));
            machine.uplink.set(Access::Open);
            machine.start(&self.shared);
        }
    }

    pub(super) fn end(&mut self, node: u32, how: End) {
        schedule::note(format_args!("node {node} ends: {how:?}"));
        self.machines.get_mut(&node).expect("it was added").end(how, &self.shared.net);
    }

    /// Kills a node, and starts it on its disks of an earlier time.
    pub(super) fn roll_back(&mut self, node: u32, snapshot: Snapshot) {
        schedule::note(format_args!("node {node} goes back in time"));
        self.shared.tally.count("disk: rolled back");
        let machine = self.machines.get_mut(&node).expect("it was added");
        machine.roll_back(snapshot, &self.shared.net);
        self.start(node);
    }

    pub(super) fn node(&self, node: u32) -> Option<&Arc<Cluster>> {
        self.machines[&node].process.as_ref().map(|process| &process.cluster)
    }

    pub(super) fn running(&self) -> impl Iterator<Item = &Arc<Cluster>> {
        self.machines.keys().filter_map(|node| self.node(*node))
    }

    /// Makes the topic, with a partition for each node so far.
    pub(super) fn make_topic(&mut self) {
        self.make_topic_of(self.added);
    }

    pub(super) fn make_topic_of(&mut self, partitions: u32) {
        self.await_whole();
        self.partitions = partitions;
        let (name, configs) = (TOPIC.to_owned(), BTreeMap::new());
        let spec = TopicSpec { name, partitions, format: Format::Kafka, configs };
        self.node(1).expect("it runs").catalog().create(spec).expect("nothing fails yet");
    }

    /// Sets both directions between two nodes.
    pub(super) fn link(&self, one: u32, other: u32, way: Way) {
        schedule::note(format_args!("between {one} and {other}: {way:?}"));
        self.shared.net.set(one, other, way);
        self.shared.net.set(other, one, way);
    }

    pub(super) fn access(&self, node: u32, access: Access) {
        schedule::note(format_args!("metadata for node {node}: {access:?}"));
        self.machines[&node].uplink.set(access);
    }

    /// The node reaches neither others nor the metadata.
    pub(super) fn isolate(&self, node: u32) {
        self.access(node, Access::Cut);
        self.machines.keys().for_each(|other| self.link(node, *other, Way::Cut));
    }

    /// Others take the node for lost, though it is not.
    pub(super) fn end_lease(&self, node: u32) {
        let alive = self.meta.get(&records("alive").number(node.into()));
        if let Some(lease) = alive.expect("memory does not fail").and_then(|alive| alive.lease) {
            self.meta.revoke_lease(lease).expect("memory does not fail");
        }
    }

    pub(super) fn view(&self) -> View {
        thetis_cluster::view(&*self.meta).expect("memory does not fail")
    }

    /// Waits until something is so, but no longer than `timeout`; whether it is. Returns right after the write to
    /// metadata that made it so.
    pub(super) fn wait(&self, timeout: Duration, is_so: impl FnMut(&View) -> bool) -> bool {
        self.wait_under(&Key::of("cluster"), timeout, is_so)
    }

    /// The same for what a write under `prefix` makes so.
    pub(super) fn wait_under(
        &self,
        prefix: &Key,
        timeout: Duration,
        mut is_so: impl FnMut(&View) -> bool,
    ) -> bool {
        let watch = self.meta.watch(prefix).expect("there are few");
        let until = schedule::elapsed() + timeout;
        while !is_so(&self.view()) {
            if schedule::elapsed() >= until {
                return false;
            }
            let _ = watch.wait(LOOK_EVERY);
        }
        true
    }

    /// Whether each shard is served by one node, and has all its replicas.
    fn is_whole(&self, view: &View) -> bool {
        let wanted = self.machines.len().min(3);
        let is_kept = |node: &u32| self.machines.contains_key(node);
        let stores: usize = self.running().map(|node| node.catalog().stores().len()).sum();
        let is_replicated = |node: &Arc<Cluster>| {
            let mut states = node.overview.shards().into_iter().flat_map(|shard| shard.replicas);
            states.all(|(_, state)| matches!(state.as_deref(), Some("serves" | "follows")))
        };
        view.shards
            .values()
            .all(|it| it.replicas.len() == wanted && it.replicas.iter().all(is_kept))
            && view.shards.keys().all(|shard| view.owner(*shard).is_some())
            && stores == view.shards.len()
            && self.running().all(is_replicated)
    }

    pub(super) fn await_whole(&self) {
        if !self.wait(HEALING_MAX, |view| self.is_whole(view)) {
            let seen =
                |it: &Arc<Cluster>| (it.node(), it.catalog().stores().len(), it.overview.shards());
            let nodes: Vec<_> = self.running().map(seen).collect();
            panic!("the cluster does not become whole: {:?} {nodes:?}", self.view().shards);
        }
    }

    /// Ends all faults.
    pub(super) fn heal(&mut self) {
        schedule::note(format_args!("all faults end"));
        self.shared.net.open_all();
        for machine in self.machines.values() {
            machine.uplink.set(Access::Open);
            machine.repair_disks();
            machine.skew_ms.store(0, Ordering::Relaxed);
            if let Some(process) = &machine.process {
                process.meta.set_rates(FaultRates::default());
            }
        }
        Vec::from_iter(self.machines.keys().copied()).into_iter().for_each(|node| self.start(node));
    }

    /// Each partition must take a record, and have all that clients know of it.
    pub(super) fn check_partitions(&self) {
        let clients = &self.shared.clients;
        let until = schedule::elapsed() + HEALING_MAX;
        // A shard may be on its way home.
        let streams = loop {
            let streams: Vec<_> = self.running().flat_map(|node| served(node.catalog())).collect();
            if streams.len() == self.partitions as usize
                && streams.iter().all(|stream| clients.write(stream, 20))
            {
                break streams;
            }
            assert!(schedule::elapsed() < until, "a partition takes no records");
            thread::sleep(LOOK_EVERY);
        };
        for stream in streams {
            let id = stream.id();
            clients.check(stream, || self.running().find_map(|node| node.catalog().stream(id)));
        }
    }

    /// Ends all faults, and checks all that was promised.
    pub(super) fn heal_and_check(mut self) {
        self.heal();
        for node in self.running() {
            node.operator.drain(node.node(), false).expect("nothing fails any more");
        }
        self.shared.clients.are_writing.store(false, Ordering::Relaxed);
        self.await_whole();
        if let Some(applications) = &self.shared.applications {
            applications.finish_and_check();
        }
        if let Some(operators) = &self.shared.operators {
            self.finish_moves(operators);
        }
        self.check_partitions();
        self.await_health();
        // Beside a bucket, a journal may begin again, and a replica that is left then keeps its last file aside.
        for (node, machine) in self.machines.iter().filter(|_| self.shared.bucket.is_none()) {
            let kept = super::damage::files_kept_aside(&machine.disk(super::scenarios::SHARD));
            assert!(kept.is_empty(), "a leader lacked committed bytes of node {node}: {kept:?}");
        }
        self.shared.tally.rest();
        self.machines.values_mut().for_each(|machine| machine.end(End::Kill, &self.shared.net));
    }

    /// Gives every node a broker from now on. `homes` are the nodes that create the partitions of producers, of the
    /// transaction coordinator and of the group coordinator.
    pub(super) fn add_brokers(&mut self, homes: [u32; 3]) -> Arc<Applications> {
        let topics = [(writer::TOPIC, 2), (TRANSACTIONS_TOPIC, 1), (OFFSETS_TOPIC, 1)];
        for ((name, partitions), home) in topics.into_iter().zip(homes) {
            self.create_on(home, name, partitions);
        }
        // Where partitions move, compaction meets their earlier parts.
        let compacts = self.shared.operators.is_some();
        let brokers =
            Arc::new(Brokers::new(self.shared.net.clone(), self.shared.tally.clone(), compacts));
        for process in self.machines.values().filter_map(|it| it.process.as_ref()) {
            process.cluster.catalog().refresh().expect("nothing fails yet");
            brokers.start(&process.cluster, &process.line);
        }
        let applications = Arc::new(Applications::new(brokers, compacts));
        self.shared.applications.insert(applications).clone()
    }

    /// Creates a topic in a shard that `node` serves.
    pub(super) fn create_on(&self, node: u32, name: &str, partitions: u32) {
        let (name, configs) = (name.to_owned(), BTreeMap::new());
        let spec = TopicSpec { name, partitions, format: Format::Kafka, configs };
        self.node(node).expect("it runs").catalog().create_here(spec).expect("nothing fails yet");
    }
}
