//! Three nodes in the racks a, b and c: records stay in the rack of their client (docs/operations/zones.md).

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{
    AlterClientQuotasRequest, CreateAclsRequest, CreateTopicsRequest, FetchRequest, FetchResponse,
    MetadataRequest, TopicName,
};
use thetis_e2e::builder::Listener::{Pulsar, Text};
use thetis_e2e::cluster::Cluster;
use thetis_e2e::driver::Driver;
use thetis_e2e::s3::S3Server;
use thetis_e2e::server::{Server, Stop};
use thetis_e2e::wait::eventually;
use thetis_e2e::wire::batch::{self, Codec, Producer, Record, now_ms};
use thetis_e2e::wire::codec::Writer;
use thetis_e2e::wire::{Connection, api, code};

const RACKS: [&str; 3] = ["a", "b", "c"];
const TOPIC: &str = "orders";
const FETCH_VERSION: i16 = 12;
const TOPIC_AUTHORIZATION_FAILED: i16 = 29;

fn start(more: &[&str]) -> Cluster {
    // The old records of a partition that has moved do cross racks.
    let flags = ["--cluster-balance=false", "--upkeep-interval=500ms"];
    let node = Server::builder().listen(&[Text, Pulsar]).flags(flags).flags(more);
    let nodes = node.cluster_with(3, |index, node| node.flags(["--rack", RACKS[index]]));
    nodes.await_balance();
    nodes
}

#[test]
#[ignore = "ci: nightly"]
fn no_record_crosses_racks() {
    let objects = tempfile::tempdir().unwrap();
    let url = format!("--objects=file://{}", objects.path().display());
    let flags = [&url, "--objects-linger=10ms", "--kafka-internal-partitions=3"];
    let mut nodes = start(&flags);
    let kafka = nodes.bootstrap();
    let mut arguments = vec![&*kafka, nodes[2].pulsar(), nodes[0].text()];
    arguments.extend(nodes.iter().map(Server::admin));
    let mut clients = Driver::python("zones.py", &arguments);
    clients.await_word("move");
    for (partition, to) in
        [("journal/0", "1"), ("journal/1", "2"), ("objects/0", "1"), ("objects/1", "2")]
    {
        nodes[0].await_command(&format!("cluster move {partition} --to {to}"));
    }
    clients.send("done");
    clients.await_word("kill");
    nodes[2].stop(Stop::Kill);
    clients.send("done");
    clients.finish();
    eventually("the temporary objects are deleted", || {
        let left = fs::read_dir(objects.path().join("staging"));
        left.map_or(true, |mut left| left.next().is_none())
    });
}

#[test]
#[ignore = "ci: s3"]
fn the_cost_has_every_request_that_the_store_got() {
    let objects = S3Server::start();
    let node =
        Server::builder().objects(&objects).flags(["--topic-profile=OBJECT_WAL_SYNC_OBJECT"]);
    let nodes = node.cluster_with(3, |index, node| node.flags(["--rack", RACKS[index]]));
    nodes.await_balance();
    Driver::python("zone_producer.py", &[&nodes.bootstrap(), TOPIC]).finish();
    let requests = |command: &str| {
        let cost: serde_json::Value =
            serde_json::from_str(&nodes[0].await_command(command)).ok()?;
        cost["requests"].as_array().cloned()
    };
    eventually("the topic pays for its zones and its table", || {
        let its = requests("cost orders --json").unwrap_or_default();
        ["staging", "table"].iter().all(|purpose| its.iter().any(|it| it["purpose"] == *purpose))
    });
    eventually("the total is the store's count", || {
        let told: f64 =
            requests("cost --json").iter().flatten().filter_map(|it| it["count"].as_f64()).sum();
        let got = objects.way().requests().values().sum::<u64>() as f64;
        if (told - got).abs() <= 0.02 * got { Ok(()) } else { Err((told, got)) }
    });
}

fn name() -> TopicName {
    TopicName(TOPIC.into())
}

/// A fetch of partition 0 without a session, which does not wait.
fn fetch(rack: &'static str, offset: i64) -> FetchRequest {
    let partition =
        FetchPartition::default().with_fetch_offset(offset).with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().with_topic(name()).with_partitions(vec![partition]);
    FetchRequest::default().with_rack_id(rack.into()).with_min_bytes(1).with_topics(vec![topic])
}

fn ask(connection: &mut Connection, request: &FetchRequest) -> PartitionData {
    connection.request(FETCH_VERSION, request).unwrap().responses.remove(0).partitions.remove(0)
}

fn values(told: &PartitionData) -> Vec<Vec<u8>> {
    let batches = batch::decode(told.records.as_deref().unwrap_or_default());
    batches.iter().flat_map(|it| it.records()).filter_map(|(_, it)| it.value).collect()
}

fn produce(leader: &mut Connection, value: &[u8]) {
    let batch = batch::encode(&[Record::new(now_ms(), value)], Codec::None, Producer::ANONYMOUS);
    assert_eq!(leader.produce(TOPIC, 0, &batch).unwrap().code, code::NONE);
}

/// Creates the topic with all replicas, and returns the index of its leader.
fn create(connection: &mut Connection) -> usize {
    let topic = CreatableTopic::default().with_name(name()).with_num_partitions(1);
    let request =
        CreateTopicsRequest::default().with_topics(vec![topic.with_replication_factor(3)]);
    assert_eq!(connection.request(5, &request).unwrap().topics[0].error_code, code::NONE);
    eventually("the topic has a leader", || {
        let told = connection.request(12, &MetadataRequest::default().with_topics(None)).unwrap();
        let topic = told.topics.into_iter().find(|it| it.name == Some(name()))?;
        usize::try_from(topic.partitions.first()?.leader_id.0 - 1).ok()
    })
}

/// Changes a byte of `value` in the journals under `data`; false if none has it.
fn damage(data: &Path, value: &[u8]) -> bool {
    let entries = |path: &Path| fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    let journals =
        entries(data).filter(|it| it.is_dir() && it.to_str().unwrap().contains("/journal"));
    journals.flat_map(|journal| entries(&journal)).any(|path| {
        let Ok(file) = fs::OpenOptions::new().read(true).write(true).open(path) else {
            return false;
        };
        let mut head = vec![0; 128 << 10];
        let _ = file.read_at(&mut head, 0);
        let found = head.windows(value.len()).position(|it| it == value);
        found.inspect(|at| file.write_all_at(b"!", *at as u64).unwrap()).is_some()
    })
}

#[test]
fn a_replica_answers_fetches_as_its_leader_would() {
    let flags = ["--access-enforce-acls=true", "--access-allow-without-acls=true"];
    let nodes = start(&flags);
    let connect = |index: usize| nodes[index].connect();
    let leads = create(&mut connect(0));
    let follows = (leads + 1) % 3;
    let (mut leader, mut follower, rack) = (connect(leads), connect(follows), RACKS[follows]);
    produce(&mut leader, b"the first value");

    let named = eventually("the leader names a replica", || {
        Some(ask(&mut leader, &fetch(rack, 0))).filter(|it| it.preferred_read_replica.0 >= 0)
    });
    assert_eq!(usize::try_from(named.preferred_read_replica.0), Ok(follows + 1));
    assert!(values(&named).is_empty());
    for stays in [RACKS[leads], "", "elsewhere"] {
        assert_eq!(values(&ask(&mut leader, &fetch(stays, 0))), [b"the first value"]);
        assert_eq!(ask(&mut follower, &fetch(stays, 0)).error_code, code::NOT_LEADER_OR_FOLLOWER);
    }
    for node in [&mut leader, &mut follower] {
        assert_eq!(ask(node, &fetch(rack, 2)).error_code, code::OFFSET_OUT_OF_RANGE);
    }

    // A session, whose long poll ends with the next record.
    let opened = follower.request(FETCH_VERSION, &fetch(rack, 1).with_session_epoch(0)).unwrap();
    assert_eq!(opened.responses[0].partitions[0].high_watermark, 1);
    let next = |epoch| {
        let request = fetch(rack, 0).with_topics(Vec::new());
        request.with_session_id(opened.session_id).with_session_epoch(epoch)
    };
    assert_eq!(follower.request(FETCH_VERSION, &next(1)).unwrap().responses, []);
    let poll = Writer::of(&next(2).with_max_wait_ms(300_000), FETCH_VERSION);
    follower.send(api::FETCH, FETCH_VERSION, &poll).unwrap();
    produce(&mut leader, b"the second value");
    let (_, mut polled) = follower.receive().unwrap();
    assert_eq!(polled.raw(1), [0], "the header has no tags");
    let polled: FetchResponse = polled.message(FETCH_VERSION);
    assert_eq!(values(&polled.responses[0].partitions[0]), [b"the second value"]);

    // What its own replica lacks comes from the leader.
    let from_leader = r#"thetis_kafka_relayed_bytes_total{direction="fetched",via="leader"}"#;
    let before = nodes[follows].metric(from_leader);
    let data = nodes[follows].data().unwrap();
    eventually("a replica is damaged", || damage(&data, b"the first value"));
    assert_eq!(values(&ask(&mut follower, &fetch(rack, 0)))[0], b"the first value");
    assert!(nodes[follows].metric(from_leader) > before);

    assert_guarded(&mut follower, rack);
}

/// Quotas and ACLs hold on the node that relays.
fn assert_guarded(follower: &mut Connection, rack: &'static str) {
    let limit = |is_removed| {
        let everybody =
            EntityData::default().with_entity_type("client-id".into()).with_entity_name(None);
        let rate = OpData::default().with_key("consumer_byte_rate".into()).with_value(10.0);
        let entry = EntryData::default().with_entity(vec![everybody]);
        let entry = entry.with_ops(vec![rate.with_remove(is_removed)]);
        AlterClientQuotasRequest::default().with_entries(vec![entry])
    };
    assert_eq!(follower.request(1, &limit(false)).unwrap().entries[0].error_code, code::NONE);
    eventually("the consumer is throttled", || {
        let response = follower.request(FETCH_VERSION, &fetch(rack, 1)).unwrap();
        response.throttle_time_ms > 0
    });
    let mut other = Connection::open(&follower.socket().peer_addr().unwrap().to_string()).unwrap();
    assert_eq!(other.request(1, &limit(true)).unwrap().entries[0].error_code, code::NONE);

    // Topic, literal, read, deny.
    let denial = AclCreation::default().with_resource_type(2).with_resource_pattern_type(3);
    let denial = denial.with_operation(3).with_permission_type(2).with_resource_name(TOPIC.into());
    let denial = denial.with_principal("User:*".into()).with_host("*".into());
    let created = other.request(2, &CreateAclsRequest::default().with_creations(vec![denial]));
    assert_eq!(created.unwrap().results[0].error_code, code::NONE);
    let refused = eventually("the consumer is refused", || {
        Some(ask(&mut other, &fetch(rack, 1)))
            .filter(|it| it.error_code == TOPIC_AUTHORIZATION_FAILED)
    });
    assert!(values(&refused).is_empty());
}
