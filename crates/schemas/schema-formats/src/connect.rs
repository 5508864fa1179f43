//! The JSON of Kafka Connect's `JsonConverter`: `{"schema": …, "payload": …}`. Finds the two parts, and reads the payload by the
//! schema.

use std::collections::HashMap;

use crate::budget::Rigor;
use crate::limits::{self, excerpt, steps_of};
use crate::mismatch::Mismatch;
use crate::shape::{Field, Label, Shape, Type, TypeId};
use crate::tree::{Input, Json};
use crate::value::Value;
use crate::{Budget, Codec, ParseError, ValueError, scalar};

/// Bytes of a schema in a record. Each record may have another one.
pub const EMBEDDED_SCHEMA_BYTES_MAX: usize = 1 << 20;

/// The schema and the payload, if `record` is an object of these two.
#[must_use]
pub fn split(record: &[u8]) -> Option<(&str, &[u8])> {
    if !record.trim_ascii_start().starts_with(b"{") {
        return None;
    }
    let parts = Input::read_all(record, &mut Budget::default(), |input| {
        let mut parts = [None; 2];
        input.token()?;
        while let Some(key) = input.key()? {
            let place = ["schema", "payload"].iter().position(|it| *it == key);
            let place = place.ok_or_else(|| Mismatch::new(""))?;
            let rest = input.rest();
            input.skip()?;
            parts[place] = Some(&rest[..rest.len() - input.rest().len()]);
        }
        Ok(parts)
    });
    let [schema, payload] = parts.ok()?;
    Some((schema?, payload?.as_bytes()))
}

/// A schema of Kafka Connect.
pub struct Schema {
    shape: Shape,
    /// For each struct, the places of its fields.
    places: HashMap<TypeId, HashMap<String, usize>>,
}

impl Schema {
    /// Parses the first part of [`split`].
    ///
    /// # Errors
    /// It is no schema of Connect, or beyond a limit.
    pub fn parse(text: &str) -> Result<Schema, ParseError> {
        if text.len() > EMBEDDED_SCHEMA_BYTES_MAX {
            return Err(ParseError::TooLarge(format!(
                "its schema has {} bytes, over the limit of {EMBEDDED_SCHEMA_BYTES_MAX}: use a schema registry",
                text.len()
            )));
        }
        let json = Json::of_schema(text)?;
        let mut schema = Schema { shape: Shape::default(), places: HashMap::new() };
        schema.shape.root = schema.add(&json)?;
        schema.shape.name = json.get_str("name").unwrap_or_default().to_owned();
        Ok(schema)
    }

    fn add(&mut self, json: &Json<'_>) -> Result<TypeId, ParseError> {
        let part = |key| json.get(key).unwrap_or(&Json::Null);
        let r#type = match part("type").as_str().unwrap_or_default() {
            "boolean" => Type::Boolean,
            "int8" | "int16" | "int32" => Type::Int,
            "int64" => Type::Long,
            "float" => Type::Float,
            "double" => Type::Double,
            "string" => Type::String,
            "bytes" => Type::Bytes,
            "array" => Type::List(self.add(part("items"))?),
            "map" => Type::Map(self.add(part("keys"))?, self.add(part("values"))?),
            "struct" => {
                let fields = part("fields").as_array().unwrap_or_default().iter();
                Type::Struct(fields.map(|it| self.field(it)).collect::<Result<_, _>>()?)
            }
            other => return Err(ParseError::Invalid(format!("{:?} is no type", excerpt(other)))),
        };
        let id = self.shape.types.len();
        if let Type::Struct(fields) = &r#type {
            let places: HashMap<_, _> = fields.iter().map(|it| it.name.clone()).zip(0..).collect();
            if places.len() < fields.len() {
                return Err(ParseError::Invalid("two fields have the same name".to_owned()));
            }
            self.places.insert(id, places);
        }
        let label =
            part("name").as_str().and_then(|it| Label::of_connect(it, json.get("parameters")));
        self.shape.labels.extend(label.map(|it| (id, it)));
        self.shape.types.push(r#type);
        Ok(id)
    }

    fn field(&mut self, json: &Json<'_>) -> Result<Field, ParseError> {
        let text = |key| json.get_str(key).map(str::to_owned);
        let name =
            text("field").ok_or_else(|| ParseError::Invalid("a field has no name".into()))?;
        limits::check_name(&name)?;
        Ok(Field { name, doc: text("doc"), r#type: self.add(json)?, ..Field::default() })
    }

    fn value<'a>(&self, id: TypeId, input: &mut Input<'a, '_>) -> Result<Value<'a>, Mismatch> {
        match (&self.shape.types[id], input.token()?) {
            (_, Json::Null) => Ok(Value::Null),
            (Type::String, Json::String(text)) => Ok(Value::String(text)),
            (Type::Bytes, json) if json.as_str().is_some() || is_decimal(&self.shape, id) => {
                bytes_or_digits(json, input.budget)
            }
            (Type::Struct(fields), Json::Object(_)) => self.object(id, fields, input),
            (Type::List(item), Json::Array(_)) => {
                let mut values = Vec::new();
                while input.has_item()? {
                    let value = self.value(*item, input).map_err(|it| it.in_item(values.len()))?;
                    input.budget.push(&mut values, value)?;
                }
                Ok(Value::List(values))
            }
            (Type::Map(_, item), Json::Object(_)) => {
                let mut entries = Vec::new();
                while let Some(key) = input.key()? {
                    let value = self.value(*item, input).map_err(|it| it.in_field(&key))?;
                    input.budget.push(&mut entries, (Value::String(key), value))?;
                }
                Ok(Value::map(entries, input.budget)?)
            }
            (Type::Map(key, item), Json::Array(_)) => self.pairs([*key, *item], input),
            (r#type, json) => scalar::expect(r#type, &json, input.budget),
        }
    }

    fn object<'a>(
        &self,
        id: TypeId,
        fields: &[Field],
        input: &mut Input<'a, '_>,
    ) -> Result<Value<'a>, Mismatch> {
        input.budget.spend(fields.iter().map(|field| steps_of(&field.name)).sum())?;
        let mut values = input.budget.with_capacity(fields.len())?;
        values.resize_with(fields.len(), || Value::Null);
        let places = &self.places[&id];
        while let Some(key) = input.key()? {
            match places.get(&*key) {
                Some(&at) => {
                    let value = self.value(fields[at].r#type, input);
                    values[at] = value.map_err(|it| it.in_field(&key))?;
                }
                None if input.budget.rigor == Rigor::Lenient => input.skip()?,
                None => return Err(Mismatch::new("the schema lacks it").in_field(&key)),
            }
        }
        Ok(Value::Struct(values))
    }

    /// A map whose keys are not strings.
    fn pairs<'a>(
        &self,
        [key, item]: [TypeId; 2],
        input: &mut Input<'a, '_>,
    ) -> Result<Value<'a>, Mismatch> {
        let no_pair = || Mismatch::new("expected an array of a key and a value");
        let mut entries = Vec::new();
        while input.has_item()? {
            if !matches!(input.token()?, Json::Array(_)) {
                return Err(no_pair());
            }
            let mut next =
                |id| if input.has_item()? { self.value(id, input) } else { Err(no_pair()) };
            let entry = (next(key)?, next(item)?);
            if input.has_item()? {
                return Err(no_pair());
            }
            input.budget.push(&mut entries, entry)?;
        }
        Ok(Value::Map(entries))
    }
}

pub(crate) fn is_decimal(shape: &Shape, id: TypeId) -> bool {
    shape.labels.get(&id).is_some_and(|it| it.name == Label::CONNECT_DECIMAL)
}

/// The digits of a number, or the bytes of a string in base64. Connect writes a decimal in either way.
pub(crate) fn bytes_or_digits<'a>(
    json: Json<'a>,
    budget: &mut Budget,
) -> Result<Value<'a>, Mismatch> {
    match json {
        Json::Number(digits) => Ok(Value::String(digits)),
        json => {
            budget.allocate(json.as_str().map_or(0, str::len))?;
            scalar::expect(&Type::Bytes, &json, budget)
        }
    }
}

impl Codec for Schema {
    fn shape(&self) -> &Shape {
        &self.shape
    }

    fn memory_bytes(&self) -> usize {
        self.shape.codec_bytes()
    }

    fn decode<'a>(
        &'a self,
        payload: &'a [u8],
        budget: &mut Budget,
    ) -> Result<Value<'a>, ValueError> {
        Input::read_all(payload, budget, |input| self.value(self.shape.root, input))
    }
}
