//! Reads and writes the single fields of records in the offsets log, and of the bytes that classic consumers embed.

use bytes::{BufMut, Bytes, BytesMut};

/// Why bytes are not a record of the offsets log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The bytes end inside a field.
    #[error("record of the offsets log ends {missing} bytes early, at byte {at}")]
    Incomplete {
        /// Where the field begins.
        at: usize,
        /// How many bytes the field lacks.
        missing: usize,
    },
    /// A version of a later writer.
    #[error("{what} of version {found} in the offsets log, read up to {max}; upgrade this node")]
    Unsupported {
        /// Key or value.
        what: &'static str,
        /// Its version.
        found: i16,
        /// The newest version read.
        max: i16,
    },
    /// A field has a value that no writer gives it.
    #[error("record of the offsets log is damaged at byte {at}: {why}")]
    Corrupt {
        /// Where.
        at: usize,
        /// What is wrong.
        why: &'static str,
    },
}

/// A key that consists of its version and some names.
pub(super) fn key_of_names(version: i16, names: &[&str]) -> Bytes {
    let names_bytes: usize = names.iter().map(|name| 2 + name.len()).sum();
    let mut out = BytesMut::with_capacity(2 + names_bytes);
    out.put_i16(version);
    names.iter().for_each(|name| put_string(&mut out, name));
    out.freeze()
}

pub(super) fn put_string(out: &mut BytesMut, text: &str) {
    out.put_i16(i16::try_from(text.len()).expect("names are checked against i16::MAX on entry"));
    out.put_slice(text.as_bytes());
}

pub(super) fn put_nullable_string(out: &mut BytesMut, text: Option<&str>) {
    match text {
        Some(text) => put_string(out, text),
        None => out.put_i16(-1),
    }
}

pub(super) fn put_count(out: &mut BytesMut, count: usize) {
    out.put_i32(i32::try_from(count).expect("a record is far smaller than i32::MAX bytes"));
}

pub(super) fn put_bytes(out: &mut BytesMut, bytes: &Bytes) {
    put_count(out, bytes.len());
    out.put_slice(bytes);
}

/// Reads fields in order. Never reads past the end.
pub(super) struct Reader<'a> {
    whole: usize,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader { whole: bytes.len(), rest: bytes }
    }

    fn at(&self) -> usize {
        self.whole - self.rest.len()
    }

    fn need(&self, count: usize) -> Result<(), RecordError> {
        match count.checked_sub(self.rest.len()) {
            None | Some(0) => Ok(()),
            Some(missing) => Err(RecordError::Incomplete { at: self.at(), missing }),
        }
    }

    pub(super) fn corrupt<T>(&self, why: &'static str) -> Result<T, RecordError> {
        Err(RecordError::Corrupt { at: self.at(), why })
    }

    pub(super) fn i16(&mut self) -> Result<i16, RecordError> {
        self.array().map(i16::from_be_bytes)
    }

    pub(super) fn i32(&mut self) -> Result<i32, RecordError> {
        self.array().map(i32::from_be_bytes)
    }

    pub(super) fn i64(&mut self) -> Result<i64, RecordError> {
        self.array().map(i64::from_be_bytes)
    }

    pub(super) fn version(&mut self, what: &'static str, max: i16) -> Result<i16, RecordError> {
        match self.i16()? {
            found if found < 0 => Err(RecordError::Corrupt { at: 0, why: "negative version" }),
            found if found > max => Err(RecordError::Unsupported { what, found, max }),
            found => Ok(found),
        }
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], RecordError> {
        Ok(self.slice(N)?.try_into().expect("a slice of N bytes"))
    }

    pub(super) fn slice(&mut self, length: usize) -> Result<&'a [u8], RecordError> {
        self.need(length)?;
        let (head, rest) = self.rest.split_at(length);
        self.rest = rest;
        Ok(head)
    }

    pub(super) fn nullable_string(&mut self) -> Result<Option<String>, RecordError> {
        let length = self.i16()?;
        if length == -1 {
            return Ok(None);
        }
        let Ok(length) = usize::try_from(length) else {
            return self.corrupt("negative length of a string");
        };
        let bytes = self.slice(length)?;
        match std::str::from_utf8(bytes) {
            Ok(text) => Ok(Some(text.to_owned())),
            Err(_) => self.corrupt("string is not UTF-8"),
        }
    }

    pub(super) fn string(&mut self) -> Result<String, RecordError> {
        match self.nullable_string()? {
            Some(text) => Ok(text),
            None => self.corrupt("null string where one is required"),
        }
    }

    pub(super) fn bytes(&mut self) -> Result<Bytes, RecordError> {
        let length = self.i32()?;
        let Ok(length) = usize::try_from(length) else {
            return self.corrupt("negative length of a byte string");
        };
        Ok(Bytes::copy_from_slice(self.slice(length)?))
    }

    /// A count of items of at least `item_bytes_min` bytes, checked against what remains.
    pub(super) fn count(&mut self, item_bytes_min: usize) -> Result<usize, RecordError> {
        let count = self.i32()?;
        let Ok(count) = usize::try_from(count) else {
            return self.corrupt("negative count");
        };
        self.need(count.saturating_mul(item_bytes_min))?;
        Ok(count)
    }

    pub(super) fn end(&self) -> Result<(), RecordError> {
        if self.rest.is_empty() { Ok(()) } else { self.corrupt("bytes after the last field") }
    }
}
