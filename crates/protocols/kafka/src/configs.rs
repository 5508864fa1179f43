//! Settings of groups, brokers and client metrics, which tools set through the Kafka API. They are kept in metadata
//! (docs/formats/kafka.md).

mod group;

use std::collections::BTreeMap;

use thetis_catalog::config::{Allowed, ConfigKey, ConfigType, check_all};
use thetis_meta::{Key, MetaError, MetaStore, Table, keys_under, keyspace};

use crate::error_codes::{Fault, invalid_request};
use crate::wire::ErrorCode;
pub use group::ConsumerTimes;
pub(crate) use group::{GroupConfig, GroupConfigs};

const SETTINGS: Table<BTreeMap<String, String>> = Table::json(&keyspace::KAFKA_SETTINGS);

/// A kind of resource.
pub(crate) struct Kind {
    /// The word in its metadata keys.
    word: &'static str,
    /// How DescribeConfigs numbers it as the source of a value.
    pub(crate) source: i8,
    /// How clients are told of a setting that is wrong.
    refusal: ErrorCode,
    /// What stands before a setting's name in that of the server's default, if the server has one.
    pub(crate) server_prefix: Option<&'static str>,
    /// What can be set, by name.
    pub(crate) keys: &'static [ConfigKey],
}

const fn number(
    name: &'static str,
    default: &'static str,
    allowed: Allowed,
    doc: &'static str,
) -> ConfigKey {
    ConfigKey { name, kind: ConfigType::Int, default, doc, allowed }
}

pub(crate) const GROUP: Kind = Kind {
    word: "group",
    source: 8,
    refusal: ErrorCode::InvalidConfig,
    server_prefix: Some("group."),
    keys: &[
        number(
            "consumer.assignment.interval.ms",
            "1000",
            Allowed::Between(0, 15_000),
            "shortest time between two assignments, in groups of the consumer protocol",
        ),
        number(
            "consumer.heartbeat.interval.ms",
            "5000",
            Allowed::Between(5_000, 15_000),
            "time between heartbeats of members, in groups of the consumer protocol",
        ),
        number(
            "consumer.session.timeout.ms",
            "45000",
            // The limits are the server's: `ConsumerTimes::check`.
            Allowed::AtLeast(1),
            "time without a heartbeat after which a member is removed, in groups of the consumer protocol",
        ),
        ConfigKey {
            name: "share.auto.offset.reset",
            kind: ConfigType::String,
            default: "latest",
            doc: "where a share group begins in a partition",
            allowed: Allowed::OneOf(&["latest", "earliest"]),
        },
        number(
            "share.delivery.count.limit",
            "5",
            Allowed::Between(2, 10),
            "deliveries after which a record is given up",
        ),
        number(
            "share.heartbeat.interval.ms",
            "5000",
            Allowed::Between(5_000, 15_000),
            "time between heartbeats of members, in share groups",
        ),
        ConfigKey {
            name: "share.isolation.level",
            kind: ConfigType::String,
            default: "read_uncommitted",
            doc: "whether a share group gets records of open and aborted transactions",
            allowed: Allowed::OneOf(&["read_uncommitted", "read_committed"]),
        },
        number(
            "share.partition.max.record.locks",
            "2000",
            Allowed::Between(100, 4_000),
            "how far a share group may be ahead of its oldest unfinished record",
        ),
        number(
            "share.record.lock.duration.ms",
            "30000",
            Allowed::Between(1_000, 60_000),
            "time that a member has to acknowledge a record",
        ),
        number(
            "share.session.timeout.ms",
            "45000",
            Allowed::Between(45_000, 60_000),
            "time without a heartbeat after which a member is removed, in share groups",
        ),
    ],
};

pub(crate) const CLIENT_METRICS: Kind = Kind {
    word: "client-metrics",
    source: 7,
    refusal: ErrorCode::InvalidRequest,
    server_prefix: None,
    keys: &[
        number(
            "interval.ms",
            "300000",
            Allowed::Between(100, 3_600_000),
            "time between two reports of a client",
        ),
        ConfigKey {
            name: "match",
            kind: ConfigType::List,
            default: "",
            doc: "clients that report, by expressions such as client_id=a.*",
            allowed: Allowed::Any,
        },
        ConfigKey {
            name: "metrics",
            kind: ConfigType::List,
            default: "",
            doc: "beginnings of the names of metrics; * for all",
            allowed: Allowed::Any,
        },
    ],
};

const fn long(name: &'static str, default: &'static str, doc: &'static str) -> ConfigKey {
    ConfigKey { name, kind: ConfigType::Long, default, doc, allowed: Allowed::AtLeast(0) }
}

const NO_POOL: &str = "no effect: Thetis has no such pool of threads";
const NO_MOVE: &str = "no effect: a node has one directory";
const THROTTLE: &str = "bytes per second at which this node drains throttled partitions";
const NO_FLUSH: &str = "no effect: thetis.durability decides what is flushed";
const UNLIMITED: &str = "9223372036854775807";

/// The name under which the defaults of [`BROKER`] are stored. Brokers have numbers.
pub(crate) const ALL_BROKERS: &str = "default";

/// The throttles, and what tunes parts of Apache Kafka that Thetis does not have. A setting that clients would notice is refused.
pub(crate) const BROKER: Kind = Kind {
    word: "broker",
    source: 2,
    refusal: ErrorCode::InvalidRequest,
    server_prefix: Some(""),
    keys: &[
        number("background.threads", "10", Allowed::AtLeast(1), NO_POOL),
        long("follower.replication.throttled.rate", UNLIMITED, THROTTLE),
        long("leader.replication.throttled.rate", UNLIMITED, THROTTLE),
        long("log.cleaner.backoff.ms", "15000", "no effect: see maintenance.interval"),
        number("log.cleaner.threads", "1", Allowed::AtLeast(1), NO_POOL),
        long("log.flush.interval.messages", UNLIMITED, NO_FLUSH),
        long("log.flush.interval.ms", UNLIMITED, NO_FLUSH),
        number("num.io.threads", "8", Allowed::AtLeast(1), NO_POOL),
        number("num.network.threads", "3", Allowed::AtLeast(1), NO_POOL),
        number("num.recovery.threads.per.data.dir", "2", Allowed::AtLeast(1), NO_POOL),
        number("num.replica.fetchers", "1", Allowed::AtLeast(1), NO_POOL),
        long("replica.alter.log.dirs.io.max.bytes.per.second", UNLIMITED, NO_MOVE),
        long("sasl.kerberos.min.time.before.relogin", "60000", "no effect: there is no GSSAPI"),
    ],
};

impl Kind {
    fn prefix(&self) -> Key {
        SETTINGS.key().word(self.word)
    }

    /// What is set for a resource.
    pub(crate) fn get(
        &self,
        meta: &dyn MetaStore,
        name: &str,
    ) -> Result<BTreeMap<String, String>, MetaError> {
        Ok(SETTINGS.get(meta, &self.prefix().text(name))?.unwrap_or_default())
    }

    /// The resources for which something is set.
    pub(crate) fn names(&self, meta: &dyn MetaStore) -> Result<Vec<String>, MetaError> {
        Ok(keys_under(meta, self.prefix())?.iter().filter_map(Key::last_text).collect())
    }

    /// Changes what is set for a resource by `to`.
    pub(crate) fn change(
        &self,
        meta: &dyn MetaStore,
        name: &str,
        validate_only: bool,
        to: impl Fn(BTreeMap<String, String>) -> Result<BTreeMap<String, String>, Fault>,
    ) -> Result<(), Fault> {
        if name.is_empty() {
            return Err(invalid_request("the resource has no name"));
        }
        let check = |set| {
            let set = to(set)?;
            check_all(self.keys, &set).map_err(|why| (self.refusal, why.to_string()))?;
            Ok(set)
        };
        let changed = SETTINGS.update(meta, &self.prefix().text(name), &|value| {
            let checked = check(value.clone().unwrap_or_default());
            if !validate_only && let Ok(set) = &checked {
                *value = (!set.is_empty()).then(|| set.clone());
            }
            Ok(checked.map(drop))
        });
        changed.map_err(|error: MetaError| (ErrorCode::KafkaStorageError, error.to_string()))?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes_read_back() {
        let golden =
            bytes::Bytes::from_static(include_bytes!("../golden/resource-settings-v1.bin"));
        let set = BTreeMap::from([("interval.ms".to_owned(), "1000".to_owned())]);
        assert_eq!(SETTINGS.decode(&golden).unwrap(), set);
        assert_eq!(SETTINGS.encode(&set), golden);
    }

    #[test]
    fn keys_are_in_order_and_defaults_suit_them() {
        for kind in [GROUP, BROKER, CLIENT_METRICS] {
            assert!(kind.keys.is_sorted_by_key(|key| key.name));
            kind.keys.iter().for_each(|key| key.check(key.default).unwrap());
        }
    }
}
