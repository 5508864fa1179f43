//! Subscriptions by regular expression, under ACLs.

use std::sync::Arc;

use thetis_access::{
    ANY_NAME, Access, Caller, Change, Operation, Pattern, Permission, Resource, Rule, Settings,
};

use super::fetch::{broker, create};
use super::storage::client;
use crate::api::{self, Client};
use crate::cluster::wire_id;
use crate::wire::*;

/// The expression was matched again only when a topic came or went.
#[tokio::test(flavor = "multi_thread")]
async fn a_pattern_follows_rights_that_are_granted_and_revoked() {
    let broker = broker();
    let [a, b] = ["a", "b"].map(|name| wire_id(create(&broker, name).id));
    let environment = broker.catalog.environment().clone();
    let settings = Settings { obeys_rules: true, ..Settings::default() };
    let access = Access::open(environment.meta, environment.entropy, settings).unwrap();
    let rule = |name: &str| Rule {
        resource: Resource::Topic,
        pattern: Pattern::Literal,
        name: name.to_owned(),
        principal: "User:alice".to_owned(),
        host: ANY_NAME.to_owned(),
        operation: Operation::Read,
        permission: Permission::Allow,
    };
    let caller = Some(Arc::new(Caller::new(&access, "alice", "127.0.0.1".into())));
    let client = Client { caller, ..client() };
    let mut request = ConsumerGroupHeartbeatRequest {
        group_id: "readers".into(),
        member_id: "one".into(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_regex: Some(".".into()),
        topic_partitions: Some(Vec::new()),
        ..ConsumerGroupHeartbeatRequest::default()
    };
    for (change, mut expected) in [
        (Change::AddRule(rule("a")), vec![a]),
        (Change::AddRule(rule("b")), vec![a, b]),
        (Change::RemoveRule(rule("a")), vec![b]),
    ] {
        access.change(vec![change]).unwrap();
        let reply = api::respond(broker.clone(), request.clone().into(), 1, client.clone()).await;
        let Response::ConsumerGroupHeartbeat(response) = reply.unwrap().unwrap().response else {
            panic!("another response")
        };
        let assigned = response.assignment.unwrap().topic_partitions;
        expected.sort_by_key(|id| id.0);
        assert_eq!(Vec::from_iter(assigned.iter().map(|it| it.topic_id)), expected);
        request.member_epoch = response.member_epoch;
        request.topic_partitions = Some(assigned);
        request.subscribed_topic_regex = None;
        request.rebalance_timeout_ms = -1;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pattern_follows_topics_that_come_and_go() {
    let broker = broker();
    let mut request = ConsumerGroupHeartbeatRequest {
        group_id: "readers".into(),
        member_id: "one".into(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_regex: Some(".".into()),
        topic_partitions: Some(Vec::new()),
        ..ConsumerGroupHeartbeatRequest::default()
    };
    for (created, deleted, expected) in
        [("a", None, &["a"][..]), ("b", None, &["a", "b"]), ("other", Some("a"), &["b"])]
    {
        create(&broker, created);
        if let Some(name) = deleted {
            tokio::task::block_in_place(|| broker.catalog.delete(name)).unwrap();
        }
        let reply = api::respond(broker.clone(), request.clone().into(), 1, client()).await;
        let Response::ConsumerGroupHeartbeat(response) = reply.unwrap().unwrap().response else {
            panic!("another response")
        };
        let assigned = response.assignment.unwrap().topic_partitions;
        let name =
            |it: &ConsumerPartitions| broker.cluster.topic_by_id(it.topic_id).unwrap().name.clone();
        let mut names = Vec::from_iter(assigned.iter().map(name));
        names.sort();
        assert_eq!(names, expected);
        request.member_epoch = response.member_epoch;
        request.topic_partitions = Some(assigned);
        request.subscribed_topic_regex = None;
        request.rebalance_timeout_ms = -1;
    }
}
