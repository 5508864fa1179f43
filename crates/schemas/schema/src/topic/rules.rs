//! Which schemas of a topic are valid, equal and compatible, by the rules of Apache Pulsar. Pure functions.

use serde_json::Value;
use thetis_schema_formats::avro;

use super::schema::joined;
use super::{Schema, SchemaError, SchemaType};
use crate::{Digest, Direction, Level};

/// Levels of `KEY_VALUE` schemas in each other.
const PAIR_DEPTH_MAX: usize = 8;

/// What a topic demands of a new schema.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Strategy {
    /// The same as a subject with this level.
    Level(Level),
    /// The topic takes no second schema.
    AlwaysIncompatible,
}

impl Default for Strategy {
    fn default() -> Strategy {
        Strategy::Level(Level::Full)
    }
}

impl Strategy {
    /// Any valid schema is accepted.
    pub const ALWAYS_COMPATIBLE: Strategy = Strategy::Level(Level::None);

    /// The strategy or the level of this name.
    #[must_use]
    pub fn of(name: &str) -> Option<Strategy> {
        let own = [Strategy::ALWAYS_COMPATIBLE, Strategy::AlwaysIncompatible];
        let found = own.into_iter().find(|it| it.name().eq_ignore_ascii_case(name));
        found.or_else(|| Level::of(name).map(Strategy::Level))
    }

    /// Its name in Pulsar.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Strategy::ALWAYS_COMPATIBLE => "ALWAYS_COMPATIBLE",
            Strategy::AlwaysIncompatible => "ALWAYS_INCOMPATIBLE",
            Strategy::Level(level) => level.name(),
        }
    }

    /// What it demands of a consumer's schema.
    pub(super) fn for_consumers(self) -> Strategy {
        match self {
            Strategy::Level(Level::Forward | Level::ForwardTransitive | Level::Full) => {
                Strategy::Level(Level::Backward)
            }
            other => other,
        }
    }
}

impl Schema {
    /// Checks that the definition fits the type.
    ///
    /// # Errors
    /// It does not.
    pub fn validate(&self) -> Result<(), SchemaError> {
        Comparable::of(self).map(drop)
    }
}

/// What comparisons need of a schema.
pub(super) struct Comparable {
    r#type: SchemaType,
    content: Content,
}

enum Content {
    Opaque,
    Avro(Box<avro::Schema>),
    /// The full name of a Protobuf message.
    Message(String),
    Pair(Box<[Comparable; 2]>),
}

impl Comparable {
    /// Of a schema that is to be stored.
    pub(super) fn of(schema: &Schema) -> Result<Comparable, SchemaError> {
        Comparable::nested(schema, true, 0)
    }

    /// Of a consumer's schema, which need only be comparable.
    pub(super) fn of_reader(schema: &Schema) -> Result<Comparable, SchemaError> {
        Comparable::nested(schema, false, 0)
    }

    /// Release 0.2.0 stored invalid definitions. Only their type counts, so that a valid schema can follow.
    pub(super) fn of_stored(schema: &Schema) -> Comparable {
        Comparable::of_reader(schema)
            .unwrap_or(Comparable { r#type: schema.r#type, content: Content::Opaque })
    }

    fn nested(schema: &Schema, is_strict: bool, depth: usize) -> Result<Comparable, SchemaError> {
        let invalid = |why: String| Err(SchemaError::Invalid(why));
        let name = schema.r#type.name();
        let content = match schema.r#type {
            SchemaType::PROTOBUF if !is_strict => {
                parse_avro(schema, false).unwrap_or(Content::Opaque)
            }
            kind if kind.is_defined_in_avro() => {
                parse_avro(schema, is_strict && kind == SchemaType::AVRO)?
            }
            SchemaType::PROTOBUF_NATIVE => {
                let native = schema.native()?;
                native.parse()?;
                Content::Message(native.message)
            }
            SchemaType::KEY_VALUE if depth == PAIR_DEPTH_MAX => {
                return invalid(format!("nest KEY_VALUE at most {PAIR_DEPTH_MAX} deep"));
            }
            SchemaType::KEY_VALUE => {
                let (key, value) = schema.split()?;
                let half = |it| Comparable::nested(it, is_strict, depth + 1);
                Content::Pair(Box::new([half(&key)?, half(&value)?]))
            }
            _ if !is_strict => Content::Opaque,
            SchemaType::AUTO_CONSUME => {
                return invalid(
                    "the AUTO types are for clients; name the type of the values".to_owned(),
                );
            }
            SchemaType(number) if SchemaType::of(name).is_err() => {
                return invalid(format!("{number} is no type; use one that Apache Pulsar 4 has"));
            }
            SchemaType::NONE | SchemaType::EXTERNAL => Content::Opaque,
            // Python's client sends this.
            SchemaType::STRING if schema.definition == b"null" => Content::Opaque,
            _ if schema.definition.is_empty() => Content::Opaque,
            _ => return invalid(format!("{name} takes no definition; leave it empty")),
        };
        Ok(Comparable { r#type: schema.r#type, content })
    }

    /// Equal for all ways to write `schema`, from which this was made.
    pub(super) fn identity(&self, schema: &Schema) -> Digest {
        if let Content::Avro(parsed) = &self.content {
            let text = parsed.canonical();
            let Ok(mut json) = serde_json::from_str(&text) else {
                return Digest::of(text.as_bytes());
            };
            strip(&mut json);
            json.sort_all_objects();
            return Digest::of(json.to_string().as_bytes());
        }
        Digest::of(schema.halves().map(joined).as_ref().unwrap_or(&schema.definition))
    }

    /// Why this schema may not follow `old`, if it may not.
    pub(super) fn objection(&self, old: &Comparable, direction: Direction) -> Option<String> {
        if self.r#type != old.r#type {
            return Some(format!(
                "the type is {}; keep {}, or use another topic",
                self.r#type.name(),
                old.r#type.name()
            ));
        }
        match (&self.content, &old.content) {
            // Protobuf's readers do not use the Avro definition.
            _ if self.r#type == SchemaType::PROTOBUF => None,
            (Content::Avro(new), Content::Avro(old)) => {
                let (reader, writer) = direction.reader_and_writer(new, old);
                let what = match direction {
                    Direction::NewReadsOld => "it cannot read that version's data",
                    Direction::OldReadsNew => "that version cannot read its data",
                };
                Some(format!("{what}: {}", reader.resolves(writer).first()?))
            }
            (Content::Message(new), Content::Message(old)) if new != old => {
                Some(format!("the message is {new:.200}; keep {old:.200}, or use another topic"))
            }
            (Content::Pair(new), Content::Pair(old)) => {
                let mut halves = ["key", "value"].into_iter().zip(new.iter().zip(old.iter()));
                halves.find_map(|(side, (new, old))| {
                    Some(format!("in the {side}, {}", new.objection(old, direction)?))
                })
            }
            _ => None,
        }
    }
}

fn parse_avro(schema: &Schema, refuses_union: bool) -> Result<Content, SchemaError> {
    let parsed = avro::Schema::parse_lenient(&String::from_utf8_lossy(&schema.definition))
        .map_err(|why| {
            SchemaError::Invalid(format!(
                "{} is defined by an Avro schema: {why}",
                schema.r#type.name()
            ))
        })?;
    if refuses_union && matches!(parsed.kind(parsed.root()), avro::Kind::Union(_)) {
        return Err(SchemaError::Invalid(
            "it is a union; put that into a field of a record".to_owned(),
        ));
    }
    Ok(Content::Avro(Box::new(parsed)))
}

/// Removes what Java's Avro ignores when it compares schemas for equality. The JSON parser has bounded the depth.
fn strip(json: &mut Value) {
    match json {
        Value::Array(items) => items.iter_mut().for_each(strip),
        Value::Object(object) => {
            object.remove("doc");
            object.remove("aliases");
            if object.get("type").is_some_and(|it| it == "enum") {
                object.remove("default");
            }
            for key in ["type", "fields", "items", "values"] {
                object.get_mut(key).into_iter().for_each(strip);
            }
        }
        _ => {}
    }
}
