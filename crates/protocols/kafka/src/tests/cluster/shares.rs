//! A share group whose partitions and coordinator are on different nodes.

use super::Cluster;
use crate::tests::shares::{ACCEPT, Worker, append, beat, progress};
use crate::wire::ErrorCode;

#[tokio::test(flavor = "multi_thread")]
async fn leaders_store_progress_with_the_coordinator() {
    let cluster = Cluster::new();
    cluster.create(0, -1).await;
    let is_second = beat(&cluster.nodes[0], "a", 0).await.error_code == ErrorCode::NotCoordinator;
    let coordinator = &cluster.nodes[usize::from(is_second)];
    beat(coordinator, "a", 0).await;
    for (partition, leader) in (0..).zip(cluster.leaders(0).await) {
        let leader = &cluster.nodes[usize::try_from(leader).unwrap()];
        append(leader, partition, 1);
        let mut worker = Worker::new(leader, "a", partition);
        assert_eq!(worker.fetch(9).await, [], "a new group begins at the end");
        append(leader, partition, 3);
        assert_eq!(worker.fetch(9).await, [(1, 3, 1)]);
        assert_eq!(worker.acknowledge(1, &[ACCEPT]).await, ErrorCode::None);
    }
    assert_eq!(progress(coordinator).await, [(2, 2); 4]);
}
