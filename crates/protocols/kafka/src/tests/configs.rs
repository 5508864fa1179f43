//! Settings of brokers, topics and groups, as tools see and change them.

use std::sync::Arc;
use std::time::Duration;

use thetis_stream::Append;
use thetis_types::clock::Clock as _;
use thetis_types::{Entry, EntryFormat, Profile};

use crate::partition::{Placed, Tried};
use crate::records::{Attributes, BatchBuilder, BatchHeader, Codec};
use crate::tests::storage::Node;
use crate::tests::transactions::{add, ask, begin, end, produce};
use crate::wire::*;
use crate::{Broker, ConsumerTimes, Settings};

/// Types of resources.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const GROUP: i8 = 32;

/// The source of a value that a user has set for a topic.
const SET_FOR_TOPIC: i8 = 1;

/// Operations on a setting.
const SET: i8 = 0;
const DELETE: i8 = 1;

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_keeps_tuning_and_refuses_what_clients_would_notice() {
    let node = Node::new(Profile::WalOnly);
    for (name, config_operation, value, expected, shown) in [
        ("log.flush.interval.messages", SET, Some("7"), ErrorCode::None, "7"),
        ("num.io.threads", SET, Some("9"), ErrorCode::None, "9"),
        ("num.io.threads", SET, Some("0"), ErrorCode::InvalidRequest, "9"),
        ("num.io.threads", DELETE, None, ErrorCode::None, "8"),
        ("log.cleanup.policy", SET, Some("compact"), ErrorCode::InvalidRequest, "delete"),
        ("log.cleanup.policy", DELETE, None, ErrorCode::None, "delete"),
    ] {
        let name = name.to_owned();
        let asked = DescribeConfigsResource {
            resource_type: BROKER,
            resource_name: "1".to_owned(),
            configuration_keys: Some(vec![name.clone()]),
        };
        let value = value.map(str::to_owned);
        let resource = AlterConfigsResource {
            resource_type: BROKER,
            resource_name: "1".to_owned(),
            configs: vec![AlterableConfig { name, config_operation, value }],
        };
        let request =
            IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
        let altered = ask(&node.broker, 1, request).await;
        assert_eq!(altered.responses[0].error_code, expected);
        let request = DescribeConfigsRequest { resources: vec![asked], ..Default::default() };
        let described = ask(&node.broker, 4, request).await;
        assert_eq!(described.results[0].configs[0].value.as_deref(), Some(shown));
    }
}

async fn describe(broker: &Arc<Broker>, resource_type: i8, name: &str) -> Vec<DescribedConfig> {
    let resource_name = name.to_owned();
    let asked = DescribeConfigsResource { resource_type, resource_name, configuration_keys: None };
    let request = DescribeConfigsRequest { resources: vec![asked], ..Default::default() };
    ask(broker, 4, request).await.results.remove(0).configs
}

/// Sends an AlterConfigs, which replaces all settings.
async fn replace(
    broker: &Arc<Broker>,
    (resource_type, name): (i8, &str),
    configs: &[(&str, &str)],
) -> ErrorCode {
    let mut resource = ReplacedConfigsResource {
        resource_type,
        resource_name: name.to_owned(),
        ..Default::default()
    };
    resource.configs.resize(configs.len(), Default::default());
    for (config, (name, value)) in resource.configs.iter_mut().zip(configs) {
        config.name = (*name).to_owned();
        config.value = Some((*value).to_owned());
    }
    let request = AlterConfigsRequest { resources: vec![resource], ..Default::default() };
    ask(broker, 2, request).await.responses[0].error_code
}

/// MirrorMaker copied `thetis.replicas`, and Apache Kafka refused to create the topic.
#[tokio::test(flavor = "multi_thread")]
async fn tools_copy_no_setting_of_thetis_and_remove_only_what_a_user_has_set() {
    let node = Node::new(Profile::WalAsyncObject);
    let own =
        [("thetis.durability", "os"), ("thetis.partitioned", "true"), ("thetis.replicas", "1")];
    node.create("orders", &[&own[..], &[("retention.ms", "5"), ("segment.ms", "5")]].concat());
    let described = describe(&node.broker, TOPIC, "orders").await;
    assert!(described.iter().all(|it| it.read_only == it.name.starts_with("thetis.")));
    let chosen = described.iter().filter(|it| it.config_source == SET_FOR_TOPIC);
    let chosen = Vec::from_iter(chosen.map(|it| it.name.as_str()));
    assert_eq!(chosen, ["retention.ms", "segment.ms", "thetis.durability"]);

    let written = [("retention.ms", "6"), ("thetis.durability", "disk")];
    assert_eq!(replace(&node.broker, (TOPIC, "orders"), &written).await, ErrorCode::None);
    let topic = node.broker.cluster.topic("orders").unwrap();
    let set = topic.configs().set().iter().map(|(name, value)| (name.as_str(), value.as_str()));
    assert_eq!(Vec::from_iter(set), [&written[..], &own[1..]].concat());

    assert_eq!(replace(&node.broker, (TOPIC, "orders"), &[]).await, ErrorCode::None);
    let topic = node.broker.cluster.topic("orders").unwrap();
    assert_eq!(
        Vec::from_iter(topic.configs().set().keys()),
        ["thetis.partitioned", "thetis.replicas"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_has_the_times_of_the_server_or_its_own_within_the_limits() {
    let consumer_times = ConsumerTimes {
        heartbeat_interval_ms: 500,
        session_timeout_ms: 6_000,
        session_timeout_ms_min: 2_000,
        session_timeout_ms_max: 90_000,
    };
    let broker = &super::fetch::broker_with(Settings { consumer_times, ..Settings::default() });
    let (timeout, interval) = ("consumer.session.timeout.ms", "consumer.heartbeat.interval.ms");
    for (set, code, timeout_ms) in [
        ((timeout, "1999"), ErrorCode::InvalidConfig, 6_000),
        ((timeout, "90001"), ErrorCode::InvalidConfig, 6_000),
        ((timeout, "soon"), ErrorCode::InvalidConfig, 6_000),
        ((interval, "6000"), ErrorCode::InvalidConfig, 6_000),
        ((timeout, "90000"), ErrorCode::None, 90_000),
    ] {
        assert_eq!(replace(broker, (GROUP, "readers"), &[set]).await, code, "{set:?}");
        let shown =
            describe(broker, GROUP, "readers").await.into_iter().find(|it| it.name == timeout);
        assert_eq!(shown.unwrap().value, Some(timeout_ms.to_string()));
        let times = broker.group_configs.get("readers").consumer;
        assert_eq!(
            (times.heartbeat_interval_ms, times.session_timeout.as_millis()),
            (500, timeout_ms)
        );
    }
}

/// Producers were forgotten only when the partition was saved, and then also in the middle of a transaction.
#[tokio::test(flavor = "multi_thread")]
async fn an_idle_producer_is_forgotten_unless_its_transaction_is_open() {
    let node = Node::new(Profile::WalOnly);
    let topic = node.create("orders", &[]);
    let broker = &node.broker;
    let producer = begin(broker).await;
    add(broker, producer, vec![0]).await;
    produce(broker, producer, 0, 0).await;
    end(broker, producer, true).await;
    let partition = broker.partitions.of(topic.partition(0).unwrap());
    let is_known_after = |time| {
        node.clock.advance(time);
        broker.expire_producers();
        partition.knows(producer.id).unwrap()
    };
    let expiration = broker.settings.producer_expiration;
    assert!(is_known_after(expiration - Duration::from_secs(1)));
    assert!(!is_known_after(Duration::from_secs(1)));
    // Without a coordinator, which would abort it.
    let mut open =
        BatchBuilder::new(Attributes::new(Codec::None).transactional()).producer(producer.id, 0, 0);
    open.push(0, None, None, &[]).unwrap();
    let payload = open.build().unwrap();
    let header = BatchHeader::read(&payload).unwrap();
    let entry =
        Entry { record_count: 1, max_timestamp: 0, format: EntryFormat::KafkaBatch, payload };
    let (append, now_ms) = (Append::of(entry), node.clock.wall_ms());
    let append = thetis_catalog::AdmittedAppend::exempt(partition.stream(), &append);
    let Ok(Tried::Placed(Placed::New(appending))) =
        partition.try_append(&header, append, Some(1), &mut Default::default(), now_ms)
    else {
        panic!("not placed")
    };
    appending.await.unwrap();
    assert!(is_known_after(2 * expiration));
}
