//! The column `_thetis`, which has everything of a record but its decoded value: its type, its values, and reading it back.

use std::borrow::Cow;

use parquet::data_type::{ByteArrayType, Int32Type, Int64Type};
use thetis_iceberg::{Field, Schema, Type};
use thetis_schema_formats::value::Value;

use crate::input::Reader;
use crate::shred::Source;
use crate::{Content, Error, Input, Row};

// A catalog numbers the fields of a new table itself, siblings before children. These are the ids that it arrives at.
pub(crate) const ID: i32 = 1;
const PARTITION_ID: i32 = 2;
const OFFSET_ID: i32 = 3;
pub(crate) const TIMESTAMP_ID: i32 = 4;
const KEY_ID: i32 = 5;

pub(crate) fn field() -> Field {
    let header =
        vec![Field::optional(10, "key", Type::String), Field::optional(11, "value", Type::Binary)];
    let header = Field::optional(9, "element", Type::Struct(header));
    let members = vec![
        Field::required(PARTITION_ID, "partition", Type::Int),
        Field::required(OFFSET_ID, "offset", Type::Long),
        Field::required(TIMESTAMP_ID, "timestamp", Type::Timestamptz),
        Field::optional(KEY_ID, "key", Type::Binary),
        Field::optional(6, "headers", Type::List(Box::new(header))),
        Field::optional(7, "error", Type::String),
        Field::optional(8, "raw", Type::Binary),
    ];
    Field::required(ID, "_thetis", Type::Struct(members))
}

/// The value of [`field`] for a row.
pub(crate) fn value<'a>(row: &Row<'a>) -> Value<'a> {
    let binary = |bytes: Option<&'a [u8]>| bytes.map_or(Value::Null, |it| Value::Bytes(it.into()));
    let headers = row
        .headers
        .iter()
        .map(|&(key, value)| Value::Struct(vec![Value::String(header_name(key)), binary(value)]));
    let (error, raw) = match row.content {
        Content::Bad { reason, bytes } => (Value::String(reason.into()), Some(bytes)),
        _ => (Value::Null, None),
    };
    Value::Struct(vec![
        Value::Int(row.partition),
        Value::Long(row.offset),
        Value::Long(row.timestamp_micros),
        binary(row.key),
        Value::List(headers.collect()),
        error,
        binary(raw),
    ])
}

/// The usual sign for a byte that is not UTF-8 takes three bytes, so a long name gets `?`.
fn header_name(name: &[u8]) -> Cow<'_, str> {
    const LONG_BYTES: usize = 256;
    if name.len() <= LONG_BYTES || str::from_utf8(name).is_ok() {
        return String::from_utf8_lossy(name);
    }
    name.utf8_chunks().flat_map(|it| [it.valid(), &"???"[..it.invalid().len()]]).collect()
}

/// How a [`value`] goes into the table's column, whose members another program may have renamed, reordered or added to.
pub(crate) fn source(schema: &Schema) -> Result<Source, Error> {
    let column = schema.fields.iter().find(|it| it.id == ID);
    column.and_then(|it| by_ids(&it.r#type, &field().r#type)).ok_or_else(|| {
        let why = "a part of the column _thetis is missing or has another type; \
                   restore the table's schema, or begin a new table with `thetis table drop`";
        Error::Schema(why.to_owned())
    })
}

fn by_ids(column: &Type, original: &Type) -> Option<Source> {
    match (column, original) {
        (Type::Struct(columns), Type::Struct(members)) => {
            let mut sources = vec![Source::Absent; columns.len()];
            for (index, member) in members.iter().enumerate() {
                let place = columns.iter().position(|it| it.id == member.id)?;
                let source = by_ids(&columns[place].r#type, &member.r#type)?;
                sources[place] = Source::Field(index, Box::new(source));
            }
            Some(Source::Nested(sources))
        }
        (Type::List(column), Type::List(element)) => {
            Some(Source::Nested(vec![by_ids(&column.r#type, &element.r#type)?]))
        }
        _ => (column == original).then_some(Source::Scalar),
    }
}

/// Which record a row is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Keyed<'a> {
    /// The row's place in its file, from 0.
    pub position: u64,
    /// The record's partition.
    pub partition: i32,
    /// Its offset.
    pub offset: i64,
    /// Its key.
    pub key: Option<&'a [u8]>,
}

/// Calls `each` for the rows of a data file, in order. Reads only the columns that this needs.
///
/// # Errors
/// The file cannot be read, or has a row without partition or offset.
pub fn read_keys(input: impl Input, mut each: impl FnMut(Keyed<'_>)) -> Result<(), Error> {
    let reader = Reader::open(&input)?;
    let mut position = 0;
    for group in reader.groups(|id| [PARTITION_ID, OFFSET_ID, KEY_ID].contains(&id)) {
        let group = group?;
        let mut partitions = group.cursor::<Int32Type>(PARTITION_ID)?;
        let mut offsets = group.cursor::<Int64Type>(OFFSET_ID)?;
        let mut keys = group.cursor::<ByteArrayType>(KEY_ID)?;
        for _ in 0..group.rows {
            let (partition, offset) = (partitions.required()?, offsets.required()?);
            let key = keys.optional()?;
            each(Keyed { position, partition, offset, key: key.as_ref().map(|it| it.data()) });
            position += 1;
        }
    }
    Ok(())
}
