//! Apache Avro, with the verdicts and the canonical text of its Java library. This file has the graph of types.
//!
//! | module | owns |
//! |---|---|
//! | `parse`, `defaults`, `print` | from text to the graph, and back |
//! | `compatibility`, `resolution` | the rules of a schema registry, and those of Pulsar |
//! | `logical` | the shape of each type, and logical types |
//! | [`binary`], `decode`, `encode` | the binary encoding |
//! | `from_json`, `json_codec` | values in JSON |

pub mod binary;
mod compatibility;
mod decode;
mod defaults;
mod encode;
mod from_json;
mod json_codec;
mod logical;
mod parse;
mod print;
mod resolution;

use std::collections::HashMap;
use std::sync::OnceLock;

pub use json_codec::JsonCodec;

use crate::limits::{BYTES_PER_STEP, STEPS_MAX, Steps};
use crate::shape::{Shape, TypeId};
use crate::tree::{Input, Json, Members};
use crate::value::Value;
use crate::{Budget, Codec, Dependency, Incompatibility, ParseError, ValueError};

/// A parsed schema. Its types have the same ids in its [`Shape`], which uses `T` in place of `["null", T]`.
#[derive(Debug)]
pub struct Schema {
    nodes: Vec<Node>,
    root: TypeId,
    shape: Shape,
    canonical: String,
}

/// A type of Avro.
#[derive(Debug, Default)]
pub enum Kind {
    /// No value.
    #[default]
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
    /// Any number of bytes.
    Bytes,
    /// UTF-8.
    String,
    /// Elements of this type.
    Array(TypeId),
    /// From strings to this type.
    Map(TypeId),
    /// One of these types, none of which is a union.
    Union(Vec<TypeId>),
    /// Named fields.
    Record(Vec<Field>),
    /// One of some names.
    Enum {
        /// The names.
        symbols: Vec<String>,
        /// What a reader takes for a symbol that it lacks.
        default: Option<String>,
    },
    /// This many bytes.
    Fixed(usize),
}

/// A field of a record.
#[derive(Debug)]
pub struct Field {
    /// Unique in its record.
    pub name: String,
    /// Its earlier names.
    pub aliases: Vec<String>,
    /// Its type.
    pub r#type: TypeId,
    /// Its description.
    pub doc: Option<String>,
    default: Option<Json<'static>>,
    /// None for ascending.
    order: Option<&'static str>,
    properties: Members<'static>,
}

#[derive(Debug, Default)]
struct Node {
    kind: Kind,
    /// The full name of a record, an enum or a fixed.
    name: Option<String>,
    /// Full names.
    aliases: Vec<String>,
    doc: Option<String>,
    properties: Members<'static>,
    /// A record that is declared with the type `error`.
    is_error: bool,
    /// Defined by a dependency, and so printed as a name.
    is_imported: bool,
    /// Microseconds in one unit of a time or a timestamp.
    unit_micros: i64,
    /// The place of null among the branches of a union.
    null_branch: Option<usize>,
    /// What a record's fields count for against the limit of a value's parts.
    parts: usize,
    /// Of a record, once it is read from JSON: the place of each field, and the text of each default.
    places: OnceLock<HashMap<String, usize>>,
    defaults: OnceLock<Vec<Option<String>>>,
}

impl Schema {
    /// Parses `text`, which may use the named types of `dependencies`.
    ///
    /// # Errors
    /// Java's Avro refuses it, or it is beyond a limit.
    pub fn parse(text: &str, dependencies: &[Dependency<'_>]) -> Result<Schema, ParseError> {
        parse::schema(text, dependencies, parse::Rules::Strict)
    }

    /// Parses as Pulsar does: defaults are not checked, names may contain `$`, and `{"type": NAME}` refers to a named type.
    ///
    /// # Errors
    /// It is invalid, or beyond a limit.
    pub fn parse_lenient(text: &str) -> Result<Schema, ParseError> {
        Schema::parse_lenient_with(text, &[])
    }

    /// [`Schema::parse_lenient`] with the named types of `dependencies`.
    ///
    /// # Errors
    /// It is invalid, or beyond a limit.
    pub fn parse_lenient_with(
        text: &str,
        dependencies: &[Dependency<'_>],
    ) -> Result<Schema, ParseError> {
        parse::schema(text, dependencies, parse::Rules::Lenient)
    }

    /// The text that Java's `Schema.toString` gives. The types of dependencies appear by name.
    #[must_use]
    pub fn canonical(&self) -> String {
        self.canonical.clone()
    }

    /// The canonical text with the types of dependencies defined in it.
    ///
    /// # Errors
    /// That would be nested too deeply.
    pub fn self_contained(&self) -> Result<String, ParseError> {
        let is_known = vec![false; self.nodes.len()];
        print::text_after(is_known, &self.nodes, self.root(), print::Order::AsWritten)
    }

    /// The canonical text with properties, aliases and the keys of defaults sorted.
    #[must_use]
    pub fn normalized(&self) -> String {
        print::text(&self.nodes, self.root(), print::Order::Sorted)
            .expect("the canonical text, which is as deep, was printed")
    }

    /// Why this schema cannot read what `writer` wrote, by the rules of Java's `SchemaCompatibility`.
    #[must_use]
    pub fn reads(&self, writer: &Schema) -> Vec<Incompatibility> {
        compatibility::check(self, writer)
    }

    /// The same by the rules of Java's `SchemaValidator`, which Pulsar uses.
    #[must_use]
    pub fn resolves(&self, writer: &Schema) -> Vec<Incompatibility> {
        resolution::check(self, writer)
    }

    /// The type of a whole value.
    #[must_use]
    pub fn root(&self) -> TypeId {
        self.root
    }

    /// The type `id` of this schema.
    #[must_use]
    pub fn kind(&self, id: TypeId) -> &Kind {
        &self.nodes[id].kind
    }

    /// The full name of a record, an enum or a fixed.
    #[must_use]
    pub fn name(&self, id: TypeId) -> Option<&str> {
        self.nodes[id].name.as_deref()
    }

    /// Decodes the value at the start of `input`, and advances past it.
    ///
    /// # Errors
    /// It does not fit the schema.
    pub fn decode_next<'a>(&'a self, input: &mut &'a [u8]) -> Result<Value<'a>, ValueError> {
        decode::next(self, input, &mut Budget::default())
    }

    /// The payload of a value that was decoded with an equal schema.
    ///
    /// # Errors
    /// It has another type.
    pub fn encode_value(&self, value: &Value<'_>) -> Result<Vec<u8>, ValueError> {
        let mut payload = Vec::new();
        encode::write(self, self.root, value, &mut payload)?;
        Ok(payload)
    }

    fn encode_shown(&self, text: &str, budget: &mut Budget) -> Result<Vec<u8>, ValueError> {
        let steps_before = budget.steps();
        let value = Input::read_all(text.as_bytes(), budget, |input| {
            input.budget.allow(Steps::new(STEPS_MAX));
            from_json::Reader::new(self, input).value(self.root(), from_json::Dialect::Shown)
        })?;
        // Each part of the payload was a step to read, and the buffer doubles.
        budget.allocate(2 * BYTES_PER_STEP * (budget.steps() - steps_before))?;
        self.encode_value(&value)
    }
}

impl Codec for Schema {
    fn shape(&self) -> &Shape {
        &self.shape
    }

    fn memory_bytes(&self) -> usize {
        let nodes = self.nodes.iter().map(Node::text_bytes).sum::<usize>();
        2 * self.canonical.len() + self.shape.codec_bytes() + nodes
    }

    fn decode<'a>(
        &'a self,
        payload: &'a [u8],
        budget: &mut Budget,
    ) -> Result<Value<'a>, ValueError> {
        decode::all(self, payload, budget)
    }

    fn encode(&self, json: &serde_json::Value, budget: &mut Budget) -> Result<Vec<u8>, ValueError> {
        self.encode_shown(&budget.print(json)?, budget)
    }

    fn encode_text(&self, text: &[u8], budget: &mut Budget) -> Result<Vec<u8>, ValueError> {
        self.encode_shown(&Json::sorted_text(text, budget)?, budget)
    }
}

impl Field {
    /// A property such as Iceberg's `field-id`.
    #[must_use]
    pub fn integer_property(&self, name: &str) -> Option<i64> {
        property(&self.properties, name)?.number()
    }
}

impl Kind {
    fn keyword(&self) -> &'static str {
        match self {
            Kind::Null => "null",
            Kind::Boolean => "boolean",
            Kind::Int => "int",
            Kind::Long => "long",
            Kind::Float => "float",
            Kind::Double => "double",
            Kind::Bytes => "bytes",
            Kind::String => "string",
            Kind::Array(_) => "array",
            Kind::Map(_) => "map",
            Kind::Union(_) => "union",
            Kind::Record(_) => "record",
            Kind::Enum { .. } => "enum",
            Kind::Fixed(_) => "fixed",
        }
    }

    fn primitive(keyword: &str) -> Option<Kind> {
        Some(match keyword {
            "null" => Kind::Null,
            "boolean" => Kind::Boolean,
            "int" => Kind::Int,
            "long" => Kind::Long,
            "float" => Kind::Float,
            "double" => Kind::Double,
            "bytes" => Kind::Bytes,
            "string" => Kind::String,
            _ => return None,
        })
    }

    /// Whether `other` is of the same variant.
    fn is_like(&self, other: &Kind) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other)
    }

    /// Whether a reader of this type converts the values of another primitive type.
    fn promotes(&self, writer: &Kind) -> bool {
        matches!(
            (writer, self),
            (Kind::Int, Kind::Long | Kind::Float | Kind::Double)
                | (Kind::Long, Kind::Float | Kind::Double)
                | (Kind::Float, Kind::Double)
                | (Kind::String, Kind::Bytes)
                | (Kind::Bytes, Kind::String)
        )
    }
}

impl Node {
    /// About the memory of its names, symbols, properties and defaults.
    fn text_bytes(&self) -> usize {
        const PART_BYTES: usize = 96;
        let text = |it: &String| PART_BYTES + it.len();
        let json = |it: &Json<'_>| PART_BYTES * it.steps();
        let members = |it: &Members<'_>| {
            it.iter().map(|it| PART_BYTES + it.0.len() + json(&it.1)).sum::<usize>()
        };
        let field = |it: &Field| members(&it.properties) + it.default.as_ref().map_or(0, json);
        let inner = match &self.kind {
            Kind::Enum { symbols, .. } => symbols.iter().map(text).sum(),
            Kind::Record(fields) => fields.iter().map(field).sum(),
            _ => 0,
        };
        let names = self.name.iter().chain(&self.aliases).chain(&self.doc);
        inner + members(&self.properties) + names.map(text).sum::<usize>()
    }

    /// Its full name, or else its keyword. Unique in a union.
    fn label(&self) -> &str {
        self.name.as_deref().unwrap_or(self.kind.keyword())
    }
}

fn property<'p>(properties: &'p Members<'static>, name: &str) -> Option<&'p Json<'static>> {
    properties.iter().find(|(key, _)| key == name).map(|(_, value)| value)
}

/// The namespace of a full name; empty if it has none.
fn namespace(full: &str) -> &str {
    full.rsplit_once('.').map_or("", |(space, _)| space)
}

/// A full name without its namespace.
fn short_name(full: &str) -> &str {
    full.rsplit_once('.').map_or(full, |(_, name)| name)
}
