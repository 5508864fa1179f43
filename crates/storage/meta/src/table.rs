//! Typed tables: a [`Declaration`] bound to the type of its records, their encoding and its owner's error.

use std::marker::PhantomData;
use std::ops::Deref;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use thetis_types::{Offset, StreamId};

use crate::{Declaration, Key, MetaError, MetaStore, Refusal, Version, Write, items, update};

/// A value that is damaged, or was written by a newer release.
#[derive(Clone, Debug, thiserror::Error)]
#[error("the record {key} cannot be read: {detail}")]
pub struct UnreadableRecord {
    /// Its key, or that of its table.
    pub key: Key,
    /// Why.
    pub detail: String,
}

impl From<UnreadableRecord> for MetaError {
    fn from(error: UnreadableRecord) -> MetaError {
        Refusal::Corrupt { what: error.to_string() }.into()
    }
}

/// A record with a binary layout of its own. Numbers are little-endian, and no bytes may follow them.
pub trait BinaryRecord: Sized {
    /// The bytes after the envelope.
    fn encode(&self) -> Vec<u8>;

    /// `None` if the bytes are damaged.
    fn decode(payload: Bytes) -> Option<Self>;
}

macro_rules! binary_numbers {
    ($($number:ty),*; $($wrapper:ident),*) => {
        $(impl BinaryRecord for $number {
            fn encode(&self) -> Vec<u8> {
                self.to_le_bytes().into()
            }

            fn decode(payload: Bytes) -> Option<Self> {
                payload[..].try_into().ok().map(Self::from_le_bytes)
            }
        })*
        $(impl BinaryRecord for $wrapper {
            fn encode(&self) -> Vec<u8> {
                self.0.encode()
            }

            fn decode(payload: Bytes) -> Option<Self> {
                u64::decode(payload).map($wrapper)
            }
        })*
    };
}

binary_numbers!(u32, u64, i64, u128; Offset, StreamId);

/// One record of a scan.
pub struct TableRow<T> {
    /// Its key.
    pub key: Key,
    /// The version of its last put.
    pub version: Version,
    /// The decoded value.
    pub record: T,
}

/// The records of type `T` under [`Declaration::key`]. `E` decides what an [`UnreadableRecord`] means to their owner.
///
/// Functions that take a store block. They fail if the store does, or if a record cannot be read. A record whose layout depends
/// on its schema, or that has no payload, uses [`Declaration::envelope`] instead.
pub struct Table<T, E = MetaError> {
    declaration: &'static Declaration,
    encode: fn(&T) -> Vec<u8>,
    decode: fn(Bytes) -> Result<T, String>,
    error: PhantomData<fn() -> E>,
}

impl<T, E> Deref for Table<T, E> {
    type Target = Declaration;

    fn deref(&self) -> &Declaration {
        self.declaration
    }
}

impl<T: Serialize + DeserializeOwned, E> Table<T, E> {
    /// A table of JSON.
    #[must_use]
    pub const fn json(declaration: &'static Declaration) -> Self {
        Table::new(declaration, to_json, |json| {
            serde_json::from_slice(&json).map_err(|error| error.to_string())
        })
    }

    /// A table of JSON whose errors leave out the parser's message, which may quote a secret.
    #[must_use]
    pub const fn secret_json(declaration: &'static Declaration) -> Self {
        Table::new(declaration, to_json, |json| {
            serde_json::from_slice(&json).map_err(|_| "it is no JSON of its kind".to_owned())
        })
    }
}

fn to_json<T: Serialize>(record: &T) -> Vec<u8> {
    serde_json::to_vec(record).expect("text and numbers are always JSON")
}

impl<T: BinaryRecord, E> Table<T, E> {
    /// A table of numbers, or of other binary records.
    #[must_use]
    pub const fn binary(declaration: &'static Declaration) -> Self {
        Table::new(declaration, T::encode, |payload| {
            T::decode(payload).ok_or_else(|| "it is damaged".to_owned())
        })
    }
}

impl<T, E> Table<T, E> {
    /// A table with any encoding of the bytes after the envelope.
    ///
    /// # Panics
    /// At compile time, if the declaration has no kind.
    #[must_use]
    pub const fn new(
        declaration: &'static Declaration,
        encode: fn(&T) -> Vec<u8>,
        decode: fn(Bytes) -> Result<T, String>,
    ) -> Self {
        assert!(declaration.envelope.kind != 0, "a prefix has no records");
        Table { declaration, encode, decode, error: PhantomData }
    }

    /// The stored value of a record.
    #[must_use]
    pub fn encode(&self, record: &T) -> Bytes {
        self.envelope.seal(&(self.encode)(record))
    }

    /// The write that stores a record.
    #[must_use]
    pub fn put(&self, key: Key, record: &T) -> Write {
        Write::put(key, self.encode(record))
    }

    /// The write that stores a record, or deletes it if there is none.
    #[must_use]
    pub fn put_or_delete(&self, key: Key, record: Option<&T>) -> Write {
        match record {
            Some(record) => self.put(key, record),
            None => Write::delete(key),
        }
    }

    /// The record in a stored value, for a caller that words the error itself.
    ///
    /// # Errors
    /// What is wrong with the value.
    pub fn open(&self, value: &Bytes) -> Result<T, String> {
        (self.decode)(self.envelope.open(value).map_err(|error| error.to_string())?.1)
    }
}

impl<T, E: From<MetaError> + From<UnreadableRecord>> Table<T, E> {
    /// The record in a stored value.
    pub fn decode(&self, value: &Bytes) -> Result<T, E> {
        self.open(value).map_err(|detail| UnreadableRecord { key: self.key(), detail }.into())
    }

    /// The same, with an error that names the record's own key.
    pub fn decode_at(&self, key: &Key, value: &Bytes) -> Result<T, E> {
        self.open(value).map_err(|detail| UnreadableRecord { key: key.clone(), detail }.into())
    }

    /// Reads one record.
    pub fn get(&self, meta: &dyn MetaStore, key: &Key) -> Result<Option<T>, E> {
        Ok(self.get_versioned(meta, key)?.map(|(record, _)| record))
    }

    /// Reads one record with its version.
    pub fn get_versioned(
        &self,
        meta: &dyn MetaStore,
        key: &Key,
    ) -> Result<Option<(T, Version)>, E> {
        let Some(stored) = meta.get(key)? else { return Ok(None) };
        Ok(Some((self.decode_at(key, &stored.value)?, stored.version)))
    }

    /// Reads one record. One that cannot be read counts as absent.
    pub fn get_if_readable(&self, meta: &dyn MetaStore, key: &Key) -> Result<Option<T>, MetaError> {
        Ok(meta.get(key)?.and_then(|stored| self.open(&stored.value).ok()))
    }

    /// The records under `prefix`, which are read a page at a time.
    pub fn scan(
        &self,
        meta: &dyn MetaStore,
        prefix: Key,
    ) -> impl Iterator<Item = Result<TableRow<T>, E>> {
        items(meta, prefix).map(|item| {
            let item = item?;
            let record = self.decode_at(&item.key, &item.stored.value)?;
            Ok(TableRow { key: item.key, version: item.stored.version, record })
        })
    }

    /// Stores a record without a condition.
    pub fn store(&self, meta: &dyn MetaStore, key: Key, record: &T) -> Result<(), MetaError> {
        meta.write(self.put(key, record)).map(drop)
    }

    /// Creates, changes or deletes a record atomically, as [`update()`] does: `change` may run a bounded number of times.
    pub fn update<R>(
        &self,
        meta: &dyn MetaStore,
        key: &Key,
        change: &dyn Fn(&mut Option<T>) -> Result<R, E>,
    ) -> Result<R, E> {
        update(meta, key, &|value| {
            let mut record = value.as_ref().map(|it| self.decode_at(key, it)).transpose()?;
            let result = change(&mut record)?;
            *value = record.map(|it| self.encode(&it));
            Ok(result)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use thetis_types::ErrorKind;
    use thetis_types::clock::ManualClock;

    use super::*;
    use crate::{MemoryStore, PAGE_ITEMS_MAX, keyspace};

    const NUMBERS: Table<u32> = Table::binary(&keyspace::FIRST_SCHEMA_ID);

    #[test]
    fn records_are_updated_and_scanned_across_pages() {
        let meta = MemoryStore::new(Arc::new(ManualClock::default()));
        let key = |number: u32| NUMBERS.key().number(number.into());
        let last = u32::try_from(PAGE_ITEMS_MAX).unwrap() + 1;
        (0..=last).for_each(|it| NUMBERS.store(&meta, key(it), &it).unwrap());
        assert_eq!(meta.get(&key(7)).unwrap().unwrap().value, b"\x13\x02\x01\0\x07\0\0\0"[..]);
        assert_eq!(NUMBERS.update(&meta, &key(0), &|it| Ok(it.take())).unwrap(), Some(0));
        assert!(NUMBERS.scan(&meta, NUMBERS.key()).map(|it| it.unwrap().record).eq(1..=last));
    }

    #[test]
    fn an_unreadable_record_is_an_error_unless_the_reader_tolerates_it() {
        let (meta, key) = (MemoryStore::new(Arc::new(ManualClock::default())), NUMBERS.key());
        for value in ["\x13\x02\x01\0\x07\0\0\0\0", "\x13\x02\x02\0\x07\0\0\0"] {
            let _ = meta.write(Write::put(key.clone(), value)).unwrap();
            assert!(NUMBERS.update(&meta, &key, &|it| Ok(it.take())).is_err());
            assert_eq!(NUMBERS.get(&meta, &key).unwrap_err().kind(), ErrorKind::Corrupt);
            assert_eq!(NUMBERS.get_if_readable(&meta, &key).unwrap(), None);
        }
    }

    #[test]
    fn the_error_of_a_secret_record_does_not_quote_it() {
        let value = keyspace::LINK_SECRETS.envelope.seal(br#""hunter2""#);
        let quotes =
            |it: Table<u32>| it.decode(&value).unwrap_err().to_string().contains("hunter2");
        assert!(quotes(Table::json(&keyspace::LINK_SECRETS)));
        assert!(!quotes(Table::secret_json(&keyspace::LINK_SECRETS)));
    }
}
