//! What the values of a schema look like, in the same terms for all languages.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use crate::tree::Json;

/// The place of a type in its [`Shape`].
pub type TypeId = usize;

/// Digits of the largest [`Type::Decimal`], which is also Iceberg's largest.
pub const PRECISION_MAX: u8 = 38;

/// The types of a schema, as a graph. It may have cycles, and may be exponentially larger when it is walked as a tree.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Shape {
    /// All types, by [`TypeId`].
    pub types: Vec<Type>,
    /// The type of a whole value.
    pub root: TypeId,
    /// The full name or the title of the record at the root; empty if it has none.
    pub name: String,
    /// What the schema says about the meaning of a type, where [`Type`] does not say it.
    pub labels: BTreeMap<TypeId, Label>,
    /// The names of former fields that a Protobuf message reserves.
    pub reserved: BTreeSet<(TypeId, String)>,
}

/// A logical type of Kafka Connect, Debezium or Avro. Decoding leaves its values as the type beneath it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Label {
    /// Such as `io.debezium.time.MicroTimestamp` or `timestamp-nanos`.
    pub name: String,
    /// The digits of a decimal, if they are declared.
    pub precision: Option<u32>,
    /// Those after the point.
    pub scale: Option<i32>,
}

impl Label {
    /// Connect's decimal. JSON may have it as a number, which then decodes to a `String` of its digits.
    pub const CONNECT_DECIMAL: &str = "org.apache.kafka.connect.data.Decimal";
    /// Text that is bytes in base64.
    pub const BASE64: &str = "base64";

    pub(crate) fn named(name: &str) -> Label {
        Label { name: name.to_owned(), ..Label::default() }
    }

    /// None for other names: Connect also names structs after their tables.
    pub(crate) fn of_connect(name: &str, parameters: Option<&Json<'_>>) -> Option<Label> {
        let prefixes = ["org.apache.kafka.connect.data.", "io.debezium.time.", "io.debezium.data."];
        let parameter = |key| parameters?.get_str(key);
        prefixes.iter().any(|it| name.starts_with(it)).then(|| Label {
            name: name.to_owned(),
            precision: parameter("connect.decimal.precision").and_then(|it| it.parse().ok()),
            scale: parameter("scale").and_then(|it| it.parse().ok()),
        })
    }
}

impl Shape {
    /// About the memory of a codec that has these types: each name is also in the schema, and in an index.
    pub(crate) fn codec_bytes(&self) -> usize {
        const PART_BYTES: usize = 512;
        let field = |it: &Field| {
            let texts = it.aliases.iter().chain(&it.doc).chain([&it.name]);
            PART_BYTES + texts.map(|text| 3 * (2 * size_of::<String>() + text.len())).sum::<usize>()
        };
        let types = self.types.iter().map(|it| match it {
            Type::Struct(fields) | Type::Union(fields) => fields.iter().map(field).sum(),
            _ => 0,
        });
        let notes =
            self.labels.values().map(|it| &it.name).chain(self.reserved.iter().map(|it| &it.1));
        let notes = notes.map(|text| PART_BYTES / 4 + text.len());
        self.types.len() * PART_BYTES + types.chain(notes).sum::<usize>()
    }
}

/// A type. Each allows null; otherwise its values are the [`Value`](crate::value::Value) of the same name, or the one named.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Type {
    /// Always null.
    Null,
    /// True or false.
    Boolean,
    /// 32 bits with a sign.
    Int,
    /// 64 bits with a sign.
    Long,
    /// Floating point of 32 bits.
    Float,
    /// Floating point of 64 bits.
    Double,
    /// A decimal number of at most 38 digits.
    Decimal {
        /// Its digits.
        precision: u8,
        /// Those after the point.
        scale: u8,
    },
    /// Text, or the symbol of an enum.
    String,
    /// Bytes, also of a fixed length.
    Bytes,
    /// A UUID.
    Uuid,
    /// An `Int`: days since 1970.
    Date,
    /// A `Long`: microseconds since midnight.
    Time,
    /// A `Long`: microseconds since 1970 in UTC.
    Timestamp,
    /// A `Long`: microseconds since 1970, without a time zone.
    LocalTimestamp,
    /// A `String` with JSON of any form.
    Json,
    /// Values of one type.
    List(TypeId),
    /// The types of keys and values. A key is never null.
    Map(TypeId, TypeId),
    /// Named fields. The members of a Protobuf `oneof` are ordinary fields.
    Struct(Vec<Field>),
    /// One of two or more branches, none of them null.
    Union(Vec<Field>),
}

/// A field of a struct, or a branch of a union.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Field {
    /// Unique among its siblings.
    pub name: String,
    /// Its names in earlier versions of an Avro schema.
    pub aliases: Vec<String>,
    /// Its number in Protobuf.
    pub number: Option<u32>,
    /// Whether it has a default in Avro.
    pub has_default: bool,
    /// Its description.
    pub doc: Option<String>,
    /// Its type.
    pub r#type: TypeId,
}

impl Field {
    /// The field beside `siblings` that keeps the properties of a JSON object which its schema does not declare.
    pub(crate) fn undeclared(siblings: &[Field], json: TypeId) -> Field {
        let taken: HashSet<&str> = siblings.iter().map(|it| it.name.as_str()).collect();
        let mut name = "_other".to_owned();
        while taken.contains(name.as_str()) {
            name.push('_');
        }
        let doc = Some("Properties that the schema does not declare".to_owned());
        Field { name, doc, r#type: json, ..Field::default() }
    }
}
