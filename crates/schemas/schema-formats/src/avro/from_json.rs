//! Reads a value of an Avro type from JSON.

use std::borrow::Cow;

use super::{Field, Kind, Schema, logical, short_name};
use crate::calendar::{self, MICROS_SCALE};
use crate::limits::{Budget, VALUE_DEPTH_MAX, steps_of};
use crate::mismatch::Mismatch;
use crate::number::unscaled;
use crate::scalar;
use crate::shape::{Type, TypeId};
use crate::tree::{Json, Members};
use crate::value::Value;

/// Symbols of an enum that are compared in one step.
const SYMBOLS_PER_STEP: usize = 64;

/// Who wrote the JSON.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Dialect {
    /// A person, in the form of [`Value::to_json`]. `{"TYPE": value}` selects the branch of a union.
    Shown,
    /// The schema, as a default: each character of a string is a byte.
    Default,
    /// A Pulsar client. It may add properties, and has its own forms of symbols, bytes and times.
    Pulsar,
}

pub(super) struct Reader<'s, 'a> {
    schema: &'s Schema,
    parts: Budget,
    depth: usize,
    /// The properties that no field took, by their paths as JSON pointers without the first slash.
    pub(super) undeclared: Members<'a>,
}

type Read<'a> = Result<Value<'a>, Mismatch>;

impl<'s, 'a> Reader<'s, 'a> {
    pub(super) fn new(schema: &'s Schema, parts: Budget) -> Reader<'s, 'a> {
        Reader { schema, parts, depth: 0, undeclared: Vec::new() }
    }

    pub(super) fn value(&mut self, id: TypeId, json: &Json<'a>, dialect: Dialect) -> Read<'a> {
        self.spend(json.as_str().map_or(1, steps_of))?;
        match (self.schema.kind(id), json) {
            (Kind::Union(branches), _) => self.union(id, branches, json, dialect),
            (Kind::Record(fields), Json::Object(_)) => {
                self.spend(self.schema.nodes[id].parts - fields.len())?;
                self.record(fields, json, dialect)
            }
            (Kind::Array(item), Json::Array(items)) => {
                let mut values = Vec::new();
                for (index, json) in items.iter().enumerate() {
                    let value = self.part(&index, *item, json, dialect);
                    values.push(value.map_err(|it| it.in_item(index))?);
                }
                Ok(Value::List(values))
            }
            (Kind::Map(item), Json::Object(members)) => {
                let mut entries = Vec::new();
                for (key, json) in members {
                    self.spend(steps_of(key))?;
                    let value =
                        self.part(key, *item, json, dialect).map_err(|it| it.in_field(key))?;
                    entries.push((Value::String(key.clone()), value));
                }
                Ok(Value::Map(entries))
            }
            (Kind::Enum { symbols, .. }, _) => self.symbol(symbols, json, dialect),
            _ => self.scalar(id, json, dialect),
        }
    }

    fn spend(&mut self, parts: usize) -> Result<(), Mismatch> {
        if self.parts.spend(parts) { Ok(()) } else { Err(Mismatch::too_many_parts()) }
    }

    /// Reads the field, element or entry `key`.
    fn part(
        &mut self,
        key: &dyn ToString,
        id: TypeId,
        json: &Json<'a>,
        dialect: Dialect,
    ) -> Read<'a> {
        if self.depth == VALUE_DEPTH_MAX {
            return Err(Mismatch::too_deep());
        }
        let known = self.undeclared.len();
        self.depth += 1;
        let value = self.value(id, json, dialect);
        self.depth -= 1;
        for index in known..self.undeclared.len() {
            let path = format!("{}/{}", escape(&key.to_string()), self.undeclared[index].0);
            self.spend(steps_of(&path))?;
            self.undeclared[index].0 = path.into();
        }
        value
    }

    fn record(&mut self, fields: &[Field], json: &Json<'a>, dialect: Dialect) -> Read<'a> {
        self.spend(json.members().iter().map(|it| steps_of(&it.0)).sum())?;
        let mut given = json.by_key();
        let mut values = Vec::new();
        for Field { name, r#type, default, .. } in fields {
            let is_optional = self.schema.nodes[*r#type].null_branch.is_some();
            let value = match (given.remove(name.as_str()), default) {
                (Some(json), _) => self.part(name, *r#type, json, dialect),
                // Java's client leaves out what is null.
                (None, _) if is_optional && (default.is_none() || dialect == Dialect::Pulsar) => {
                    self.spend(1).map(|()| Value::Null)
                }
                (None, Some(default)) => self.part(name, *r#type, default, Dialect::Default),
                (None, None) => Err(Mismatch::new("it is missing and has no default: add it")),
            };
            values.push(value.map_err(|it| it.in_field(name))?);
        }
        for (key, json) in json.members().iter().filter(|it| given.contains_key(&*it.0)) {
            match dialect {
                Dialect::Shown => {
                    return Err(Mismatch::new("the schema lacks it: remove it").in_field(key));
                }
                Dialect::Pulsar => {
                    self.spend(json.steps())?;
                    self.undeclared.push((escape(key).into(), json.clone()));
                }
                Dialect::Default => {}
            }
        }
        Ok(Value::Struct(values))
    }

    /// Takes the first branch that fits. If none does, reports the one that fitted furthest.
    fn union(
        &mut self,
        id: TypeId,
        branches: &[TypeId],
        json: &Json<'a>,
        dialect: Dialect,
    ) -> Read<'a> {
        let Schema { nodes, shape, .. } = self.schema;
        let null_branch = nodes[id].null_branch;
        if matches!(json, Json::Null) && null_branch.is_some() {
            return Ok(Value::Null);
        }
        let plain = (0..branches.len()).filter(|it| Some(*it) != null_branch).map(|it| (it, json));
        let selected = (0..branches.len()).filter_map(|index| {
            let [(key, inner)] = json.members() else { return None };
            let label = nodes[branches[index]].label();
            (key == label || key == short_name(label)).then_some((index, inner))
        });
        let known = self.undeclared.len();
        let mut best: Option<Mismatch> = None;
        for (index, json) in plain.chain(selected) {
            match self.value(branches[index], json, dialect) {
                Ok(value) => {
                    return Ok(logical::branch(&nodes[id], &shape.types[id], index, value));
                }
                Err(error) if self.parts.is_exhausted() => return Err(error),
                Err(error) => best = best.filter(|it| it.depth() >= error.depth()).or(Some(error)),
            }
            self.undeclared.truncate(known);
        }
        let has_choice = matches!(shape.types[id], Type::Union(_));
        let best = best.filter(|it| it.depth() > 0 || !has_choice);
        Err(best.unwrap_or_else(|| Mismatch::expected("a branch of the union", json)))
    }

    fn symbol(&mut self, symbols: &[String], json: &Json<'a>, dialect: Dialect) -> Read<'a> {
        self.spend(symbols.len() / SYMBOLS_PER_STEP)?;
        match json {
            Json::String(text) if symbols.iter().any(|it| it == text) => {
                Ok(Value::String(text.clone()))
            }
            // Python's client writes the member's value, which the schema does not contain.
            Json::Number(digits) if dialect == Dialect::Pulsar => Ok(Value::String(digits.clone())),
            _ => Err(Mismatch::expected("a symbol of the enum", json)),
        }
    }

    fn scalar(&self, id: TypeId, json: &Json<'a>, dialect: Dialect) -> Read<'a> {
        let node = &self.schema.nodes[id];
        let r#type = &self.schema.shape.types[id];
        if let (Kind::Int | Kind::Long, Some(value)) = (&node.kind, json.number()) {
            return logical::integer(node, r#type, value);
        }
        let value = match (&node.kind, json, dialect) {
            (Kind::Bytes | Kind::Fixed(_), Json::String(text), Dialect::Default) => {
                let bytes: Option<Vec<u8>> = text.chars().map(|it| it.try_into().ok()).collect();
                match bytes {
                    Some(bytes) if *r#type != Type::Bytes => Some(logical::binary(r#type, &bytes)?),
                    bytes => bytes.map(|bytes| Value::Bytes(bytes.into())),
                }
            }
            (_, _, Dialect::Pulsar) => {
                scalar::read(r#type, json).or_else(|| client_form(r#type, json))
            }
            _ => scalar::read(r#type, json),
        };
        match (&node.kind, value) {
            (Kind::Fixed(size), Some(Value::Bytes(bytes))) if bytes.len() != *size => {
                Err(Mismatch::new(format!("expected {size} bytes, found {}", bytes.len())))
            }
            (_, value) => value.ok_or_else(|| Mismatch::expected(&scalar::describe(r#type), json)),
        }
    }
}

fn escape(key: &str) -> String {
    key.replace('~', "~0").replace('/', "~1")
}

/// Bytes as Python's client writes them, and times as Java's does.
fn client_form(r#type: &Type, json: &Json<'_>) -> Option<Value<'static>> {
    match (r#type, json) {
        (Type::Bytes, Json::String(text)) => {
            Some(Value::Bytes(Cow::Owned(text.as_bytes().to_vec())))
        }
        (Type::Timestamp, Json::Number(seconds)) => {
            let nanos = unscaled(seconds, MICROS_SCALE + 3)?;
            nanos.div_euclid(1000).try_into().ok().map(Value::Long)
        }
        (Type::Date, Json::Array(parts)) => date_of(parts).map(Value::Int),
        (Type::Time, Json::Array(parts)) => time_of(parts).map(Value::Long),
        (Type::LocalTimestamp, Json::Array(parts)) => {
            let (date, time) = parts.split_at_checked(3)?;
            let midnight = i64::from(date_of(date)?).checked_mul(calendar::DAY_MICROS)?;
            midnight.checked_add(time_of(time)?).map(Value::Long)
        }
        _ => None,
    }
}

fn date_of(parts: &[Json<'_>]) -> Option<i32> {
    let [year, month, day] = parts else { return None };
    calendar::days_of(year.number()?, month.number()?, day.number()?)
}

/// From hour and minute, and optionally second and nanosecond.
fn time_of(parts: &[Json<'_>]) -> Option<i64> {
    let optional = |at: usize| parts.get(at).map_or(Some(0), Json::number::<u32>).map(i64::from);
    let micros = optional(2)? * calendar::SECOND_MICROS + optional(3)? / 1000;
    calendar::micros_of(parts.first()?.number()?, parts.get(1)?.number()?, micros)
}
