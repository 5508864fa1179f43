//! Settings of a broker in Kafka's words. Only those of [`BROKER`] can be changed for a single broker.

use std::collections::BTreeMap;
use std::fmt::Display;

use thetis_catalog::config::ConfigType;
use thetis_types::ColdSort;

use super::defaults::{self, Layers, is_of_broker};
use super::{BROKER, Shown, is_asked, source, synonym, wire_type};
use crate::api::aliases::names_this_node;
use crate::broker::Broker;
use crate::cluster::nodes::Nodes;
use crate::configs::ALL_BROKERS;
use crate::error_codes::{Fault, invalid_request, storage_fault};
use crate::group::ASSIGNORS;
use crate::settings::Settings;
use crate::wire::{DescribeConfigsResource, DescribedConfig};

pub(super) fn describe(
    broker: &Broker,
    resource: &DescribeConfigsResource,
    shown: Shown,
) -> Result<Vec<DescribedConfig>, Fault> {
    let settings = &broker.settings;
    let me = settings.node_id.to_string();
    let is_default = resource.resource_name.is_empty();
    if !is_default && !names_this_node(broker, &resource.resource_name) {
        let why = format!("this is broker {me}, not {}", resource.resource_name);
        return Err(invalid_request(why));
    }
    let stored =
        |name| BROKER.get(&*broker.catalog.environment().meta, name).map_err(storage_fault);
    let of_all = stored(ALL_BROKERS)?;
    let of_this = if is_default { BTreeMap::new() } else { stored(&me)? };
    let layers = Layers::of(broker);
    // Each setting has its type, its meaning and its values, of which the first one applies.
    let fixed = broker_configs(broker).into_iter().map(|(name, kind, value)| {
        (kind, None, vec![synonym(name, &value, source::STATIC_BROKER)])
    });
    let of_topics =
        defaults::of_topics().map(|(_, key)| (key.kind, Some(key.doc), layers.synonyms(key)));
    let changeable = BROKER.keys.iter().map(|key| {
        let set = [(&of_this, BROKER.source), (&of_all, source::INHERITED)].into_iter();
        let set =
            set.filter_map(|(set, source)| Some(synonym(key.name, set.get(key.name)?, source)));
        (
            key.kind,
            Some(key.doc),
            set.chain([synonym(key.name, key.default, source::DEFAULT)]).collect(),
        )
    });
    let configs = fixed.chain(of_topics).chain(changeable).filter_map(|(kind, doc, mut values)| {
        values.retain(|it| !is_default || it.source == source::INHERITED);
        let first = values.first().filter(|it| is_asked(resource, &it.name))?.clone();
        Some(DescribedConfig {
            read_only: !is_default && !is_of_broker(&first.name),
            name: first.name,
            value: first.value,
            config_source: first.source,
            is_sensitive: false,
            synonyms: if shown.synonyms { values } else { Vec::new() },
            config_type: wire_type(kind),
            documentation: doc.filter(|_| shown.documentation).map(str::to_owned),
        })
    });
    let spaces =
        if is_default { super::site::spaces_if_asked(broker, resource)? } else { Vec::new() };
    Ok(configs.chain(spaces).collect())
}

/// Changes what is set for the broker with this id.
pub(super) fn change(
    broker: &Broker,
    id: &str,
    validate_only: bool,
    to: impl Fn(BTreeMap<String, String>) -> Result<BTreeMap<String, String>, Fault>,
) -> Result<(), Fault> {
    if !Nodes::of(&broker.cluster).all().iter().any(|node| node.node_id.to_string() == id) {
        return Err(invalid_request(format!("there is no broker {id}")));
    }
    BROKER.change(&*broker.catalog.environment().meta, id, validate_only, |set| {
        let set = to(set)?;
        if let Some(name) = set.keys().find(|name| !is_of_broker(name)) {
            return Err(defaults::refusal(name));
        }
        Ok(set)
    })
}

/// A setting's name in Apache Kafka, its type and its value.
type Row = (&'static str, ConfigType, String);

fn int(name: &'static str, value: impl Display) -> Row {
    (name, ConfigType::Int, value.to_string())
}

fn long(name: &'static str, value: impl Display) -> Row {
    (name, ConfigType::Long, value.to_string())
}

/// What an operator set for this node, in Kafka's words.
fn broker_configs(broker: &Broker) -> Vec<Row> {
    let settings = &broker.settings;
    let durability = broker.catalog.environment().durability;
    let lifetime = settings.listener.session_lifetime.unwrap_or_default();
    let mut rows = vec![
        ("advertised.listeners", ConfigType::String, advertised_listener(settings)),
        ("auto.create.topics.enable", ConfigType::Boolean, settings.auto_create_topics.to_string()),
        int("broker.id", settings.node_id),
        long("connections.max.idle.ms", settings.connection_idle_max.as_millis()),
        long("connections.max.reauth.ms", lifetime.as_millis()),
        int("default.replication.factor", Nodes::of(&broker.cluster).replication_factor()),
        int("fetch.max.bytes", settings.fetch_bytes_max),
        ("log.dirs", ConfigType::String, settings.directory.display().to_string()),
        int("max.connections", settings.connections_max),
        int("node.id", settings.node_id),
        int("num.partitions", settings.default_partitions),
        int("offsets.topic.num.partitions", settings.offsets_partitions),
        int("producer.id.expiration.ms", settings.producer_expiration.as_millis()),
        int("socket.request.max.bytes", settings.request_bytes_max),
        ("thetis.durability", ConfigType::String, durability.to_string()),
        int("transaction.max.timeout.ms", settings.transactions.timeout_max.as_millis()),
        int("transaction.state.log.num.partitions", settings.offsets_partitions),
        int("transactional.id.expiration.ms", settings.transactions.expiration.as_millis()),
    ];
    rows.extend(settings.rack.clone().map(|rack| ("broker.rack", ConfigType::String, rack)));
    rows.extend(group_configs(settings));
    rows.cold_sort_by_key(|(name, ..)| *name);
    rows
}

/// Those about groups and their offsets.
fn group_configs(settings: &Settings) -> Vec<Row> {
    let Settings { groups, consumer_times, .. } = settings;
    vec![
        ("group.consumer.assignors", ConfigType::List, ASSIGNORS.join(",")),
        int("group.consumer.heartbeat.interval.ms", consumer_times.heartbeat_interval_ms),
        int("group.consumer.max.session.timeout.ms", consumer_times.session_timeout_ms_max),
        int("group.consumer.max.size", groups.group_size_max),
        int("group.consumer.min.session.timeout.ms", consumer_times.session_timeout_ms_min),
        int("group.consumer.session.timeout.ms", consumer_times.session_timeout_ms),
        int("group.initial.rebalance.delay.ms", groups.initial_rebalance_delay.as_millis()),
        int("group.max.session.timeout.ms", groups.session_timeout_ms_max),
        int("group.max.size", groups.group_size_max),
        int("group.min.session.timeout.ms", groups.session_timeout_ms_min),
        int("offset.metadata.max.bytes", groups.offset_metadata_bytes_max),
        long("offsets.retention.check.interval.ms", groups.retention_check_interval.as_millis()),
        int("offsets.retention.minutes", groups.offsets_retention.as_secs().div_ceil(60)),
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
