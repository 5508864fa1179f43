//! Reading the records of a batch: slices of the expanded bytes, nothing copied.
//!
//! Lengths are signed variable-length integers; -1 is null. A record is length, attributes (one
//! byte, unused), timestamp delta, offset delta, key, value, then counted headers of key and value.

use std::ops::Range;

use bytes::{Buf as _, Bytes};
use thetis_types::varint::unzigzag;

use super::varint::read_varint;
use super::{BatchError, BatchHeader};
use crate::limits::HEADERS_MAX;

/// Fewest bytes of a record: seven fields of one byte.
const RECORD_BYTES_MIN: usize = 7;
/// Fewest bytes of a header of a record: two lengths.
const HEADER_BYTES_MIN: usize = 2;

/// A header of a record. Keys may repeat; order and repetition are kept.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Header {
    /// Meant to be UTF-8; kept as it is.
    pub key: Bytes,
    /// Null and empty are different things.
    pub value: Option<Bytes>,
}

/// One record.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Record<Headers = Vec<Header>> {
    /// Its offset in the partition.
    pub offset: i64,
    /// Milliseconds since 1970: the producer's, or the broker's under log append time.
    pub timestamp: i64,
    /// Null and empty are different things.
    pub key: Option<Bytes>,
    /// Null is a tombstone in a compacted topic.
    pub value: Option<Bytes>,
    /// In the order of the producer.
    pub headers: Headers,
}

/// A record whose headers are checked and stay encoded: a [`Header`] takes 32 times the bytes of an empty one.
pub type RawRecord = Record<RawHeaders>;

/// The encoded headers of a record, which are read one by one.
#[derive(Clone, Debug, Default)]
pub struct RawHeaders {
    pub(super) count: usize,
    pub(super) bytes: Bytes,
}

impl Iterator for RawHeaders {
    type Item = Header;

    fn next(&mut self) -> Option<Header> {
        self.count = self.count.checked_sub(1)?;
        let mut fields = Fields { bytes: &self.bytes, at: 0 };
        let (key, value) = fields.header().ok()?;
        let read = fields.at;
        let header =
            Header { key: self.bytes.slice(key), value: value.map(|it| self.bytes.slice(it)) };
        self.bytes.advance(read);
        Some(header)
    }
}

/// The records of one batch, in order. A fault ends the iteration.
#[derive(Clone, Debug)]
pub struct RecordReader {
    header: BatchHeader,
    body: Bytes,
    at: usize,
    index: u32,
    count: u32,
}

type Field<T> = Result<T, &'static str>;

impl RecordReader {
    /// The records in `body`, which is expanded.
    pub(super) fn new(header: BatchHeader, body: Bytes) -> Result<RecordReader, BatchError> {
        let BatchHeader { record_count, last_offset_delta, .. } = header;
        let fault = BatchError::Count { count: record_count, last_offset_delta };
        let Ok(count) = u32::try_from(record_count) else { return Err(fault) };
        if count as usize > body.len() / RECORD_BYTES_MIN {
            return Err(fault);
        }
        Ok(RecordReader { header, body, at: 0, index: 0, count })
    }

    /// Bytes of all records, expanded.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        self.body.len()
    }

    /// The largest timestamp that a producer gave to any of the records; -1 if none has one. Looks at little else of them.
    ///
    /// # Errors
    /// [`BatchError::Record`] for one that does not add up as far as that, and [`BatchError::Headers`].
    pub fn max_timestamp(self) -> Result<i64, BatchError> {
        let mut max = -1;
        let mut at = 0;
        for index in 0..self.count {
            let mut fields = Fields { bytes: &self.body, at };
            let delta =
                fields.begin().map_err(|what| BatchError::Record { index, at: fields.at, what })?;
            max = max.max(self.header.base_timestamp.saturating_add(delta));
            at = fields.bytes.len();
            if at - fields.at > HEADERS_MAX * HEADER_BYTES_MIN
                && let Ok(count) = fields.skip_to_headers()
                && count > HEADERS_MAX
            {
                return Err(BatchError::Headers(count));
            }
        }
        Ok(max)
    }

    /// The same records with their headers encoded.
    pub fn raw(mut self) -> impl Iterator<Item = Result<RawRecord, BatchError>> {
        std::iter::from_fn(move || self.next_raw())
    }

    fn record(&self, fields: &mut Fields<'_>) -> Field<RawRecord> {
        let timestamp_delta = fields.begin()?;
        let offset_delta = fields.varint()?;
        let key = fields.nullable()?.map(|it| self.body.slice(it));
        let value = fields.nullable()?.map(|it| self.body.slice(it));
        let count = fields.header_count()?;
        let headers = RawHeaders { count, bytes: self.body.slice(fields.at..fields.bytes.len()) };
        for _ in 0..count {
            fields.header()?;
        }
        if fields.at != fields.bytes.len() {
            return Err("the record is longer than its fields");
        }
        let timestamp = if self.header.attributes.is_log_append_time() {
            self.header.max_timestamp
        } else {
            self.header.base_timestamp.wrapping_add(timestamp_delta)
        };
        let offset = self.header.base_offset.wrapping_add(i64::from(offset_delta));
        Ok(Record { offset, timestamp, key, value, headers })
    }

    fn next_raw(&mut self) -> Option<Result<RawRecord, BatchError>> {
        let index = self.index;
        let mut fields = Fields { bytes: &self.body, at: self.at };
        let record = if index < self.count {
            self.record(&mut fields)
        } else if self.at < self.body.len() {
            Err("bytes are left after the last record")
        } else {
            return None;
        };
        let at = fields.at;
        self.index += 1;
        self.at = at;
        if record.is_err() {
            self.count = 0;
            self.at = self.body.len();
        }
        Some(record.map_err(|what| BatchError::Record { index, at, what }))
    }
}

impl Iterator for RecordReader {
    type Item = Result<Record, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        let decoded = |Record { offset, timestamp, key, value, headers }: RawRecord| Record {
            offset,
            timestamp,
            key,
            value,
            headers: headers.collect(),
        };
        Some(self.next_raw()?.map(decoded))
    }
}

/// A position in expanded records. Once a record has begun, `bytes` end with it.
struct Fields<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl Fields<'_> {
    fn varlong(&mut self) -> Field<i64> {
        let (raw, taken) = read_varint(&self.bytes[self.at..], 10)
            .ok_or("a variable-length integer does not end")?;
        self.at += taken;
        Ok(unzigzag(raw))
    }

    fn varint(&mut self) -> Field<i32> {
        i32::try_from(self.varlong()?).map_err(|_too_large| "an integer does not fit 32 bits")
    }

    /// The place of bytes behind a length; -1 is null.
    fn nullable(&mut self) -> Field<Option<Range<usize>>> {
        let length = match self.varint()? {
            -1 => return Ok(None),
            length => usize::try_from(length).map_err(|_negative| "a length is negative")?,
        };
        if length > self.bytes.len() - self.at {
            return Err("a length reaches beyond the record");
        }
        self.at += length;
        Ok(Some(self.at - length..self.at))
    }

    /// Begins a record, and returns its timestamp delta; what follows is its offset delta.
    #[inline]
    fn begin(&mut self) -> Field<i64> {
        let length = usize::try_from(self.varint()?)
            .map_err(|_negative| "the record's length is negative")?;
        let record = self.bytes.get(..self.at + length);
        self.bytes = record.ok_or("the record reaches beyond the batch")?;
        if length == 0 {
            return Err("the record is empty");
        }
        self.at += 1;
        self.varlong()
    }

    /// Passes offset delta, key and value, and returns the number of headers.
    fn skip_to_headers(&mut self) -> Field<usize> {
        self.varint()?;
        self.nullable()?;
        self.nullable()?;
        self.header_count()
    }

    fn header_count(&mut self) -> Field<usize> {
        let count = usize::try_from(self.varint()?).map_err(|_negative| "negative header count")?;
        if count > (self.bytes.len() - self.at) / HEADER_BYTES_MIN {
            return Err("more headers than the record can hold");
        }
        Ok(count)
    }

    fn header(&mut self) -> Field<(Range<usize>, Option<Range<usize>>)> {
        Ok((self.nullable()?.ok_or("a header has no key")?, self.nullable()?))
    }
}
