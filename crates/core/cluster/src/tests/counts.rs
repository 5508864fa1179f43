//! What protocols and other nodes learn about the replicas of a shard.

use thetis_catalog::ReplicaError;
use thetis_types::ShardId;
use thetis_types::testing::eventually;

use crate::tests::nodes::{Place, append, make_topic, replicas_are, stream};

#[test]
fn every_node_knows_the_replicas_in_sync_and_the_leader_counts_them() {
    let place = Place::new();
    let first = place.start(11);
    make_topic(&first, 1);
    let orders = stream(&[&first], 0);
    let (catalog, id, shard) = (first.catalog(), orders.id(), ShardId(0));
    let too_few = |in_sync, wanted| Err(ReplicaError::TooFew { shard, in_sync, wanted });
    assert_eq!(catalog.leadership.check_replicas(id, 1), Ok(()));
    assert_eq!(catalog.leadership.check_replicas(id, 2), too_few(1, 2));

    let second = place.start(12);
    let third = place.start(13);
    replicas_are(&first, 3);
    let in_sync = || second.catalog().view().shards[&shard].in_sync.len();
    eventually("another node sees three in sync", || (in_sync() == 3).then_some(()));
    eventually("the leader counts three", || catalog.leadership.check_replicas(id, 7).ok());
    append(&orders, "on all").unwrap();
    eventually("all have it", || catalog.leadership.wait_for_replicas(id, 3).ok());

    drop(third);
    append(&orders, "on two").unwrap();
    eventually("the leader counts two", || {
        (catalog.leadership.check_replicas(id, 3) == too_few(2, 3)).then_some(())
    });
    append(&orders, "surely on two").unwrap();
    assert_eq!(catalog.leadership.wait_for_replicas(id, 3), too_few(2, 3));
    assert_eq!(catalog.leadership.wait_for_replicas(id, 2), Ok(()));
    eventually("another node sees two in sync", || (in_sync() == 2).then_some(()));
}

#[test]
fn a_leader_that_has_not_heard_of_its_successor_is_not_confirmed() {
    let place = Place::new();
    let first = place.start(11);
    make_topic(&first, 1);
    let others = [place.start(12), place.start(13)];
    replicas_are(&first, 3);
    let (id, shard) = (stream(&[&first], 0).id(), ShardId(0));
    eventually("the leader is confirmed", || first.catalog().leadership.confirm(id).ok());
    assert_eq!(others[0].catalog().leadership.confirm(id), Err(ReplicaError::NotLeader { shard }));

    // As if it were cut off from metadata: it goes on serving, and only the followers know better.
    first.end();
    for other in &others {
        other.local.replica_service.fence(shard, 1000).unwrap();
    }
    assert!(first.catalog().get("orders").unwrap().partition(0).is_some());
    assert_eq!(first.catalog().leadership.confirm(id), Err(ReplicaError::NotLeader { shard }));
}
