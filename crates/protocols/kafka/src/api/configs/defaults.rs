//! The defaults of the cluster, which Kafka calls the settings of the default broker (`kafka-configs --entity-default`).
//! Those of topics are the catalog's, under other names; the rest is stored like the settings of one broker.

use std::collections::BTreeMap;

use thetis_catalog::config::{KEYS, UNDO_MS};
use thetis_catalog::{ConfigKey, Defaults};
use thetis_meta::keyspace;
use thetis_types::map_of;

use super::{is_noted, source, synonym};
use crate::broker::Broker;
use crate::configs::{ALL_BROKERS, BROKER};
use crate::error_codes::{Fault, catalog_fault, invalid_request};
use crate::wire::ConfigSynonym;

type Values = BTreeMap<String, String>;

/// Where the defaults of topics come from.
pub(in crate::api) struct Layers<'a> {
    of_cluster: Values,
    of_node: &'a Defaults,
}

impl Layers<'_> {
    pub(in crate::api) fn of(broker: &Broker) -> Layers<'_> {
        Layers {
            of_cluster: broker.catalog.cluster_defaults(),
            of_node: broker.catalog.node_defaults(),
        }
    }

    /// The source of a topic's value.
    pub(in crate::api) fn source(&self, key: &ConfigKey, is_set: bool) -> i8 {
        if is_set && !is_noted(key.name) {
            source::TOPIC
        } else if self.of_cluster.contains_key(key.name) {
            source::INHERITED
        } else if self.of_node.get(key).1 {
            source::STATIC_BROKER
        } else {
            source::DEFAULT
        }
    }

    /// The defaults of a topic's setting under the broker's name for it. The first one applies.
    pub(super) fn synonyms(&self, key: &ConfigKey) -> Vec<ConfigSynonym> {
        let Some(name) = name_of(key) else { return Vec::new() };
        let (of_node, is_nodes) = self.of_node.get(key);
        let layers = [
            self.of_cluster.get(key.name).map(|it| synonym(name, it, source::INHERITED)),
            is_nodes.then(|| synonym(name, of_node, source::STATIC_BROKER)),
            Some(synonym(name, key.default, source::DEFAULT)),
        ];
        layers.into_iter().flatten().collect()
    }
}

/// The settings of topics that can have a default for the cluster, each with the name of that default.
pub(super) fn of_topics() -> impl Iterator<Item = (&'static str, &'static ConfigKey)> {
    KEYS.iter().filter_map(|key| Some((name_of(key).filter(|it| !is_of_broker(it))?, key)))
}

pub(super) fn is_of_broker(name: &str) -> bool {
    ConfigKey::among(BROKER.keys, name).is_some()
}

/// Changes the defaults by `to`, which treats each name by itself. Both records are checked before either is written.
pub(super) fn change(
    broker: &Broker,
    validate_only: bool,
    to: impl Fn(Values) -> Result<Values, Fault>,
) -> Result<(), Fault> {
    let (catalog, meta) = (&broker.catalog, &*broker.catalog.environment().meta);
    let for_topics = |set: Values| {
        let named = of_topics()
            .filter_map(|(name, key)| Some((name.to_owned(), set.get(key.name)?.clone())));
        let wanted = to(map_of(named))?.into_iter().filter(|(name, _)| !is_of_broker(name));
        let renamed = wanted.map(|(name, value)| match of_topics().find(|it| it.0 == name) {
            Some((_, key)) => Ok((key.name.to_owned(), value)),
            None => Err(refusal(&name)),
        });
        renamed.collect::<Result<Values, Fault>>()
    };
    let for_brokers = |set| {
        let mut set = to(set)?;
        set.retain(|name, _| is_of_broker(name));
        if !set.is_empty() && catalog.view().level < keyspace::TOPIC_DEFAULTS.level {
            let why = "nothing was changed: older nodes would ignore defaults; run `thetis cluster upgrade` first";
            return Err(invalid_request(why));
        }
        Ok(set)
    };
    BROKER.change(meta, ALL_BROKERS, true, for_brokers)?;
    if validate_only {
        return catalog
            .check_defaults(&for_topics(catalog.cluster_defaults())?)
            .map_err(catalog_fault);
    }
    catalog.update_defaults(&for_topics).map_err(catalog_fault)??;
    BROKER.change(meta, ALL_BROKERS, false, for_brokers)
}

/// Why a broker's setting is refused, and what works instead.
pub(super) fn refusal(name: &str) -> Fault {
    let in_ms = name.replace(".hours", ".ms").replace(".minutes", ".ms");
    let remedy = match of_topics().find(|(default, key)| *default == in_ms || key.name == name) {
        Some((default, _)) => format!("set {default} for all brokers, with --entity-default"),
        None => "`thetis config explain` lists what a node reads when it starts".to_owned(),
    };
    invalid_request(format!("{name} cannot be set here, so nothing was changed; {remedy}"))
}

/// The setting of the server that gives a topic's setting its default.
fn name_of(key: &ConfigKey) -> Option<&'static str> {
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
        "message.timestamp.difference.max.ms" => "log.message.timestamp.difference.max.ms",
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
        "segment.jitter.ms" => "log.roll.jitter.ms",
        "segment.ms" => "log.roll.ms",
        same @ ("compression.gzip.level"
        | "compression.lz4.level"
        | "compression.type"
        | "compression.zstd.level"
        | "max.decompressed.message.bytes"
        | "min.insync.replicas"
        | UNDO_MS
        | "unclean.leader.election.enable") => same,
        _ => return None,
    })
}
