//! The versions that Pulsar's clients give a topic, under the same rights as in Pulsar's admin API.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_access::Resource;
use thetis_catalog::TopicId;
use thetis_schema::Level;
use thetis_schema::topic::{Listed, Schema, SchemaError, SchemaType, Schemas, Strategy};

use super::{
    DeletedSchemas, SchemaCheck, SchemaDetail, SchemaHistory, SchemaOwner, SchemaSettings,
    SchemaSummary, SchemaVersion, choice, in_turn, summary,
};
use crate::api::storage::TopicName;
use crate::api::topics::current;
use crate::api::{Code, Error, Outcome, Request, Routes};

operations! {
    /// Show the versions and the strategy of a topic's Pulsar schema
    pub SHOW_HISTORY: "GET /api/v1/topics/{topic}/schema", [Describe on Topic],
        history(TopicName) -> SchemaHistory;
    /// Change a topic's schemaCompatibilityStrategy
    pub CHANGE_SETTINGS: "PATCH /api/v1/topics/{topic}/schema", [Alter on Topic].changes(),
        change(TopicName, StrategyChange) -> SchemaSettings;
    /// Delete all versions of a topic's Pulsar schema
    pub DELETE_VERSIONS: "DELETE /api/v1/topics/{topic}/schema", [Alter on Topic].changes(),
        delete(DeleteSchema) -> DeletedSchemas;
    /// Show a version of a topic's Pulsar schema
    pub SHOW_VERSION: "GET /api/v1/topics/{topic}/schema/versions/{version}", [Describe on Topic],
        detail(TopicVersion) -> SchemaDetail;
    /// Register a Pulsar schema for a topic
    pub REGISTER_SCHEMA: "POST /api/v1/topics/{topic}/schema/versions", [Alter on Topic].changes(),
        register(TopicName, NewSchema) -> SchemaVersion;
    /// Check whether a Pulsar schema is compatible with a topic
    pub CHECK_SCHEMA: "POST /api/v1/topics/{topic}/schema/check", [Alter on Topic],
        check(TopicName, NewSchema) -> SchemaCheck;
}

/// Names a version of a topic's schema.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct TopicVersion {
    /// The topic.
    pub topic: String,
    /// The version.
    pub version: u64,
}

/// Whose versions to delete.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct DeleteSchema {
    /// The topic.
    pub topic: String,
    /// Remove the definitions too, and count from 0 again.
    #[serde(default)]
    pub permanent: bool,
    /// Only say what would be deleted.
    #[serde(default)]
    pub dry_run: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "the OpenAPI file would show it")]
pub struct NewSchema {
    /// The definition, as Pulsar's admin API takes it; empty for a primitive type.
    pub schema: String,
    /// One of Pulsar's types; by default that of the latest version, or else `AVRO`.
    pub r#type: Option<String>,
    /// Its properties; by default those of the latest version, if that has the same type.
    pub properties: Option<BTreeMap<String, String>>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "the OpenAPI file would show it")]
pub struct StrategyChange {
    /// A level as for a subject, `ALWAYS_COMPATIBLE`, `ALWAYS_INCOMPATIBLE`, or `INHERIT`.
    pub compatibility: String,
}

impl From<SchemaError> for Error {
    fn from(error: SchemaError) -> Error {
        match &error {
            SchemaError::Invalid(_) => Error::invalid(error),
            SchemaError::Incompatible(_) | SchemaError::Full(_) => Error::conflict(error),
            SchemaError::Unavailable(_) => Error::unavailable(error),
            SchemaError::Record(_) => Error::new(Code::Corrupt, error),
            SchemaError::Meta(meta) => Error::unavailable(meta).with_outcome(meta.outcome()),
        }
    }
}

/// The error of a change by the Pulsar server, which does not say how far a failed one got.
fn failed_change(error: SchemaError) -> Error {
    match error {
        SchemaError::Unavailable(why) => Error::unavailable(why).with_outcome(Outcome::Unknown),
        other => other.into(),
    }
}

fn schemas<'a>(request: &'a Request, topic: &str) -> Result<Schemas<'a>, Error> {
    Ok(Schemas::of(&request.backend.catalog, current(&request.backend, topic)?.id))
}

fn shown(listed: &Listed) -> SchemaVersion {
    SchemaVersion {
        version: listed.version,
        id: None,
        r#type: listed.r#type.name().to_owned(),
        registered_ms: listed.registered_ms,
        deleted: listed.is_deleted,
    }
}

fn settings(request: &Request, topic: &str) -> Result<SchemaSettings, Error> {
    let strategy = request.backend.schema_policies.strategy(topic)?;
    Ok(SchemaSettings { compatibility: strategy.name().to_owned(), mode: None })
}

pub(super) fn summaries(request: &Request) -> Result<Vec<SchemaSummary>, Error> {
    let catalog = &request.backend.catalog;
    let mut all = Vec::new();
    Schemas::visit_all(&*catalog.environment().meta, |id, versions| {
        let topic = id.try_into().ok().and_then(|id| catalog.get_by_id(TopicId::from_bytes(id)));
        if let Some(topic) = topic.filter(|it| request.may(Resource::Topic, &it.name)) {
            all.extend(summary(
                SchemaOwner::Topic,
                topic.name.clone(),
                &Vec::from_iter(versions.iter().map(shown)),
            ));
        }
    })?;
    Ok(all)
}

fn history(request: &Request, TopicName { topic }: TopicName) -> Result<SchemaHistory, Error> {
    let versions = schemas(request, &topic)?.versions()?.iter().map(shown).collect();
    Ok(SchemaHistory { settings: settings(request, &topic)?, versions })
}

fn detail(
    request: &Request,
    TopicVersion { topic, version }: TopicVersion,
) -> Result<SchemaDetail, Error> {
    let schemas = schemas(request, &topic)?;
    let listed = schemas.versions()?.iter().find(|it| it.version == version).map(shown);
    let (version, found) = listed.zip(schemas.written_with(version)?).ok_or_else(|| {
        Error::not_found(format!(
            "there is no version {version}; `thetis schema list --topic {topic}` shows all"
        ))
    })?;
    Ok(SchemaDetail {
        version,
        schema: found.schema.text(),
        references: Vec::new(),
        properties: found.schema.properties,
    })
}

impl NewSchema {
    fn schema(self, schemas: &Schemas<'_>) -> Result<Schema, SchemaError> {
        let latest = schemas.latest()?.map(|it| it.schema);
        let kind = match self.r#type {
            Some(name) => SchemaType::of(&name)?,
            None => latest.as_ref().map_or(SchemaType::AVRO, |it| it.r#type),
        };
        let inherited = latest.filter(|it| it.r#type == kind).map(|it| it.properties);
        Schema::from_text(
            kind,
            self.schema.trim(),
            self.properties.or(inherited).unwrap_or_default(),
        )
    }
}

fn register(
    request: &Request,
    TopicName { topic }: TopicName,
    new: NewSchema,
) -> Result<SchemaVersion, Error> {
    let schema = new.schema(&schemas(request, &topic)?)?;
    let version = in_turn(request, schema.definition.len(), || {
        request.backend.schema_policies.upload(&topic, &schema)
    })
    .map_err(failed_change)?;
    Ok(detail(request, TopicVersion { topic, version })
        .map_err(|it| it.with_outcome(Outcome::Done))?
        .version)
}

fn check(
    request: &Request,
    TopicName { topic }: TopicName,
    new: NewSchema,
) -> Result<SchemaCheck, Error> {
    let schemas = schemas(request, &topic)?;
    let schema = new.schema(&schemas)?;
    let check = || match schemas.find(&schema)? {
        None => request.backend.schema_policies.check(&topic, &schema).map(|()| None),
        known => Ok(known),
    };
    match in_turn(request, schema.definition.len(), check) {
        Err(SchemaError::Incompatible(why)) => {
            Ok(SchemaCheck { compatible: false, reasons: vec![why], version: None })
        }
        other => Ok(SchemaCheck { compatible: true, reasons: Vec::new(), version: other? }),
    }
}

fn delete(
    request: &Request,
    DeleteSchema { topic, permanent, dry_run }: DeleteSchema,
) -> Result<DeletedSchemas, Error> {
    let schemas = schemas(request, &topic)?;
    let listed = schemas.versions()?.into_iter().filter(|it| permanent || !it.is_deleted);
    let versions = Vec::from_iter(listed.map(|it| it.version));
    if versions.is_empty() {
        return Err(Error::not_found(format!(
            "topic {topic:?} has no Pulsar schema; `thetis schema list` shows what there is"
        )));
    }
    if !permanent && !schemas.deletes_softly() {
        return Err(Error::conflict(
            "a soft deletion needs an upgraded cluster; run `thetis cluster upgrade`, or add permanent=true",
        ));
    }
    schemas.check_deletion(permanent)?;
    if !dry_run {
        schemas.delete(permanent)?;
    }
    Ok(DeletedSchemas { versions, permanent })
}

fn change(
    request: &Request,
    TopicName { topic }: TopicName,
    StrategyChange { compatibility }: StrategyChange,
) -> Result<SchemaSettings, Error> {
    current(&request.backend, &topic)?;
    let all = Level::ALL.map(Strategy::Level).into_iter().chain([Strategy::AlwaysIncompatible]);
    let strategy = choice(&compatibility, Strategy::of, &Vec::from_iter(all.map(Strategy::name)))?;
    request.audit(Resource::Topic, &topic, compatibility);
    request.backend.schema_policies.set_strategy(&topic, strategy).map_err(failed_change)?;
    settings(request, &topic).map_err(|it| it.with_outcome(Outcome::Done))
}
