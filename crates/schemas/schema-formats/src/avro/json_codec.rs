//! The values of Pulsar's schema type JSON: plain JSON that an Avro schema describes.

use std::sync::Arc;

use super::Schema;
use super::from_json::{Dialect, Reader};
use crate::shape::{Field, Shape, Type};
use crate::tree::Input;
use crate::value::Value;
use crate::{Budget, Codec, ValueError};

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

    fn memory_bytes(&self) -> usize {
        self.schema.memory_bytes() + self.shape.codec_bytes()
    }

    fn decode<'a>(
        &'a self,
        payload: &'a [u8],
        budget: &mut Budget,
    ) -> Result<Value<'a>, ValueError> {
        let (mut value, undeclared) = Input::read_all(payload, budget, |input| {
            let mut reader = Reader::new(&self.schema, input);
            Ok((reader.value(self.schema.root, Dialect::Pulsar)?, reader.undeclared))
        })?;
        match (&mut value, undeclared.first()) {
            (Value::Struct(values), _) => {
                let other = Value::undeclared(undeclared, budget)?;
                budget.push(values, other)?;
            }
            (_, Some((path, _))) => {
                let path = crate::limits::excerpt(path);
                return Err(ValueError(format!("field {path}: the schema lacks it: remove it")));
            }
            (_, None) => {}
        }
        Ok(value)
    }

    fn to_json(&self, payload: &[u8], budget: &mut Budget) -> Result<String, ValueError> {
        self.validate(payload, budget)?;
        Input::read_all(payload, budget, Input::text)
    }
}
