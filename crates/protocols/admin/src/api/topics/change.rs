//! Creating, configuring, growing and deleting topics. The catalog does each of these, on any node.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_access::{Operation, Resource};
use thetis_catalog::{
    Catalog, CatalogError, Format, PARTITIONS_MAX, TopicSpec, is_internal, is_kafka_name,
};
use thetis_types::ErrorKind;
use thetis_types::limits::TOPIC_NAME_BYTES_MAX;

use super::settings::Changes;
use super::{ChangeTopic, ClusterUsage, TopicChanged, TopicDeleted, current};
use crate::api::{Error, Outcome, Request, Routes, tables};

operations! {
    /// Create a topic
    pub CREATE_TOPIC: "POST /api/v1/topics", [Create on Topic].or_cluster(Operation::Create).changes(),
        create(DryRun, NewTopic) -> TopicChanged;
    /// Change settings of a topic
    CONFIGURE_TOPIC: "PATCH /api/v1/topics/{topic}", [AlterConfigs on Topic].changes(),
        configure(ChangeTopic, NewSettings) -> TopicChanged;
    /// Delete a topic with its records
    DELETE_TOPIC: "DELETE /api/v1/topics/{topic}", [Delete on Topic].changes(),
        delete(ChangeTopic) -> TopicDeleted, calls [tables::FLUSH];
    /// Add partitions
    ADD_PARTITIONS: "POST /api/v1/topics/{topic}/partitions", [Alter on Topic].changes(),
        grow(ChangeTopic, Growth) -> TopicChanged;
}

/// Whether to make the change.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct DryRun {
    /// Only check the request.
    #[serde(default)]
    pub dry_run: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "the OpenAPI file would show it")]
pub struct NewTopic {
    /// Its name: letters, digits, `.`, `_` and `-`. In another of Pulsar's namespaces, `persistent://TENANT/NAMESPACE/NAME`.
    #[schemars(length(min = 1, max = TOPIC_NAME_BYTES_MAX))]
    pub name: String,
    /// How many partitions it gets; the node's `topic.partitions` if not given.
    #[schemars(range(min = 1, max = PARTITIONS_MAX))]
    pub partitions: Option<u32>,
    /// Settings that differ from the defaults. Values may have units, such as `7d` or `10GiB`.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
}

#[derive(Deserialize, JsonSchema)]
struct NewSettings {
    /// The settings to change; null restores the default. Values may have units, such as `7d` or `10GiB`.
    settings: BTreeMap<String, Option<String>>,
}

#[derive(Deserialize, JsonSchema)]
struct Growth {
    /// How many partitions the topic has afterwards. Keys then map to other partitions.
    #[schemars(range(min = 1, max = PARTITIONS_MAX))]
    partitions: u32,
}

impl From<CatalogError> for Error {
    fn from(error: CatalogError) -> Error {
        let outcome = match &error {
            CatalogError::Unconfirmed { .. } => Outcome::Done,
            CatalogError::Meta(error) => error.outcome().into(),
            // A change writes to several streams, and does not tell how far it got.
            CatalogError::Stream(error) if error.kind() != ErrorKind::Invalid => Outcome::Unknown,
            _ => Outcome::NotDone,
        };
        Error::new(error.kind(), error).with_outcome(outcome)
    }
}

fn create(
    request: &Request,
    DryRun { dry_run }: DryRun,
    new: NewTopic,
) -> Result<TopicChanged, Error> {
    let NewTopic { name, partitions, settings } = new;
    let name = super::stored_name(&name).to_owned();
    let catalog = &request.backend.catalog;
    request.check(Resource::Topic, &name)?;
    let partitions = partitions.unwrap_or(request.backend.default_partitions);
    let settings = Changes::parse(settings.into_iter().map(|(key, value)| (key, Some(value))))?;
    let detail = format!("partitions={partitions} {}", settings.text());
    request.audit(Resource::Topic, &name, detail.trim_end());
    let mut spec = if name.contains('/') {
        (request.backend.topic_in_namespace)(&name, partitions)?
    } else {
        check_name(catalog, &name)?;
        TopicSpec {
            name: name.clone(),
            partitions,
            format: Format::Kafka,
            configs: BTreeMap::new(),
        }
    };
    // The right was checked for this name.
    if spec.name != name {
        return Err(Error::invalid(format!(
            "{name:?} means the topic {:?}; use that name",
            spec.name
        )));
    }
    spec.configs = settings.apply(spec.configs);
    // Another node may have deleted it a moment ago.
    catalog.look(&name)?;
    catalog.check(&spec)?;
    if !dry_run {
        catalog.create(spec)?;
    }
    Ok(TopicChanged { name, partitions, dry_run })
}

/// Kafka has the strictest rules for names, so the clients of all protocols can use the topic.
pub(crate) fn check_name(catalog: &Catalog, name: &str) -> Result<(), Error> {
    let why = if !is_kafka_name(name) {
        "is not a topic name; use a-z, A-Z, 0-9, '.', '_' and '-'".to_owned()
    } else if is_internal(name) {
        "is the server's own topic; choose another name".to_owned()
    } else if let Some(other) = catalog.find_colliding(name) {
        format!("differs from the topic {other:?} only in '.' and '_'; choose another name")
    } else {
        return Ok(());
    };
    Err(Error::invalid(format!("{name:?} {why}")))
}

fn configure(
    request: &Request,
    ChangeTopic { topic: name, dry_run }: ChangeTopic,
    NewSettings { settings }: NewSettings,
) -> Result<TopicChanged, Error> {
    let catalog = &request.backend.catalog;
    let topic = current(&request.backend, &name)?;
    let changes = Changes::parse(settings)?;
    request.audit(Resource::Topic, &name, changes.text());
    if dry_run {
        catalog.check_configs(&topic, &changes.apply(topic.configs().set().clone()))?;
    } else {
        let wanted = changes.apply(topic.configs().set().clone());
        thetis_catalog::safeguards::lower_to_defaults(catalog, &topic, &wanted)?;
        catalog.update_configs::<Error>(topic.id, |set| Ok(changes.apply(set)))??;
    }
    Ok(TopicChanged { name, partitions: topic.partition_count(), dry_run })
}

fn grow(
    request: &Request,
    ChangeTopic { topic: name, dry_run }: ChangeTopic,
    Growth { partitions }: Growth,
) -> Result<TopicChanged, Error> {
    let catalog = &request.backend.catalog;
    request.audit(Resource::Topic, &name, format!("partitions={partitions}"));
    current(&request.backend, &name)?;
    match dry_run {
        true => catalog.check_partitions(&name, partitions)?,
        false => catalog.add_partitions(&name, partitions)?,
    };
    Ok(TopicChanged { name, partitions, dry_run })
}

fn delete(
    request: &Request,
    ChangeTopic { topic: name, dry_run }: ChangeTopic,
) -> Result<TopicDeleted, Error> {
    let backend = &request.backend;
    let topic = current(backend, &name)?;
    if topic.is_internal() {
        return Err(CatalogError::Internal { name, act: "deleted" }.into());
    }
    topic.check_unprotected("deleted")?;
    let summary = ClusterUsage::gather(backend, Some(&topic)).summary(&topic);
    let deleted = if dry_run { None } else { backend.catalog.delete_with_warnings(&[&name]).pop() };
    let warning = deleted.transpose()?.and_then(|(_, warning)| warning);
    let undo_ms = Some(backend.catalog.grace_periods.period_ms(&topic)).filter(|ms| *ms > 0);
    let restorable_until_ms = undo_ms.map(|ms| backend.catalog.stamp_ms().saturating_add(ms));
    Ok(TopicDeleted { summary, dry_run, warning, restorable_until_ms })
}
