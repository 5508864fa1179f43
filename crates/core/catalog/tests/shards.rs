//! Topics of a cluster: two nodes over one metadata store, each with a shard.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::nodes::{Nodes, environment};
use crate::rig::{self, Rig, configs, spec};
use thetis_catalog::{
    Catalog, CatalogError, Defaults, Deletion, Environment, HookError, Node, Partition, TopicHooks,
    TopicSpec,
};
use thetis_stream::Append;
use thetis_types::clock::ManualClock;
use thetis_types::{Durability, Entry, EntryFormat, Offset, ShardId};

/// Node 0 serves shard 0, node 1 serves shard 1.
pub(crate) fn cluster() -> ([Arc<Catalog>; 2], Nodes) {
    cluster_over(environment())
}

pub(crate) fn cluster_over(environment: Environment) -> ([Arc<Catalog>; 2], Nodes) {
    let open = |_| Catalog::open_clustered(environment.clone(), Defaults::default()).unwrap();
    let catalogs = [0, 1].map(open).map(Arc::new);
    let peers = [0, 1].map(|id| Node {
        id,
        kafka: ("127.0.0.1".into(), 9092),
        text: None,
        rack: None,
        kafka_nodes: None,
        listeners: Default::default(),
        is_draining: false,
    });
    let shards = Nodes::new(environment, catalogs.clone(), peers, vec![0, 1]);
    (catalogs, shards)
}

fn append(catalog: &Catalog, index: i32) -> Offset {
    let payload = bytes::Bytes::from_static(b"x");
    let entry = Entry { record_count: 1, max_timestamp: 1, format: EntryFormat::Record, payload };
    let stream = catalog.get("orders").unwrap().partition(index).unwrap().clone();
    stream.append(&Append::of(entry)).unwrap().wait().unwrap().range.start
}

fn here(catalog: &Catalog) -> Vec<bool> {
    let topic = catalog.get("orders").unwrap();
    topic.partitions.iter().map(|partition| partition.here().is_some()).collect()
}

#[test]
fn partitions_are_spread_and_follow_their_shard() {
    let (nodes, mut shards) = cluster();
    nodes[0].create(spec("orders", 4)).unwrap();
    assert!(nodes[1].get("orders").is_none());
    assert!(nodes[1].refresh().unwrap() && !nodes[1].refresh().unwrap());
    assert_eq!(here(&nodes[0]), [true, false, true, false]);
    assert_eq!(here(&nodes[1]), [false, true, false, true]);
    assert_eq!((append(&nodes[0], 0), append(&nodes[1], 1)), (Offset(0), Offset(0)));

    // Node 1 is lost; node 0 takes its shard over.
    shards.serve(1, 0);
    assert_eq!(here(&nodes[0]), [true; 4]);
    assert_eq!(append(&nodes[0], 1), Offset(1), "nothing acknowledged is lost");
    assert!(nodes[0].leave(ShardId(1)).is_some() && nodes[0].leave(ShardId(1)).is_none());
    assert_eq!(here(&nodes[0]), [true, false, true, false]);
}

#[test]
fn a_topic_is_created_and_grown_while_no_shard_has_a_leader() {
    let (nodes, mut shards) = cluster();
    shards.leave(0);
    shards.leave(1);
    nodes[0].create(spec("orders", 2)).unwrap();
    nodes[0].add_partitions("orders", 4).unwrap();
    shards.serve(0, 1);
    shards.serve(1, 1);
    assert_eq!([0, 1, 2, 3].map(|index| append(&nodes[1], index)), [Offset(0); 4]);
}

#[test]
fn a_large_topic_of_another_node_is_loaded_with_few_looks_into_metadata() {
    let rig = Rig::new();
    let (nodes, _shards) = cluster_over(Environment { meta: rig.meta.clone(), ..environment() });
    nodes[0].create(spec("orders", 5_000)).unwrap();
    nodes[0].create(spec("others", 2)).unwrap();
    let before = rig.meta.reads();
    nodes[1].refresh().unwrap();
    assert_eq!(here(&nodes[1]).iter().filter(|is_here| **is_here).count(), 2_500);
    let reads = rig.meta.reads() - before;
    assert!(reads < 10, "{reads} reads");
}

#[test]
fn what_one_node_changes_the_others_follow() {
    let (nodes, _shards) = cluster();
    nodes[0].create(spec("orders", 2)).unwrap();
    nodes[1].refresh().unwrap();
    let lasting = [("thetis.durability".to_owned(), "os".to_owned())];
    nodes[0].set_configs("orders", lasting.into()).unwrap();
    nodes[1].refresh().unwrap();
    let topic = nodes[1].get("orders").unwrap();
    assert_eq!(topic.partition(1).unwrap().durability(), Durability::Os);

    let id = topic.partitions[1].id();
    nodes[0].delete("orders").unwrap();
    assert!(nodes[1].get("orders").is_none() && nodes[1].stores()[0].get(id).is_none());
    // The name again, made by the other node.
    nodes[1].create(spec("orders", 2)).unwrap();
    nodes[0].refresh().unwrap();
    let again = nodes[0].get("orders").unwrap();
    assert!(again.partitions.iter().map(Partition::id).all(|new| new != id));
}

#[test]
fn a_change_of_one_topic_makes_a_node_read_that_topic_only() {
    let rig = Rig::new();
    let (nodes, _shards) = cluster_over(Environment { meta: rig.meta.clone(), ..environment() });
    nodes[1].refresh_heard().unwrap();
    let many = (0..3_000).map(|number| spec(&format!("t{number}"), 1)).collect();
    assert!(nodes[0].create_all(many).iter().all(Result::is_ok));
    nodes[1].refresh_heard().unwrap();
    assert_eq!(nodes[1].list().len(), 3_000);
    nodes[0].set_configs("t7", configs(&[("retention.ms", "5")])).unwrap();
    let before = rig.meta.reads();
    nodes[1].refresh_heard().unwrap();
    assert_eq!(rig.meta.reads() - before, 1);
    assert_eq!(nodes[1].get("t7").unwrap().configs().get("retention.ms"), "5");

    // So does a node that must be sure to know all topics: to list them, or to serve a shard.
    nodes[0].set_configs("t8", configs(&[("retention.ms", "6")])).unwrap();
    let before = rig.meta.reads();
    assert!(nodes[1].refresh().unwrap());
    assert_eq!(rig.meta.reads() - before, 2);
    assert_eq!(nodes[1].get("t8").unwrap().configs().get("retention.ms"), "6");
}

#[test]
fn recent_changes_are_known_by_name() {
    let (nodes, _shards) = cluster();
    let names = |names: &[&str]| Some(names.iter().map(|name| (*name).to_owned()).collect());
    nodes[0].create(spec("old", 1)).unwrap();
    nodes[0].create(spec("kept", 1)).unwrap();
    nodes[1].refresh().unwrap();
    let before = nodes[1].changes();
    assert_eq!(nodes[1].changed_since(before), names(&[]));
    nodes[0].create(spec("new", 1)).unwrap();
    nodes[0].delete("old").unwrap();
    nodes[1].refresh().unwrap();
    assert_eq!(nodes[1].changed_since(before), names(&["new", "old"]));
    let many = (0..5_000).map(|number| spec(&format!("t{number}"), 1)).collect();
    assert!(nodes[1].create_all(many).iter().all(Result::is_ok));
    assert_eq!(nodes[1].changed_since(before), None);
    assert_eq!(nodes[1].changed_since(nodes[1].changes() - 1), names(&["t4999"]));
}

#[test]
fn retention_trims_many_partitions_with_few_reads_and_writes() {
    let rig = Rig::new();
    let (nodes, mut shards) = cluster_over(Environment { meta: rig.meta.clone(), ..environment() });
    let configs = configs(&[("retention.ms", "1000")]);
    let spec = |number| TopicSpec { configs: configs.clone(), ..spec(&format!("t{number}"), 2) };
    assert!(nodes[0].create_all((0..600).map(spec).collect()).iter().all(Result::is_ok));
    shards.serve(1, 0);
    let trims = || -> Vec<Offset> {
        let topics = nodes[0].list();
        topics.iter().flat_map(|topic| topic.here().map(|it| it.trim_offset())).collect()
    };
    for stream in nodes[0].list().iter().flat_map(|topic| topic.here()) {
        rig::append(stream, ManualClock::START_MS - 5_000, 0);
    }
    let (reads, batches) = (rig.meta.reads(), rig.meta.batches());
    assert_eq!(nodes[0].retain(), 1_200);
    let (reads, batches) = (rig.meta.reads() - reads, rig.meta.batches() - batches);
    assert!(reads <= 16 && batches <= 6, "{reads} reads, {batches} batches");
    assert_eq!(trims(), [Offset(1); 1_200]);
    shards.serve(0, 0);
    shards.serve(1, 0);
    assert_eq!(trims(), [Offset(1); 1_200], "they are durable");
}

#[test]
fn a_node_that_has_not_heard_of_a_raised_retention_does_not_trim_by_the_old_one() {
    let (nodes, _shards) = cluster();
    nodes[0].create(spec("orders", 2)).unwrap();
    let set = |ms| nodes[0].set_configs("orders", configs(&[("retention.ms", ms)])).unwrap();
    set("1000");
    let stream = nodes[1].find("orders").unwrap().unwrap().partition(1).unwrap().clone();
    rig::append(&stream, ManualClock::START_MS - 5_000, 0);
    set("9000");
    assert_eq!((nodes[1].retain(), stream.trim_offset()), (0, Offset(0)));
    set("1000");
    nodes[1].refresh().unwrap();
    assert_eq!((nodes[1].retain(), stream.trim_offset()), (1, Offset(1)));
}

#[test]
fn a_node_that_has_not_heard_of_a_change_builds_on_it() {
    let (nodes, _shards) = cluster();
    let id = nodes[0].create(spec("orders", 1)).unwrap().id;
    nodes[1].refresh().unwrap();
    nodes[0].change_configs(id, &[("retention.ms", Some("5"))]).unwrap();
    nodes[1].change_configs(id, &[("retention.bytes", Some("6"))]).unwrap();
    let topic = nodes[0].add_partitions("orders", 2).unwrap();
    assert_eq!(*topic.configs().set(), configs(&[("retention.ms", "5"), ("retention.bytes", "6")]));
    assert_eq!(nodes[1].set_configs("orders", configs(&[])).unwrap().partition_count(), 2);
    nodes[0].delete("orders").unwrap();
}

#[test]
fn a_node_that_has_not_heard_of_a_new_topic_changes_it_under_no_old_id() {
    let (nodes, shards) = cluster();
    let id = nodes[0].create(spec("orders", 1)).unwrap().id;
    nodes[1].refresh().unwrap();
    shards.is_paused[1].store(true, Ordering::SeqCst);
    nodes[0].delete("orders").unwrap();
    nodes[0].create(spec("orders", 1)).unwrap();
    let changed = nodes[1].change_configs(id, &[("retention.ms", Some("5"))]);
    assert!(matches!(changed, Err(CatalogError::NotFound { .. })), "{changed:?}");
}

#[test]
fn a_look_at_an_unchanged_topic_waits_for_no_change_of_another() {
    let (nodes, _shards) = cluster();
    let id = nodes[0].create(spec("orders", 1)).unwrap().id;
    nodes[0].create(spec("others", 1)).unwrap();
    let looked = nodes[0].update_configs(id, |set| {
        let (catalog, (sender, found)) = (nodes[0].clone(), std::sync::mpsc::channel());
        let exists = move |name| catalog.look(name).unwrap().is_some();
        std::thread::spawn(move || sender.send(["others", "missing"].map(exists)));
        found.recv_timeout(Duration::from_secs(60)).map(|found| {
            assert_eq!(found, [true, false]);
            set
        })
    });
    looked.unwrap().unwrap();
}

struct Stateless;

impl TopicHooks for Stateless {
    fn name(&self) -> &'static str {
        "test"
    }

    fn deleted(&self, _: &Deletion) -> Result<(), HookError> {
        Ok(())
    }
}

/// Does `act` while time flies, so that each of its waits ends.
fn in_a_hurry<T: Send>(clock: &ManualClock, act: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| {
        let acting = scope.spawn(act);
        while !acting.is_finished() {
            clock.advance(Duration::from_secs(5));
            std::thread::sleep(Duration::from_millis(10));
        }
        acting.join().unwrap()
    })
}

#[test]
fn a_deletion_is_not_acknowledged_while_a_leader_may_take_records() {
    let clock = Arc::new(ManualClock::default());
    let (nodes, mut shards) = cluster_over(Environment { clock: clock.clone(), ..environment() });
    let protocol = Arc::new(Stateless);
    nodes[0].hooks.register(Arc::<Stateless>::downgrade(&protocol));
    nodes[0].create(spec("orders", 2)).unwrap();
    nodes[1].refresh().unwrap();
    shards.is_paused[1].store(true, Ordering::SeqCst);
    let deleted = in_a_hurry(&clock, || nodes[0].delete("orders"));
    assert!(matches!(deleted, Err(CatalogError::Unconfirmed { .. })), "{deleted:?}");
    assert_eq!(append(&nodes[1], 1), Offset(0), "the leader has not heard of it");
    nodes[0].deletions.finish();
    let created = in_a_hurry(&clock, || nodes[0].create(spec("orders", 1)));
    assert!(matches!(created, Err(CatalogError::Deleting { .. })), "{created:?}");

    // The next leader confirms in its place.
    shards.depose(1);
    nodes[0].create(spec("orders", 1)).unwrap();
}

#[test]
fn only_the_current_leader_confirms_a_deletion() {
    let clock = Arc::new(ManualClock::default());
    let (nodes, mut shards) = cluster_over(Environment { clock: clock.clone(), ..environment() });
    nodes[0].create(spec("orders", 1)).unwrap();
    shards.depose(0);
    shards.is_paused[1].store(true, Ordering::SeqCst);
    let deleted = in_a_hurry(&clock, || nodes[0].delete("orders"));
    assert!(matches!(deleted, Err(CatalogError::Unconfirmed { .. })), "{deleted:?}");
    let requests = || {
        let all = thetis_meta::KeyRange::under(thetis_meta::Key::of("closing-topic"));
        nodes[0].environment().meta.range(&all, 9).unwrap().items.len()
    };
    nodes[0].closings.confirm().unwrap();
    assert_eq!(requests(), 1);
    nodes[1].closings.confirm().unwrap();
    assert_eq!(requests(), 0);
    assert!(nodes[1].get("orders").is_none());
}

#[test]
fn a_known_partition_is_resolved_without_metadata() {
    let rig = Rig::new();
    let (nodes, _shards) = cluster_over(Environment { meta: rig.meta.clone(), ..environment() });
    nodes[0].create(spec("orders", 2)).unwrap();
    let before = rig.meta.reads();
    assert_eq!(nodes[0].resolve("orders-partition-1").unwrap().unwrap().partition, Some(1));
    assert_eq!(rig.meta.reads(), before);
}
