//! `/admin/v2/schemas/TENANT/NAMESPACE/TOPIC/...`: what the values of topics look like.

use axum::http::{Method, StatusCode};
use serde_json::{Value, json};
use thetis_schema::topic::{Registered, Schema, SchemaError, SchemaType};
use thetis_types::map_of;

use super::message::{AdminRequest, AdminResponse, AdminResult, Failure, number, topic_name};
use crate::bounds;
use crate::error::Refused;
use crate::front::Front;
use crate::names::TopicName;
use crate::schemas::to_wire;

pub(super) async fn act(front: &Front, asked: &AdminRequest<'_>) -> AdminResult {
    let [tenant, namespace, topic, rest @ ..] = asked.path else { return Err(Failure::nothing()) };
    let name = &topic_name(&["persistent", tenant, namespace, topic])?;
    // Another node may just have deleted it, and created it again.
    front.topics.refresh(name)?;
    let exists = front.topics.resolve(name)?.is_some();
    Ok(AdminResponse::Is(match (&asked.method, rest) {
        (&Method::GET, ["schema"]) => shown(front.schemas.get(name, None)?),
        (&Method::GET, ["schema", version]) => {
            shown(front.schemas.get(name, Some(number::<i64>(version)?.cast_unsigned()))?)
        }
        (&Method::GET, ["schemas"]) if exists => {
            let schemas = front.schemas.of(name)?;
            let bytes = front.schemas.versions(name)?.iter().map(|it| it.bytes).sum();
            let _room = front.settings.clients.memory.work(bytes).await;
            let all = front.schemas.work(bytes, || schemas.all()).await?;
            Value::from_iter([("getSchemaResponses", Value::from_iter(all.into_iter().map(shown)))])
        }
        (&Method::GET, ["schemas"]) => json!({ "getSchemaResponses": [] }),
        (&Method::POST, ["version"]) if exists => {
            numbered(front.schemas.of(name)?.find_exact(&read(asked)?)?)
        }
        (&Method::POST, ["version"]) => numbered(None),
        (&Method::POST, ["schema"]) => {
            let schema = read(asked)?;
            if !exists {
                // A schema may be there before its topic is used.
                front.schemas.work(schema.definition.len(), || schema.validate()).await?;
                front.creator.create_if_missing(name)?;
            }
            let version = front
                .schemas
                .comparing(name, &schema, || front.schemas.add(name, &schema))
                .await??;
            json!({ "version": numbered(Some(version)) })
        }
        (&Method::POST, ["compatibility"]) => {
            return test(front, name, &read(asked)?, exists).await;
        }
        (&Method::DELETE, ["schema"]) => {
            numbered(front.schemas.of(name)?.delete(asked.says("force"))?)
        }
        _ => return Err(Failure::nothing()),
    }))
}

async fn test(front: &Front, name: &TopicName, schema: &Schema, exists: bool) -> AdminResult {
    let strategy = front.schemas.strategy_of(name)?;
    let checked = match exists {
        true => front.schemas.comparing(name, schema, || front.schemas.test(name, schema)).await?,
        false => front.schemas.work(schema.definition.len(), || schema.validate()).await,
    };
    let mut answer = json!({
        "isCompatibility": checked.is_ok(),
        "compatibility": checked.is_ok(),
        "schemaCompatibilityStrategy": strategy.name(),
    });
    match checked {
        Err(SchemaError::Incompatible(why)) => answer["reason"] = why.into(),
        other => other?,
    }
    // Apache Pulsar has the status 202. Ours was released as 200, which its clients take too.
    Ok(AdminResponse::Is(answer))
}

impl From<SchemaError> for Failure {
    fn from(error: SchemaError) -> Failure {
        match error {
            SchemaError::Invalid(_) => {
                Failure::new(StatusCode::UNPROCESSABLE_ENTITY, error.to_string())
            }
            other => Refused::from(other).into(),
        }
    }
}

fn numbered(version: Option<u64>) -> Value {
    json!({ "version": version.map_or(-1, u64::cast_signed) })
}

fn shown(Registered { version, schema, registered_ms }: Registered) -> Value {
    json!({
        "version": version,
        "type": schema.r#type.name(),
        "timestamp": registered_ms,
        "data": schema.text(),
        "properties": schema.properties,
    })
}

/// The schema in the body of a request.
fn read(asked: &AdminRequest<'_>) -> Result<Schema, Failure> {
    let said: Value = asked.read()?;
    let kind = SchemaType::of(said["type"].as_str().unwrap_or_default())
        .map_err(|why| Failure::new(StatusCode::BAD_REQUEST, why.to_string()))?;
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let properties = said["properties"].as_object().into_iter().flatten();
    let properties = map_of(properties.map(|(key, value)| (key.clone(), text(value))));
    let definition = said.get("schema").filter(|it| !it.is_null()).map(text).unwrap_or_default();
    let schema = Schema::from_text(kind, &definition, properties)?;
    bounds::check_schema(&to_wire(schema.clone()))?;
    Ok(schema)
}
