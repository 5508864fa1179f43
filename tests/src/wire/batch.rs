//! Record batches (magic 2): built with every codec, read back only as far as the tests look.

use std::io::Read as _;

use bytes::{Buf as _, Bytes, BytesMut};
use flate2::read::{GzDecoder, GzEncoder};
use kafka_protocol::records::{
    self, Compression, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};

/// Bytes before the records.
pub const HEADER_BYTES: usize = 61;
/// Position of the base offset's neighbour: the length of what follows it.
const LENGTH_AT: usize = 8;
/// Position of the checksum.
pub const CRC_AT: usize = 17;
/// Position of the first byte that the checksum covers.
pub const CRC_FROM: usize = 21;
/// Position of the last record's offset, counted from the first one's.
const LAST_OFFSET_DELTA_AT: usize = 23;
/// Position of the largest timestamp.
const MAX_TIMESTAMP_AT: usize = 35;

/// How the records of a batch are compressed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Codec {
    /// Not at all.
    None,
    /// RFC 1952.
    Gzip,
    /// Snappy as one raw block, as librdkafka and others read and some write.
    SnappyRaw,
    /// Snappy in blocks under the xerial header, as the Java client writes.
    SnappyXerial,
    /// LZ4 frames.
    Lz4,
    /// Zstandard.
    Zstd,
}

impl Codec {
    /// All of them.
    pub const ALL: [Codec; 6] =
        [Codec::None, Codec::Gzip, Codec::SnappyRaw, Codec::SnappyXerial, Codec::Lz4, Codec::Zstd];

    fn compression(self) -> Compression {
        match self {
            Codec::None => Compression::None,
            Codec::Gzip => Compression::Gzip,
            Codec::SnappyRaw | Codec::SnappyXerial => Compression::Snappy,
            Codec::Lz4 => Compression::Lz4,
            Codec::Zstd => Compression::Zstd,
        }
    }
}

/// A record to be sent or one that was read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Record {
    /// Milliseconds since 1970.
    pub timestamp: i64,
    /// Null or bytes.
    pub key: Option<Vec<u8>>,
    /// Null or bytes.
    pub value: Option<Vec<u8>>,
}

impl Record {
    /// A record without key.
    #[must_use]
    pub fn new(timestamp: i64, value: &[u8]) -> Record {
        Record { timestamp, key: None, value: Some(value.to_vec()) }
    }
}

/// Milliseconds since 1970, for records whose age matters: Apache Kafka judges by the records' own
/// timestamps when segments end and when it forgets a producer, and both at once for a record of 1970.
///
/// # Panics
/// When the machine's clock stands before 1970.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "the server under test lives by the machine's clock")]
pub fn now_ms() -> i64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let since = since.expect("the clock stands after 1970").as_millis();
    i64::try_from(since).expect("it is long until then")
}

/// Who sends a batch, for idempotence.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Producer {
    /// As the broker gave it; -1 for a producer without identity.
    pub id: i64,
    /// As the broker gave it.
    pub epoch: i16,
    /// Sequence number of the first record.
    pub sequence: i32,
}

impl Producer {
    /// A producer without identity.
    pub const ANONYMOUS: Producer = Producer { id: -1, epoch: -1, sequence: -1 };
}

/// The bytes of one batch with correct lengths and checksum, base offset 0.
///
/// # Panics
/// Without records.
#[must_use]
pub fn encode(records: &[Record], codec: Codec, producer: Producer) -> Vec<u8> {
    assert!(!records.is_empty(), "a batch has records");
    let convert = |(index, record): (i32, &Record)| records::Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: records::NO_PARTITION_LEADER_EPOCH,
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        timestamp_type: TimestampType::Creation,
        offset: index.into(),
        // The encoder begins a new batch where sequence numbers and offsets part.
        sequence: producer.sequence.wrapping_add(index),
        timestamp: record.timestamp,
        key: record.key.as_deref().map(Bytes::copy_from_slice),
        value: record.value.as_deref().map(Bytes::copy_from_slice),
        headers: Default::default(),
    };
    let records: Vec<records::Record> = (0..).zip(records).map(convert).collect();
    encode_records(&records, codec)
}

/// One batch of the records of `kafka-protocol`. That crate is built without gzip and zstd, because it would ask for more features
/// of their libraries than the server has, and the tests could not reuse the server's build. It writes Snappy only in blocks.
///
/// # Panics
/// When the records do not fit a batch.
#[must_use]
pub fn encode_records(records: &[records::Record], codec: Codec) -> Vec<u8> {
    let options = RecordEncodeOptions { version: 2, compression: codec.compression() };
    let compress = |plain: &mut BytesMut, batch: &mut Vec<u8>, _| {
        match codec {
            Codec::Gzip => drop(
                GzEncoder::new(&plain[..], flate2::Compression::default()).read_to_end(batch)?,
            ),
            Codec::Zstd => batch.extend(zstd::encode_all(&plain[..], 0)?),
            _ => batch.extend(snap::raw::Encoder::new().compress_vec(plain)?),
        }
        Ok(())
    };
    let compress =
        matches!(codec, Codec::Gzip | Codec::Zstd | Codec::SnappyRaw).then_some(compress);
    let mut batch = Vec::new();
    RecordBatchEncoder::encode_with_custom_compression(&mut batch, records, &options, compress)
        .expect("the records fit a batch");
    batch
}

/// The reverse of [`encode_records`].
///
/// # Panics
/// When the batch is malformed.
#[must_use]
pub fn decode_records(batch: &[u8]) -> Vec<records::Record> {
    let mut batch = Bytes::copy_from_slice(batch);
    let header = RecordBatchDecoder::decode_batch_info(&mut batch.clone());
    let compression = header.expect("the batch has a header")[0].compression;
    let decompress = |packed: &mut Bytes, compression| {
        let mut plain = Vec::new();
        match compression {
            Compression::Gzip => GzDecoder::new(&packed[..]).read_to_end(&mut plain)?,
            _ => zstd::Decoder::new(&packed[..])?.read_to_end(&mut plain)?,
        };
        Ok(Bytes::from(plain))
    };
    let decompress =
        matches!(compression, Compression::Gzip | Compression::Zstd).then_some(decompress);
    let decoded = RecordBatchDecoder::decode_with_custom_compression(&mut batch, decompress);
    decoded.expect("the batch is well formed").records
}

/// `batch` with another largest timestamp in its header, as some producers send it.
#[must_use]
pub fn with_max_timestamp(batch: &[u8], max_timestamp: i64) -> Vec<u8> {
    let mut batch = batch.to_vec();
    batch[MAX_TIMESTAMP_AT..][..size_of::<i64>()].copy_from_slice(&max_timestamp.to_be_bytes());
    let crc = crc32c::crc32c(&batch[CRC_FROM..]);
    batch[CRC_AT..CRC_FROM].copy_from_slice(&crc.to_be_bytes());
    batch
}

/// What the header of a batch says, and its bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Batch {
    /// Offset of the first record.
    pub base_offset: i64,
    /// Records that it counts.
    pub count: i64,
    /// Offsets that it stands for: more than it has records after compaction.
    offsets: i64,
    /// Who sent it.
    pub producer: Producer,
    /// All of it.
    pub bytes: Vec<u8>,
}

impl Batch {
    /// The offset after its last.
    #[must_use]
    pub fn end_offset(&self) -> i64 {
        self.base_offset + self.offsets
    }

    /// The records, with their offsets.
    ///
    /// # Panics
    /// When it is malformed.
    #[must_use]
    pub fn records(&self) -> Vec<(i64, Record)> {
        let convert = |record: records::Record| {
            assert!(record.headers.is_empty(), "the tests send no headers");
            let key = record.key.map(Vec::from);
            let value = record.value.map(Vec::from);
            (record.offset, Record { timestamp: record.timestamp, key, value })
        };
        decode_records(&self.bytes).into_iter().map(convert).collect()
    }
}

/// Splits what a fetch returned into whole batches; a cut one at the end is left out, as clients do.
///
/// # Panics
/// When a whole batch has a wrong checksum or magic.
#[must_use]
pub fn decode(mut bytes: &[u8]) -> Vec<Batch> {
    let mut batches = Vec::new();
    while let Some(field) = bytes.get(LENGTH_AT..LENGTH_AT + 4) {
        let length = i32::from_be_bytes(field.try_into().expect("four bytes"));
        let whole = 12 + usize::try_from(length).expect("a batch's length is positive");
        let Some(batch) = bytes.get(..whole) else { break };
        batches.push(read_header(batch));
        bytes = &bytes[whole..];
    }
    batches
}

fn read_header(bytes: &[u8]) -> Batch {
    let headers = RecordBatchDecoder::decode_batch_info(&mut &bytes[..]);
    let header = headers.expect("a batch has its checksum").pop().expect("a batch has magic 2");
    let base_offset = header.min_offset;
    let producer = Producer {
        id: header.producer_id,
        epoch: header.producer_epoch,
        sequence: header.base_sequence,
    };
    let count = i64::from(header.record_count);
    // The decoder drops this field.
    let offsets = i64::from((&bytes[LAST_OFFSET_DELTA_AT..]).get_i32()) + 1;
    assert!(count <= offsets, "record count at offset {base_offset}");
    Batch { base_offset, count, offsets, producer, bytes: bytes.to_vec() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_comes_back() {
        let records = [Record::new(100, b"a"), Record::new(50, b""), Record::new(200, b"ccc")];
        let producer = Producer { id: 7, epoch: 1, sequence: 9 };
        for codec in Codec::ALL {
            let mut bytes = encode(&records, codec, producer);
            bytes.extend_from_within(..30);
            let batches = decode(&bytes);
            assert_eq!(batches.len(), 1);
            assert_eq!(batches[0].producer, producer);
            assert_eq!(batches[0].end_offset(), 3);
            let read: Vec<Record> = batches[0].records().into_iter().map(|(_, it)| it).collect();
            assert_eq!(read, records);
        }
    }

    #[test]
    #[should_panic(expected = "checksum")]
    fn a_flipped_bit_is_seen() {
        let mut bytes = encode(&[Record::new(1, b"abc")], Codec::None, Producer::ANONYMOUS);
        *bytes.last_mut().expect("not empty") ^= 1;
        let _batches = decode(&bytes);
    }
}
