//! The series of objects that back up metadata (docs/formats/bucket.md). Owns their bytes, and reading
//! the state that they add up to. `tail` lists them, and `backup` decides when they are written.

use bytes::{Buf, BufMut, Bytes};
use thetis_meta::{Key, MetaError, MetaStore, Table, Write, keyspace, write_all};
use thetis_object::envelope::{Envelope, EnvelopeError};
use thetis_object::{Cause, ObjectError, ObjectKey, ObjectStore, Request};

use super::Flawed;
use super::kept::Records;
use super::name::BackupName;
use super::tail::SeriesTail;
use crate::record::{TOPICS, TopicRecord};

const BACKUP: Envelope = Envelope { magic: *b"THTSMETA", version: 1 };
const GENERATION: Table<u32> = Table::binary(&keyspace::BACKUP_GENERATION);

/// In place of the length of a value.
const DELETED: u32 = u32::MAX;

/// Whose metadata a backup has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// That of a node that runs alone. Its topics are in topic objects.
    Node = 1,
    /// That of a cluster.
    Cluster = 2,
}

/// What one object says.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Contents {
    pub(super) is_full: bool,
    pub(super) scope: Scope,
    /// `None` for a record that is deleted.
    pub(super) changes: Vec<(Key, Option<Bytes>)>,
}

impl Contents {
    pub(super) fn encode(&self) -> Bytes {
        let length = |bytes: &[u8]| u32::try_from(bytes.len()).expect("metadata limits it");
        let mut out = vec![u8::from(self.is_full), self.scope as u8];
        for (key, value) in &self.changes {
            out.put_u32_le(length(key.as_bytes()));
            out.put_slice(key.as_bytes());
            out.put_u32_le(value.as_deref().map_or(DELETED, length));
            out.put_slice(value.as_deref().unwrap_or_default());
        }
        BACKUP.seal(&out)
    }

    fn decode(object: &Bytes) -> Result<Contents, EnvelopeError> {
        let (_, payload) = BACKUP.open(object)?;
        Contents::parse(payload).ok_or(EnvelopeError::Damaged { what: "its records do not add up" })
    }

    fn parse(mut payload: Bytes) -> Option<Contents> {
        let take = |payload: &mut Bytes, bytes: u32| {
            let bytes = usize::try_from(bytes).ok().filter(|bytes| *bytes <= payload.len())?;
            Some(payload.split_to(bytes))
        };
        let is_full = payload.try_get_u8().ok().filter(|flag| *flag <= 1)? == 1;
        let scope = payload.try_get_u8().ok()?;
        let scope = [Scope::Node, Scope::Cluster].into_iter().find(|it| *it as u8 == scope)?;
        let mut changes = Vec::new();
        while !payload.is_empty() {
            let bytes = payload.try_get_u32_le().ok()?;
            let key = Key::decode(&take(&mut payload, bytes)?).ok()?;
            let value = match payload.try_get_u32_le().ok()? {
                DELETED => None,
                bytes => Some(take(&mut payload, bytes)?),
            };
            changes.push((key, value));
        }
        Some(Contents { is_full, scope, changes })
    }
}

/// The metadata that a bucket has.
#[derive(Debug, Default)]
pub struct Saved {
    /// The newest object of the series, if there is one.
    pub newest: Option<BackupName>,
    /// Whose metadata it is; `None` if no object says.
    pub scope: Option<Scope>,
    /// The records.
    pub records: Records,
    /// Objects that are damaged or missing. The records lack their changes.
    pub flawed: Vec<Flawed>,
}

impl Saved {
    /// Reads the newest full object and those after it.
    ///
    /// # Errors
    /// The store did not respond, or a newer release wrote to it.
    pub fn read(objects: &dyn ObjectStore) -> Result<Saved, ObjectError> {
        let names = SeriesTail::default().list(objects)?;
        let mut saved = Saved { newest: names.last().copied(), ..Saved::default() };
        let mut newest_first = Vec::new();
        for (place, name) in names.iter().enumerate().rev() {
            match read(objects, &name.key())? {
                Ok(contents) => newest_first.push(contents),
                Err(why) => saved.flawed.push((name.key(), why)),
            }
            if newest_first.last().is_some_and(|contents| contents.is_full) {
                break;
            }
            let before = name.number.checked_sub(1).map(|number| BackupName { number, ..*name });
            if let Some(before) = before.filter(|it| names[..place].last() != Some(it)) {
                saved.flawed.push((before.key(), "it is missing".to_owned()));
            }
        }
        saved.scope = newest_first.first().map(|contents| contents.scope);
        for (key, value) in newest_first.into_iter().rev().flat_map(|contents| contents.changes) {
            match value {
                Some(value) => saved.records.insert(key, value),
                None => saved.records.remove(&key),
            };
        }
        Ok(saved)
    }

    /// Takes the topics out of the records, sorted by name.
    ///
    /// # Errors
    /// A topic cannot be understood.
    pub fn take_topics(&mut self) -> Result<Vec<TopicRecord>, crate::CatalogError> {
        let prefix = TOPICS.key();
        let (topics, others): (Records, Records) =
            std::mem::take(&mut self.records).into_iter().partition(|it| it.0.is_under(&prefix));
        self.records = others;
        topics.values().map(|it| TOPICS.decode(it)).collect()
    }

    /// Writes the records into `meta`, which is new. Its backups begin the next generation.
    ///
    /// # Errors
    /// Metadata failed: a part may be there.
    pub fn restore(&self, meta: &dyn MetaStore) -> Result<(), MetaError> {
        let generation = self.newest.map_or(0, |it| it.generation).saturating_add(1);
        let records = self.records.iter().map(|(key, it)| Write::put(key.clone(), it.clone()));
        let generation = GENERATION.put(GENERATION.key(), &generation);
        write_all(meta, records.chain([generation]).collect())
    }
}

/// What an object says, or why it cannot be used.
pub(super) fn read(
    objects: &dyn ObjectStore,
    key: &ObjectKey,
) -> Result<Result<Contents, String>, ObjectError> {
    let Some(info) = objects.head(key)? else { return Ok(Err("it is missing".to_owned())) };
    match Contents::decode(&objects.read(key, 0..info.size)?) {
        Err(newer @ EnvelopeError::Newer { .. }) => Err(ObjectError::Refused {
            what: Request::Read.word(),
            key: key.clone(),
            cause: Cause::Unfit,
            detail: newer.to_string(),
        }),
        decoded => Ok(decoded.map_err(|error| error.to_string())),
    }
}

/// The generation that backups of `meta` belong to.
pub(super) fn generation(meta: &dyn MetaStore) -> Result<u32, MetaError> {
    Ok(GENERATION.get(meta, &GENERATION.key())?.unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use thetis_object::envelope::ENVELOPE_BYTES;

    use super::*;

    #[test]
    fn the_payload_has_the_documented_bytes() {
        let changes = vec![(Key::of("a"), Some(Bytes::from_static(b"x"))), (Key::of("b"), None)];
        let contents = Contents { is_full: false, scope: Scope::Cluster, changes };
        let object = contents.encode();
        let payload =
            b"\0\x02\x04\0\0\0\x01a\0\x01\x01\0\0\0x\x04\0\0\0\x01b\0\x01\xff\xff\xff\xff";
        assert_eq!(&object[ENVELOPE_BYTES..], payload);
        assert_eq!(Contents::decode(&object), Ok(contents));
        assert!(Contents::decode(&BACKUP.seal(&payload[..payload.len() - 1])).is_err());
    }
}
