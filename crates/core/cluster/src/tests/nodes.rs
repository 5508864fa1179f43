//! Three nodes in one process: real journals, real replicas over loopback, one metadata store in memory.

use std::collections::BTreeMap;
use std::io;
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tempfile::TempDir;
use thetis_catalog::{Defaults, Environment, Format, Node, TopicSpec};
use thetis_journal::{Disk, OsDisk};
use thetis_meta::MemoryStore;
use thetis_net::peer::{Peers, Port, Service};
use thetis_replication::{Network, ReplicaService, Serving, Tcp};
use thetis_stream::{Append, Read, Stream};
use thetis_types::clock::{Clock, Entropy, SeededEntropy};
use thetis_types::sync::Mutex;
use thetis_types::testing::eventually;
use thetis_types::{Durability, Entry, EntryFormat, Offset, ShardId};

use crate::load::LoadReports;
use crate::records::{NodeRecord, State};
use crate::{Boot, Claimant, Cluster, Options};

/// The real time, and what a test has added to it.
pub(crate) struct RealClock {
    start: Instant,
    pub(crate) skipped: Mutex<Duration>,
}

impl Clock for RealClock {
    fn wall_ms(&self) -> i64 {
        1_700_000_000_000 + i64::try_from(self.monotonic().as_millis()).unwrap()
    }
    fn monotonic(&self) -> Duration {
        self.start.elapsed() + *self.skipped.lock()
    }
}

/// A node that others reach.
pub(crate) struct Started {
    cluster: Cluster,
    _serving: Serving,
}

impl std::ops::Deref for Started {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

pub(crate) struct Place {
    dir: TempDir,
    pub(crate) environment: Environment,
    pub(crate) time: Arc<RealClock>,
    /// For the nodes that start from now on.
    pub(crate) boot: Boot,
    pub(crate) has_external_metadata: bool,
    /// The setting `data.restored`.
    pub(crate) restored: &'static str,
}

impl Place {
    pub(crate) fn new() -> Place {
        #[expect(clippy::disallowed_methods, reason = "leases run by it")]
        let time = Arc::new(RealClock { start: Instant::now(), skipped: Mutex::default() });
        let clock: Arc<dyn Clock> = time.clone();
        let entropy: Arc<dyn Entropy> = Arc::new(SeededEntropy::new(1));
        let meta = Arc::new(MemoryStore::new(Arc::clone(&clock)));
        let environment = Environment { meta, clock, entropy, durability: Durability::Disk };
        let boot = Boot { id: "first".into(), wait: Duration::from_secs(3600) };
        Place {
            dir: tempfile::tempdir().unwrap(),
            environment,
            time,
            boot,
            has_external_metadata: false,
            restored: "",
        }
    }

    pub(crate) fn directory(&self, name: u64) -> PathBuf {
        self.dir.path().join(name.to_string())
    }

    /// Waits until the threads of a node that was dropped have let go of its replica of the first shard.
    pub(crate) fn await_stopped(&self, name: u64) {
        let disk = OsDisk::new(self.directory(name).join("journal-0")).unwrap();
        eventually("the directory is free", || disk.lock().ok());
    }

    pub(crate) fn start(&self, name: u64) -> Started {
        self.start_with(name, Arc::new(Tcp::default()))
    }

    pub(crate) fn start_with(&self, name: u64, network: Arc<dyn Network>) -> Started {
        let root = self.directory(name);
        let directory = move |shard: ShardId| {
            let dir = root.join(format!("journal-{}", shard.0));
            Ok(Arc::new(OsDisk::of_replica(dir)?) as Arc<dyn Disk>)
        };
        self.join(name, ReplicaService::new(directory, network))
    }

    pub(crate) fn start_on(
        &self,
        name: u64,
        directory: impl Fn(ShardId) -> io::Result<Arc<dyn Disk>> + Send + Sync + 'static,
    ) -> Started {
        self.join(name, ReplicaService::new(directory, Arc::new(Tcp::default())))
    }

    fn join(&self, name: u64, replica_service: Arc<ReplicaService>) -> Started {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let kafka = ("127.0.0.1".to_owned(), 9092);
        let peers = Peers::default();
        let incoming = Port::open(listener, &peers).unwrap().incoming(Service::Replication);
        let serving = Tcp::serve(&replica_service, incoming).unwrap();
        let cluster = Cluster::join(Options {
            environment: self.environment.clone(),
            defaults: Defaults::default(),
            shared_settings: Default::default(),
            name,
            is_founder: true,
            has_external_metadata: self.has_external_metadata,
            boot: Some(self.boot.clone()),
            claimant: match self.restored {
                "" => Claimant::default(),
                restored => Claimant::at(&self.directory(name), restored),
            },
            node: Node {
                id: 0,
                kafka,
                kafka_nodes: None,
                text: None,
                rack: None,
                listeners: Default::default(),
                is_draining: false,
            },
            address,
            replica_service,
            journal: thetis_journal::Options { file_bytes: 1 << 20, ..Default::default() },
            objects: None,
            bookkeeper: None,
        });
        let cluster = cluster.unwrap();
        peers.set_node(cluster.node());
        Started { cluster, _serving: serving }
    }
}

/// Makes the topic "orders".
pub(crate) fn make_topic(node: &Cluster, partitions: u32) {
    let (name, format, configs) = ("orders".into(), Format::Kafka, BTreeMap::new());
    let spec = TopicSpec { name, partitions, format, configs };
    eventually("the topic is made", || node.catalog().create(spec.clone()).ok());
}

/// The partition's stream on whatever node serves it.
pub(crate) fn stream(nodes: &[&Started], index: i32) -> Stream {
    eventually("a node serves the partition", || {
        let mut topics = nodes.iter().filter_map(|node| node.catalog().get("orders"));
        topics.find_map(|topic| topic.partition(index).cloned())
    })
}

pub(crate) fn append(stream: &Stream, what: &str) -> Result<Offset, String> {
    let payload = Bytes::copy_from_slice(what.as_bytes());
    let entry = Entry { record_count: 1, max_timestamp: 1, format: EntryFormat::Record, payload };
    let appending = stream.append(&Append::of(entry)).map_err(|error| error.to_string())?;
    Ok(appending.wait().map_err(|error| error.to_string())?.range.start)
}

pub(crate) fn contents(stream: &Stream) -> Vec<String> {
    let mut found = Vec::new();
    while let Read::Entries(entries) = stream.read(Offset(found.len() as u64), 1 << 20).unwrap() {
        let text = |payload: &Bytes| String::from_utf8(payload.to_vec()).unwrap();
        found.extend(entries.iter().map(|entry| text(&entry.payload)));
    }
    found
}

/// Waits until each node knows all the others, and has no fault.
pub(crate) fn whole(nodes: &[&Started]) {
    let is_well =
        |it: &&Started| it.overview.shards().len() == nodes.len() && it.health.faults().is_empty();
    eventually("the cluster is whole", || nodes.iter().all(is_well).then_some(()));
}

pub(crate) fn says(node: &Started, words: &str) {
    eventually(words, || {
        node.health.faults().iter().any(|fault| fault.what.contains(words)).then_some(())
    });
}

pub(crate) fn replicas_are(node: &Cluster, count: usize) {
    eventually("every shard has its replicas", || {
        let view = node.catalog().view();
        let is_whole =
            view.shards.len() == count && view.shards.values().all(|it| it.replicas.len() == count);
        is_whole.then_some(())
    });
}

#[test]
fn what_a_lost_node_acknowledged_is_served_by_another() {
    let place = Place::new();
    let nodes = [place.start(11), place.start(12), place.start(13)];
    assert_eq!(nodes.each_ref().map(|it| it.node()), [1, 2, 3]);
    replicas_are(&nodes[0], 3);
    make_topic(&nodes[0], 6);
    let all: Vec<&Started> = nodes.iter().collect();
    let mut said: Vec<Vec<String>> = vec![Vec::new(); 6];
    for round in 0..20 {
        for index in 0..6 {
            let what = format!("{index}/{round}");
            let offset = append(&stream(&all, index), &what).unwrap();
            said[index as usize].push(what);
            assert_eq!(offset.0 + 1, said[index as usize].len() as u64);
        }
    }
    // As a crash: it hands over nothing.
    let [first, second, third] = nodes;
    drop(second);
    let left = [&first, &third];
    for index in 0..6 {
        let what = format!("{index}/after");
        eventually("the partition takes records again", || {
            append(&stream(&left, index), &what).ok()
        });
        said[index as usize].push(what);
        assert_eq!(contents(&stream(&left, index)), said[index as usize]);
    }
    // It comes back, gets its replicas, and those that go are not missed.
    let second = place.start(12);
    assert_eq!(second.node(), 2);
    first.leave();
    let left = [&second, &third];
    for index in 0..6 {
        let what = format!("{index}/again");
        eventually("the partition takes records again", || {
            append(&stream(&left, index), &what).ok()
        });
        said[index as usize].push(what);
        assert_eq!(contents(&stream(&left, index)), said[index as usize]);
    }
}

/// The leader may have given its shard other replicas after somebody looked and before its term ended. What it
/// acknowledged meanwhile is in those alone.
#[test]
fn a_takeover_asks_the_replicas_that_count_when_the_term_has_ended() {
    let place = Place::new();
    let [first, second, third] = [place.start(11), place.start(12), place.start(13)];
    replicas_are(&first, 3);
    let meta = &*place.environment.meta;
    let shard = ShardId(second.node() - 1);
    let mut outdated = State::read(meta).unwrap();
    outdated.replicas.get_mut(&shard).unwrap().retain(|replica| replica.node == third.node());
    // Only this call takes it over.
    first.server.busy.lock().insert(shard);
    first.reconciler.takeovers.take_over(shard, &outdated).unwrap();
    first.server.busy.lock().remove(&shard);
    // All three go equally far, and then the third is not chosen.
    let leader = State::read(meta).unwrap().terms[&shard].0.owner;
    assert!(leader.is_some() && leader != Some(third.node()), "{leader:?}");
}

#[test]
#[ignore = "ci: slow"]
fn a_drained_node_serves_nothing_until_it_takes_part_again() {
    let place = Place::new();
    let nodes = [place.start(11), place.start(12), place.start(13)];
    let [first, second, third] = &nodes;
    replicas_are(first, 3);
    let shard = ShardId(second.node() - 1);
    let serves = |node: &Cluster| {
        node.catalog().stores().iter().any(|it| it.limits().shard == shard).then_some(())
    };
    eventually("the shard is served", || serves(second));
    assert!(first.operator.drain(second.node(), true).unwrap());
    eventually("another node serves the shard", || serves(first).or_else(|| serves(third)));
    assert!(second.catalog().stores().is_empty());
    // Each change of leader has taken one epoch: the next leader had everything, so nothing was fenced.
    let term = |state: State| state.terms[&shard].0.clone();
    assert_eq!(term(State::read(&*place.environment.meta).unwrap()).epoch, 2);
    assert!(first.operator.drain(second.node(), false).unwrap());
    eventually("the shard is back", || serves(second));
    assert!(!first.operator.drain(9, true).unwrap());
}

#[test]
fn a_node_without_a_quorum_can_still_stop() {
    let place = Place::new();
    let [first, second, third] = [place.start(11), place.start(12), place.start(13)];
    replicas_are(&first, 3);
    drop((second, third));
    // Nobody can take over what it serves, and nobody waits for that.
    first.leave();
}

/// With the first number it would bring an empty first shard, in the place of all that the founder has stored.
#[test]
fn no_node_gets_its_number_before_the_founder() {
    let place = Place::new();
    let register = |name, is_founder| {
        let record = NodeRecord::new(Node::default(), name, String::new());
        crate::register(&*place.environment.meta, record, is_founder).map(|it| it.node.id)
    };
    assert!(register(12, false).unwrap_err().is_retryable());
    assert_eq!([register(11, true).unwrap(), register(12, false).unwrap()], [1, 2]);
}

/// No timer of the asked node decides which period its report covers.
#[test]
fn a_node_measures_its_load_when_it_is_asked() {
    let place = Place::new();
    let nodes = [place.start(11), place.start(12)];
    replicas_are(&nodes[0], 2);
    make_topic(&nodes[0], 2);
    let loads = nodes.each_ref().map(|it| LoadReports::new(&it.operator.local, it.catalog()));
    loads.iter().for_each(|it| it.share_load(Duration::from_millis(2)));
    let state = State::read(&*place.environment.meta).unwrap();
    eventually("both report load", || {
        (0..2).for_each(|index| _ = append(&stream(&nodes.each_ref(), index), "load"));
        let reports = loads[0].reports(false, &state);
        (reports.values().filter(|it| it.load > 0).count() == 2).then_some(())
    });
}

/// As after a restore that gave up the shard of a node which the backup lacks.
#[test]
fn no_node_gets_the_number_of_a_lost_shard_that_a_topic_names() {
    let place = Place::new();
    let nodes = [place.start(11), place.start(12)];
    replicas_are(&nodes[0], 2);
    make_topic(&nodes[0], 4);
    drop(nodes);
    [11, 12].into_iter().for_each(|name| place.await_stopped(name));
    let meta = &*place.environment.meta;
    let lacking = [crate::records::node_key(2), crate::records::term_key(ShardId(1))];
    let _ = meta.batch(lacking.map(thetis_meta::Write::delete).into()).unwrap();
    let record = NodeRecord::new(Node::default(), 13, String::new());
    assert_eq!(crate::register(meta, record, false).unwrap().node.id, 3);
}

#[test]
fn a_node_gets_the_number_that_it_asks_for_unless_that_was_given() {
    let place = Place::new();
    let register = |name, id| {
        let record = NodeRecord::new(Node { id, ..Node::default() }, name, String::new());
        crate::register(&*place.environment.meta, record, true).map(|it| it.node.id)
    };
    assert!(register(13, 3).unwrap_err().is_retryable());
    let numbers = [(11, 1), (13, 3), (12, 2), (14, 0), (13, 3)];
    assert_eq!(numbers.map(|(name, id)| register(name, id).unwrap()), [1, 3, 2, 4, 3]);
    assert!(matches!(register(15, 2), Err(crate::Error::NumberTaken { wanted: 2, free: 5 })));
    assert!(matches!(register(13, 2), Err(crate::Error::OtherNumber { wanted: 2, node: 3 })));
}

#[test]
fn a_copy_of_a_running_node_is_refused() {
    let place = Place::new();
    let node = place.start(11);
    let service = Arc::clone(&node.local.replica_service);
    let check = || crate::identity::refuse_clone(&*place.environment.meta, 11, &service);
    let refused = eventually("the node responds", || check().err()).to_string();
    assert!(refused.contains("a copy of that of node 1"), "{refused}");
    drop(node);
    check().unwrap();
}
