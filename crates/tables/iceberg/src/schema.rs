//! The schema of a table and how it is partitioned, with their JSON forms. Which changes are allowed is not decided here.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The columns of a table.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Schema {
    /// The columns at the top level.
    pub fields: Vec<Field>,
}

impl Schema {
    /// The highest field id at any depth.
    #[must_use]
    pub fn highest_id(&self) -> i32 {
        highest_id(self.fields.iter().collect())
    }
}

fn highest_id(fields: Vec<&Field>) -> i32 {
    fields.iter().map(|field| field.id.max(highest_id(field.r#type.children()))).max().unwrap_or(0)
}

/// A column, a member of a struct, the `element` of a list, or the `key` or `value` of a map.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Field {
    /// Unique in the table, and never used again.
    pub id: i32,
    /// Unique among its siblings.
    pub name: String,
    /// Whether it is never null.
    pub required: bool,
    /// Its type.
    pub r#type: Type,
    /// Its description.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub doc: Option<String>,
}

impl Field {
    /// A field that may be null.
    #[must_use]
    pub fn optional(id: i32, name: &str, r#type: Type) -> Field {
        Field { id, name: name.to_owned(), required: false, r#type, doc: None }
    }

    /// A field that is never null.
    #[must_use]
    pub fn required(id: i32, name: &str, r#type: Type) -> Field {
        Field { required: true, ..Field::optional(id, name, r#type) }
    }
}

/// A type of format version 2.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "Value", into = "Value")]
pub enum Type {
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
    /// A decimal number.
    Decimal {
        /// Its digits, at most 38.
        precision: u8,
        /// Those after the point.
        scale: u8,
    },
    /// Days since 1970.
    Date,
    /// Microseconds since midnight.
    Time,
    /// Microseconds since 1970, without a time zone.
    Timestamp,
    /// Microseconds since 1970 in UTC.
    Timestamptz,
    /// Text.
    String,
    /// A UUID.
    Uuid,
    /// So many bytes.
    Fixed(u32),
    /// Bytes.
    Binary,
    /// Named fields.
    Struct(Vec<Field>),
    /// The field `element`.
    List(Box<Field>),
    /// The fields `key`, which is required, and `value`.
    Map(Box<Field>, Box<Field>),
}

const PLAIN: [(&str, Type); 12] = [
    ("boolean", Type::Boolean),
    ("int", Type::Int),
    ("long", Type::Long),
    ("float", Type::Float),
    ("double", Type::Double),
    ("date", Type::Date),
    ("time", Type::Time),
    ("timestamp", Type::Timestamp),
    ("timestamptz", Type::Timestamptz),
    ("string", Type::String),
    ("uuid", Type::Uuid),
    ("binary", Type::Binary),
];

impl Type {
    /// The fields directly within it.
    #[must_use]
    pub fn children(&self) -> Vec<&Field> {
        match self {
            Type::Struct(fields) => fields.iter().collect(),
            Type::List(element) => vec![element],
            Type::Map(key, value) => vec![key, value],
            _ => Vec::new(),
        }
    }

    fn named(name: &str) -> Option<Type> {
        if let Some(rest) = name.strip_prefix("decimal(") {
            let (precision, scale) = rest.strip_suffix(')')?.split_once(',')?;
            let (precision, scale) = (precision.trim().parse().ok()?, scale.trim().parse().ok()?);
            return Some(Type::Decimal { precision, scale });
        }
        if let Some(rest) = name.strip_prefix("fixed[") {
            return rest.strip_suffix(']')?.trim().parse().ok().map(Type::Fixed);
        }
        PLAIN.into_iter().find(|plain| plain.0 == name).map(|plain| plain.1)
    }
}

/// The name of a primitive type, or `struct`, `list` or `map`.
impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Type::Decimal { precision, scale } => write!(f, "decimal({precision}, {scale})"),
            Type::Fixed(bytes) => write!(f, "fixed[{bytes}]"),
            Type::Struct(_) => f.write_str("struct"),
            Type::List(_) => f.write_str("list"),
            Type::Map(..) => f.write_str("map"),
            plain => f.write_str(PLAIN.iter().find(|it| it.1 == *plain).map_or("", |it| it.0)),
        }
    }
}

impl From<Type> for Value {
    fn from(r#type: Type) -> Value {
        let name = r#type.to_string();
        let members = match r#type {
            Type::Struct(fields) => return serde_json::json!({ "type": name, "fields": fields }),
            Type::List(element) => vec![("element", element)],
            Type::Map(key, value) => vec![("key", key), ("value", value)],
            _ => return name.into(),
        };
        let mut json = Map::from_iter([("type".to_owned(), name.into())]);
        for (role, field) in members {
            json.insert(format!("{role}-id"), field.id.into());
            if role != "key" {
                json.insert(format!("{role}-required"), field.required.into());
            }
            json.insert(role.to_owned(), field.r#type.into());
        }
        json.into()
    }
}

impl TryFrom<Value> for Type {
    type Error = serde_json::Error;

    fn try_from(mut json: Value) -> Result<Type, serde_json::Error> {
        let member = |json: &mut Value, role: &str| -> Result<_, serde_json::Error> {
            let id = i32::deserialize(&json[format!("{role}-id")])?;
            let required = role == "key" || json[format!("{role}-required")] == true;
            let r#type = Type::try_from(json[role].take())?;
            Ok(Box::new(Field { required, ..Field::optional(id, role, r#type) }))
        };
        match json.get("type").and_then(Value::as_str) {
            Some("struct") => serde_json::from_value(json["fields"].take()).map(Type::Struct),
            Some("list") => member(&mut json, "element").map(Type::List),
            Some("map") => Ok(Type::Map(member(&mut json, "key")?, member(&mut json, "value")?)),
            _ => json.as_str().and_then(Type::named).ok_or_else(|| {
                serde::de::Error::custom(format!("{json} is no type of format version 2"))
            }),
        }
    }
}

/// One of the values that all rows of a file share.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct PartitionField {
    /// The id of the field that it is derived from.
    pub source_id: i32,
    /// Its own id, from 1000 on.
    pub field_id: i32,
    /// Letters, digits and underscores; not the name of a column.
    pub name: String,
    /// How it is derived.
    pub transform: Transform,
}

/// How a partition value is derived from a field.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Transform {
    /// The days since 1970 of a timestamp, rounded down.
    Day,
    /// The value of an `int`.
    Identity,
}
