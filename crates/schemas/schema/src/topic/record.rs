//! The list of a topic's versions as metadata has it, in both encodings, and its limits (docs/formats/schemas.md).

use std::collections::BTreeMap;
use std::fmt::Display;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thetis_meta::record::RecordKind;
use thetis_meta::{VALUE_BYTES_MAX, keyspace};

use super::rules::Comparable;
use super::{Schema, SchemaError, SchemaType};
use crate::{DEFINITION_BYTES_MAX, Digest};

/// The record that contains the schemas. Release 0.2.0 reads no other.
const INLINE: RecordKind = RecordKind { schema: 1, ..INDEX };
/// The record that names them.
const INDEX: RecordKind = keyspace::TOPIC_SCHEMAS.envelope;

/// Versions that a topic's schema may have.
pub const VERSIONS_MAX: usize = 1_000;
/// Bytes of all versions of a topic's schema.
pub const TOPIC_BYTES_MAX: usize = 64 << 20;

/// What is known of a version without reading its schema.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Listed {
    /// Its number.
    pub version: u64,
    /// The type of its schema.
    pub r#type: SchemaType,
    /// When it was registered, in milliseconds since 1970.
    pub registered_ms: i64,
    /// The size of its schema.
    pub bytes: usize,
    /// Whether it is only kept to decode stored messages.
    pub is_deleted: bool,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) next: u64,
    pub(super) versions: Vec<Entry>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Entry {
    #[serde(flatten)]
    pub(super) listed: Listed,
    /// Of the definition's bytes.
    pub(super) exact: Digest,
    #[serde(flatten)]
    pub(super) place: Place,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Place {
    Stored {
        digest: Digest,
        identity: Digest,
    },
    #[serde(skip)]
    Inline(Schema),
}

#[derive(Serialize, Deserialize)]
struct InlineEntry<S> {
    #[serde(flatten)]
    schema: S,
    registered_ms: i64,
}

/// The line before a stored definition.
#[derive(Serialize, Deserialize)]
struct Header {
    name: String,
    properties: BTreeMap<String, String>,
    /// No two writes share a definition, so deleting one never takes it from a concurrent registration.
    nonce: u64,
}

impl Record {
    pub(super) fn decode(value: &Bytes) -> Result<Record, SchemaError> {
        let (encoding, json) = INDEX.open(value).map_err(unreadable)?;
        if encoding == INDEX.schema {
            return serde_json::from_slice(&json).map_err(unreadable);
        }
        let mut record = Record::default();
        for entry in
            serde_json::from_slice::<Vec<InlineEntry<Schema>>>(&json).map_err(unreadable)?
        {
            record.push(entry.schema, entry.registered_ms);
        }
        Ok(record)
    }

    pub(super) fn live(&self) -> &[Entry] {
        &self.versions[self.versions.partition_point(|it| it.listed.is_deleted)..]
    }

    /// Adds a version, and returns its number.
    pub(super) fn push(&mut self, schema: Schema, registered_ms: i64) -> u64 {
        let version = self.take_number();
        let properties: usize =
            schema.properties.iter().map(|(key, value)| key.len() + value.len()).sum();
        let bytes = schema.name.len() + schema.definition.len() + properties;
        let listed =
            Listed { version, r#type: schema.r#type, registered_ms, bytes, is_deleted: false };
        self.versions.push(Entry::inline(listed, schema));
        version
    }

    pub(super) fn take_number(&mut self) -> u64 {
        self.next += 1;
        self.next - 1
    }

    /// Takes out the oldest deleted versions until the rest is within the limits.
    pub(super) fn make_room(&mut self) -> Result<Vec<Entry>, SchemaError> {
        let mut removed = Vec::new();
        while self.versions.len() > VERSIONS_MAX
            || self.versions.iter().map(|it| it.listed.bytes).sum::<usize>() > TOPIC_BYTES_MAX
        {
            if !self.versions[0].listed.is_deleted {
                return Err(SchemaError::Full(format!(
                    "a topic keeps at most {VERSIONS_MAX} versions of its schema, of {} MiB together; delete its schema, or use another topic",
                    TOPIC_BYTES_MAX >> 20
                )));
            }
            removed.push(self.versions.remove(0));
        }
        Ok(removed)
    }

    /// Whether the first encoding can express it.
    pub(super) fn is_inline(&self) -> bool {
        self.next == self.live().len() as u64
            && self.versions.iter().all(|it| it.digest().is_none())
    }

    pub(super) fn encode_inline(&self) -> Result<Bytes, SchemaError> {
        let entries = self.versions.iter().filter_map(|entry| match &entry.place {
            Place::Inline(schema) => {
                Some(InlineEntry { schema, registered_ms: entry.listed.registered_ms })
            }
            Place::Stored { .. } => None,
        });
        let value = INLINE.seal(&json(&Vec::from_iter(entries)));
        if value.len() > VALUE_BYTES_MAX {
            let why = "the topic has no room for this schema until the cluster is upgraded; see `thetis cluster upgrade`";
            return Err(SchemaError::Full(why.to_owned()));
        }
        Ok(value)
    }

    /// The second encoding, and the definitions to store before it.
    pub(super) fn encode(
        mut self,
        nonce: impl Fn() -> u64,
    ) -> Result<(Bytes, Vec<Vec<u8>>), SchemaError> {
        let mut definitions = Vec::new();
        for entry in &mut self.versions {
            let Place::Inline(schema) = &entry.place else { continue };
            let header = Header {
                name: schema.name.clone(),
                properties: schema.properties.clone(),
                nonce: nonce(),
            };
            let stored = [&json(&header)[..], b"\n", &schema.definition].concat();
            if stored.len() > DEFINITION_BYTES_MAX {
                return Err(SchemaError::Full(format!(
                    "the schema has {} bytes with its properties; shorten it to {DEFINITION_BYTES_MAX}",
                    stored.len()
                )));
            }
            entry.place = Place::Stored { digest: Digest::of(&stored), identity: entry.identity() };
            definitions.push(stored);
        }
        Ok((INDEX.seal(&json(&self)), definitions))
    }
}

impl Entry {
    pub(super) fn inline(listed: Listed, schema: Schema) -> Entry {
        Entry { listed, exact: Digest::of(&schema.definition), place: Place::Inline(schema) }
    }

    pub(super) fn identity(&self) -> Digest {
        match &self.place {
            Place::Stored { identity, .. } => *identity,
            Place::Inline(schema) => Comparable::of_stored(schema).identity(schema),
        }
    }

    pub(super) fn digest(&self) -> Option<Digest> {
        match self.place {
            Place::Stored { digest, .. } => Some(digest),
            Place::Inline(_) => None,
        }
    }

    /// Its schema, from its stored definition.
    pub(super) fn decode(&self, stored: &[u8]) -> Result<Schema, SchemaError> {
        let mut parts = stored.splitn(2, |byte| *byte == b'\n');
        let Header { name, properties, .. } =
            serde_json::from_slice(parts.next().unwrap_or_default()).map_err(unreadable)?;
        let definition = parts.next().unwrap_or_default().to_vec();
        Ok(Schema { r#type: self.listed.r#type, name, definition, properties })
    }
}

fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("text and numbers are always JSON")
}

fn unreadable(why: impl Display) -> SchemaError {
    SchemaError::Record(why.to_string())
}
