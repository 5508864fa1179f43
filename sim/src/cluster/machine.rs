//! One machine of a cluster: a disk for each shard, which outlives its processes, and the node that runs there now.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_catalog::{Defaults, Environment, Node};
use thetis_cluster::{BalancerHost, BalancerSettings, Cluster, Objects, Options, ReplicaService};
use thetis_journal::Disk;
use thetis_journal::sim::SimDisk;
use thetis_meta::faults::{FaultRates, FaultyStore};
use thetis_meta::{MetaError, Refusal};
use thetis_object::ObjectStore;
use thetis_object::memory::MemoryObjects;
use thetis_replication::SILENCE_MAX;
use thetis_types::clock::SeededEntropy;
use thetis_types::sync::mpsc;
use thetis_types::{Durability, ShardId, schedule, thread};

use super::applications::Applications;
use super::clients::Clients;
use super::clocks::MachineClock;
use super::metadata::Uplink;
use super::moves::operators::Operators;
use super::network::{Net, Port};
use super::pulsar::executor::Tasks;
use super::pulsar::server::Servers;
use crate::chance::{Tally, one_of};
use crate::disk::{Device, Line};
use crate::records::Records;
use crate::regrouping::regroup;
use crate::world::Time;

/// What all machines use.
pub(super) struct Shared {
    pub(super) time: Arc<Time>,
    pub(super) net: Arc<Net>,
    pub(super) clients: Arc<Clients>,
    pub(super) tally: Arc<Tally>,
    /// In histories with coordinators.
    pub(super) applications: Option<Arc<Applications>>,
    /// In histories of Pulsar.
    pub(super) pulsar: Option<Arc<Servers>>,
    /// In histories in which partitions move.
    pub(super) operators: Option<Arc<Operators>>,
    /// In histories in which nodes balance their load, and close and retire shards.
    pub(super) balancing: Option<BalancerSettings>,
    /// Whether the journals regroup their files.
    pub(super) regroups: bool,
    pub(super) rack_of: fn(u32) -> Option<String>,
    /// In histories with records in objects. Their metadata counts as external.
    pub(super) bucket: Option<Arc<Bucket>>,
}

/// The objects of each shard.
type Bucket = Mutex<BTreeMap<ShardId, Arc<dyn ObjectStore>>>;

impl Shared {
    fn objects(&self) -> Option<Objects> {
        let (bucket, time) = (self.bucket.clone()?, self.time.clone());
        let place = move |shard| {
            let new = Arc::new(MemoryObjects::new(time.clone()));
            Ok(bucket.lock().entry(shard).or_insert(new).clone())
        };
        let (options, materializing) = Default::default();
        Some(Objects { place: Box::new(place), options, materializing })
    }
}

/// The disks of a machine as they were at one time.
pub(super) type Snapshot = BTreeMap<ShardId, SimDisk>;

type Disks = Arc<Mutex<BTreeMap<ShardId, SimDisk>>>;

pub(super) struct Machine {
    node: u32,
    /// Where its next process listens.
    pub(super) port: u64,
    pub(super) uplink: Arc<Uplink>,
    /// How far its wall clock is ahead.
    pub(super) skew_ms: Arc<AtomicI64>,
    disks: Disks,
    pub(super) process: Option<Process>,
}

pub(super) struct Process {
    pub(super) cluster: Arc<Cluster>,
    pub(super) line: Arc<Line>,
    pub(super) meta: Arc<FaultyStore>,
    /// Those of its Pulsar server.
    tasks: Option<Arc<Tasks>>,
}

/// How a process ends.
#[derive(Clone, Copy, Debug)]
pub(super) enum End {
    /// It hands over first.
    Stop,
    Kill,
    PowerCut,
    /// The next one finds empty disks.
    DiskLost,
}

fn disk_of(disks: &Disks, shard: ShardId) -> SimDisk {
    disks.lock().entry(shard).or_insert_with(|| SimDisk::new(schedule::draw())).clone()
}

/// Stops in order. As a real node does, it gives up the shards that stay without a quorum.
fn leave(cluster: &Cluster) {
    let (sender, has_left) = mpsc::sync_channel(1);
    thread::scope(|scope| {
        scope.spawn(move || {
            while has_left.recv_timeout(SILENCE_MAX).is_err() {
                cluster.server.stop_shards_without_quorum();
            }
        });
        cluster.leave();
        sender.try_send(()).expect("the other thread waits for it");
    });
}

/// Regroups the shards that a node leads until its process ends.
fn keep_regrouping(cluster: &Arc<Cluster>, line: Arc<Line>, tally: Arc<Tally>) {
    let cluster = Arc::downgrade(cluster);
    thread::spawn(move || {
        while !line.is_cut() {
            let journals = cluster.upgrade().map(|it| it.server.journals()).unwrap_or_default();
            journals.into_iter().for_each(|journal| regroup(&journal, &tally));
            thread::sleep(Duration::from_millis(500));
        }
    });
}

/// Removes no node. One that is decommissioned while it is down starts again when the faults end, which a real node
/// refuses to do once it is removed.
struct KeepsMembers;

impl BalancerHost for KeepsMembers {
    fn remove_member(&self, _name: u64) -> Result<(), MetaError> {
        Err(Refusal::Fenced.into())
    }
}

impl Machine {
    pub(super) fn new(node: u32, uplink: Uplink) -> Machine {
        Machine {
            node,
            port: 0,
            uplink: Arc::new(uplink),
            skew_ms: Arc::default(),
            disks: Arc::default(),
            process: None,
        }
    }

    pub(super) fn disk(&self, shard: ShardId) -> SimDisk {
        disk_of(&self.disks, shard)
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        let disks = self.disks.lock().clone();
        disks.into_iter().map(|(shard, disk)| (shard, disk.crash())).collect()
    }

    /// Its process is killed, and the next one finds the disks of `snapshot`.
    pub(super) fn roll_back(&mut self, snapshot: Snapshot, net: &Net) {
        self.end(End::Kill, net);
        self.disks = Arc::new(Mutex::new(snapshot));
    }

    /// No disk fails or is full any more.
    pub(super) fn repair_disks(&self) {
        let disks = self.disks.lock().clone();
        for disk in disks.values() {
            disk.fail(None);
            disk.set_capacity(u64::MAX);
        }
    }

    /// Starts a process with its clients. The machine must reach the metadata.
    pub(super) fn start(&mut self, shared: &Shared) {
        let line = Arc::new(Line::default());
        let entropy = Arc::new(SeededEntropy::new(schedule::draw()));
        let meta = FaultyStore::new(self.uplink.clone(), entropy.clone(), FaultRates::default());
        let meta = Arc::new(meta);
        let records =
            Records { store: meta.clone(), line: line.clone(), tally: shared.tally.clone() };
        let port = Port { net: shared.net.clone(), node: self.node, line: line.clone() };
        let (disks, own) = (self.disks.clone(), line.clone());
        let device = move |shard| {
            Ok(Arc::new(Device { disk: disk_of(&disks, shard), line: own.clone() })
                as Arc<dyn Disk>)
        };
        let replica_service = ReplicaService::new(device, Arc::new(port.clone()));
        let clock = MachineClock { time: shared.time.clone(), skew_ms: self.skew_ms.clone() };
        let joined = Cluster::join(Options {
            shared_settings: Default::default(),
            environment: Environment {
                meta: Arc::new(records),
                clock: Arc::new(clock),
                entropy,
                durability: Durability::Disk,
            },
            defaults: Defaults::default(),
            name: self.node.into(),
            is_founder: self.node == 1,
            has_external_metadata: shared.bucket.is_some(),
            boot: None,
            claimant: Default::default(),
            node: Node { rack: (shared.rack_of)(self.node), ..Node::default() },
            address: port.listen(self.port, &replica_service),
            replica_service,
            journal: thetis_journal::Options {
                file_bytes: one_of(&[64 << 10, 256 << 10]),
                os_flush_interval: Duration::from_millis(200),
                flushes_in_flight_max: one_of(&[1, 2, 3]),
                tail_cache_bytes: one_of(&[0, 8 << 20]),
                ..Default::default()
            },
            objects: shared.objects(),
            bookkeeper: None,
        });
        let cluster = Arc::new(joined.expect("nothing keeps it from starting"));
        assert_eq!(cluster.node(), self.node, "a number is given to one node only");
        if let Some(balancing) = shared.balancing {
            cluster
                .start_balancing(balancing, Arc::new(KeepsMembers))
                .expect("there is room for a thread");
        }
        if shared.regroups {
            keep_regrouping(&cluster, line.clone(), shared.tally.clone());
        }
        shared.clients.attend(cluster.catalog(), &line);
        if let Some(applications) = &shared.applications {
            applications.brokers.start(&cluster, &line);
        }
        if let Some(operators) = &shared.operators {
            operators.attend(cluster.catalog(), &line);
        }
        let start = |servers: &Arc<Servers>| {
            servers.start(self.node, cluster.catalog().clone(), line.clone())
        };
        let tasks = shared.pulsar.as_ref().map(start);
        self.process = Some(Process { cluster, line, meta, tasks });
    }

    pub(super) fn end(&mut self, how: End, net: &Net) {
        if let Some(Process { cluster, line, tasks, .. }) = self.process.take() {
            if let End::Stop = how {
                leave(&cluster);
            }
            line.cut();
            tasks.inspect(|tasks| tasks.end());
            net.reset(self.node);
            // Its threads reach nothing any more, and end in their own time.
            thread::spawn(move || drop(cluster));
        }
        let disks = self.disks.lock().clone();
        let left = disks.into_iter().filter_map(|(shard, disk)| match how {
            End::Stop | End::Kill => Some((shard, disk.kill())),
            End::PowerCut => Some((shard, disk.crash())),
            End::DiskLost => None,
        });
        self.disks = Arc::new(Mutex::new(left.collect()));
    }
}
