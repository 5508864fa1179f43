//! Metadata for all topics of a large cluster, whose bytes are shared.

use std::cell::Cell;
use std::sync::Arc;

use thetis_access::{
    ANY_NAME, Access, Caller, Change, Operation, Pattern, Permission, Resource, Rule, Settings,
};
use thetis_catalog::{Format, Topic, TopicSpec};
use tokio::task::block_in_place;

use super::Cluster;
use crate::api::{self, Client};
use crate::tests::storage::client;
use crate::wire::{
    ApiKey, MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataTopic, Response, Wire,
    Writer,
};

fn create(cluster: &Cluster, name: &str, partitions: u32) {
    let spec =
        TopicSpec { name: name.into(), partitions, format: Format::Kafka, configs: [].into() };
    cluster.nodes[0].catalog.create(spec).unwrap();
}

fn large() -> Cluster {
    let cluster = Cluster::new();
    for (name, partitions) in [("a", 2), ("large", 1_000), ("x", 1), ("z", 3)] {
        create(&cluster, name, partitions);
    }
    cluster
}

/// The response of node 0 for these topics, or for all.
async fn respond(
    cluster: &Cluster,
    client: &Client,
    version: i16,
    names: Option<&[&str]>,
) -> MetadataResponse {
    let topic =
        |name: &&str| MetadataRequestTopic { name: Some((*name).into()), ..Default::default() };
    let topics = names.map(|names| names.iter().map(topic).collect());
    let request = MetadataRequest { topics, ..MetadataRequest::default() };
    let reply =
        api::respond(cluster.nodes[0].clone(), request.into(), version, client.clone()).await;
    let Response::Metadata(response) = reply.unwrap().unwrap().response else { panic!("another") };
    response
}

/// Asking for all topics gets the same bytes as asking for these.
async fn assert_all_are(cluster: &Cluster, client: &Client, version: i16, names: &[&str]) {
    let encode = |response: &MetadataResponse| {
        let mut writer = Writer::new(version, ApiKey::Metadata.flexible(version));
        response.encode(&mut writer, false);
        writer.segments().unwrap().concat()
    };
    let all = respond(cluster, client, version, None).await;
    assert!(all.topics.is_empty(), "they are encoded");
    let named = respond(cluster, client, version, Some(names)).await;
    assert!(encode(&all) == encode(&named), "version {version}, {names:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_bytes_follow_topics_leaders_and_moves() {
    let mut cluster = large();
    for version in 0..=ApiKey::Metadata.version_max() {
        assert_all_are(&cluster, &client(), version, &["a", "large", "x", "z"]).await;
    }
    let version = ApiKey::Metadata.version_max();
    let names = ["a", "b", "large", "z"];
    create(&cluster, "b", 2);
    block_in_place(|| cluster.nodes[0].catalog.delete("x")).unwrap();
    cluster.nodes[0].catalog.add_partitions("a", 5).unwrap();
    assert_all_are(&cluster, &client(), version, &names).await;
    let shard = cluster.nodes[0].catalog.get("z").unwrap().partitions[0].id().shard().0;
    block_in_place(|| cluster.shards.move_partition("z", 0, 1 - shard));
    assert_all_are(&cluster, &client(), version, &names).await;
    cluster.shards.leave(1);
    assert_all_are(&cluster, &client(), version, &names).await;
    block_in_place(|| cluster.shards.serve(1, 0));
    assert_all_are(&cluster, &client(), version, &names).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_topic_that_has_changed_is_described_again() {
    let cluster = large();
    let described = || {
        let count = Cell::new(0);
        let describe = |_: &Arc<Topic>| {
            count.set(count.get() + 1);
            MetadataTopic::default()
        };
        cluster.nodes[0].cluster.all_topics.list(12, || describe, |_| true);
        count.get()
    };
    assert_eq!([described(), described()], [4, 0]);
    create(&cluster, "b", 1);
    assert_eq!(described(), 1);
    block_in_place(|| cluster.nodes[0].catalog.delete("a")).unwrap();
    assert_eq!(described(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_gets_only_the_topics_that_it_may_see() {
    let cluster = large();
    let environment = cluster.nodes[0].catalog.environment().clone();
    let settings = Settings { obeys_rules: true, ..Settings::default() };
    let access = Access::open(environment.meta, environment.entropy, settings).unwrap();
    let allow = |name: &str| {
        Change::AddRule(Rule {
            resource: Resource::Topic,
            pattern: Pattern::Literal,
            name: name.to_owned(),
            principal: "User:alice".to_owned(),
            host: ANY_NAME.to_owned(),
            operation: Operation::Read,
            permission: Permission::Allow,
        })
    };
    let caller = Some(Arc::new(Caller::new(&access, "alice", "127.0.0.1".into())));
    let alice = Client { caller, ..client() };
    assert_all_are(&cluster, &client(), 12, &["a", "large", "x", "z"]).await;
    assert_all_are(&cluster, &alice, 12, &[]).await;
    access.change(["a", "x", "z"].map(allow).into()).unwrap();
    assert_all_are(&cluster, &alice, 12, &["a", "x", "z"]).await;
}

/// Its leaders are replaced in the response, which cannot be done in shared bytes.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_names_its_zone_gets_topics_of_its_own() {
    let zoned = Client { id: "zone_id=rack-1".into(), ..client() };
    assert_eq!(respond(&large(), &zoned, 12, None).await.topics.len(), 4);
}
