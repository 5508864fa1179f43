//! Limits on rates and the rates of topics, under a clock that stands still until it is moved.

use serde_json::{Value, json};
use thetis_stream::Append;
use thetis_types::Entry;
use thetis_types::testing::eventually;

use super::*;
use crate::configuration::RECORD;
use crate::policies::Kind;

const TOPIC: &str = "persistent://public/default/t";

/// Sets or removes a policy through node 1. The topic is on node 0.
fn set(cluster: &Cluster, kind: Kind, of: &str, policy: &str, value: Option<Value>) {
    let changed = cluster.fronts[1].policies.change(kind, of, |all| match &value {
        Some(value) => drop(all.insert(policy.to_owned(), value.clone())),
        None => drop(all.remove(policy)),
    });
    changed.unwrap();
}

/// Gives the node the chance to pass more than it may. A test that is right does not depend on this time.
async fn settle() {
    tokio::time::sleep(Duration::from_millis(100)).await;
}

async fn receipts(client: &mut Client, count: usize) {
    for _ in 0..count {
        assert!(matches!(client.receive().await, Command::SendReceipt(_)));
    }
}

/// A consumer of a subscription of its own, with room for all messages.
async fn consumer(cluster: &Cluster, subscription: &str) -> Client {
    let mut client = cluster.client(0).await;
    let Command::Subscribe(mut request) = subscribe("t") else { unreachable!() };
    request.subscription = subscription.into();
    request.initial_position = Some(1);
    assert!(matches!(client.ask(Command::Subscribe(request)).await, Command::Success(_)));
    let flow = Command::Flow(wire::Flow { consumer_id: 7, permits: 100 });
    client.socket.write_all(&flow.frame(0)).await.unwrap();
    client
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connected_producer_follows_the_publish_rate() {
    let cluster = Cluster::new().await;
    let mut client = cluster.producer(0).await;
    let partition = cluster.partition(0);
    let rate = json!({ "publishThrottlingRateInMsg": 2 });
    set(&cluster, Kind::Namespace, "public/default", "publishRate", Some(rate));
    eventually("the limit holds", || partition.throttle.is_limited());
    for sequence in 0..10 {
        client.send(sequence).await;
    }
    for stored in [2, 4] {
        receipts(&mut client, 2).await;
        settle().await;
        assert_eq!(partition.stream.committed_end().0, stored);
        cluster.clock.advance(Duration::from_secs(1));
    }
    set(&cluster, Kind::Namespace, "public/default", "publishRate", None);
    receipts(&mut client, 6).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscriptions_have_their_own_dispatch_rates_and_share_that_of_the_topic() {
    let cluster = Cluster::new().await;
    let mut producer = cluster.producer(0).await;
    for sequence in 0..20 {
        producer.send(sequence).await;
    }
    receipts(&mut producer, 20).await;
    let rate = |count: u64| Some(json!({ "dispatchThrottlingRateInMsg": count }));
    set(
        &cluster,
        Kind::Broker,
        RECORD,
        "dispatchThrottlingRatePerSubscriptionInMsg",
        Some("3".into()),
    );
    set(&cluster, Kind::Topic, TOPIC, "subscriptionDispatchRate/b", rate(5));
    set(&cluster, Kind::Topic, TOPIC, "dispatchRate", rate(10));
    let partition = cluster.partition(0);
    let sent = || partition.traffic.lock().read(Duration::ZERO).total.messages;
    let mut consumers = Vec::new();
    for (name, total) in [("a", 3), ("b", 8), ("c", 10)] {
        consumers.push(consumer(&cluster, name).await);
        eventually("the messages are sent", || sent() >= total);
        settle().await;
        assert_eq!(sent(), total, "with {name}");
    }
    set(&cluster, Kind::Topic, TOPIC, "dispatchRate", None);
    set(&cluster, Kind::Broker, RECORD, "dispatchThrottlingRatePerSubscriptionInMsg", None);
    eventually("all messages are sent", || sent() >= 45);
    settle().await;
    assert_eq!(sent(), 45);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_that_subscribes_too_often_is_refused_for_the_period() {
    let cluster = Cluster::new().await;
    cluster.partition(0);
    let rate = json!({ "subscribeThrottlingRatePerConsumer": 2, "ratePeriodInSecond": 30 });
    set(&cluster, Kind::Topic, TOPIC, "subscribeRate", Some(rate));
    let mut client = cluster.client(0).await;
    for _ in 0..2 {
        for expected in [None, None, Some(ServerError::NotAllowedError)] {
            assert_eq!(error_of(&client.ask(subscribe("t")).await), expected);
        }
        cluster.clock.advance(Duration::from_secs(30));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_former_leader_has_stored_is_not_recent() {
    let mut cluster = Cluster::new().await;
    let write = |partition: &Partition, count: usize| {
        let entry = Entry::of_records(vec![Bytes::from_static(b"x"); count], 0).unwrap();
        let appending = partition.stream.append(&Append::of(entry)).unwrap();
        let _ = tokio::task::block_in_place(|| appending.wait()).unwrap();
    };
    cluster.fronts[0].inflow.sample_streams();
    let first = cluster.partition(0);
    write(&first, 100);
    assert_eq!(cluster.fronts[0].inflow.of(&first.stream).messages_per_second, 100.0);
    cluster.fronts[1].topics.refresh_all().unwrap();
    cluster.fronts[1].inflow.sample_streams();
    cluster.shards.leave(0);
    cluster.shards.serve(0, 1);
    let second = cluster.partition(1);
    assert_eq!(cluster.fronts[1].inflow.of(&second.stream).messages_per_second, 0.0);
    write(&second, 7);
    let reading = cluster.fronts[1].inflow.of(&second.stream);
    assert_eq!((reading.messages_per_second, reading.total.messages), (7.0, 107));
}
