//! The column `_thetis`, which has everything of a record but its decoded value: its type, its values, and reading it back.

use std::borrow::Cow;

use parquet::data_type::{ByteArray, ByteArrayType, Int32Type, Int64Type};
use thetis_iceberg::{Field, Schema, Type};
use thetis_schema_formats::value::Value;

use crate::input::{Cursor, Reader};
use crate::shred::Source;
use crate::{Error, Input, Row};

// A catalog numbers the fields of a new table itself, siblings before children. These are the ids that it arrives at.
pub(crate) const ID: i32 = 1;
const PARTITION_ID: i32 = 2;
const OFFSET_ID: i32 = 3;
/// The id of `_thetis.timestamp`.
pub const TIMESTAMP_ID: i32 = 4;
const KEY_ID: i32 = 5;
/// The id of `_thetis.error`.
pub const ERROR_ID: i32 = 7;

/// A member of `_thetis` that a table gets when it needs it, with the next free id. All are strings.
#[derive(Clone, Copy, Debug)]
pub enum Extra {
    /// See [`Row::decoded_key`].
    DecodedKey,
    /// See [`Row::source`].
    Source,
    /// See [`Row::note`].
    Note,
}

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
        Field::optional(ERROR_ID, "error", Type::String),
        Field::optional(8, "raw", Type::Binary),
    ];
    Field::required(ID, "_thetis", Type::Struct(members))
}

impl Extra {
    /// In the order of [`value`].
    const ALL: [Extra; 3] = [Extra::DecodedKey, Extra::Source, Extra::Note];

    fn name(self) -> &'static str {
        match self {
            Extra::DecodedKey => "decoded_key",
            Extra::Source => "source",
            Extra::Note => "note",
        }
    }

    pub(crate) fn id(self, schema: &Schema) -> Option<i32> {
        let column = schema.fields.iter().find(|it| it.id == ID)?;
        let is_it = |it: &&Field| it.name == self.name() && it.r#type == Type::String;
        column.r#type.children().into_iter().find(is_it).map(|it| it.id)
    }

    pub(crate) fn add(self, schema: &mut Schema, last_id: &mut i32) -> bool {
        let column = schema.fields.iter_mut().find(|it| it.id == ID);
        let Some(Type::Struct(members)) = column.map(|it| &mut it.r#type) else { return false };
        if members.iter().any(|it| it.name == self.name()) {
            return false;
        }
        *last_id = last_id.saturating_add(1);
        let place = match self {
            // Beside the key, because both are read together.
            Extra::DecodedKey => {
                members.iter().position(|it| it.id == KEY_ID).map_or(0, |it| it + 1)
            }
            Extra::Source | Extra::Note => members.len(),
        };
        members.insert(place, Field::optional(*last_id, self.name(), Type::String));
        true
    }
}

/// The value of [`field`] for a row, and then each [`Extra`].
pub(crate) fn value<'a>(row: &Row<'a>, error: Option<&'a str>) -> Value<'a> {
    let text = |text: Option<&'a str>| text.map_or(Value::Null, |it| Value::String(it.into()));
    let binary = |bytes: Option<&'a [u8]>| bytes.map_or(Value::Null, |it| Value::Bytes(it.into()));
    let headers = row
        .headers
        .iter()
        .map(|&(key, value)| Value::Struct(vec![Value::String(header_name(key)), binary(value)]));
    Value::Struct(vec![
        Value::Int(row.partition),
        Value::Long(row.offset),
        Value::Long(row.timestamp_micros),
        binary(row.key),
        Value::List(headers.collect()),
        text(error),
        binary(error.map(|_| row.stored)),
        text(row.decoded_key),
        text(row.source),
        text(row.note),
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
    let original = field().r#type;
    let with_extras = |column: &Field| {
        let Source::Nested(mut sources) = by_ids(&column.r#type, &original)? else { return None };
        for (index, extra) in (original.children().len()..).zip(Extra::ALL) {
            let id = extra.id(schema);
            if let Some(place) = column.r#type.children().iter().position(|it| Some(it.id) == id) {
                sources[place] = Source::Field(index, Box::new(Source::Scalar));
            }
        }
        Some(Source::Nested(sources))
    };
    column.and_then(with_extras).ok_or_else(|| {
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
    /// Its time since 1970.
    pub timestamp_micros: i64,
    /// Its key.
    pub key: Option<&'a [u8]>,
    /// The text of its decoded key.
    pub decoded_key: Option<&'a [u8]>,
}

/// Calls `each` for the rows of a data file, in order. Reads only the columns that this needs.
///
/// # Errors
/// The file cannot be read, or has a row without partition, offset or time.
pub fn read_keys(
    input: impl Input,
    decoded_key_id: Option<i32>,
    mut each: impl FnMut(Keyed<'_>),
) -> Result<(), Error> {
    let reader = Reader::open(&input)?;
    let decoded_key_id = decoded_key_id.filter(|id| reader.has_column(*id));
    let is_wanted = |id| (PARTITION_ID..=KEY_ID).contains(&id) || Some(id) == decoded_key_id;
    let mut position = 0;
    for group in reader.groups(is_wanted) {
        let group = group?;
        let mut partitions = group.cursor::<Int32Type>(PARTITION_ID)?;
        let mut offsets = group.cursor::<Int64Type>(OFFSET_ID)?;
        let mut times = group.cursor::<Int64Type>(TIMESTAMP_ID)?;
        let mut keys = group.cursor::<ByteArrayType>(KEY_ID)?;
        let mut texts = decoded_key_id.map(|id| group.cursor::<ByteArrayType>(id)).transpose()?;
        for _ in 0..group.rows {
            let key = keys.optional()?;
            let text = texts.as_mut().map(Cursor::optional).transpose()?.flatten();
            each(Keyed {
                position,
                partition: partitions.required()?,
                offset: offsets.required()?,
                timestamp_micros: times.required()?,
                key: key.as_ref().map(ByteArray::data),
                decoded_key: text.as_ref().map(ByteArray::data),
            });
            position += 1;
        }
    }
    Ok(())
}
