//! The keys and encodings of the registry's records (docs/formats/schemas.md).

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thetis_meta::{Key, Table, Write, keyspace};

use super::{Config, Mode, Subject, Version};
use crate::Digest;

pub(super) const SUBJECTS: Table<Record> = Table::new(&keyspace::SUBJECTS, encode, Record::decode);
pub(super) const HEAD: Table<Head> = Table::new(&keyspace::REGISTRY_HEAD, encode, decode);

/// All that is stored of a subject or a context, but the definitions.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) subject: Subject,
    /// In the order of their numbers.
    pub(super) versions: Vec<Version>,
    #[serde(with = "as_json")]
    pub(super) config: Option<Box<Config>>,
    #[serde(with = "as_json")]
    pub(super) mode: Option<Mode>,
    /// Of a context: no permanently deleted version had a higher id, and neither has a schema of a link's former source.
    pub(super) retired_id: u32,
}

impl Record {
    pub(super) fn empty(subject: &Subject) -> Record {
        Record { subject: subject.clone(), ..Record::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Record::empty(&self.subject)
    }

    pub(super) fn key(subject: &Subject) -> Key {
        SUBJECTS.key().text(subject.context()).text(subject.name())
    }

    fn decode(payload: Bytes) -> Result<Record, String> {
        let mut record: Record = decode(payload)?;
        record.versions.iter_mut().for_each(|it| it.subject = record.subject.clone());
        record.versions.shrink_to_fit();
        Ok(record)
    }

    pub(super) fn write(&self) -> Write {
        SUBJECTS.put_or_delete(Record::key(&self.subject), (!self.is_empty()).then_some(self))
    }

    pub(super) fn numbered(&self, number: u32) -> Option<&Version> {
        self.versions.get(self.versions.binary_search_by_key(&number, |it| it.number).ok()?)
    }

    /// The versions that are not soft-deleted, or all.
    pub(super) fn listed(&self, with_deleted: bool) -> impl DoubleEndedIterator<Item = &Version> {
        self.versions.iter().filter(move |it| with_deleted || !it.is_deleted)
    }
}

/// Orders the changes, and tells other nodes what to read again.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Head {
    /// Changes that were begun.
    pub(super) sequence: u64,
    /// The subject of each of the last ones, newest first.
    pub(super) changed: Vec<Subject>,
    /// While the last change is open: the definitions that it adds or deletes.
    pub(super) open: Option<Vec<Digest>>,
}

impl Head {
    pub(super) fn write(&self) -> Write {
        HEAD.put(HEAD.key(), self)
    }
}

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("all sequences know their length")
}

fn decode<T: DeserializeOwned>(payload: Bytes) -> Result<T, String> {
    postcard::from_bytes(&payload).map_err(|error| error.to_string())
}

/// Stores a field as a string of JSON: postcard has neither names nor values of any shape.
pub(super) mod as_json {
    use serde::de::DeserializeOwned;
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

    pub(crate) fn serialize<S: Serializer>(
        value: &impl Serialize,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.serialize_str(&serde_json::to_string(value).map_err(ser::Error::custom)?)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>, T: DeserializeOwned>(
        from: D,
    ) -> Result<T, D::Error> {
        serde_json::from_str(&String::deserialize(from)?).map_err(de::Error::custom)
    }
}
