//! Making batches: for the producer of the command line, for internal topics, for topics with a codec of their own and
//! for tests.

use bytes::{BufMut, Bytes, BytesMut};
use thetis_types::varint::{write_varint, zigzag};

use super::{
    ATTRIBUTES_AT, Attributes, BATCH_HEADER_BYTES, Batch, BatchError, Codec, Header, LENGTH_AT,
    LENGTH_END, MAGIC, RawHeaders, compression, set_crc,
};

/// Bytes of records in one batch before compression. Far above what any broker takes, and small
/// enough for every length in a batch to fit its field.
const RECORDS_BYTES_MAX: usize = 1 << 30;

/// Bytes of a record's attributes, which are unused.
const ATTRIBUTES_BYTES: usize = 1;

/// Collects records into one batch.
#[derive(Debug)]
pub struct BatchBuilder {
    attributes: Attributes,
    producer: (i64, i16, i32),
    records: BytesMut,
    count: i32,
    /// Offset of the last record from the first one of the batch, which compaction may have taken away.
    last_offset_delta: i32,
    /// What timestamps are counted from; the first record's unless it is set.
    base_timestamp: Option<i64>,
    max_timestamp: i64,
}

impl BatchBuilder {
    /// An empty batch.
    #[must_use]
    pub fn new(attributes: Attributes) -> BatchBuilder {
        BatchBuilder {
            attributes,
            producer: (-1, -1, -1),
            records: BytesMut::new(),
            count: 0,
            last_offset_delta: -1,
            base_timestamp: None,
            max_timestamp: -1,
        }
    }

    /// Names the producer and the sequence of the first record.
    #[must_use]
    pub fn producer(mut self, id: i64, epoch: i16, base_sequence: i32) -> BatchBuilder {
        self.producer = (id, epoch, base_sequence);
        self
    }

    /// Counts timestamps from this one.
    #[must_use]
    pub fn base_timestamp(mut self, timestamp: i64) -> BatchBuilder {
        self.base_timestamp = Some(timestamp);
        self
    }

    /// Has the batch stand for offsets up to this one at least, counted from its first.
    #[must_use]
    pub fn until(mut self, last_offset_delta: i32) -> BatchBuilder {
        self.last_offset_delta = self.last_offset_delta.max(last_offset_delta);
        self
    }

    /// Compresses the records with another codec.
    pub(crate) fn codec(mut self, codec: Codec) -> BatchBuilder {
        self.attributes = self.attributes.with_codec(codec);
        self
    }

    /// Records so far.
    #[must_use]
    pub fn record_count(&self) -> i32 {
        self.count
    }

    /// Bytes of records so far, before compression.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        self.records.len()
    }

    /// Adds a record. `timestamp` is in milliseconds since 1970.
    ///
    /// # Errors
    /// [`BatchError::TooLarge`] when the records would take more than 1 GiB; the batch is then as
    /// before.
    pub fn push(
        &mut self,
        timestamp: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[Header],
    ) -> Result<(), BatchError> {
        self.push_at(self.last_offset_delta + 1, timestamp, key, value, headers)
    }

    /// [`BatchBuilder::push`] for a record with a place of its own, behind those before it.
    ///
    /// # Errors
    /// As that.
    pub fn push_at(
        &mut self,
        offset_delta: i32,
        timestamp: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[Header],
    ) -> Result<(), BatchError> {
        let mut bytes = BytesMut::new();
        for header in headers {
            put_nullable(&mut bytes, Some(&header.key));
            put_nullable(&mut bytes, header.value.as_deref());
        }
        let headers = RawHeaders { count: headers.len(), bytes: bytes.freeze() };
        self.push_raw(offset_delta, timestamp, key, value, &headers)
    }

    /// Writes in place: a value may be too large to be copied twice.
    pub(super) fn push_raw(
        &mut self,
        offset_delta: i32,
        timestamp: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &RawHeaders,
    ) -> Result<(), BatchError> {
        let base_timestamp = self.base_timestamp.unwrap_or(timestamp);
        let timestamp_delta = timestamp.wrapping_sub(base_timestamp);
        let length = ATTRIBUTES_BYTES
            + varlong_bytes(timestamp_delta)
            + varlong_bytes(offset_delta.into())
            + nullable_bytes(key)
            + nullable_bytes(value)
            + varlong_bytes(signed(headers.count))
            + headers.bytes.len();
        let bytes = varlong_bytes(signed(length)) + length;
        if self.records.len() + bytes > RECORDS_BYTES_MAX {
            return Err(BatchError::TooLarge { limit: RECORDS_BYTES_MAX });
        }
        let record = &mut self.records;
        record.reserve(bytes);
        put_varlong(record, signed(length));
        record.put_i8(0);
        put_varlong(record, timestamp_delta);
        put_varlong(record, offset_delta.into());
        put_nullable(record, key);
        put_nullable(record, value);
        put_varlong(record, signed(headers.count));
        record.put_slice(&headers.bytes);
        self.max_timestamp =
            if self.count == 0 { timestamp } else { self.max_timestamp.max(timestamp) };
        self.base_timestamp = Some(base_timestamp);
        self.last_offset_delta = self.last_offset_delta.max(offset_delta);
        self.count += 1;
        Ok(())
    }

    /// The batch, with base offset 0 and leader epoch -1 as a producer sends it.
    ///
    /// # Errors
    /// [`BatchError::Count`] for one that stands for no offsets, and those of the codec.
    pub fn build(self) -> Result<Bytes, BatchError> {
        let last_offset_delta = self.last_offset_delta;
        if last_offset_delta < 0 {
            return Err(BatchError::Count { count: self.count, last_offset_delta });
        }
        let records = compression::compress(self.attributes.codec()?, None, self.records.freeze())?;
        let total = BATCH_HEADER_BYTES + records.len();
        let length = i32::try_from(total - LENGTH_END)
            .map_err(|_too_large| BatchError::TooLarge { limit: RECORDS_BYTES_MAX })?;
        let (producer_id, producer_epoch, base_sequence) = self.producer;
        let mut batch = BytesMut::with_capacity(total);
        batch.put_i64(0);
        batch.put_i32(length);
        batch.put_i32(-1);
        batch.put_i8(MAGIC);
        batch.put_u32(0);
        batch.put_i16(self.attributes.0);
        batch.put_i32(last_offset_delta);
        batch.put_i64(self.base_timestamp.unwrap_or(-1));
        batch.put_i64(self.max_timestamp);
        batch.put_i64(producer_id);
        batch.put_i16(producer_epoch);
        batch.put_i32(base_sequence);
        batch.put_i32(self.count);
        batch.put_slice(&records);
        set_crc(&mut batch);
        Ok(batch.freeze())
    }
}

/// `batch` with its records compressed by `codec`, at a level of that codec or its usual one. They may expand to
/// `bytes_max` bytes on the way.
///
/// # Errors
/// Those of the codecs, and [`BatchError::TooLarge`].
pub fn recompress(
    batch: &Batch,
    codec: Codec,
    level: Option<i32>,
    bytes_max: usize,
) -> Result<Bytes, BatchError> {
    let Batch { header, bytes } = batch;
    let body = bytes.slice(BATCH_HEADER_BYTES..);
    let records = compression::decompress(header.attributes.codec()?, body, bytes_max)?;
    let records = compression::compress(codec, level, records)?;
    let mut made = BytesMut::with_capacity(BATCH_HEADER_BYTES + records.len());
    made.put_slice(&bytes[..BATCH_HEADER_BYTES]);
    made.put_slice(&records);
    let length = i32::try_from(made.len() - LENGTH_END)
        .map_err(|_too_large| BatchError::TooLarge { limit: RECORDS_BYTES_MAX })?;
    made[LENGTH_AT..LENGTH_END].copy_from_slice(&length.to_be_bytes());
    let attributes = header.attributes.with_codec(codec).0;
    made[ATTRIBUTES_AT..ATTRIBUTES_AT + 2].copy_from_slice(&attributes.to_be_bytes());
    set_crc(&mut made);
    Ok(made.freeze())
}

fn signed(length: usize) -> i64 {
    i64::try_from(length).expect("a length in memory fits 63 bits")
}

fn varlong_bytes(value: i64) -> usize {
    (zigzag(value) | 1).ilog2() as usize / 7 + 1
}

fn nullable_bytes(bytes: Option<&[u8]>) -> usize {
    bytes.map_or(1, |bytes| varlong_bytes(signed(bytes.len())) + bytes.len())
}

fn put_varlong(buffer: &mut BytesMut, value: i64) {
    write_varint(buffer, zigzag(value));
}

fn put_nullable(buffer: &mut BytesMut, bytes: Option<&[u8]>) {
    match bytes {
        Some(bytes) => {
            put_varlong(buffer, signed(bytes.len()));
            buffer.put_slice(bytes);
        }
        None => put_varlong(buffer, -1),
    }
}
