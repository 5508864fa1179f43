//! Topics of a cluster: two nodes over one metadata store, each with a shard.

use std::sync::Arc;

use crate::nodes::{Nodes, environment};
use crate::rig::{Rig, spec};
use thetis_catalog::{Catalog, Defaults, Environment, Node, Partition};
use thetis_stream::Append;
use thetis_types::{Durability, Entry, EntryFormat, Offset, ShardId};

/// Node 0 serves shard 0, node 1 serves shard 1.
fn cluster() -> ([Arc<Catalog>; 2], Nodes) {
    cluster_over(environment())
}

fn cluster_over(environment: Environment) -> ([Arc<Catalog>; 2], Nodes) {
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
    assert!(nodes[1].refresh().unwrap());
    assert!(nodes[1].get("orders").is_none() && nodes[1].stores()[0].get(id).is_none());
    // The name again, made by the other node.
    nodes[1].create(spec("orders", 2)).unwrap();
    nodes[0].refresh().unwrap();
    let again = nodes[0].get("orders").unwrap();
    assert!(again.partitions.iter().map(Partition::id).all(|new| new != id));
}
