//! Settings of a broker in Kafka's words. Those with an effect come from the server's configuration and are read-only.

use std::collections::BTreeMap;

use thetis_catalog::config::{ConfigKey, ConfigType, KEYS};

use super::{BROKER, Fault, Shown, describe_resource, is_asked, source, synonym, wire_type};
use crate::broker::Broker;
use crate::cluster::nodes::Nodes;
use crate::group::ASSIGNORS;
use crate::settings::Settings;
use crate::wire::{DescribeConfigsResource, DescribedConfig, ErrorCode};

pub(super) fn describe(
    broker: &Broker,
    resource: &DescribeConfigsResource,
    shown: Shown,
) -> Result<Vec<DescribedConfig>, Fault> {
    let settings = &broker.settings;
    let me = settings.node_id.to_string();
    if !resource.resource_name.is_empty() && resource.resource_name != me {
        let why = format!("this is broker {me}, not {}", resource.resource_name);
        return Err((ErrorCode::InvalidRequest, why));
    }
    let own = broker_configs(broker).into_iter();
    let own = own.map(|(name, kind, value)| (name, kind, value, source::STATIC_BROKER));
    let of_topics = KEYS.iter().filter_map(|key| {
        let (value, is_servers) = broker.catalog.defaults().get(key);
        let source = if is_servers { source::STATIC_BROKER } else { source::DEFAULT };
        let name = name_of(key).filter(|name| ConfigKey::among(BROKER.keys, name).is_none())?;
        Some((name, key.kind, value.to_owned(), source))
    });
    let asked = own.chain(of_topics).filter(|(name, ..)| is_asked(resource, name));
    let configs = asked.map(|(name, kind, value, config_source)| DescribedConfig {
        name: name.to_owned(),
        read_only: true,
        config_source,
        is_sensitive: false,
        synonyms: match shown.synonyms {
            true => vec![synonym(name, &value, config_source)],
            false => Vec::new(),
        },
        config_type: wire_type(kind),
        documentation: None,
        value: Some(value),
    });
    let changeable = match resource.resource_name.is_empty() {
        true => Vec::new(),
        false => describe_resource(broker, &BROKER, resource, shown)?,
    };
    Ok(configs.chain(changeable).collect())
}

/// Changes what is set for the broker with this id.
pub(super) fn change(
    broker: &Broker,
    id: &str,
    validate_only: bool,
    to: impl Fn(BTreeMap<String, String>) -> Result<BTreeMap<String, String>, Fault>,
) -> Result<(), Fault> {
    if !Nodes::of(&broker.cluster).all().iter().any(|node| node.id.to_string() == id) {
        return Err((ErrorCode::InvalidRequest, format!("there is no broker {id}")));
    }
    BROKER.change(&*broker.catalog.environment().meta, id, validate_only, |set| {
        let set = to(set)?;
        if let Some(name) = set.keys().find(|name| ConfigKey::among(BROKER.keys, name).is_none()) {
            let why =
                format!("{name} is not changed while the server runs; see `thetis config explain`");
            return Err((ErrorCode::InvalidRequest, why));
        }
        Ok(set)
    })
}

/// The setting of the server that gives a topic's setting its default, if there is one in Kafka.
pub(super) fn name_of(key: &ConfigKey) -> Option<&'static str> {
    Some(match key.name {
        "cleanup.policy" => "log.cleanup.policy",
        "delete.retention.ms" => "log.cleaner.delete.retention.ms",
        "file.delete.delay.ms" => "log.segment.delete.delay.ms",
        "flush.messages" => "log.flush.interval.messages",
        "index.interval.bytes" => "log.index.interval.bytes",
        "local.retention.bytes" => "log.local.retention.bytes",
        "local.retention.ms" => "log.local.retention.ms",
        "max.compaction.lag.ms" => "log.cleaner.max.compaction.lag.ms",
        "max.message.bytes" => "message.max.bytes",
        "message.timestamp.after.max.ms" => "log.message.timestamp.after.max.ms",
        "message.timestamp.before.max.ms" => "log.message.timestamp.before.max.ms",
        "message.timestamp.type" => "log.message.timestamp.type",
        "min.cleanable.dirty.ratio" => "log.cleaner.min.cleanable.ratio",
        "min.compaction.lag.ms" => "log.cleaner.min.compaction.lag.ms",
        "preallocate" => "log.preallocate",
        "remote.copy.lag.bytes" => "log.remote.copy.lag.bytes",
        "remote.copy.lag.ms" => "log.remote.copy.lag.ms",
        "retention.bytes" => "log.retention.bytes",
        "retention.ms" => "log.retention.ms",
        "segment.bytes" => "log.segment.bytes",
        "segment.index.bytes" => "log.index.size.max.bytes",
        same @ ("compression.gzip.level"
        | "compression.lz4.level"
        | "compression.type"
        | "compression.zstd.level"
        | "max.decompressed.message.bytes"
        | "min.insync.replicas"
        | "unclean.leader.election.enable") => same,
        _ => return None,
    })
}

/// What an operator set for this node, in Kafka's words.
fn broker_configs(broker: &Broker) -> Vec<(&'static str, ConfigType, String)> {
    let settings = &broker.settings;
    let millis = |duration: std::time::Duration| duration.as_millis().to_string();
    let me = settings.node_id.to_string();
    let groups = &settings.groups;
    vec![
        ("advertised.listeners", ConfigType::String, advertised_listener(settings)),
        ("auto.create.topics.enable", ConfigType::Boolean, settings.auto_create_topics.to_string()),
        ("broker.id", ConfigType::Int, me.clone()),
        ("connections.max.idle.ms", ConfigType::Long, millis(settings.connection_idle_max)),
        (
            "default.replication.factor",
            ConfigType::Int,
            Nodes::of(&broker.cluster).replication_factor().to_string(),
        ),
        ("fetch.max.bytes", ConfigType::Int, settings.fetch_bytes_max.to_string()),
        ("group.consumer.assignors", ConfigType::List, ASSIGNORS.join(",")),
        ("group.consumer.max.size", ConfigType::Int, groups.group_size_max.to_string()),
        (
            "group.initial.rebalance.delay.ms",
            ConfigType::Int,
            millis(groups.initial_rebalance_delay),
        ),
        (
            "group.max.session.timeout.ms",
            ConfigType::Int,
            groups.session_timeout_ms_max.to_string(),
        ),
        ("group.max.size", ConfigType::Int, groups.group_size_max.to_string()),
        (
            "group.min.session.timeout.ms",
            ConfigType::Int,
            groups.session_timeout_ms_min.to_string(),
        ),
        ("log.dirs", ConfigType::String, settings.directory.display().to_string()),
        ("max.connections", ConfigType::Int, settings.connections_max.to_string()),
        ("node.id", ConfigType::Int, me),
        ("num.partitions", ConfigType::Int, settings.default_partitions.to_string()),
        (
            "offset.metadata.max.bytes",
            ConfigType::Int,
            groups.offset_metadata_bytes_max.to_string(),
        ),
        (
            "offsets.retention.minutes",
            ConfigType::Int,
            (groups.offsets_retention.as_secs() / 60).to_string(),
        ),
        ("offsets.topic.num.partitions", ConfigType::Int, settings.offsets_partitions.to_string()),
        ("producer.id.expiration.ms", ConfigType::Int, millis(settings.producer_expiration)),
        ("socket.request.max.bytes", ConfigType::Int, settings.request_bytes_max.to_string()),
        (
            "thetis.durability",
            ConfigType::String,
            broker.catalog.environment().durability.to_string(),
        ),
    ]
}

fn advertised_listener(settings: &Settings) -> String {
    let (host, port) = &settings.advertised;
    let security = settings.listener.security();
    format!("{security}://{host}:{port}")
}

#[cfg(test)]
mod tests {
    use thetis_net::tls::Tls;

    use super::*;

    /// Tools show it to operators, who connect with what it says.
    #[test]
    fn the_advertised_listener_says_whether_it_is_encrypted() {
        let mut settings = Settings::default();
        assert_eq!(advertised_listener(&settings), "PLAINTEXT://127.0.0.1:9092");
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let (certificate, key) =
            (directory.path().join("cert.pem"), directory.path().join("key.pem"));
        std::fs::write(&certificate, made.cert.pem()).unwrap();
        std::fs::write(&key, made.signing_key.serialize_pem()).unwrap();
        settings.listener.tls = Some(Tls::from_files(&certificate, &key).unwrap());
        assert_eq!(advertised_listener(&settings), "SSL://127.0.0.1:9092");
        settings.listener.authenticates = true;
        assert_eq!(advertised_listener(&settings), "SASL_SSL://127.0.0.1:9092");
    }
}
