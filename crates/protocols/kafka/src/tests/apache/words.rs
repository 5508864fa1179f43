//! What the fields of generated requests hold: mostly what means something to a broker, good or bad.

use bytes::Bytes;

use crate::records::{Attributes, BatchBuilder, Codec};
use crate::wire::sample::{Source, Word};

/// The topics that exist, with their partitions.
pub(super) const TOPICS: [(&str, i32); 2] = [("orders", 3), ("prices", 1)];

/// What stands for the id of a topic of [`TOPICS`], which no two servers give alike.
pub(super) fn id_of(topic: usize) -> [u8; 16] {
    let mut id = [0xaa; 16];
    id[15] = u8::try_from(topic).unwrap();
    id
}

/// What stands for the id of the open transaction.
pub(super) const TRANSACTION: &str = "open-transaction";
/// What stands for its producer.
pub(super) const PRODUCER: i64 = 0x5b5b_5b5b_5b5b_5b01;

/// Fields that tell one item of a list from another.
const IDENTITIES: [&str; 20] = [
    "coordinator_keys",
    "feature",
    "group_id",
    "groups",
    "groups_names",
    "index",
    "name",
    "partition",
    "partition_index",
    "partition_indexes",
    "partitions",
    "resource_name",
    "state_filters",
    "topic",
    "topic_name",
    "topic_id",
    "topic_names",
    "transactional_id",
    "transactional_ids",
    "producer_id",
];
const TRIES_MAX: usize = 20;

/// Is among what was given if a request names something twice.
pub(super) const REPEATED: &str = "repeated";

const SETTINGS: [&str; 14] = [
    "retention.ms",
    "retention.bytes",
    "cleanup.policy",
    "compression.type",
    "max.message.bytes",
    "message.timestamp.type",
    "min.insync.replicas",
    "segment.bytes",
    "unclean.leader.election.enable",
    "min.cleanable.dirty.ratio",
    "message.format.version",
    "leader.replication.throttled.replicas",
    "no.such.setting",
    "",
];

const VALUES: [&str; 14] = [
    "-1",
    "0",
    "1",
    "1000",
    "3000000000",
    "true",
    "delete",
    "compact",
    "compact,delete",
    "zstd",
    "CreateTime",
    "0.7",
    "soon",
    "",
];

/// A value for `source.field`; none for those that nobody looks into.
pub(super) fn word(source: &mut Source) -> Option<Word> {
    let name = source.field.rsplit('.').next().unwrap_or_default();
    // What is named twice is answered once, or twice, or not at all: that is not compared.
    for _ in 0..TRIES_MAX {
        let word = any(source);
        let told = match &word {
            Some(Word::Text(text)) => text.clone(),
            Some(Word::Number(number)) => number.to_string(),
            Some(Word::Bytes(bytes)) => format!("{bytes:?}"),
            None => return None,
        };
        if !IDENTITIES.contains(&name) || source.given.insert(format!("{name} {told}")) {
            return word;
        }
    }
    source.given.insert(REPEATED.to_owned());
    any(source)
}

fn any(source: &mut Source) -> Option<Word> {
    let field = source.field;
    let (structure, name) = field.split_once('.')?;
    let text = |source: &mut Source, from: &[&str]| {
        Some(Word::Text(from[source.below(from.len() as u64)].to_owned()))
    };
    if let Some(texts) = special_texts(structure, name) {
        return text(source, texts);
    }
    match (structure, name) {
        ("AlterClientQuotasOp", "value") => {
            Some(Word::Number([1 << 30, 1 << 30, 0, -1][source.below(4)]))
        }
        ("CreatableTopicConfig" | "AlterableConfig" | "ReplacedConfig", "name")
        | (_, "configuration_keys") => text(source, &SETTINGS),
        (_, "value") => text(source, &VALUES),
        // Apache Kafka does not answer a member that names one twice.
        ("JoinGroupProtocol", "name") => Some(Word::Text(format!("range-{:x}", source.next()))),
        (_, "protocol_type") => text(source, &["consumer", "consumer", "connect", ""]),
        (_, "client_software_name" | "client_software_version") => {
            text(source, &["librdkafka", "2.15.0", "", "-", "a b", "é"])
        }
        ("JoinGroupRequest" | "ShareGroupHeartbeatRequest", "group_id") => match source.below(5) {
            0 => Some(Word::Text(String::new())),
            // Nobody else is in it, for whom to wait.
            _ => Some(Word::Text(format!("joined-{:x}", source.next()))),
        },
        (_, "group_id" | "groups" | "groups_names" | "key" | "coordinator_keys") => {
            text(source, &["readers", "readers", "nobody", ""])
        }
        (_, "member_id" | "group_instance_id" | "transactional_id") => {
            text(source, &["", "", "someone"])
        }
        (_, "resource_name") => {
            text(source, &["orders", "orders", "prices", "missing", "", "1", "2", "no/good"])
        }
        // Apache Kafka lets clients change its own topics, and their ids differ.
        ("OffsetCommitTopic" | "CreatePartitionsTopic", "name")
        | ("DeleteTopicsRequest", "topic_names")
        | ("DeleteTopicState", "name") => text(source, &["orders", "prices", "missing", "new", ""]),
        (_, "name" | "topic" | "topic_name" | "topic_names") => {
            let long = "long".repeat(63);
            let names = ["orders", "orders", "orders", "prices", "prices", "missing", "new", ""];
            text(source, &[&names[..], &["no/good", ".", &long, "__consumer_offsets"]].concat())
        }
        // Apache Kafka fails if a consumer names no topic at all.
        ("FetchTopic" | "ForgottenTopic", "topic_id") => {
            let topic = source.below(3);
            Some(Word::Bytes(Bytes::copy_from_slice(&id_of(topic))))
        }
        (_, "topic_id") => {
            let topic = source.below(4);
            let id = if topic == 3 { [0; 16] } else { id_of(topic) };
            Some(Word::Bytes(Bytes::copy_from_slice(&id)))
        }
        (_, "feature") => text(source, &["metadata.version", "no.such.feature", ""]),
        (_, "records") => Some(Word::Bytes(batch(source))),
        _ => Some(Word::Number(number(source, structure, name))),
    }
}

fn special_texts(structure: &str, name: &str) -> Option<&'static [&'static str]> {
    Some(match (structure, name) {
        ("ProduceRequest", _) => return None,
        (_, "transactional_id" | "transactional_ids" | "v3_and_below_transactional_id") => {
            &[TRANSACTION, TRANSACTION, TRANSACTION, TRANSACTION, "unknown", ""]
        }
        ("TopicPartitionsCursor", "topic_name") => &["orders", "prices"],
        // Apache Kafka fails at a topic without a name here, and takes an instance without one.
        ("DescribeTopicPartitionsTopic", _) => {
            &["orders", "prices", "missing", "no/good", "__consumer_offsets"]
        }
        ("JoinGroupRequest", "group_instance_id") => &["someone"],
        // Nor does it check these names.
        ("ShareOffsetsGroup" | "ShareFetchRequest" | "ShareAcknowledgeRequest", "group_id") => {
            &["readers", "nobody", "workers"]
        }
        (_, "state_filters") => &["Ongoing", "Empty", "CompleteCommit", "Dead", "Asleep"],
        (_, "transactional_id_pattern") => &[".*7", "7", "(", ""],
        ("SaslHandshakeRequest", _) => &["PLAIN", "GSSAPI", ""],
        (_, "entity_type") => &["user", "user", "client-id", "client-id", "planet"],
        ("AlterClientQuotasOp", "key") => &["producer_byte_rate", "consumer_byte_rate", "speed"],
        _ => return None,
    })
}

fn number(source: &mut Source, structure: &str, name: &str) -> i64 {
    let from: &[i64] = match (structure, name) {
        (_, "isolation_level" | "election_type") => &[0, 1],
        (_, "producer_id" | "v3_and_below_producer_id") => {
            &[PRODUCER, PRODUCER, PRODUCER, PRODUCER, 1 << 62, -1]
        }
        (_, "producer_id_filters") => &[PRODUCER, 1 << 62],
        (_, "producer_epoch" | "v3_and_below_producer_epoch") => &[0, 0, 0, 0, 7, -1],
        (_, "transaction_timeout_ms") => &[900_000, 900_000, 900_000, 900_001, 0],
        (_, "duration_filter") => &[-1, -1, 1 << 50],
        (_, "coordinator_epoch" | "transaction_version") => &[0],
        ("TopicPartitionsCursor", _) => &[0],
        (_, "iterations") => &[4_096, 4_096, 16_384, 4_095, 16_385],
        (_, "mechanism" | "match_type") => &[1, 1, 2, 2, 0, 3],
        // Apache Kafka closes the connection for numbers that it does not know.
        (_, "operation" | "permission_type" | "resource_type_filter")
        | ("AclCreation", "resource_type") => &[2, 3],
        (_, "pattern_type_filter" | "resource_pattern_type") => &[3, 4],
        (_, "upgrade_type") => &[1, 1, 2, 3],
        (_, "max_version_level") => &[33, 33, 34, 0, -1],
        // Of other brokers.
        (_, "replica_id" | "replica_epoch") => &[-1],
        (_, "resource_type") => &[2, 2, 2, 2, 4, 8, 16, 32, 0, 1, 3, -1],
        (_, "config_operation") => &[0, 0, 0, 1, 2, 3, 4, -1],
        (_, "acks") => &[-1, -1, 1, 2],
        (_, "session_timeout_ms") => &[1_800_000, 1_800_000, 5_999, -1, 1_800_001],
        (_, "rebalance_timeout_ms") => &[300_000],
        (_, "max_wait_ms") => &[0, 1],
        (_, "timeout_ms") => &[5_000],
        (_, "max_bytes" | "partition_max_bytes") => &[1 << 20, 1 << 20, 0, 1],
        (_, "num_partitions" | "count") => &[-1, 0, 1, 2, 3, 4, 5],
        (_, "replication_factor") => &[-1, -1, 1, 1, 0, 2, -2],
        (_, "broker_ids" | "replicas") => &[1, 1, 1, 2, -1],
        // The real one would really leave.
        ("UnregisterBrokerRequest", "broker_id") => &[7],
        (_, "timestamp") => &[-1, -2, -3, -4, -5, -6, 0, 2, 5, i64::MAX],
        // The two count epochs from different numbers.
        (_, "last_fetched_epoch") => &[-1],
        (_, "current_leader_epoch") => &[-1, -1, -1, i64::from(i32::MAX)],
        ("OffsetForLeaderPartition", "leader_epoch") => &[-1, i64::from(i32::MAX)],
        (_, "session_id") => &[0, 0, 0, 7],
        (_, "session_epoch") => &[-1, -1, 0, 3],
        _ => &[-2, -1, 0, 0, 0, 1, 1, 2, 7, i64::from(i32::MAX)],
    };
    from[source.below(from.len() as u64)]
}

fn batch(source: &mut Source) -> Bytes {
    let codec = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4][source.below(4)];
    let mut batch = BatchBuilder::new(Attributes::new(codec));
    for timestamp in 0..1 + i64::try_from(source.below(3)).unwrap() {
        let key = (source.below(3) > 0).then_some(&b"key"[..]);
        batch.push(timestamp, key, Some(b"value"), &[]).unwrap();
    }
    let mut bytes = batch.build().unwrap().to_vec();
    match source.below(8) {
        0 => bytes.clear(),
        1 => bytes.truncate(70),
        2 => bytes[65] ^= 1,
        _ => {}
    }
    bytes.into()
}
