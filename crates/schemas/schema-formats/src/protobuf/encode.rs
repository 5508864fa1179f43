//! Encodes JSON as a Protobuf payload. A field is given by its name or its JSON name; null leaves it out.

use std::collections::{BTreeMap, HashMap};

use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::Kind;
use serde_json::{Value as Json, json};

use super::layout::{Field, Form, Layout, Message, Misfit};
use super::well_known::{WellKnown, text_of};
use super::wire;
use crate::json::{copy_bytes, tree_bytes};
use crate::limits::VALUE_DEPTH_MAX;
use crate::shape::Type;
use crate::tree::Input;
use crate::value::Value;
use crate::{Budget, ValueError, scalar};

/// The most that the tags and the length around a value take.
const FRAMING_BYTES: usize = 15;

/// Begins a string that stands for a number. Only its field can tell whether the number may be rounded to a float.
const NUMBER_MARK: &str = "\0number ";

/// JSON in which each number that is not an integer of 64 bits keeps its digits, after [`NUMBER_MARK`].
pub(super) fn read_json(text: &[u8], budget: &mut Budget) -> Result<Json, ValueError> {
    budget.take(tree_bytes(text))?;
    let json = Input::read_all(text, budget, Input::tree)?.to_value(|digits| {
        let number: Json = digits.parse().ok()?;
        Some(if number.is_f64() { [NUMBER_MARK, digits].concat().into() } else { number })
    });
    json.ok_or_else(|| ValueError("a number is beyond 1e308: write it as a string".into()))
}

fn marked_number(json: &Json) -> Option<&str> {
    json.as_str()?.strip_prefix(NUMBER_MARK)
}

/// The payload of a message.
pub(super) fn message(
    layout: &Layout,
    message: &Message,
    json: &Json,
    depth: usize,
    budget: &mut Budget,
) -> Result<Vec<u8>, Misfit> {
    if depth >= VALUE_DEPTH_MAX {
        return Err(format!("it is nested more than {VALUE_DEPTH_MAX} levels deep").into());
    }
    budget.work(message.fields.len())?;
    let mut given = BTreeMap::new();
    let mut chosen = HashMap::new();
    for (name, value) in json.as_object().ok_or_else(|| expected("an object", json))? {
        let descriptor = &message.descriptor;
        let number = descriptor
            .get_field_by_name(name)
            .or_else(|| descriptor.get_field_by_json_name(name))
            .ok_or_else(|| format!("it has no field \"{name:.64}\""))?
            .number();
        let field = &message.fields[message.indexes[&number]];
        let takes_null =
            field.well_known == Some(WellKnown::JsonValue) && field.form == Form::Implicit;
        if value.is_null() && !takes_null {
            continue;
        }
        if let Form::Oneof(oneof) = field.form
            && let Some(other) = chosen.insert(oneof, name)
        {
            return Err(format!("{other} and {name} belong to one oneof: give only one").into());
        }
        given.insert(number, (field, value));
    }
    let mut required = message.fields.iter().filter(|field| field.form == Form::Required);
    if let Some(field) = required.find(|field| !given.contains_key(&field.descriptor.number())) {
        return Err(Misfit::from("this required field is missing").within(field));
    }
    let mut encoder = Encoder { layout, depth, budget, output: Vec::new() };
    for (field, value) in given.into_values() {
        encoder.field(field, value).map_err(|misfit| misfit.within(field))?;
    }
    Ok(encoder.output)
}

/// The error for JSON of the wrong kind.
pub(super) fn expected(what: &str, json: &Json) -> Misfit {
    let found = match json {
        Json::Array(_) => "an array".to_owned(),
        Json::Object(_) => "an object".to_owned(),
        _ => marked_number(json).map_or_else(|| json.to_string(), str::to_owned),
    };
    format!("expected {what}, found {found:.64}").into()
}

/// Writes the fields of one message.
struct Encoder<'a> {
    layout: &'a Layout,
    depth: usize,
    budget: &'a mut Budget,
    output: Vec<u8>,
}

impl Encoder<'_> {
    fn field(&mut self, field: &Field, json: &Json) -> Result<(), Misfit> {
        match (field.form, json) {
            (Form::List, Json::Array(elements)) if field.is_packed && !elements.is_empty() => {
                let mut packed = Vec::new();
                for element in elements {
                    let content = self.content(field, element)?;
                    self.budget.reserve(&mut packed, content.len())?;
                    packed.extend(content);
                }
                self.budget.reserve(&mut self.output, FRAMING_BYTES + packed.len())?;
                wire::write_bytes(&mut self.output, field.descriptor.number(), &packed);
                Ok(())
            }
            (Form::List, Json::Array(elements)) => {
                elements.iter().try_for_each(|element| self.single(field, element))
            }
            (Form::List, _) => Err(expected("an array", json)),
            (Form::Map, Json::Object(entries)) => entries.iter().try_for_each(|(key, value)| {
                let entry = &self.layout.messages[field.target].fields;
                let copied = self.charge_copy(value)?;
                self.single(
                    field,
                    &json!({ entry[0].descriptor.name(): key, entry[1].descriptor.name(): value }),
                )?;
                self.budget.free(copied);
                Ok(())
            }),
            (Form::Map, _) => Err(expected("an object", json)),
            _ => self.single(field, json),
        }
    }

    /// Returns the bytes to free once the copy is dropped.
    fn charge_copy(&mut self, json: &Json) -> Result<usize, Misfit> {
        let bytes = copy_bytes(json);
        self.budget.work(bytes / size_of::<Json>() / 8)?;
        self.budget.take(bytes)?;
        Ok(bytes)
    }

    fn single(&mut self, field: &Field, json: &Json) -> Result<(), Misfit> {
        let mark = self.budget.mark();
        self.budget.allocate(json.as_str().map_or(0, str::len))?;
        let content = self.content(field, json)?;
        let content_bytes = self.budget.mark() - mark;
        self.budget.reserve(&mut self.output, FRAMING_BYTES + content.len())?;
        self.budget.free(content_bytes);
        let number = field.descriptor.number();
        let has_length = field.wire_type == WireType::LengthDelimited;
        let is_zero =
            if has_length { content.is_empty() } else { content.iter().all(|byte| *byte == 0) };
        // As Protobuf's libraries do: equal keys of records must have equal bytes.
        if is_zero
            && field.form == Form::Implicit
            && !field.descriptor.parent_message().is_map_entry()
        {
            return Ok(());
        }
        if has_length {
            wire::write_bytes(&mut self.output, number, &content);
            return Ok(());
        }
        encode_key(number, field.wire_type, &mut self.output);
        self.output.extend(content);
        if field.wire_type == WireType::StartGroup {
            encode_key(number, WireType::EndGroup, &mut self.output);
        }
        Ok(())
    }

    /// One value, without tag and length.
    fn content(&mut self, field: &Field, json: &Json) -> Result<Vec<u8>, Misfit> {
        let misfit = || match field.well_known {
            Some(WellKnown::Timestamp) => expected(&scalar::describe(&Type::Timestamp), json),
            Some(WellKnown::Decimal { precision, scale }) => {
                expected(&scalar::describe(&Type::Decimal { precision, scale }), json)
            }
            _ => expected(&format!("{:?}", field.kind), json),
        };
        let number = marked_number(json).and_then(|digits| match field.well_known {
            Some(WellKnown::Decimal { .. } | WellKnown::DecimalText) => Some(digits.into()),
            _ => digits.parse::<f64>().ok().map(Json::from),
        });
        let json = number.as_ref().unwrap_or(json);
        match &field.kind {
            Kind::Message(_) => {
                if field.well_known.is_some() {
                    self.charge_copy(json)?;
                }
                let fields = field
                    .well_known
                    .map(|known| known.fields(json).ok_or_else(misfit))
                    .transpose()?;
                message(
                    self.layout,
                    &self.layout.messages[field.target],
                    fields.as_ref().unwrap_or(json),
                    self.depth + 1,
                    self.budget,
                )
            }
            Kind::Float | Kind::Double | Kind::String | Kind::Bytes => {
                match scalar::from_json(&self.layout.shape.types[field.r#type], json) {
                    Some(Value::Float(number)) => Ok(number.to_le_bytes().into()),
                    Some(Value::Double(number)) => Ok(number.to_le_bytes().into()),
                    Some(Value::String(text)) => Ok(text.as_bytes().into()),
                    Some(Value::Bytes(bytes)) => Ok(bytes.into()),
                    _ => Err(misfit()),
                }
            }
            kind => integer(kind, &text_of(json)).ok_or_else(misfit),
        }
    }
}

fn integer(kind: &Kind, text: &str) -> Option<Vec<u8>> {
    let zigzag = |number: i64| (number << 1) ^ (number >> 63);
    let number: i64 = match kind {
        Kind::Fixed32 => return Some(text.parse::<u32>().ok()?.to_le_bytes().into()),
        Kind::Fixed64 => return Some(text.parse::<u64>().ok()?.to_le_bytes().into()),
        Kind::Sfixed32 => return Some(text.parse::<i32>().ok()?.to_le_bytes().into()),
        Kind::Sfixed64 => return Some(text.parse::<i64>().ok()?.to_le_bytes().into()),
        Kind::Bool => text.parse::<bool>().ok()?.into(),
        Kind::Int32 => text.parse::<i32>().ok()?.into(),
        Kind::Uint32 => text.parse::<u32>().ok()?.into(),
        Kind::Uint64 => text.parse::<u64>().ok()?.cast_signed(),
        Kind::Sint32 => zigzag(text.parse::<i32>().ok()?.into()),
        Kind::Sint64 => zigzag(text.parse().ok()?),
        Kind::Enum(symbols) => symbols
            .get_value_by_name(text)
            .map(|symbol| symbol.number())
            .or(text.parse().ok())?
            .into(),
        _ => text.parse().ok()?,
    };
    let mut bytes = Vec::new();
    encode_varint(number.cast_unsigned(), &mut bytes);
    Some(bytes)
}
