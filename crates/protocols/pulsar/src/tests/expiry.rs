//! Subscriptions and topics that policies delete, and those that must stay.

use serde_json::{Value, json};
use thetis_catalog::{Format, TopicSpec};

use super::*;
use crate::configuration::{DELETES_INACTIVE, RECORD};
use crate::names::DEFAULT_NAMESPACE;
use crate::policies::table::{CAUGHT_UP, INACTIVE_TOPICS, PERSISTENCE, SUBSCRIPTION_EXPIRY};
use crate::policies::{Kind, put};

/// Sets a policy of the default namespace.
fn set(cluster: &Cluster, policy: &str, value: &Value) {
    let change = |all: &mut _| put(all, policy, Some(value.clone()));
    cluster.fronts[0].policies.change(Kind::Namespace, DEFAULT_NAMESPACE, change).unwrap();
}

/// Stores a policy as 0.2.0 does.
fn set_as_released(cluster: &Cluster, kind: Kind, of: &str, policy: &str, value: &Value) {
    let change =
        |all: &mut crate::policies::Policies| drop(all.insert(policy.into(), value.clone()));
    cluster.fronts[0].policies.change(kind, of, change).unwrap();
}

/// Lets time pass, and then has a node do its maintenance.
async fn after(cluster: &Cluster, seconds: u64, node: usize) {
    cluster.clock.advance(Duration::from_secs(seconds));
    let front = cluster.fronts[node].clone();
    tokio::task::spawn_blocking(move || front.keep_up()).await.unwrap();
}

async fn consumer(cluster: &Cluster, node: usize) -> Client {
    let mut client = cluster.client(node).await;
    assert!(matches!(client.ask(subscribe("t")).await, Command::Success(_)));
    client
}

/// Subscribes, and leaves the subscription without a consumer.
async fn visit(cluster: &Cluster, node: usize) {
    let close = Command::CloseConsumer(wire::Close::asked(7, 1));
    assert!(matches!(consumer(cluster, node).await.ask(close).await, Command::Success(_)));
}

fn has_subscription(cluster: &Cluster, node: usize) -> bool {
    !cluster.partition(node).durable_names().is_empty()
}

fn exists(cluster: &Cluster, topic: &str) -> bool {
    cluster.fronts[0].catalog.get(topic).is_some()
}

fn inactivity(mode: &str) -> Value {
    json!({ "deleteWhileInactive": true, "inactiveTopicDeleteMode": mode, "maxInactiveDurationSeconds": 10 })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_idle_time_of_a_subscription_counts_across_a_restart_and_a_failover() {
    let mut cluster = Cluster::new().await;
    set(&cluster, SUBSCRIPTION_EXPIRY, &json!(1));
    visit(&cluster, 0).await;
    after(&cluster, 0, 0).await;
    cluster.shards.serve(0, 0);
    after(&cluster, 30, 0).await;
    cluster.shards.serve(0, 1);
    after(&cluster, 29, 1).await;
    assert!(has_subscription(&cluster, 1));
    after(&cluster, 1, 1).await;
    cluster.shards.serve(0, 0);
    assert!(!has_subscription(&cluster, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_ends_the_idle_time_also_if_its_leader_is_lost() {
    let mut cluster = Cluster::new().await;
    set(&cluster, SUBSCRIPTION_EXPIRY, &json!(1));
    visit(&cluster, 0).await;
    after(&cluster, 0, 0).await;
    let _consumer = consumer(&cluster, 0).await;
    after(&cluster, 600, 0).await;
    after(&cluster, 600, 0).await;
    cluster.shards.serve(0, 1);
    after(&cluster, 600, 1).await;
    after(&cluster, 59, 1).await;
    assert!(has_subscription(&cluster, 1));
    after(&cluster, 1, 1).await;
    assert!(!has_subscription(&cluster, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_deletes_nothing() {
    let mut cluster = Cluster::new().await;
    set(&cluster, SUBSCRIPTION_EXPIRY, &json!(1));
    set(&cluster, INACTIVE_TOPICS, &inactivity(CAUGHT_UP));
    visit(&cluster, 0).await;
    after(&cluster, 0, 0).await;
    cluster.shards.depose(0);
    after(&cluster, 600, 0).await;
    assert!(exists(&cluster, "t") && has_subscription(&cluster, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_inactive_topic_goes_only_without_clients_subscriptions_and_messages() {
    let cluster = Cluster::new().await;
    let catalog = &cluster.fronts[0].catalog;
    set(&cluster, INACTIVE_TOPICS, &inactivity("delete_when_no_subscriptions"));
    let spec = |name: &str, format| TopicSpec {
        name: name.to_owned(),
        partitions: 1,
        format,
        configs: Default::default(),
    };
    catalog.create_here(spec("of-kafka", Format::Kafka)).unwrap();
    catalog.create_here(spec("unused", Format::Pulsar)).unwrap();
    visit(&cluster, 0).await;
    after(&cluster, 0, 0).await;
    after(&cluster, 9, 0).await;
    assert!(exists(&cluster, "unused"));
    after(&cluster, 1, 0).await;
    assert_eq!(["unused", "of-kafka", "t"].map(|it| exists(&cluster, it)), [false, true, true]);

    let stays = async || {
        after(&cluster, 0, 0).await;
        after(&cluster, 10, 0).await;
        exists(&cluster, "t")
    };
    set(&cluster, INACTIVE_TOPICS, &inactivity(CAUGHT_UP));
    let mut producer = cluster.producer(0).await;
    assert!(stays().await, "it has a producer");
    producer.send(0).await;
    assert!(matches!(producer.response().await, Command::SendReceipt(_)));
    producer.ask(Command::CloseProducer(wire::Close::asked(0, 1))).await;
    assert!(stays().await, "it has a message");
    let stream = cluster.partition(0).stream.clone();
    stream.trim(stream.committed_end()).unwrap();
    assert!(!stays().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_an_earlier_release_ignored_deletes_nothing_until_it_is_set_again() {
    let cluster = Cluster::new().await;
    let of_namespace = |policy, value: Value| {
        set_as_released(&cluster, Kind::Namespace, DEFAULT_NAMESPACE, policy, &value);
    };
    let outlives_an_hour = async |topic| {
        after(&cluster, 0, 0).await;
        after(&cluster, 3_600, 0).await;
        exists(&cluster, topic)
    };
    set_as_released(&cluster, Kind::Broker, RECORD, DELETES_INACTIVE, &json!("true"));
    of_namespace(SUBSCRIPTION_EXPIRY, json!(1));
    of_namespace(PERSISTENCE, json!({ "managedLedgerStorageClassName": "unknown" }));
    visit(&cluster, 0).await;
    cluster.fronts[0].partitions.open(&name("unused"), true).unwrap();
    assert!(outlives_an_hour("unused").await && has_subscription(&cluster, 0));
    of_namespace(INACTIVE_TOPICS, inactivity(CAUGHT_UP));
    assert!(outlives_an_hour("unused").await);

    let exemption = json!({ "deleteWhileInactive": false });
    set_as_released(&cluster, Kind::Topic, &name("t").to_string(), INACTIVE_TOPICS, &exemption);
    set(&cluster, INACTIVE_TOPICS, &inactivity(CAUGHT_UP));
    set(&cluster, SUBSCRIPTION_EXPIRY, &json!(1));
    assert!(!outlives_an_hour("unused").await);
    assert!(exists(&cluster, "t") && !has_subscription(&cluster, 0));
}
