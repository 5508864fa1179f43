//! The versions of a topic's schema, in one metadata record (docs/formats/pulsar-schemas.md).

use serde::{Deserialize, Serialize};
use thetis_meta::record::RecordKind;
use thetis_meta::{Condition, Key, MetaError, MetaStore, Write};

use crate::{Compatibility, Incompatible, Schema};

/// The envelope of the schemas of a topic.
const SCHEMAS: RecordKind = RecordKind { kind: 0x0a01, schema: 1 };

/// Versions that a topic's schema may have.
pub const VERSIONS_MAX: usize = 1_000;

/// A version of a topic's schema. Its index among them is its number.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Registered {
    /// The schema.
    #[serde(flatten)]
    pub schema: Schema,
    /// When it was registered, in milliseconds since 1970.
    pub registered_ms: i64,
}

/// Why schemas were not read or registered.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SchemaError {
    /// The schema may not follow the others.
    #[error(transparent)]
    Incompatible(#[from] Incompatible),
    /// The topic has [`VERSIONS_MAX`] versions.
    #[error("the topic has {VERSIONS_MAX} schemas; no more are kept")]
    Full,
    /// The stored record cannot be understood.
    #[error("the schemas of the topic cannot be read: {0}")]
    Record(String),
    /// Metadata failed. Its error says whether a write may have happened.
    #[error(transparent)]
    Meta(#[from] MetaError),
}

/// The schemas of one topic. Functions that can fail block.
pub struct Schemas<'a> {
    meta: &'a dyn MetaStore,
    key: Key,
}

impl<'a> Schemas<'a> {
    /// Those of the topic with this id.
    #[must_use]
    pub fn of(meta: &'a dyn MetaStore, topic_id: &[u8; 16]) -> Schemas<'a> {
        // The key has the name of the first protocol that stored schemas.
        Schemas { meta, key: Key::of("pulsar").word("schemas").bytes(topic_id) }
    }

    /// All versions, oldest first.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    pub fn all(&self) -> Result<Vec<Registered>, SchemaError> {
        Ok(self.read()?.0)
    }

    /// Registers `schema` unless it is known, and returns its version. Only for a new schema is `rules` called, which says what
    /// is demanded of it, or refuses it.
    ///
    /// # Errors
    /// That of `rules`, or a [`SchemaError`].
    pub fn register<E: From<SchemaError>>(
        &self,
        schema: &Schema,
        now_ms: i64,
        rules: impl Fn() -> Result<Compatibility, E>,
    ) -> Result<usize, E> {
        loop {
            let (mut known, unchanged) = self.read()?;
            if let Some(version) = known.iter().position(|it| it.schema.is_same(schema)) {
                return Ok(version);
            }
            rules()?.check(&known, schema).map_err(SchemaError::from)?;
            if known.len() >= VERSIONS_MAX {
                return Err(SchemaError::Full.into());
            }
            known.push(Registered { schema: schema.clone(), registered_ms: now_ms });
            let json = serde_json::to_vec(&known).expect("text and numbers are always JSON");
            let put = Write::put(self.key.clone(), SCHEMAS.seal(&json)).only_if(unchanged);
            // If it loses, a faster client may have registered the same schema.
            if self.meta.write(put).map_err(SchemaError::from)?.done().is_some() {
                return Ok(known.len() - 1);
            }
        }
    }

    /// The write that deletes all versions.
    #[must_use]
    pub fn removal(&self) -> Write {
        Write::delete(self.key.clone())
    }

    /// All versions, and the condition that they are still so.
    fn read(&self) -> Result<(Vec<Registered>, Condition), SchemaError> {
        let Some(stored) = self.meta.get(&self.key)? else {
            return Ok((Vec::new(), Condition::Absent));
        };
        let (_, payload) =
            SCHEMAS.open(&stored.value).map_err(|it| SchemaError::Record(it.to_string()))?;
        let known =
            serde_json::from_slice(&payload).map_err(|it| SchemaError::Record(it.to_string()))?;
        Ok((known, Condition::Version(stored.version)))
    }
}

#[cfg(test)]
mod tests;
