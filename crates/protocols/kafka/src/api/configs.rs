//! Configurations of topics, brokers, groups and client metrics: what tools ask for and change.

mod broker;
mod defaults;
mod loggers;
pub(super) mod site;
pub(super) mod status;

use std::collections::BTreeMap;

use thetis_catalog::config::{ConfigKey, ConfigType, KEYS};
use thetis_catalog::safeguards;
use thetis_catalog::{CatalogError, Inherited, Topic};

pub(super) use self::defaults::Layers;
use super::Client;
use super::topics::{is_legal_name, is_noted, is_own_setting, source};
use crate::broker::Broker;
use crate::cluster::nodes::Nodes;
use crate::configs::{BROKER, CLIENT_METRICS, GROUP, Kind};
use crate::error_codes::{Fault, catalog_fault, invalid_request, outcome, storage_fault};
use crate::wire::{
    AlterConfigsRequest, AlterConfigsResource, AlterConfigsResourceResponse, AlterConfigsResponse,
    AlterableConfig, ConfigResource, ConfigSynonym, DescribeConfigsRequest,
    DescribeConfigsResource, DescribeConfigsResponse, DescribeConfigsResult, DescribedConfig,
    ErrorCode, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
    ListConfigResourcesRequest, ListConfigResourcesResponse, ReplacedConfigsResource,
};

/// Kinds of resource, as the protocol numbers them.
pub(super) mod resource_type {
    pub(crate) const TOPIC: i8 = 2;
    pub(super) const BROKER: i8 = 4;
    pub(super) const BROKER_LOGGER: i8 = 8;
    pub(super) const CLIENT_METRICS: i8 = 16;
    pub(crate) const GROUP: i8 = 32;
    pub(super) const ALL: [i8; 5] = [TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP];
}

/// What an alteration does, as the protocol numbers it.
mod operation {
    pub(super) const SET: i8 = 0;
    pub(super) const DELETE: i8 = 1;
    pub(super) const APPEND: i8 = 2;
    pub(super) const SUBTRACT: i8 = 3;
}

const fn wire_type(kind: ConfigType) -> i8 {
    match kind {
        ConfigType::Boolean => 1,
        ConfigType::String => 2,
        ConfigType::Int => 3,
        ConfigType::Long => 5,
        ConfigType::Double => 6,
        ConfigType::List => 7,
    }
}

pub(super) fn describe(
    broker: &Broker,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    // This node may have been paused while a change was announced. Without metadata it tells what it knows.
    let topics = request.resources.iter().filter(|it| it.resource_type == resource_type::TOPIC);
    let known =
        topics.map(|it| &it.resource_name[..]).filter(|it| broker.catalog.get(it).is_some());
    let _ = broker
        .catalog
        .refresh_topics(&Vec::from_iter(known))
        .and_then(|()| broker.catalog.refresh_defaults());
    broker.catalog.with_inherited(|inherited| describe_all(broker, request, inherited))
}

fn describe_all(
    broker: &Broker,
    request: DescribeConfigsRequest,
    inherited: Inherited<'_>,
) -> DescribeConfigsResponse {
    let shown =
        Shown { synonyms: request.include_synonyms, documentation: request.include_documentation };
    // As in Apache Kafka, one that does not exist spoils the whole request.
    let odd = request.resources.iter().map(|resource| resource.resource_type);
    let odd = odd.into_iter().find(|asked| !resource_type::ALL.contains(asked));
    let results = request.resources.into_iter().map(|resource| {
        let described = match odd.unwrap_or(resource.resource_type) {
            resource_type::TOPIC => describe_topic(broker, &resource, shown, inherited),
            resource_type::BROKER => broker::describe(broker, &resource, shown),
            resource_type::GROUP => describe_resource(broker, &GROUP, &resource, shown),
            resource_type::CLIENT_METRICS => {
                describe_resource(broker, &CLIENT_METRICS, &resource, shown)
            }
            resource_type::BROKER_LOGGER => loggers::describe(broker, &resource),
            other => Err(unknown_type(other)),
        };
        let DescribeConfigsResource { resource_type, resource_name, .. } = resource;
        let result = match described {
            Ok(configs) => DescribeConfigsResult { configs, ..Default::default() },
            Err(fault) => fault.into(),
        };
        DescribeConfigsResult { resource_type, resource_name, ..result }
    });
    DescribeConfigsResponse { results: results.collect(), ..DescribeConfigsResponse::default() }
}

fn unknown_type(resource_type: i8) -> Fault {
    invalid_request(format!("no resource has type {resource_type}"))
}

#[derive(Clone, Copy)]
struct Shown {
    synonyms: bool,
    documentation: bool,
}

fn is_asked(resource: &DescribeConfigsResource, name: &str) -> bool {
    resource.configuration_keys.as_ref().is_none_or(Vec::is_empty) || is_named(resource, name)
}

/// For settings that are shown only to a client that names them.
fn is_named(resource: &DescribeConfigsResource, name: &str) -> bool {
    resource.configuration_keys.iter().flatten().any(|key| key == name)
}

fn describe_topic(
    broker: &Broker,
    resource: &DescribeConfigsResource,
    shown: Shown,
    inherited: Inherited<'_>,
) -> Result<Vec<DescribedConfig>, Fault> {
    let name = &resource.resource_name;
    // Other protocols create topics with names that Kafka's clients could not choose.
    let topic = broker.cluster.topic(name).ok_or_else(|| match is_legal_name(name) {
        true => (ErrorCode::UnknownTopicOrPartition, format!("topic {name:?} does not exist")),
        false => (ErrorCode::InvalidTopicException, format!("{name:?} is no name of a topic")),
    })?;
    let asked = KEYS.iter().filter(|key| is_asked(resource, key.name));
    let status = status::if_asked(broker, &topic, resource)?;
    let layers = Layers::of(broker);
    let mut configs: Vec<_> = asked.map(|key| topic_config(&topic, key, &layers, shown)).collect();
    for (name, value) in inherited(&topic) {
        for config in configs.iter_mut().filter(|config| config.name == name) {
            (config.value, config.config_source) = (Some(value.to_string()), source::INHERITED);
        }
    }
    let site = site::if_asked(broker, &topic, resource)?;
    Ok(configs
        .into_iter()
        .chain(status)
        .chain(site)
        .chain(status::dev_build_if_asked(resource))
        .collect())
}

fn topic_config(
    topic: &Topic,
    key: &ConfigKey,
    layers: &Layers<'_>,
    shown: Shown,
) -> DescribedConfig {
    let set = topic.configs().set().get(key.name);
    let mut synonyms = Vec::new();
    if shown.synonyms {
        if let Some(value) = set {
            synonyms.push(synonym(key.name, value, source::TOPIC));
        }
        synonyms.extend(layers.synonyms(key));
        // Apache Kafka has these defaults in hours, and does not show them.
        synonyms.retain(|it| it.source != source::DEFAULT || !it.name.starts_with("log.roll."));
    }
    DescribedConfig {
        name: key.name.to_owned(),
        value: Some(topic.configs().get(key.name).to_owned()),
        read_only: is_own_setting(key.name),
        config_source: layers.source(key, set.is_some()),
        is_sensitive: false,
        synonyms,
        config_type: wire_type(key.kind),
        documentation: shown.documentation.then(|| key.doc.to_owned()),
    }
}

fn synonym(name: &str, value: &str, source: i8) -> ConfigSynonym {
    ConfigSynonym { name: name.to_owned(), value: Some(value.to_owned()), source }
}

/// What is set for a group or client metrics.
fn describe_resource(
    broker: &Broker,
    kind: &Kind,
    resource: &DescribeConfigsResource,
    shown: Shown,
) -> Result<Vec<DescribedConfig>, Fault> {
    if resource.resource_name.is_empty() {
        return Err(invalid_request("the resource has no name"));
    }
    let meta = &broker.catalog.environment().meta;
    let set = kind.get(&**meta, &resource.resource_name).map_err(storage_fault)?;
    let asked = kind.keys.iter().filter(|key| is_asked(resource, key.name));
    let described = asked.map(|key| {
        let of_server = broker.settings.consumer_times.default_of(key.name);
        resource_config(kind, key, (set.get(key.name), of_server), shown)
    });
    Ok(described.collect())
}

/// One setting, with the value that the resource has and the one that the server has, if they have any.
fn resource_config(
    kind: &Kind,
    key: &ConfigKey,
    (set, of_server): (Option<&String>, Option<String>),
    shown: Shown,
) -> DescribedConfig {
    let default = of_server.as_deref().unwrap_or(key.default);
    let default_source =
        if default == key.default { source::DEFAULT } else { source::STATIC_BROKER };
    let of_set = set.map(|value| synonym(key.name, value, kind.source));
    let of_server = kind
        .server_prefix
        // These have no prefix in Apache Kafka.
        .map(|prefix| {
            if matches!(key.name, "share.auto.offset.reset" | "share.isolation.level") {
                ""
            } else {
                prefix
            }
        })
        .map(|prefix| synonym(&format!("{prefix}{}", key.name), default, default_source));
    let synonyms = of_set.into_iter().chain(of_server);
    DescribedConfig {
        name: key.name.to_owned(),
        value: Some(set.map_or(default, String::as_str).to_owned()),
        read_only: false,
        config_source: if set.is_some() { kind.source } else { default_source },
        is_sensitive: false,
        synonyms: if shown.synonyms { synonyms.collect() } else { Vec::new() },
        config_type: wire_type(key.kind),
        documentation: shown.documentation.then(|| key.doc.to_owned()),
    }
}

/// The resources of the types asked for that have settings.
pub(super) fn list_resources(
    broker: &Broker,
    request: &ListConfigResourcesRequest,
    version: i16,
    client: &Client,
) -> ListConfigResourcesResponse {
    let asked = match (version, &request.resource_types[..]) {
        (0, _) => &[resource_type::CLIENT_METRICS],
        (_, []) => &resource_type::ALL[..],
        (_, asked) => asked,
    };
    let mut config_resources = Vec::new();
    for resource_type in asked.iter().copied() {
        let meta = &broker.catalog.environment().meta;
        let names = match resource_type {
            resource_type::TOPIC => {
                Ok(client.listed_topics(broker).map(|topic| topic.name.clone()).collect())
            }
            resource_type::BROKER | resource_type::BROKER_LOGGER => Ok(Nodes::of(&broker.cluster)
                .all()
                .iter()
                .map(|node| node.node_id.to_string())
                .collect()),
            resource_type::CLIENT_METRICS => CLIENT_METRICS.names(&**meta),
            resource_type::GROUP => GROUP.names(&**meta),
            _ => return ErrorCode::UnsupportedVersion.into(),
        };
        let Ok(names): Result<Vec<String>, _> = names else {
            return ErrorCode::KafkaStorageError.into();
        };
        let resource = |resource_name| ConfigResource { resource_name, resource_type };
        config_resources.extend(names.into_iter().map(resource));
    }
    ListConfigResourcesResponse { config_resources, ..ListConfigResourcesResponse::default() }
}

pub(super) fn alter(
    broker: &Broker,
    client: &Client,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let validate_only = request.validate_only;
    let responses = request.resources.into_iter().map(|resource| {
        let AlterConfigsResource { resource_type, resource_name, configs } = resource;
        let keys = keys_of(resource_type);
        let changed = |mut set: BTreeMap<String, String>| {
            configs.iter().try_for_each(|config| apply(keys, &mut set, config))?;
            Ok(set)
        };
        let result = match resource_type {
            resource_type::BROKER_LOGGER => {
                loggers::change(broker, &resource_name, validate_only, &configs)
            }
            resource_type::TOPIC => {
                check_removals(broker, client, &resource_name, validate_only, &configs, &changed)
                    .and_then(|()| change_topic(broker, &resource_name, validate_only, changed))
            }
            _ => change(broker, (resource_type, &resource_name), validate_only, changed),
        };
        AlterConfigsResourceResponse { resource_type, resource_name, ..outcome(result) }
    });
    IncrementalAlterConfigsResponse { responses: responses.collect(), ..Default::default() }
}

/// Reconcilers remove each setting that their specification lacks, which must not weaken a safeguard. The rest of such a request
/// takes effect; if it has nothing else, it is refused. `thetis topic alter --unset` means what it says.
fn check_removals(
    broker: &Broker,
    client: &Client,
    name: &str,
    validate_only: bool,
    configs: &[AlterableConfig],
    to: &dyn Fn(BTreeMap<String, String>) -> Result<BTreeMap<String, String>, Fault>,
) -> Result<(), Fault> {
    let Some(topic) = broker.catalog.look(name).map_err(catalog_fault)? else { return Ok(()) };
    let set = topic.configs().set();
    if client.is_command() {
        return match validate_only {
            true => Ok(()),
            false => safeguards::lower_to_defaults(&broker.catalog, &topic, &to(set.clone())?)
                .map_err(catalog_fault),
        };
    }
    let weakening = configs.iter().map(|it| {
        let default = safeguards::weaker_default(&it.name, set, &broker.catalog.defaults());
        default
            .filter(|_| it.config_operation == operation::DELETE)
            .map(|value| format!("{}={value}", it.name))
    });
    match weakening.collect::<Option<Vec<_>>>().filter(|it| !it.is_empty()) {
        Some(values) => {
            let why = format!(
                "removing a safeguard of {name} would weaken it, so nothing was changed; if you mean that, set {}",
                values.join(", ")
            );
            Err((ErrorCode::PolicyViolation, why))
        }
        None => Ok(()),
    }
}

pub(super) fn replace(broker: &Broker, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let validate_only = request.validate_only;
    let responses = request.resources.into_iter().map(|resource| {
        let ReplacedConfigsResource { resource_type, resource_name, configs } = resource;
        let replaced = |before: BTreeMap<String, String>| {
            // Tools write back only what is shown as set.
            let kept = before.into_iter().filter(|(name, _)| is_noted(name));
            let set = configs.iter().map(|config| match &config.value {
                Some(value) => Ok((config.name.clone(), value.clone())),
                None => Err(invalid_request(format!("{} has no value", config.name))),
            });
            kept.map(Ok).chain(set).collect()
        };
        let result = change(broker, (resource_type, &resource_name), validate_only, replaced);
        AlterConfigsResourceResponse { resource_type, resource_name, ..outcome(result) }
    });
    AlterConfigsResponse { responses: responses.collect(), ..Default::default() }
}

/// Changes the settings of one resource by `to`, which takes those it has set.
fn change(
    broker: &Broker,
    (resource_type, name): (i8, &str),
    validate_only: bool,
    to: impl Fn(BTreeMap<String, String>) -> Result<BTreeMap<String, String>, Fault>,
) -> Result<(), Fault> {
    let meta = &*broker.catalog.environment().meta;
    match resource_type {
        resource_type::TOPIC => change_topic(broker, name, validate_only, to),
        resource_type::GROUP => {
            let checked = |set| broker.settings.consumer_times.check(to(set)?);
            let changed = GROUP.change(meta, name, validate_only, checked);
            broker.group_configs.invalidate(name);
            changed
        }
        resource_type::CLIENT_METRICS => CLIENT_METRICS.change(meta, name, validate_only, to),
        resource_type::BROKER if name.is_empty() => defaults::change(broker, validate_only, to),
        resource_type::BROKER => broker::change(broker, name, validate_only, to),
        resource_type::BROKER_LOGGER => {
            Err(invalid_request("only IncrementalAlterConfigs changes log levels"))
        }
        other => Err(unknown_type(other)),
    }
}

fn change_topic(
    broker: &Broker,
    name: &str,
    validate_only: bool,
    to: impl Fn(BTreeMap<String, String>) -> Result<BTreeMap<String, String>, Fault>,
) -> Result<(), Fault> {
    // Another node may have created or changed it a moment ago.
    let topic = broker.catalog.look(name).map_err(catalog_fault)?;
    let topic =
        topic.ok_or_else(|| catalog_fault(CatalogError::NotFound { name: name.to_owned() }))?;
    if validate_only {
        let configs = to(topic.configs().set().clone())?;
        return broker.catalog.check_configs(&topic, &configs).map(|_| ()).map_err(catalog_fault);
    }
    broker.catalog.update_configs(topic.id, to).map_err(catalog_fault)?.map(drop)
}

/// What can be set for a resource of this type.
fn keys_of(resource_type: i8) -> &'static [ConfigKey] {
    match resource_type {
        resource_type::GROUP => GROUP.keys,
        resource_type::CLIENT_METRICS => CLIENT_METRICS.keys,
        _ => KEYS,
    }
}

fn apply(
    keys: &'static [ConfigKey],
    configs: &mut BTreeMap<String, String>,
    config: &AlterableConfig,
) -> Result<(), Fault> {
    let name = &config.name;
    if config.config_operation == operation::DELETE {
        configs.remove(name);
        return Ok(());
    }
    if !matches!(config.config_operation, operation::SET..=operation::SUBTRACT) {
        let why = format!("no alteration has number {}", config.config_operation);
        return Err(invalid_request(why));
    }
    let invalid = |why: String| (ErrorCode::InvalidConfig, why);
    let value = config.value.as_ref().ok_or_else(|| invalid(format!("{name} has no value")))?;
    let key = ConfigKey::among(keys, name);
    let is_list = key.is_some_and(|key| key.kind == ConfigType::List);
    let current = || {
        let current = configs.get(name).map(String::as_str);
        let current = current.unwrap_or_else(|| key.map_or("", |key| key.default));
        current.split(',').map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned)
    };
    let parts = || value.split(',').map(str::trim).map(str::to_owned);
    let changed: Vec<String> = match config.config_operation {
        operation::SET => vec![value.clone()],
        operation::APPEND | operation::SUBTRACT if !is_list => {
            return Err(invalid(format!("{name} is not a list; set it")));
        }
        operation::APPEND => {
            let mut list: Vec<String> = current().collect();
            list.extend(parts().filter(|part| !current().any(|have| have == *part)));
            list
        }
        _ => current().filter(|have| !parts().any(|part| part == *have)).collect(),
    };
    configs.insert(name.clone(), changed.join(","));
    Ok(())
}
