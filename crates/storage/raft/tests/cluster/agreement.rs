//! Whoever is asked, the answer is the same: the port's conformance suite through every kind of node.

use std::sync::Arc;

use bytes::Bytes;
use thetis_meta::conformance::{suite, suite_over_network};
use thetis_meta::{Condition, Key, MetaStore};

use crate::rig::{Among, Real, World, cluster, leader};

#[test]
fn a_write_through_any_node_is_read_through_any_other() {
    let nodes = cluster(3, &World::patient(Arc::new(Real::default())));
    let stores = Vec::from_iter(nodes.iter().map(|node| node.member() as &dyn MetaStore));
    for (number, writer) in (0..).zip(&stores) {
        let key = Key::of("k").number(number);
        let put = writer.put_if(key.clone(), Bytes::from("v"), Condition::Absent, 7).unwrap();
        let version = put.done().unwrap();
        for reader in &stores {
            let found = reader.get(&key).unwrap().unwrap();
            assert_eq!((found.version, found.token), (version, 7));
        }
    }
}

#[test]
#[ignore = "ci: slow"]
fn a_member_that_is_alone_conforms() {
    suite(&|clock| Arc::new(cluster(1, &World::patient(clock)).remove(0).into_store()));
}

#[test]
fn the_leader_conforms() {
    suite_over_network(&|clock| {
        let mut others = cluster(3, &World::patient(clock));
        let leader = leader(&others);
        Arc::new(Among::new(others.remove(leader).into_store(), others))
    });
}

#[test]
fn a_follower_conforms() {
    suite_over_network(&|clock| {
        let mut others = cluster(3, &World::patient(clock));
        let follower = (leader(&others) + 1) % 3;
        Arc::new(Among::new(others.remove(follower).into_store(), others))
    });
}

/// On a busy machine that ended nodes during their start.
#[test]
fn a_read_outlasts_a_moment_without_a_quorum() {
    let world = World::default();
    let nodes = cluster(3, &world);
    let leader = &nodes[leader(&nodes)];
    world.cables.cut(leader.address);
    std::thread::scope(|scope| {
        let read = scope.spawn(|| leader.member().get(&Key::of("k")));
        std::thread::sleep(std::time::Duration::from_millis(400));
        world.cables.repair();
        assert_eq!(read.join().unwrap().unwrap(), None);
    });
}
