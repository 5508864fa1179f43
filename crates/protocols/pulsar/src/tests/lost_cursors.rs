//! A subscription that damage has destroyed does not come back without its backlog.

use tokio::task::block_in_place;

use super::*;
use crate::configuration::{LOST_SUBSCRIPTIONS, RECORD};
use crate::policies::Kind;

/// The topic "t" has a backlog, and the only record of the subscription "s" is lost.
async fn damaged() -> Cluster {
    let mut cluster = Cluster::new().await;
    assert_eq!(subscribe_at(&cluster, 0).await, None);
    let mut producer = cluster.producer(0).await;
    for sequence_id in 0..2 {
        producer.send(sequence_id).await;
        assert!(matches!(producer.response().await, Command::SendReceipt(_)));
    }
    let partition = cluster.partition(0);
    let _ = partition.subscribe("other", true, || Ok(thetis_types::Offset(1))).await.unwrap();
    cluster.shards.wals[0].lose_first_entries();
    cluster.shards.serve(0, 0);
    assert_eq!(subscribe_at(&cluster, 0).await, Some(ServerError::NotAllowedError));
    cluster
}

async fn subscribe_at(cluster: &Cluster, node: usize) -> Option<ServerError> {
    error_of(&cluster.client(node).await.ask(subscribe("t")).await)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_refusal_outlasts_a_rewrite_of_the_log_until_the_operator_ends_it() {
    let mut cluster = damaged().await;
    let other = cluster.partition(0);
    let other = other.subscribe("other", true, || unreachable!("it exists")).await.unwrap();
    other.finish(&[thetis_types::OffsetRange::at(thetis_types::Offset(1), 1)]).await.unwrap();
    cluster.clock.advance(Duration::from_hours(25));
    block_in_place(|| cluster.fronts[0].shorten_cursor_logs());
    cluster.shards.serve(0, 1);
    assert!(!cluster.partition(1).may_lack_subscriptions(), "the damage is trimmed");
    assert_eq!(subscribe_at(&cluster, 1).await, Some(ServerError::NotAllowedError));

    let end = |all: &mut crate::policies::Policies| drop(all.remove(LOST_SUBSCRIPTIONS));
    cluster.fronts[1].policies.change(Kind::Broker, RECORD, end).unwrap();
    assert_eq!(subscribe_at(&cluster, 1).await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_refusal_follows_a_partition_that_moves() {
    let cluster = damaged().await;
    cluster.move_to(1);
    assert_eq!(subscribe_at(&cluster, 1).await, Some(ServerError::NotAllowedError));
}
