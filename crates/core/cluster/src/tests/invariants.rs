//! A broken invariant stops one shard on one node.

use thetis_types::testing::eventually;
use thetis_types::{FaultCode, invariant};

use crate::tests::nodes::{Place, append, contents, make_topic, replicas_are, stream};

#[test]
fn a_broken_invariant_stops_one_shard_on_one_node_and_the_rest_goes_on() {
    let place = Place::new();
    let nodes = [place.start(11), place.start(12), place.start(13)];
    let [first, second, third] = &nodes;
    replicas_are(first, 3);
    make_topic(first, 3);
    let all = [first, second, third];
    let shard_of = |index| stream(&all, index).part().shard();
    let index = (0..3).find(|it| shard_of(*it).0 == 0).unwrap();
    let stopped = stream(&[first], index);
    append(&stopped, "before").unwrap();

    let store = first.catalog().store_of(stopped.id()).unwrap();
    store.check(invariant!("DENSE", stopped.committed_end().0 == 0, "as a test")).unwrap_err();
    drop(store);
    append(&stopped, "refused").unwrap_err();
    stopped.trim(stopped.committed_end()).unwrap_err();
    let fault = eventually("the fault", || {
        first.health.faults().into_iter().find(|it| it.code == FaultCode::ReplicaStopped)
    });
    assert!(fault.what.contains("shard-0: invariant DENSE is broken"), "{fault:?}");

    let others = [second, third];
    eventually("another node leads the shard", || append(&stream(&others, index), "after").ok());
    assert_eq!(contents(&stream(&others, index)), ["before", "after"]);
    // Without the third node, the second one's own shard needs the replica on the first.
    let other = (0..3).find(|it| shard_of(*it).0 == 1).unwrap();
    let [first, second, third] = nodes;
    drop(third);
    eventually("the other shard goes on", || append(&stream(&[&first, &second], other), "x").ok());
    assert_eq!(first.local.replica_service.stopped().len(), 1);
}
