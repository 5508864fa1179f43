//! The commands about schemas, and when the schema of a new producer or consumer is checked. A check may take long, so no
//! client holds its partition's turn during one.

use bytes::Bytes;
use thetis_access::rights::pulsar;
use thetis_access::{Caller, Resource};
use thetis_schema::topic::{Registered, Schema};

use super::Session;
use super::requests::name_of;
use crate::admission;
use crate::bounds;
use crate::error::{Refused, response_fields};
use crate::front::Front;
use crate::partition::Partition;
use crate::rules::Turn;
use crate::schemas::{ConsumerSchema, from_wire, to_wire, version_bytes, version_number};
use crate::wire::{
    Command, GetOrCreateSchema, GetOrCreateSchemaResponse, GetSchema, GetSchemaResponse, Producer,
    Subscribe,
};

impl Session {
    /// The schema version of an admitted producer. One with a new schema is admitted again afterwards.
    pub(super) async fn version_for<'a>(
        &self,
        partition: &'a Partition,
        producer: &Producer,
        turn: Turn<'a>,
    ) -> Result<(Turn<'a>, Bytes), Refused> {
        let schema = producer.schema.as_ref();
        if let Some(version) = self.front.schemas.known_version(&partition.name, schema)? {
            return Ok((turn, version));
        }
        drop(turn);
        let schema = schema.map(from_wire).unwrap_or_default();
        let version = self.front.schemas.register(&partition.name, &schema).await?;
        Ok((admission::admit_producer(partition, producer, &self.outbox).await?, version))
    }

    /// Admits a consumer, and says whether its schema is [settled](ConsumerSchema::Settled).
    pub(super) async fn admit_with_schema<'a>(
        &self,
        caller: &Caller,
        partition: &'a Partition,
        subscribe: &Subscribe,
    ) -> Result<(Turn<'a>, bool), Refused> {
        // A version binds all later producers, so only a consumer that could be one of them adds it.
        let may_add =
            || caller.attempt(pulsar::GET_OR_CREATE_SCHEMA).may(Resource::Topic, &partition.topic);
        let is_settled =
            match self.front.schemas.check_consumer(partition, subscribe.schema.as_ref()).await? {
                ConsumerSchema::First(schema) if may_add() => {
                    // A consumer that a policy forbids adds nothing.
                    drop(admission::admit_consumer(partition, subscribe).await?);
                    self.front.schemas.register(&partition.name, &schema).await?;
                    true
                }
                ConsumerSchema::Settled => true,
                ConsumerSchema::First(_) | ConsumerSchema::Open => false,
            };
        Ok((admission::admit_consumer(partition, subscribe).await?, is_settled))
    }

    pub(super) async fn take_schema(&self, of: &GetOrCreateSchema, caller: &Caller) {
        let version = async {
            let name = name_of(&of.topic)?;
            bounds::check_schema(&of.schema)?;
            self.front.topics.allow(caller, pulsar::GET_OR_CREATE_SCHEMA, &name)?;
            match self.front.schemas.known_version(&name, Some(&of.schema))? {
                Some(version) => Ok(version),
                None => self.front.schemas.register(&name, &from_wire(&of.schema)).await,
            }
        };
        let request_id = of.request_id;
        let (schema_version, error_code, error_message) = response_fields(version.await);
        let response =
            GetOrCreateSchemaResponse { request_id, error_code, error_message, schema_version };
        self.outbox.send(&Command::GetOrCreateSchemaResponse(response));
    }
}

/// After a soft deletion, the latest version is one of plain bytes.
pub(super) fn tell_schema(front: &Front, of: &GetSchema, caller: &Caller) -> GetSchemaResponse {
    let found = name_of(&of.topic).and_then(|name| {
        front.topics.allow(caller, pulsar::GET_SCHEMA, &name)?;
        let version = of.schema_version.as_deref().map(version_number).transpose()?;
        if version.is_none()
            && let Some(version) = front.schemas.of(&name)?.deletion()?
        {
            return Ok(Registered { version, schema: Schema::default(), registered_ms: 0 });
        }
        front.schemas.get(&name, version)
    });
    let request_id = of.request_id;
    let (found, error_code, error_message) = response_fields(found);
    let schema_version = found.as_ref().map(|it| version_bytes(it.version));
    let schema = found.map(|it| to_wire(it.schema));
    GetSchemaResponse { request_id, error_code, error_message, schema, schema_version }
}
