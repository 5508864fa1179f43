//! Reads a value of an Avro type from JSON.

use std::borrow::Cow;
use std::fmt::{self, Write as _};

use super::{Field, Kind, Node, Schema, logical, short_name};
use crate::calendar::{self, MICROS_SCALE};
use crate::limits::{BYTES_PER_STEP, excerpt, steps_of};
use crate::mismatch::Mismatch;
use crate::number::unscaled;
use crate::scalar;
use crate::shape::{Type, TypeId};
use crate::tree::{Input, Json, Place};
use crate::value::{Undeclared, Value};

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

pub(super) struct Reader<'a, 'b, 'i> {
    schema: &'a Schema,
    input: &'i mut Input<'a, 'b>,
    /// The properties that no field took, by their paths as JSON pointers without the first slash. Only the first, if the
    /// value is only checked.
    pub(super) undeclared: Undeclared<'a>,
    /// The unions with several branches that are being tried. Within them, a value that does not fit selects another branch.
    choices: usize,
}

type Read<'a> = Result<Value<'a>, Mismatch>;

impl<'a, 'b, 'i> Reader<'a, 'b, 'i> {
    pub(super) fn new(schema: &'a Schema, input: &'i mut Input<'a, 'b>) -> Self {
        Reader { schema, input, undeclared: Vec::new(), choices: 0 }
    }

    pub(super) fn value(&mut self, id: TypeId, dialect: Dialect) -> Read<'a> {
        let node = &self.schema.nodes[id];
        self.spend(1)?;
        if let Kind::Union(branches) = &node.kind {
            let is_choice = usize::from(matches!(self.schema.shape.types[id], Type::Union(_)));
            self.choices += is_choice;
            let value = self.union(id, branches, dialect);
            self.choices -= is_choice;
            return value;
        }
        let json = self.token(id)?;
        match (&node.kind, json) {
            (Kind::Record(fields), Json::Object(_)) => self.record(node, fields, dialect),
            (Kind::Array(item), Json::Array(_)) => self.array(*item, dialect),
            (Kind::Map(item), Json::Object(_)) => self.map(*item, dialect),
            (Kind::Enum { symbols, .. }, json) => self.symbol(symbols, &json, dialect),
            (_, json @ (Json::Number(_) | Json::String(_))) if self.choices == 0 => {
                self.scalar(id, &json, dialect).or_else(|it| self.input.budget.unfit(it))
            }
            (_, json) => self.scalar(id, &json, dialect),
        }
    }

    /// Also charges the copy that a value may make of a string.
    fn token(&mut self, id: TypeId) -> Result<Json<'a>, Mismatch> {
        let r#type = &self.schema.shape.types[id];
        let json = match r#type {
            // Java's client writes these as arrays.
            Type::Date | Type::Time | Type::LocalTimestamp => self.input.tree()?,
            _ => self.input.token()?,
        };
        if let Json::String(text) = &json {
            self.spend(steps_of(text) - 1)?;
            if matches!(text, Cow::Owned(_)) || *r#type == Type::Bytes {
                self.input.budget.allocate(text.len())?;
            }
        }
        // A decimal is padded to this size when it is encoded.
        if let Kind::Fixed(size) = self.schema.kind(id) {
            self.spend(size / BYTES_PER_STEP)?;
        }
        Ok(json)
    }

    fn spend(&mut self, parts: usize) -> Result<(), Mismatch> {
        Ok(self.input.budget.spend(parts)?)
    }

    fn array(&mut self, item: TypeId, dialect: Dialect) -> Read<'a> {
        let mark = self.input.budget.mark();
        let mut values = Vec::new();
        let mut index = 0;
        while self.input.has_item()? {
            let value = self.part(&index, item, dialect).map_err(|it| it.in_item(index))?;
            self.input.budget.add(&mut values, value, mark)?;
            index += 1;
        }
        Ok(Value::List(values))
    }

    fn map(&mut self, item: TypeId, dialect: Dialect) -> Read<'a> {
        let mark = self.input.budget.mark();
        let mut entries = Vec::new();
        while let Some(key) = self.input.key()? {
            self.spend(steps_of(&key))?;
            let start = self.input.place;
            let value = self.part(&escape(&key), item, dialect);
            match value {
                Ok(value) => {
                    self.input.budget.add(&mut entries, (Value::String(key), value), mark)?
                }
                Err(error) => self.input.skip_if_replaced(start, &key, error)?,
            }
        }
        Ok(Value::map(entries, self.input.budget)?)
    }

    /// Reads the field, element or entry `key`.
    fn part(&mut self, key: &dyn fmt::Display, id: TypeId, dialect: Dialect) -> Read<'a> {
        let known = self.undeclared.len();
        let value = self.value(id, dialect).inspect_err(|_| self.undeclared.truncate(known))?;
        for (path, _) in &mut self.undeclared[known..] {
            *path = self.input.budget.print(&format_args!("{key}/{path}"))?.into();
            self.input.budget.spend(steps_of(path))?;
        }
        Ok(value)
    }

    fn record(&mut self, node: &'a Node, fields: &[Field], dialect: Dialect) -> Read<'a> {
        self.spend(node.parts - fields.len())?;
        // A union may try many wide records in vain.
        self.spend(fields.len() / SYMBOLS_PER_STEP)?;
        let places =
            node.places.get_or_init(|| fields.iter().map(|it| it.name.clone()).zip(0..).collect());
        let mut values = self.input.budget.with_capacity(fields.len())?;
        values.resize_with(fields.len(), || None);
        let mut own = Undeclared::new();
        while let Some(key) = self.input.key()? {
            self.spend(steps_of(&key))?;
            let start = self.input.place;
            let read = match places.get(&*key) {
                Some(&at) => self
                    .part(&escape(&key), fields[at].r#type, dialect)
                    .map(|it| values[at] = Some(it)),
                None => self.undeclared(&key, dialect, &mut own),
            };
            read.or_else(|error| self.input.skip_if_replaced(start, &key, error))?;
        }
        self.input.budget.reserve(&mut self.undeclared, own.len())?;
        self.undeclared.extend(own);
        for (at, value) in values.iter_mut().enumerate().filter(|it| it.1.is_none()) {
            let absent = self.absent(node, fields, at, dialect);
            *value = Some(absent.map_err(|it| it.in_field(&fields[at].name))?);
        }
        // This reuses the allocation.
        Ok(Value::Struct(values.into_iter().map(|it| it.unwrap_or(Value::Null)).collect()))
    }

    fn absent(
        &mut self,
        node: &'a Node,
        fields: &[Field],
        at: usize,
        dialect: Dialect,
    ) -> Read<'a> {
        let Field { r#type, default, .. } = &fields[at];
        let is_optional = self.schema.nodes[*r#type].null_branch.is_some();
        // Java's client leaves out what is null.
        if is_optional && (default.is_none() || dialect == Dialect::Pulsar) {
            return self.spend(1).map(|()| Value::Null);
        }
        let texts = || fields.iter().map(|it| it.default.as_ref().map(Json::to_string)).collect();
        let Some(text) = &node.defaults.get_or_init(texts)[at] else {
            return Err(Mismatch::new("it is missing and has no default: add it"));
        };
        self.spend(steps_of(text) - 1)?;
        let outer = self.input.place;
        self.input.place = Place::start_of(text, outer.depth + 1);
        let value = self.value(*r#type, Dialect::Default);
        self.input.place = outer;
        value
    }

    fn undeclared(
        &mut self,
        key: &str,
        dialect: Dialect,
        own: &mut Undeclared<'a>,
    ) -> Result<(), Mismatch> {
        let member = match (dialect, self.input.budget.discards()) {
            (Dialect::Shown, _) => return Err(Mismatch::new("the schema lacks it: remove it")),
            (Dialect::Pulsar, false) => {
                (self.input.budget.print(&escape(key))?.into(), self.input.text()?)
            }
            (Dialect::Pulsar, true) if own.is_empty() && self.undeclared.is_empty() => {
                (excerpt(key).into(), self.input.text()?)
            }
            _ => return self.input.skip(),
        };
        Ok(self.input.budget.push(own, member)?)
    }

    /// Takes the first branch that fits. If none does, reports the one that fitted furthest.
    fn union(&mut self, id: TypeId, branches: &[TypeId], dialect: Dialect) -> Read<'a> {
        let Schema { nodes, shape, .. } = self.schema;
        let null_branch = nodes[id].null_branch;
        if null_branch.is_some() && self.input.null()? {
            return Ok(Value::Null);
        }
        let plain = (0..branches.len()).filter(|it| Some(*it) != null_branch).map(|it| (it, false));
        let start = self.input.place;
        let known = self.undeclared.len();
        let mut best: Option<Mismatch> = None;
        for (index, is_selected) in plain.chain((0..branches.len()).map(|it| (it, true))) {
            let mark = self.input.budget.mark();
            let capacity = self.undeclared.capacity();
            let value = match is_selected {
                false => self.value(branches[index], dialect).map(Some),
                true => self.selected(branches[index], dialect),
            };
            match value {
                Ok(Some(value)) => {
                    return logical::branch(
                        &nodes[id],
                        &shape.types[id],
                        index,
                        value,
                        self.input.budget,
                    );
                }
                Ok(None) => {}
                Err(error) if self.input.budget.is_exhausted() => return Err(error),
                Err(error) => best = best.filter(|it| it.depth() >= error.depth()).or(Some(error)),
            }
            self.undeclared.truncate(known);
            // If that list has grown, it stays charged.
            if self.undeclared.capacity() == capacity {
                self.input.budget.rewind(mark);
            }
            self.input.return_to(start)?;
        }
        let has_choice = matches!(shape.types[id], Type::Union(_));
        match best.filter(|it| it.depth() > 0 || !has_choice) {
            Some(best) => Err(best),
            None => Err(Mismatch::expected("a branch of the union", &self.input.token()?)),
        }
    }

    /// The value in `{"TYPE": value}`; none if the JSON has another form, or names another type.
    fn selected(&mut self, id: TypeId, dialect: Dialect) -> Result<Option<Value<'a>>, Mismatch> {
        let label = self.schema.nodes[id].label();
        if !matches!(self.input.token()?, Json::Object(_))
            || self.input.key()?.is_none_or(|key| key != label && key != short_name(label))
        {
            return Ok(None);
        }
        let value = self.value(id, dialect)?;
        Ok(self.input.key()?.is_none().then_some(value))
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
            // As days since 1970, 20260131 is in the year 57440.
            let is_typed_date = dialect == Dialect::Shown && *r#type == Type::Date;
            if is_typed_date && calendar::COMPACT_DATES.contains(&value) {
                return Err(Mismatch::expected(&scalar::describe(r#type), json));
            }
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

/// A key as a part of a JSON pointer.
fn escape(key: &str) -> impl fmt::Display {
    fmt::from_fn(move |f| {
        key.chars().try_for_each(|it| match it {
            '~' => f.write_str("~0"),
            '/' => f.write_str("~1"),
            _ => f.write_char(it),
        })
    })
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
