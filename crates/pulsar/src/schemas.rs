//! What the values of topics look like: the schemas that clients have registered, in metadata (docs/formats/pulsar-schemas.md),
//! and whether another one goes with them.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use thetis_catalog::TopicId;
use thetis_meta::record::RecordKind;
use thetis_meta::{Condition, Key, Write};
use thetis_records::pulsar::KeyValue;

use crate::error::Refused;
use crate::front::Front;
use crate::names::TopicName;
use crate::wire::{Schema, ServerError};

/// The envelope of the schemas of a topic.
const SCHEMAS: RecordKind = RecordKind { kind: 0x0a01, schema: 1 };

/// Schemas that a topic may have.
const VERSIONS_MAX: usize = 1_000;

/// Types that go with every topic: bytes of any form, and a consumer that takes the schema from the topic.
const ANY_TYPES: [i32; 2] = [0, 21];

/// Types whose definition is an Avro schema.
const AVRO_TYPES: [i32; 3] = [2, 3, 4];

/// The type whose definition is a set of protobuf descriptors.
const PROTOBUF_NATIVE: i32 = 20;

/// A schema as it is kept. Its place in the list is its version.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct Kept {
    r#type: i32,
    name: String,
    definition: Vec<u8>,
    properties: BTreeMap<String, String>,
    /// When it was registered, in milliseconds since 1970.
    registered_ms: i64,
}

/// A schema, its version, and when it was registered, in milliseconds since 1970.
pub(crate) type Registered = (Schema, Bytes, i64);

impl Front {
    /// Registers the schema of a producer or consumer, unless it is known. Returns its version, or nothing if there is no
    /// schema.
    pub(crate) fn register_schema(
        &self,
        name: &TopicName,
        schema: Option<&Schema>,
    ) -> Result<Bytes, Refused> {
        let may_add = || Ok(self.configuration_of(name)?.get("isAllowAutoUpdateSchemaEnabled"));
        self.add_schema(name, schema, may_add)
    }

    /// The same for anybody. `may_add` says whether an unknown schema is accepted.
    pub(crate) fn add_schema(
        &self,
        name: &TopicName,
        schema: Option<&Schema>,
        may_add: impl Fn() -> Result<bool, Refused>,
    ) -> Result<Bytes, Refused> {
        let Some(schema) = schema.filter(|schema| !ANY_TYPES.contains(&schema.r#type)) else {
            return Ok(Bytes::new());
        };
        let key = self.schemas_key(name)?;
        tokio::task::block_in_place(|| {
            loop {
                let (mut known, condition) = self.schemas_at(&key)?;
                let is_same = |kept: &&Kept| {
                    kept.r#type == schema.r#type && kept.definition == schema.schema_data
                };
                if let Some(at) = known.iter().position(|kept| is_same(&kept)) {
                    return Ok(version(at));
                }
                if !may_add()? {
                    let message = "clients may not add schemas here: upload it first";
                    return Err(Refused::new(ServerError::IncompatibleSchema, message));
                }
                self.strategy(name)?.check(&known, schema)?;
                if known.len() >= VERSIONS_MAX {
                    let message = format!("the topic has {VERSIONS_MAX} schemas; no more are kept");
                    return Err(Refused::new(ServerError::IncompatibleSchema, message));
                }
                known.push(kept(schema, self.catalog.environment().clock.wall_ms()));
                let json = serde_json::to_vec(&known).expect("text and numbers are always JSON");
                let put = Write::put(key.clone(), SCHEMAS.seal(&json)).only_if(condition);
                // A faster client may have registered the same one.
                if self.catalog.environment().meta.write(put)?.done().is_some() {
                    return Ok(version(known.len() - 1));
                }
            }
        })
    }

    /// A schema of a topic and its version: the last one, unless one is named.
    pub(crate) fn schema(
        &self,
        name: &TopicName,
        wanted: Option<&Bytes>,
    ) -> Result<Registered, Refused> {
        if wanted.is_some_and(Bytes::is_empty) {
            // The version that a producer of plain bytes was given.
            return Ok(Registered::default());
        }
        let key = self.schemas_key(name)?;
        let (known, _) = tokio::task::block_in_place(|| self.schemas_at(&key))?;
        let at = match wanted {
            None => known.len().checked_sub(1),
            Some(wanted) => (0..known.len()).find(|at| version(*at) == *wanted),
        };
        let none =
            || Refused::new(ServerError::TopicNotFound, format!("{name} has no such schema"));
        let at = at.ok_or_else(none)?;
        Ok((told(&known[at]), version(at), known[at].registered_ms))
    }

    /// All schemas of a topic with their versions.
    pub(crate) fn all_schemas(&self, name: &TopicName) -> Result<Vec<Registered>, Refused> {
        let key = self.schemas_key(name)?;
        let (known, _) = tokio::task::block_in_place(|| self.schemas_at(&key))?;
        Ok(known
            .iter()
            .enumerate()
            .map(|(at, it)| (told(it), version(at), it.registered_ms))
            .collect())
    }

    /// Whether a topic takes another schema.
    pub(crate) fn goes_with(&self, name: &TopicName, schema: &Schema) -> Result<bool, Refused> {
        let key = self.schemas_key(name)?;
        let (known, _) = tokio::task::block_in_place(|| self.schemas_at(&key))?;
        Ok(self.strategy(name)?.check(&known, schema).is_ok())
    }

    /// How schemas of a topic have to go together.
    fn strategy(&self, name: &TopicName) -> Result<Strategy, Refused> {
        let said = self.applied(name)?.remove("schemaCompatibilityStrategy");
        Ok(Strategy::of(said.as_ref().and_then(Value::as_str).unwrap_or_default()))
    }

    /// Forgets the schemas of a topic.
    pub(crate) fn forget_schemas(&self, name: &TopicName) -> Result<(), Refused> {
        let forget = Write::delete(self.schemas_key(name)?);
        let _ = tokio::task::block_in_place(|| self.catalog.environment().meta.write(forget))?;
        Ok(())
    }

    /// Where the schemas of a topic are; those of a partition are its topic's.
    fn schemas_key(&self, name: &TopicName) -> Result<Key, Refused> {
        Ok(schemas_key(self.resolve(name)?.ok_or_else(|| Refused::topic(name))?.topic.id))
    }

    fn schemas_at(&self, key: &Key) -> Result<(Vec<Kept>, Condition), Refused> {
        let Some(stored) = self.catalog.environment().meta.get(key)? else {
            return Ok((Vec::new(), Condition::Absent));
        };
        let broken = |why: String| Refused::new(ServerError::MetadataError, why);
        let (_, payload) = SCHEMAS.open(&stored.value).map_err(|it| broken(it.to_string()))?;
        let known = serde_json::from_slice(&payload).map_err(|it| broken(it.to_string()))?;
        Ok((known, Condition::Version(stored.version)))
    }
}

pub(crate) fn removal(topic: TopicId) -> Write {
    Write::delete(schemas_key(topic))
}

fn schemas_key(topic: TopicId) -> Key {
    Key::of("pulsar").word("schemas").bytes(topic.0.as_bytes())
}

fn version(at: usize) -> Bytes {
    Bytes::copy_from_slice(&(at as u64).to_be_bytes())
}

fn kept(schema: &Schema, registered_ms: i64) -> Kept {
    let properties = schema.properties.iter().map(|it| (it.key.clone(), it.value.clone()));
    Kept {
        r#type: schema.r#type,
        name: schema.name.clone(),
        definition: schema.schema_data.to_vec(),
        properties: properties.collect(),
        registered_ms,
    }
}

fn told(kept: &Kept) -> Schema {
    let property =
        |(key, value): (&String, &String)| KeyValue { key: key.clone(), value: value.clone() };
    Schema {
        name: kept.name.clone(),
        schema_data: kept.definition.clone().into(),
        r#type: kept.r#type,
        properties: kept.properties.iter().map(property).collect(),
    }
}

/// How the schemas of a topic have to go together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Strategy {
    /// A consumer with the new one reads what was written before.
    reads_old: bool,
    /// A consumer with the one before reads what is written from now on.
    is_read_by_old: bool,
    /// That holds for all of them, not only for the last one.
    is_transitive: bool,
    /// No other schema is taken at all.
    is_frozen: bool,
}

impl Strategy {
    /// The strategy of this name in the protocol; that of topics which choose none if there is none.
    fn of(name: &str) -> Strategy {
        let frozen = name == "ALWAYS_INCOMPATIBLE";
        let open = name == "ALWAYS_COMPATIBLE";
        Strategy {
            reads_old: !open && !name.starts_with("FORWARD"),
            is_read_by_old: !open && !name.starts_with("BACKWARD"),
            is_transitive: name.ends_with("TRANSITIVE"),
            is_frozen: frozen,
        }
    }

    /// Whether a schema goes with those that are `known`.
    fn check(self, known: &[Kept], new: &Schema) -> Result<(), Refused> {
        let refuse = |why: &str| Err(Refused::new(ServerError::IncompatibleSchema, why));
        if self.is_frozen && !known.is_empty() {
            return refuse("the topic takes no other schema");
        }
        if !self.reads_old && !self.is_read_by_old {
            return Ok(());
        }
        let count = if self.is_transitive { known.len() } else { 1 };
        for before in known.iter().rev().take(count) {
            if before.r#type == new.r#type && before.definition == new.schema_data {
                continue;
            }
            if before.r#type != new.r#type {
                return refuse("the topic has a schema of another type");
            }
            let read = |definition: &[u8]| serde_json::from_slice::<Value>(definition).ok();
            let root = |definition: &[u8]| read(definition)?.get("rootMessageTypeName").cloned();
            if new.r#type == PROTOBUF_NATIVE && root(&before.definition) == root(&new.schema_data) {
                continue;
            }
            if !AVRO_TYPES.contains(&new.r#type) {
                return refuse("the topic has another schema of this type");
            }
            let (Some(old), Some(new)) = (read(&before.definition), read(&new.schema_data)) else {
                return refuse("the definition is no Avro schema");
            };
            let goes = (!self.reads_old || reads(&new, &old))
                && (!self.is_read_by_old || reads(&old, &new));
            if !goes {
                let why =
                    "a field that only the reader has needs a default, and others keep their type";
                return refuse(why);
            }
        }
        Ok(())
    }
}

/// Whether who knows the Avro schema `reader` can read what was written with `writer`, by the rules of Avro: fields that
/// both have go together, and what only the reader has needs a default.
fn reads(reader: &Value, writer: &Value) -> bool {
    if let Value::Array(kinds) = writer {
        return kinds.iter().all(|kind| reads(reader, kind));
    }
    if let Value::Array(kinds) = reader {
        return kinds.iter().any(|kind| reads(kind, writer));
    }
    let part = |schema: &Value, name: &str| schema.get(name).cloned().unwrap_or_default();
    let (wanted, written) = (kind_of(reader), kind_of(writer));
    match (wanted, written) {
        ("record", "record") => {
            let (wanted, written) = (part(reader, "fields"), part(writer, "fields"));
            let written = written.as_array().map_or(&[][..], Vec::as_slice);
            wanted.as_array().map_or(&[][..], Vec::as_slice).iter().all(|field| {
                let same = written.iter().find(|it| it.get("name") == field.get("name"));
                match same {
                    None => field.get("default").is_some(),
                    Some(same) => reads(&part(field, "type"), &part(same, "type")),
                }
            })
        }
        ("array", "array") => reads(&part(reader, "items"), &part(writer, "items")),
        ("map", "map") => reads(&part(reader, "values"), &part(writer, "values")),
        ("enum", "enum") => {
            let (known, used) = (part(reader, "symbols"), part(writer, "symbols"));
            let known = known.as_array().map_or(&[][..], Vec::as_slice);
            let has_default = reader.get("default").is_some();
            used.as_array()
                .is_some_and(|used| has_default || used.iter().all(|it| known.contains(it)))
        }
        ("fixed", "fixed") => reader.get("size") == writer.get("size"),
        ("long", "int") | ("float", "int" | "long") | ("double", "int" | "long" | "float") => true,
        ("bytes", "string") | ("string", "bytes") => true,
        _ => wanted == written,
    }
}

/// The kind of an Avro type, which may be written as a text or as an object; the name of one that was defined before.
fn kind_of(schema: &Value) -> &str {
    let inner = schema.get("type").unwrap_or(schema);
    inner.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_record_is_the_golden_one() {
        let kept = Kept {
            r#type: 4,
            name: "a".into(),
            definition: b"{}".to_vec(),
            properties: [("k".to_owned(), "v".to_owned())].into(),
            registered_ms: 7,
        };
        let golden: &[u8] = include_bytes!("../golden/schemas-v1.bin");
        assert_eq!(SCHEMAS.seal(&serde_json::to_vec(&[&kept]).unwrap()), golden);
        let (_, payload) = SCHEMAS.open(&Bytes::from_static(golden)).unwrap();
        assert_eq!(serde_json::from_slice::<Vec<Kept>>(&payload).unwrap(), [kept]);
    }

    #[test]
    fn fields_come_and_go_only_with_a_default() {
        let schema = |fields: Value| Schema {
            r#type: 4,
            schema_data: json!({ "type": "record", "name": "A", "fields": fields })
                .to_string()
                .into(),
            ..Schema::default()
        };
        let x = json!({ "name": "x", "type": "int" });
        let one = schema(json!([x]));
        let more = schema(json!([x, { "name": "y", "type": "int", "default": 0 }]));
        let strict = schema(json!([x, { "name": "y", "type": "int" }]));
        let other = schema(json!([{ "name": "x", "type": "string" }]));
        let wide = schema(json!([{ "name": "x", "type": "long" }]));
        let optional = schema(json!([{ "name": "x", "type": ["null", "int"] }]));
        let goes = |strategy: &str, before: &Schema, new: &Schema| {
            Strategy::of(strategy).check(&[kept(before, 0)], new).is_ok()
        };
        for (strategy, new, is_taken) in [
            ("", &more, true),
            ("", &strict, false),
            ("BACKWARD", &strict, false),
            ("FORWARD", &strict, true),
            ("FORWARD", &other, false),
            ("FULL", &wide, false),
            ("BACKWARD", &wide, true),
            ("FULL", &optional, false),
            ("BACKWARD", &optional, true),
            ("ALWAYS_COMPATIBLE", &other, true),
            ("ALWAYS_INCOMPATIBLE", &more, false),
        ] {
            assert_eq!(goes(strategy, &one, new), is_taken, "{strategy} {new:?}");
        }
        assert!(goes("BACKWARD", &strict, &one) && !goes("FORWARD", &strict, &one));
    }

    #[test]
    fn protobuf_descriptors_go_together_if_they_name_the_same_message() {
        let schema = |root: &str, files: &str| {
            let definition =
                serde_json::json!({ "rootMessageTypeName": root, "fileDescriptorSet": files });
            Schema {
                r#type: PROTOBUF_NATIVE,
                schema_data: definition.to_string().into(),
                ..Schema::default()
            }
        };
        let known = [kept(&schema("Order", "a"), 0)];
        assert!(Strategy::of("FULL").check(&known, &schema("Order", "b")).is_ok());
        assert!(Strategy::of("FULL").check(&known, &schema("Bill", "a")).is_err());
    }
}
