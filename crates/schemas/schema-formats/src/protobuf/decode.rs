//! Decodes a Protobuf payload straight into a [`Value`]. Fields that the message does not declare are skipped.

use std::collections::{BTreeMap, HashSet};

use prost::encoding::WireType;
use prost_reflect::Kind;

use super::layout::{Field, Form, Layout, Message, Misfit};
use super::wire::{self, Raw};
use crate::limits::{Budget, VALUE_DEPTH_MAX, steps_of};
use crate::value::Value;

/// The root message of the layout.
pub(super) fn decode<'a>(layout: &'a Layout, payload: &'a [u8]) -> Result<Value<'a>, Misfit> {
    let mut decoder = Decoder { layout, depth: 0, budget: Budget::for_payload(payload.len()) };
    decoder.message(&layout.messages[0], &[payload]).map(Value::Struct)
}

struct Decoder<'a> {
    layout: &'a Layout,
    depth: usize,
    /// Absent fields count too: two bytes are a message of any width.
    budget: Budget,
}

impl<'a> Decoder<'a> {
    fn count(&mut self, values: usize) -> Result<(), Misfit> {
        if !self.budget.spend(values) {
            return Err(
                "the record has too many values for its size, absent fields included".into()
            );
        }
        Ok(())
    }

    /// The fields of a message. One that occurs several times has several `parts`, which are merged.
    fn message(
        &mut self,
        message: &'a Message,
        parts: &[&'a [u8]],
    ) -> Result<Vec<Value<'a>>, Misfit> {
        self.depth += 1;
        if self.depth > VALUE_DEPTH_MAX {
            return Err(format!("it is nested more than {VALUE_DEPTH_MAX} levels deep").into());
        }
        self.count(message.fields.len())?;
        let mut values: Vec<Value<'a>> = message.fields.iter().map(absent).collect();
        let mut inner_parts: BTreeMap<usize, Vec<&[u8]>> = BTreeMap::new();
        let mut chosen = BTreeMap::new();
        for mut rest in parts.iter().copied() {
            while !rest.is_empty() {
                let (number, raw) = wire::read_field(&mut rest)?;
                let Some(&index) = message.indexes.get(&number) else { continue };
                let field = &message.fields[index];
                if let Form::Oneof(oneof) = field.form
                    && let Some(other) = chosen.insert(oneof, index).filter(|other| *other != index)
                {
                    values[other] = Value::Null;
                    inner_parts.remove(&other);
                }
                let is_merged = matches!(field.kind, Kind::Message(_))
                    && !matches!(field.form, Form::List | Form::Map);
                if is_merged && raw.wire_type == field.wire_type {
                    self.count(1)?;
                    inner_parts.entry(index).or_default().push(raw.bytes);
                } else {
                    self.add(field, raw, &mut values[index])
                        .map_err(|misfit| misfit.within(field))?;
                }
            }
        }
        for (index, (field, value)) in message.fields.iter().zip(&mut values).enumerate() {
            self.finish(field, inner_parts.get(&index), value)
                .map_err(|misfit| misfit.within(field))?;
        }
        self.depth -= 1;
        Ok(values)
    }

    /// Adds one occurrence of a field to its value.
    fn add(
        &mut self,
        field: &'a Field,
        mut raw: Raw<'a>,
        value: &mut Value<'a>,
    ) -> Result<(), Misfit> {
        let is_number = !matches!(field.kind, Kind::String | Kind::Bytes | Kind::Message(_));
        match value {
            Value::List(list) if is_number && raw.wire_type == WireType::LengthDelimited => {
                while !raw.bytes.is_empty() {
                    self.count(1)?;
                    list.push(
                        self.single(field, wire::read_value(&mut raw.bytes, field.wire_type)?)?,
                    );
                }
            }
            _ if raw.wire_type != field.wire_type => {
                return Err(format!(
                    "expected {:?}, found the wire type {:?}",
                    field.kind, raw.wire_type
                )
                .into());
            }
            Value::List(list) => {
                self.count(1)?;
                list.push(self.single(field, raw)?);
            }
            Value::Map(map) => {
                let mut entry =
                    self.message(&self.layout.messages[field.target], &[raw.bytes])?.into_iter();
                map.extend(entry.next().zip(entry.next()));
            }
            _ => *value = self.single(field, raw)?,
        }
        Ok(())
    }

    /// Completes a field after its last occurrence.
    fn finish(
        &mut self,
        field: &'a Field,
        parts: Option<&Vec<&'a [u8]>>,
        value: &mut Value<'a>,
    ) -> Result<(), Misfit> {
        match (parts, field.form, &mut *value) {
            (Some(parts), ..) => *value = self.inner(field, parts)?,
            (_, Form::Required, Value::Null) => return Err("this required field is missing".into()),
            (_, Form::Implicit, Value::Null) => {
                *value =
                    self.single(field, Raw { wire_type: field.wire_type, bits: 0, bytes: &[] })?;
            }
            (_, _, Value::Map(entries)) if entries.len() > 1 => keep_last_of_each_key(entries),
            _ => {}
        }
        Ok(())
    }

    fn inner(&mut self, field: &'a Field, parts: &[&'a [u8]]) -> Result<Value<'a>, Misfit> {
        let fields = self.message(&self.layout.messages[field.target], parts)?;
        match field.well_known {
            Some(known) => known.value(fields),
            None => Ok(Value::Struct(fields)),
        }
    }

    fn single(&mut self, field: &'a Field, raw: Raw<'a>) -> Result<Value<'a>, Misfit> {
        // Protobuf cuts a number that is too wide for its field.
        let low = u32::try_from(raw.bits & u64::from(u32::MAX)).expect("it has 32 bits");
        Ok(match field.kind {
            Kind::Bool => Value::Boolean(raw.bits != 0),
            Kind::Int32 | Kind::Sfixed32 => Value::Int(low.cast_signed()),
            Kind::Int64 | Kind::Sfixed64 => Value::Long(raw.bits.cast_signed()),
            Kind::Sint32 => Value::Int((low >> 1).cast_signed() ^ -(low & 1).cast_signed()),
            Kind::Sint64 => {
                Value::Long((raw.bits >> 1).cast_signed() ^ -(raw.bits & 1).cast_signed())
            }
            Kind::Uint32 | Kind::Fixed32 => Value::Long(low.into()),
            Kind::Uint64 | Kind::Fixed64 => Value::Decimal(raw.bits.into()),
            Kind::Float => Value::Float(f32::from_bits(low)),
            Kind::Double => Value::Double(f64::from_bits(raw.bits)),
            Kind::Bytes => Value::Bytes(raw.bytes.into()),
            Kind::String => Value::String(
                str::from_utf8(raw.bytes).map_err(|_| "the string is not UTF-8")?.into(),
            ),
            Kind::Enum(_) => match self.layout.enums[field.target].get(&low.cast_signed()) {
                Some(symbol) => {
                    self.count(steps_of(symbol))?;
                    Value::String(symbol.into())
                }
                None => Value::String(low.cast_signed().to_string().into()),
            },
            Kind::Message(_) => self.inner(field, &[raw.bytes])?,
        })
    }
}

fn absent<'a>(field: &Field) -> Value<'a> {
    match field.form {
        Form::List => Value::List(Vec::new()),
        Form::Map => Value::Map(Vec::new()),
        _ => Value::Null,
    }
}

fn keep_last_of_each_key(entries: &mut Vec<(Value<'_>, Value<'_>)>) {
    let mut seen = HashSet::new();
    entries.reverse();
    entries.retain(|(key, _)| match key {
        Value::String(text) => seen.insert(text.clone()),
        number => seen.insert(format!("{number:?}").into()),
    });
    entries.reverse();
}
