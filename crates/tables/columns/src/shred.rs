//! Takes a value apart into the buffers of Parquet's columns, with their definition and repetition levels.

use std::ops::Range;

use thetis_iceberg::{Field, Type};
use thetis_schema_formats::Budget;
use thetis_schema_formats::calendar::DAY_MICROS;
use thetis_schema_formats::shape::{Shape, TypeId};
use thetis_schema_formats::value::Value;

use crate::layout;
use crate::leaf::{Leaf, Levels};
use crate::meaning::Conversion;

/// Bytes that the value of one record may take in columns. A small record can have a long list of wide, empty structs.
pub(crate) const ROW_BYTES_MAX: usize = 64 << 20;
/// What each value and each null counts besides its bytes.
const CELL_BYTES: usize = 8;
/// Copies of a value that exist while it is encoded: in its column, in a page, compressed, and as a bound.
const COPIES: usize = 4;
/// The years 1 to 9999, in days since 1970. One date outside them makes some readers fail on the whole table.
const DAYS: Range<i64> = -719_162..2_932_897;
/// Characters of a value that an error repeats.
const SHOWN_CHARS_MAX: usize = 60;

/// What a column takes from a value.
#[derive(Clone, Debug)]
pub(crate) enum Source {
    /// Nothing: the column is null.
    Absent,
    /// The value itself.
    Scalar,
    /// The value in the column's type.
    Converted(Conversion),
    /// The value, which has this type, as JSON text.
    Json(TypeId),
    /// Something of this field of a struct.
    Field(usize, Box<Source>),
    /// Something of this branch of a union; null for other branches.
    Branch(usize, Box<Source>),
    /// A source for each of the column's children.
    Nested(Vec<Source>),
}

/// A column at any depth.
pub(crate) struct Node {
    pub(crate) id: i32,
    name: String,
    is_required: bool,
    pub(crate) leaves: Range<usize>,
    children: Vec<Node>,
}

impl Node {
    /// `next_leaf` counts Parquet's columns.
    pub(crate) fn new(field: &Field, next_leaf: &mut usize) -> Node {
        let leaves = *next_leaf..*next_leaf + layout::leaves(field).len();
        let children = field.r#type.children().into_iter();
        let children = children.map(|it| Node::new(it, next_leaf)).collect();
        *next_leaf = leaves.end;
        let name = field.name.clone();
        Node { id: field.id, name, is_required: field.required, leaves, children }
    }
}

/// Writes the columns of one row. After an error, the caller removes what was written.
pub(crate) struct Shredder<'a> {
    pub(crate) leaves: &'a mut [Leaf],
    /// Needed for [`Source::Json`].
    pub(crate) shape: Option<&'a Shape>,
    pub(crate) room_bytes: usize,
    pub(crate) budget: &'a mut Budget,
    /// The first value that its column cannot hold. Each such value is written as null.
    pub(crate) flaw: Option<String>,
}

impl Shredder<'_> {
    /// `at` has the levels of the parent, and `lists` counts the lists and maps around the node.
    pub(crate) fn write(
        &mut self,
        node: &Node,
        source: &Source,
        value: &Value<'_>,
        at: Levels,
        lists: i16,
    ) -> Result<(), String> {
        match (source, value, self.shape) {
            (Source::Field(index, source), Value::Struct(fields), _) if *index < fields.len() => {
                self.write(node, source, &fields[*index], at, lists)
            }
            (Source::Branch(index, source), Value::Union(its, value), _) if index == its => {
                self.write(node, source, value, at, lists)
            }
            (Source::Absent, ..)
            | (Source::Branch(..), Value::Union(..), _)
            | (_, Value::Null, _) => match node.is_required {
                true => Err(format!("the column {:?} does not allow null", node.name)),
                false => self.nulls(node, at),
            },
            (Source::Scalar, ..) => self.scalar(node, value, value, at),
            (Source::Converted(conversion), ..) => {
                self.budget.work(conversion.steps(value))?;
                match conversion.apply(value) {
                    Some(converted) => self.scalar(node, &converted, value, at),
                    None => self.unfit(node, value, at),
                }
            }
            (Source::Json(id), _, Some(shape)) => {
                let json = value.to_json(shape, *id, self.budget)?;
                self.scalar(node, &Value::String(json.into()), value, at)
            }
            (Source::Nested(sources), ..) => self.nested(node, sources, value, at, lists),
            _ => Err(format!("the value for the column {:?} has another type", node.name)),
        }
    }

    fn nested(
        &mut self,
        node: &Node,
        sources: &[Source],
        value: &Value<'_>,
        at: Levels,
        lists: i16,
    ) -> Result<(), String> {
        let at = Levels { definition: at.definition + i16::from(!node.is_required), ..at };
        let entry = |index| Levels {
            definition: at.definition + 1,
            repetition: if index == 0 { at.repetition } else { lists + 1 },
        };
        for (place, (child, source)) in node.children.iter().zip(sources).enumerate() {
            match value {
                Value::List(elements) if !elements.is_empty() => {
                    for (index, element) in elements.iter().enumerate() {
                        self.write(child, source, element, entry(index), lists + 1)?;
                    }
                }
                Value::Map(entries) if !entries.is_empty() => {
                    for (index, (key, value)) in entries.iter().enumerate() {
                        let part = if place == 0 { key } else { value };
                        self.write(child, source, part, entry(index), lists + 1)?;
                    }
                }
                Value::List(_) | Value::Map(_) => self.nulls(child, at)?,
                _ => self.write(child, source, value, at, lists)?,
            }
        }
        Ok(())
    }

    fn nulls(&mut self, node: &Node, at: Levels) -> Result<(), String> {
        self.leaves[node.leaves.clone()].iter_mut().for_each(|leaf| leaf.push_levels(at));
        self.charge(node.leaves.len() * CELL_BYTES)
    }

    fn scalar(
        &mut self,
        node: &Node,
        value: &Value<'_>,
        written: &Value<'_>,
        at: Levels,
    ) -> Result<(), String> {
        let bytes = match value {
            Value::String(text) => text.len(),
            Value::Bytes(bytes) => bytes.len(),
            _ => size_of::<u64>(),
        };
        self.charge(CELL_BYTES + bytes)?;
        let leaf = &mut self.leaves[node.leaves.start];
        let is_readable = match (&leaf.r#type, value) {
            (Type::Date, Value::Int(days)) => DAYS.contains(&(*days).into()),
            (Type::Timestamp | Type::Timestamptz, Value::Long(micros)) => {
                (DAYS.start * DAY_MICROS..DAYS.end * DAY_MICROS).contains(micros)
            }
            _ => true,
        };
        if is_readable && leaf.push(value, at.repetition).is_some() {
            return Ok(());
        }
        self.unfit(node, written, at)
    }

    #[cold]
    fn unfit(&mut self, node: &Node, value: &Value<'_>, at: Levels) -> Result<(), String> {
        let r#type = &self.leaves[node.leaves.start].r#type;
        let why = || {
            let shown = match value {
                Value::Int(number) => number.to_string(),
                Value::Long(number) => number.to_string(),
                Value::String(text) => format!("{text:.SHOWN_CHARS_MAX$}"),
                _ => "the value".to_owned(),
            };
            format!("column {}: {shown} is outside the range of the type {}", node.name, r#type)
        };
        if node.is_required {
            return Err(why());
        }
        self.flaw.get_or_insert_with(why);
        self.nulls(node, at)
    }

    fn charge(&mut self, bytes: usize) -> Result<(), String> {
        self.room_bytes = self.room_bytes.checked_sub(bytes).ok_or_else(|| {
            format!("the value takes more than {} MiB in columns", ROW_BYTES_MAX >> 20)
        })?;
        self.budget.work(1 + bytes / (8 * CELL_BYTES))?;
        Ok(self.budget.take_for_output(COPIES * bytes)?)
    }
}
