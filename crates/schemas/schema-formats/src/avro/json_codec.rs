//! The values of Pulsar's schema type JSON: plain JSON that an Avro schema describes.

use std::sync::Arc;

use super::Schema;
use super::from_json::{Dialect, Reader};
use crate::limits::Budget;
use crate::shape::{Field, Shape, Type};
use crate::tree::Json;
use crate::value::Value;
use crate::{Codec, ValueError};

/// Reads JSON payloads by an Avro schema. The root record gets a last field `_other` for the properties that the schema does
/// not declare, at any level.
pub struct JsonCodec {
    schema: Arc<Schema>,
    shape: Shape,
}

impl JsonCodec {
    /// The codec of JSON that `schema` describes.
    #[must_use]
    pub fn new(schema: Arc<Schema>) -> JsonCodec {
        let mut shape = schema.shape.clone();
        // A copy, because the root type may also occur further down.
        if let Type::Struct(mut fields) = shape.types[shape.root].clone() {
            fields.push(Field::undeclared(&fields, shape.types.len()));
            shape.types.push(Type::Json);
            shape.root = shape.types.len();
            shape.types.push(Type::Struct(fields));
        }
        JsonCodec { schema, shape }
    }
}

impl Codec for JsonCodec {
    fn shape(&self) -> &Shape {
        &self.shape
    }

    fn decode<'a>(&'a self, payload: &'a [u8]) -> Result<Value<'a>, ValueError> {
        let json = Json::of_payload(payload)?;
        let mut reader = Reader::new(&self.schema, Budget::for_payload(payload.len()));
        let mut value = reader.value(self.schema.root, &json, Dialect::Pulsar)?;
        match (&mut value, reader.undeclared.first()) {
            (Value::Struct(values), _) => values.push(Value::undeclared(reader.undeclared)),
            (_, Some((path, _))) => {
                let path = crate::limits::excerpt(path);
                return Err(ValueError(format!("field {path}: the schema lacks it: remove it")));
            }
            (_, None) => {}
        }
        Ok(value)
    }

    fn to_json(&self, payload: &[u8]) -> Result<String, ValueError> {
        self.validate(payload)?;
        Ok(Json::of_payload(payload)?.to_string())
    }

    fn encode(&self, json: &serde_json::Value) -> Result<Vec<u8>, ValueError> {
        let payload = json.to_string().into_bytes();
        self.validate(&payload)?;
        Ok(payload)
    }
}
