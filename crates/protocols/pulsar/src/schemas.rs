//! What the schema of a producer, a consumer or an administrator does to a topic, under its policies.
//! `thetis_schema::topic` stores and compares schemas.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;
use thetis_net::Clients;
use thetis_records::pulsar::KeyValue;
use thetis_schema::topic::{
    Listed, Registered, Schema, SchemaError, SchemaPolicies, SchemaType, Schemas, Strategy,
};
use thetis_types::{EntryFormat, map_of};
use tokio::task::block_in_place;

use crate::configuration::Configurations;
use crate::error::Refused;
use crate::names::TopicName;
use crate::partition::Partition;
use crate::partition::message_ids::read_at;
use crate::policies::table::{COMPATIBILITY, SCHEMA_REQUIRED};
use crate::policies::{Kind, PolicyStore, put};
use crate::shared_schemas::SharedSchemas;
use crate::topics::{Topics, is_visible};
use crate::wire::{self, ServerError};

/// Bytes of definitions that are parsed or listed without waiting for a turn at long work.
const QUICK_BYTES_MAX: usize = 64 << 10;

/// The setting that lets clients add versions.
pub(crate) const AUTO_UPDATE: &str = "isAllowAutoUpdateSchemaEnabled";

/// How the schema of an admitted consumer relates to its topic.
pub(crate) enum ConsumerSchema {
    /// It has none, or one that was checked. While it is connected, no consumer gives the topic its first schema.
    Settled,
    /// It puts up with any schema that the topic gets later.
    Open,
    /// This is to be the topic's first schema.
    First(Schema),
}

/// The schemas of all topics.
pub(crate) struct TopicSchemas {
    pub(crate) topics: Topics,
    pub(crate) policies: Arc<PolicyStore>,
    pub(crate) configurations: Configurations,
    pub(crate) shared: Arc<SharedSchemas>,
    pub(crate) clients: Clients,
}

impl TopicSchemas {
    /// The version for a producer, unless its schema has to be parsed first. It is empty for a producer without one.
    pub(crate) fn known_version(
        &self,
        name: &TopicName,
        schema: Option<&wire::Schema>,
    ) -> Result<Option<Bytes>, Refused> {
        if let Some(schema) = typed(schema) {
            self.shared.share(name, Some(&schema))?;
            return Ok(self.with_schemas(name, |it| it.find_exact(&schema))?.map(version_bytes));
        }
        let is_required =
            self.policies.applied(name)?.get(SCHEMA_REQUIRED).is_some_and(|it| it == true);
        if is_required && !self.versions(name)?.is_empty() {
            return Err(incompatible(format!(
                "{name} has a schema, and requires producers to have one"
            )));
        }
        Ok(Some(Bytes::new()))
    }

    /// The version of a client's schema, which is added if need be and allowed.
    pub(crate) async fn register(
        &self,
        name: &TopicName,
        schema: &Schema,
    ) -> Result<Bytes, Refused> {
        let register = || {
            if self.configurations.of(name)?.get(AUTO_UPDATE) {
                return Ok(self.add(name, schema)?);
            }
            let why =
                "clients may not add schemas here: upload it first, or set isAllowAutoUpdateSchema";
            self.of(name)?.find(schema)?.ok_or_else(|| incompatible(why))
        };
        self.comparing(name, schema, register).await?.map(version_bytes)
    }

    /// Refuses a consumer whose schema cannot read the partition. Changes nothing.
    pub(crate) async fn check_consumer(
        &self,
        partition: &Partition,
        schema: Option<&wire::Schema>,
    ) -> Result<ConsumerSchema, Refused> {
        let Some(schema) = typed(schema) else { return Ok(ConsumerSchema::Settled) };
        if schema.r#type == SchemaType::AUTO_CONSUME {
            return Ok(ConsumerSchema::Open);
        }
        let name = &partition.name;
        let strategy = self.strategy_for(name, &schema)?;
        if self.versions(name)?.is_empty() {
            match read_at(&partition.stream, partition.stream.trim_offset())? {
                // The writers of other protocols have no way to declare a schema.
                Some(first) if first.format != EntryFormat::PulsarMessage => {
                    return Ok(ConsumerSchema::Open);
                }
                None if !has_settled_clients(partition) => {
                    return self.first_schema(name, schema).await;
                }
                _ => {}
            }
            // Again, because the client that was just found may have brought a schema.
            if strategy != Strategy::ALWAYS_COMPATIBLE && self.versions(name)?.is_empty() {
                return Err(incompatible(format!(
                    "{name} is in use without a schema; subscribe without one, or upload this {} schema first",
                    schema.r#type.name()
                )));
            }
        }
        let check = |schemas: &Schemas<'_>| schemas.check_reader(&schema, strategy);
        self.comparing(name, &schema, || self.with_schemas(name, check)).await??;
        Ok(ConsumerSchema::Settled)
    }

    /// A consumer may read with a schema that no topic can have, such as an Avro union.
    async fn first_schema(
        &self,
        name: &TopicName,
        schema: Schema,
    ) -> Result<ConsumerSchema, Refused> {
        match self.work(schema.definition.len(), || schema.validate()).await {
            Err(_) if self.configurations.of(name)?.get(AUTO_UPDATE) => Ok(ConsumerSchema::Settled),
            _ => Ok(ConsumerSchema::First(schema)),
        }
    }

    /// Does `work`, which compares `schema` with the topic's versions.
    pub(crate) async fn comparing<T>(
        &self,
        name: &TopicName,
        schema: &Schema,
        work: impl FnOnce() -> T,
    ) -> Result<T, Refused> {
        self.shared.share(name, Some(schema))?;
        let versions = self.versions(name)?;
        let compared = match self.strategy_of(name)? {
            Strategy::Level(level) => level.comparisons(&versions).map(|(it, _)| it.bytes).sum(),
            Strategy::AlwaysIncompatible => 0,
        };
        Ok(self.work(schema.definition.len() + compared, work).await)
    }

    /// Does `work` on so many `bytes` of definitions, without holding up other clients.
    pub(crate) async fn work<T>(&self, bytes: usize, work: impl FnOnce() -> T) -> T {
        match bytes > QUICK_BYTES_MAX {
            true => self.clients.parse_schemas(bytes, work).await,
            false => block_in_place(work),
        }
    }

    /// Refuses a schema that may not follow the topic's versions. Blocks.
    pub(crate) fn test(&self, name: &TopicName, schema: &Schema) -> Result<(), SchemaError> {
        let strategy = self.strategy_for(name, schema)?;
        self.of(name)?.check(schema, strategy)?;
        self.shared.check_subjects(name, schema)
    }

    /// Registers anybody's schema, and returns its version. Blocks.
    pub(crate) fn add(&self, name: &TopicName, schema: &Schema) -> Result<u64, SchemaError> {
        let strategy = self.strategy_for(name, schema)?;
        self.shared.check_subjects(name, schema)?;
        let version = self.of(name)?.register(schema, strategy)?;
        self.shared.share(name, None).map_err(|why| {
            SchemaError::Unavailable(format!(
                "the schema is version {version}, but not yet in the registry: {why}; send it again"
            ))
        })?;
        Ok(version)
    }

    /// A version of a topic's schema: the last one, unless one is named.
    pub(crate) fn get(
        &self,
        name: &TopicName,
        version: Option<u64>,
    ) -> Result<Registered, Refused> {
        if let Some(unlisted) = self.shared.unlisted(name, version)? {
            return Ok(unlisted);
        }
        let found = self.with_schemas(name, |it| {
            version.map_or_else(|| it.latest(), |version| it.get(version))
        })?;
        found.ok_or_else(|| {
            Refused::new(ServerError::TopicNotFound, format!("{name} has no such schema"))
        })
    }

    /// The versions that are not deleted.
    pub(crate) fn versions(&self, name: &TopicName) -> Result<Vec<Listed>, Refused> {
        let mut versions = self.with_schemas(name, |it| it.versions())?;
        versions.retain(|it| !it.is_deleted);
        Ok(versions)
    }

    pub(crate) fn strategy_of(&self, name: &TopicName) -> Result<Strategy, Refused> {
        let policy = self.policies.applied(name)?.remove(COMPATIBILITY);
        Ok(policy.as_ref().and_then(Value::as_str).and_then(Strategy::of).unwrap_or_default())
    }

    /// The strategy by which `schema` is judged. Includes [`SharedSchemas::share`].
    fn strategy_for(&self, name: &TopicName, schema: &Schema) -> Result<Strategy, SchemaError> {
        let own = self.strategy_of(name)?;
        let left =
            self.shared.if_shared(name, |it, topic| Ok(it.strategy_for(topic, schema, own)?))?;
        Ok(left.unwrap_or(own))
    }

    /// The schemas of a topic; those of a partition are its topic's.
    pub(crate) fn of(&self, name: &TopicName) -> Result<Schemas<'_>, Refused> {
        let named = self.topics.resolve(name)?.ok_or_else(|| Refused::topic(name))?;
        if named.topic.config().shares_schemas {
            self.shared.share(name, None)?;
        }
        Ok(Schemas::of(&self.topics.catalog, named.topic.id))
    }

    fn with_schemas<T>(
        &self,
        name: &TopicName,
        work: impl FnOnce(&Schemas<'_>) -> Result<T, SchemaError>,
    ) -> Result<T, Refused> {
        block_in_place(|| Ok(work(&self.of(name)?)?))
    }

    /// The Pulsar name of a topic of the catalog.
    fn name_of(&self, topic: &str) -> Result<TopicName, SchemaError> {
        let is_served = self.topics.catalog.get(topic).is_some_and(|it| is_visible(&it));
        TopicName::of_stored(topic).filter(|_| is_served).ok_or_else(|| {
            SchemaError::Incompatible(format!(
                "Pulsar's clients cannot use the topic {topic}; name a subject instead"
            ))
        })
    }
}

impl SchemaPolicies for TopicSchemas {
    fn strategy(&self, topic: &str) -> Result<Strategy, SchemaError> {
        Ok(self.strategy_of(&self.name_of(topic)?)?)
    }

    fn set_strategy(&self, topic: &str, strategy: Option<Strategy>) -> Result<(), SchemaError> {
        let name = self.name_of(topic)?.to_string();
        Ok(self.policies.change(Kind::Topic, &name, |all| {
            put(all, COMPATIBILITY, strategy.map(|it| it.name().into()))
        })?)
    }

    fn check(&self, topic: &str, schema: &Schema) -> Result<(), SchemaError> {
        self.test(&self.name_of(topic)?, schema)
    }

    fn upload(&self, topic: &str, schema: &Schema) -> Result<u64, SchemaError> {
        crate::bounds::check_schema(&to_wire(schema.clone()))?;
        self.add(&self.name_of(topic)?, schema)
    }
}

fn has_settled_clients(partition: &Partition) -> bool {
    !partition.show_producers(|_| ()).is_empty()
        || partition.open_subscriptions().iter().any(|it| it.has_settled_consumer())
}

fn incompatible(why: impl Into<String>) -> Refused {
    Refused::new(ServerError::IncompatibleSchema, why)
}

impl From<SchemaError> for Refused {
    fn from(error: SchemaError) -> Refused {
        let code = match error {
            SchemaError::Meta(error) => return error.into(),
            SchemaError::Invalid(_) | SchemaError::Incompatible(_) | SchemaError::Full(_) => {
                ServerError::IncompatibleSchema
            }
            SchemaError::Unavailable(_) => ServerError::ServiceNotReady,
            SchemaError::Record(_) => ServerError::MetadataError,
        };
        Refused::new(code, error.to_string())
    }
}

impl From<Refused> for SchemaError {
    fn from(Refused { error, message }: Refused) -> SchemaError {
        match error {
            ServerError::IncompatibleSchema => SchemaError::Incompatible(message),
            ServerError::NotAllowedError => SchemaError::Full(message),
            _ => SchemaError::Unavailable(message),
        }
    }
}

pub(crate) fn version_bytes(version: u64) -> Bytes {
    Bytes::copy_from_slice(&version.to_be_bytes())
}

pub(crate) fn version_number(version: &[u8]) -> Result<u64, Refused> {
    let bytes = version.try_into().map_err(|_| {
        incompatible(format!("a schema version has 8 bytes, not {}", version.len()))
    })?;
    Ok(u64::from_be_bytes(bytes))
}

/// A client's schema, unless it stands for plain bytes.
fn typed(schema: Option<&wire::Schema>) -> Option<Schema> {
    schema.map(from_wire).filter(|it| it.r#type != SchemaType::NONE)
}

pub(crate) fn from_wire(schema: &wire::Schema) -> Schema {
    let properties = schema.properties.iter().map(|it| (it.key.clone(), it.value.clone()));
    Schema {
        r#type: SchemaType(schema.r#type),
        name: schema.name.clone(),
        definition: schema.schema_data.to_vec(),
        properties: map_of(properties),
    }
}

pub(crate) fn to_wire(schema: Schema) -> wire::Schema {
    let properties = schema.properties.into_iter().map(|(key, value)| KeyValue { key, value });
    wire::Schema {
        name: schema.name,
        schema_data: schema.definition.into(),
        r#type: schema.r#type.0,
        properties: properties.collect(),
    }
}
