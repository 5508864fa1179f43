//! The definitions of schemas, each in a metadata record under its digest (docs/formats/schemas.md). Their owner
//! decides what the bytes mean and when they are deleted.

use std::fmt;

use bytes::Bytes;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use thetis_meta::record::ENVELOPE_BYTES;
use thetis_meta::{
    Key, MetaError, MetaStore, Refusal, VALUE_BYTES_MAX, Write, keys_under, keyspace,
};

/// Bytes of a stored definition.
pub const DEFINITION_BYTES_MAX: usize = VALUE_BYTES_MAX - ENVELOPE_BYTES;

/// A SHA-256 hash. In JSON it is hexadecimal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Digest([u8; 32]);

impl Digest {
    /// The hash of these bytes.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Digest {
        Digest(digest(&SHA256, bytes).as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }

    /// The hash itself.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    fn from_hex(text: &str) -> Option<Digest> {
        let byte = |at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
        let bytes: Option<Vec<u8>> = (0..text.len()).step_by(2).map(byte).collect();
        bytes?.try_into().ok().map(Digest)
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl Serialize for Digest {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() { to.collect_str(self) } else { self.0.serialize(to) }
    }
}

impl<'de> Deserialize<'de> for Digest {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Digest, D::Error> {
        if !from.is_human_readable() {
            return Deserialize::deserialize(from).map(Digest);
        }
        Digest::from_hex(&String::deserialize(from)?)
            .ok_or_else(|| de::Error::custom("a digest has 64 hexadecimal digits"))
    }
}

/// The definitions of one owner. Functions that can fail block.
pub struct Definitions<'a> {
    meta: &'a dyn MetaStore,
    prefix: Key,
}

impl<'a> Definitions<'a> {
    /// `owner` is the id of a topic, or empty for the registry's subjects.
    #[must_use]
    pub fn of(meta: &'a dyn MetaStore, owner: &[u8]) -> Definitions<'a> {
        Definitions { meta, prefix: keyspace::SCHEMA_DEFINITIONS.key().bytes(owner) }
    }

    /// The write that stores `definition` under [`Digest::of`] it.
    #[must_use]
    pub fn put(&self, definition: &[u8]) -> Write {
        Write::put(
            self.key(Digest::of(definition)),
            keyspace::SCHEMA_DEFINITIONS.envelope.seal(definition),
        )
    }

    /// The definition with this digest.
    ///
    /// # Errors
    /// Metadata failed, or the record is damaged.
    pub fn get(&self, digest: Digest) -> Result<Option<Bytes>, MetaError> {
        let key = self.key(digest);
        let Some(stored) = self.meta.get(&key)? else { return Ok(None) };
        let (_, definition) = keyspace::SCHEMA_DEFINITIONS
            .envelope
            .open(&stored.value)
            .map_err(|why| damaged(&key, why))?;
        Ok(Some(definition))
    }

    /// The write that deletes one definition.
    #[must_use]
    pub fn delete(&self, digest: Digest) -> Write {
        Write::delete(self.key(digest))
    }

    /// The writes that delete all of them.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn removal(&self) -> Result<Vec<Write>, MetaError> {
        Ok(keys_under(self.meta, self.prefix.clone())?.into_iter().map(Write::delete).collect())
    }

    fn key(&self, digest: Digest) -> Key {
        self.prefix.clone().bytes(&digest.0)
    }
}

pub(crate) fn damaged(record: impl fmt::Display, why: impl fmt::Display) -> MetaError {
    Refusal::Corrupt { what: format!("{record}: {why}") }.into()
}
