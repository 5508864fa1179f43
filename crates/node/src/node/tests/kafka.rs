//! The settings of a node as Kafka clients meet them.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use thetis_kafka::wire::{
    Call, DescribeConfigsRequest, DescribeConfigsResource, ErrorCode, InitProducerIdRequest,
    decode_response, encode_request,
};

use super::*;

/// The type of the resource.
const BROKER: i8 = 4;

/// Key and text of a setting, then its name and value in Apache Kafka.
const SETTINGS: [(&str, &str, &str, &str); 20] = [
    ("kafka.transaction_timeout_max", "1h", "transaction.max.timeout.ms", "3600000"),
    ("kafka.transactional_id_expiration", "2h", "transactional.id.expiration.ms", "7200000"),
    ("kafka.producer_id_expiration", "3h", "producer.id.expiration.ms", "10800000"),
    ("kafka.connections_max", "77", "max.connections", "77"),
    ("kafka.connection_idle_max", "4h", "connections.max.idle.ms", "14400000"),
    ("kafka.request_bytes_max", "2MiB", "socket.request.max.bytes", "2097152"),
    ("kafka.fetch_bytes_max", "1MiB", "fetch.max.bytes", "1048576"),
    ("kafka.internal_partitions", "2", "offsets.topic.num.partitions", "2"),
    ("topic.retention_bytes", "1GiB", "log.retention.bytes", "1073741824"),
    ("topic.min_insync_replicas", "2", "min.insync.replicas", "2"),
    ("group.rebalance_delay", "1s", "group.initial.rebalance.delay.ms", "1000"),
    ("group.session_timeout_min", "2s", "group.min.session.timeout.ms", "2000"),
    ("group.session_timeout_max", "5h", "group.max.session.timeout.ms", "18000000"),
    ("group.consumer_heartbeat_interval", "3s", "group.consumer.heartbeat.interval.ms", "3000"),
    ("group.consumer_session_timeout", "9s", "group.consumer.session.timeout.ms", "9000"),
    ("group.consumer_session_timeout_min", "8s", "group.consumer.min.session.timeout.ms", "8000"),
    ("group.consumer_session_timeout_max", "2m", "group.consumer.max.session.timeout.ms", "120000"),
    ("group.size_max", "33", "group.max.size", "33"),
    ("group.offsets_retention", "30d", "offsets.retention.minutes", "43200"),
    ("group.offset_metadata_bytes_max", "8KiB", "offset.metadata.max.bytes", "8192"),
];

pub(super) fn ask<R: Call>(node: &Node, version: i16, request: &R) -> R::Response {
    let mut socket = TcpStream::connect(node.address(Protocol::Kafka).unwrap()).unwrap();
    socket.set_read_timeout(Some(WAIT_MAX)).unwrap();
    socket.write_all(&encode_request(version, 1, None, request).unwrap().concat()).unwrap();
    let mut length = [0; 4];
    socket.read_exact(&mut length).unwrap();
    let mut frame = vec![0; u32::from_be_bytes(length) as usize];
    socket.read_exact(&mut frame).unwrap();
    decode_response::<R>(version, frame.into()).unwrap().1
}

/// Flink asks for transactions of an hour, and no setting allowed that.
#[tokio::test(flavor = "multi_thread")]
async fn the_broker_has_the_limits_of_the_settings_and_shows_them() {
    let data = tempfile::tempdir().unwrap();
    let values = SETTINGS.map(|(key, text, ..)| (key, text));
    let node = Node::start(&settings(data.path(), &values)).await.unwrap();
    let resource = DescribeConfigsResource {
        resource_type: BROKER,
        resource_name: "1".to_owned(),
        configuration_keys: None,
    };
    let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
    let configs = ask(&node, 4, &request).results.remove(0).configs;
    let shown = BTreeMap::from_iter(configs.into_iter().map(|it| (it.name, it.value)));
    for (key, _, name, value) in SETTINGS {
        assert_eq!(shown[name].as_deref(), Some(value), "{key}");
    }
    let begin = |transaction_timeout_ms| {
        let transactional_id = Some("flink".to_owned());
        let request = InitProducerIdRequest {
            transactional_id,
            transaction_timeout_ms,
            ..Default::default()
        };
        ask(&node, 4, &request).error_code
    };
    assert_eq!(begin(3_600_001), ErrorCode::InvalidTransactionTimeout);
    assert_eq!(begin(3_600_000), ErrorCode::None);
    node.stop().await.unwrap();
}
